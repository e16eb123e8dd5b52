package accounts

import (
	"crypto/rand"
	"crypto/sha256"
	"fmt"
	"strings"
	"time"

	"pytasks/fsm"
	"pytasks/httpapi/auth"
	"pytasks/httpapi/internal/problem"
	"pytasks/httpapi/internal/rest"
	"pytasks/httpapi/wire"
)

// The invitation of a user is stored as an API key, so it is replicated, expires, and can be listed and revoked like
// one. But its text is hashed twice. So it does not work as a token, and no real key can be exchanged for another one.

const (
	invitationKey     = "open-invitation" // the name of that API key
	maxInvitationTime = 30 * 24 * time.Hour
	maxMachineName    = 50 // leaves room for a suffix
)

func (a *API) invitationRoutes() []rest.Route {
	return []rest.Route{
		{
			Method: "POST", Pattern: "/logins", Needs: auth.UsersWrite, Handle: a.inviteUser,
			ID: "inviteUser", Summary: "Get a code that a user can exchange for an API key, once",
			Doc:  "It replaces the user's earlier code. While it is open, it is the API key `" + invitationKey + "`.",
			Body: wire.LoginInvitation{}, Answer: wire.LoginCode{}, Errors: rest.Codes(changeErrors, "upgrade_needed"),
		},
		{
			Method: "POST", Pattern: "/logins/redeem", Needs: rest.Public, Handle: a.redeemLogin,
			ID: "redeemLogin", Summary: "Exchange a code for an API key",
			Doc:  "The key has the rights that its user had when the code was made.",
			Body: wire.LoginRedemption{}, Answer: wire.APIKey{}, Errors: rest.Codes(changeErrors, wire.CodeCredentials),
		},
	}
}

func invitationHash(keyHash []byte) []byte {
	sum := sha256.Sum256(keyHash)
	return sum[:]
}

func addKey(user string, key *fsm.ApiKey) *fsm.Command {
	return &fsm.Command{Kind: &fsm.Command_ApiKeyAdd{ApiKeyAdd: &fsm.ApiKeyAdd{User: user, Key: key}}}
}

func revokeKey(user string, key *fsm.ApiKey) *fsm.Command {
	revoke := &fsm.ApiKeyRevoke{User: user, Name: key.Name, Hash: key.Hash}
	return &fsm.Command{Kind: &fsm.Command_ApiKeyRevoke{ApiKeyRevoke: revoke}}
}

// inviteUser is POST /logins.
func (a *API) inviteUser(c *rest.Call) (any, error) {
	var request wire.LoginInvitation
	if err := c.ReadStruct(&request); err != nil {
		return nil, err
	}
	lifetime, ok := rest.ParseDuration(request.Expires)
	if !ok || lifetime <= 0 || lifetime > maxInvitationTime {
		return nil, problem.New(wire.CodeInvalid, "expires must be a length of time up to 30d, such as 24h")
	}
	ctx := c.WithActor(c.Context())
	u, err := a.Users.Find(ctx, request.User)
	if err != nil {
		return nil, err
	}
	if u == nil {
		return nil, problem.New(wire.CodeNotFound, fmt.Sprintf("There is no user %.64q.", request.User))
	}
	if p := mayGrant(c, u, &fsm.UserPut{}); p != nil {
		return nil, p
	}
	if old := u.KeyNamed(invitationKey); old != nil {
		if _, err := c.Server.Do(ctx, revokeKey(u.Name, old)); err != nil && problem.CodeOf(err) != wire.CodeNotFound {
			return nil, problem.OfChange(err, "Try again.")
		}
	} else if len(u.ApiKeys) >= fsm.MaxAPIKeys {
		return nil, problem.New(wire.CodeInvalid,
			fmt.Sprintf("A user can have %d API keys. Revoke one first.", fsm.MaxAPIKeys))
	}
	code, hash := auth.NewAPIKey(u.Name)
	key := &fsm.ApiKey{
		Name: invitationKey, Hash: invitationHash(hash), Scopes: u.Scopes, AllowedTasks: u.AllowedTasks,
		ExpiresMs: c.Server.Now().Add(lifetime).UnixMilli(),
	}
	if _, err := c.Server.Do(ctx, addKey(u.Name, key)); err != nil {
		return nil, problem.OfChange(err, "Try again.")
	}
	c.Header()["Cache-Control"] = []string{"no-store"}
	return wire.LoginCode{Code: code, ExpiresAt: viewAPIKey(u.Name, key).ExpiresAt}, nil
}

// redeemLogin is POST /logins/redeem. It revokes the invitation first: of several requests, only one can do that.
func (a *API) redeemLogin(c *rest.Call) (any, error) {
	var request wire.LoginRedemption
	if err := c.ReadStruct(&request); err != nil {
		return nil, err
	}
	if name := request.Name; !fsm.ValidUserName(name) || len(name) > maxMachineName || strings.Trim(name, ".") == "" {
		return nil, problem.New(wire.CodeInvalid, "name must have 1 to 50 letters, digits, or any of . _ - @")
	}
	const askAgain = "Ask for a new one: `pytasks user invite NAME --again`."
	spent := problem.New(wire.CodeCredentials, "This invitation was already used, was revoked, or has expired. "+askAgain)
	user, hash, ok := auth.ParseAPIKey(request.Code)
	if !ok || !fsm.ValidUserName(user) {
		return nil, spent
	}
	u, err := a.Users.Find(c.Context(), user)
	if err != nil {
		return nil, err
	}
	invitation, now := u.KeyWithHash(invitationHash(hash)), c.Server.Now().UnixMilli()
	if invitation == nil || now >= invitation.ExpiresMs {
		return nil, spent
	}
	c.Caller = &auth.Principal{Sub: u.Name} // for the audit log
	ctx := c.WithActor(c.Context())
	if _, err := c.Server.Do(ctx, revokeKey(u.Name, invitation)); problem.CodeOf(err) == wire.CodeNotFound {
		return nil, spent
	} else if err != nil {
		return nil, problem.OfChange(err, "Try again.")
	}
	key := &fsm.ApiKey{Name: request.Name, Scopes: invitation.Scopes, AllowedTasks: invitation.AllowedTasks, CreatedMs: now}
	if u.KeyNamed(key.Name) != nil || key.Name == invitationKey {
		key.Name += "-" + strings.ToLower(rand.Text()[:6])
	}
	view := viewAPIKey(u.Name, key)
	view.Key, key.Hash = auth.NewAPIKey(u.Name)
	if _, err := c.Server.Do(ctx, addKey(u.Name, key)); err != nil {
		return nil, problem.Unconfirmed("The invitation is used up. " + askAgain)
	}
	c.Header()["Cache-Control"] = []string{"no-store"}
	return view, nil
}
