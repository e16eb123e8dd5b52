package accounts

import (
	"cmp"
	"crypto/sha256"
	"fmt"
	"slices"
	"strings"
	"time"

	"pytasks/fsm"
	"pytasks/httpapi/auth"
	"pytasks/httpapi/internal/access"
	"pytasks/httpapi/internal/jsonbuf"
	"pytasks/httpapi/internal/problem"
	"pytasks/httpapi/internal/rest"
	"pytasks/httpapi/wire"
)

func (a *API) apiKeyRoutes() []rest.Route {
	return []rest.Route{
		{
			Method: "GET", Pattern: "/apikeys", Needs: rest.AnyToken, Handle: a.apiKeys, CatchUp: true,
			ID: "listAPIKeys", Summary: "List API keys",
			Doc:    "You see your own. With the `users:write` scope, you see those of all users.",
			Answer: wire.APIKeyList{}, Errors: rest.Codes(rest.ReadErrors, wire.CodeForbidden),
		},
		{
			Method: "POST", Pattern: "/apikeys", Needs: auth.UsersWrite, Handle: rest.WithBody(a.addAPIKey),
			ID: "addAPIKey", Summary: "Create an API key",
			Doc:  "The answer has the key. The cluster stores only its hash.",
			Body: newAPIKey{}, Answer: wire.APIKey{}, Errors: rest.Codes(changeErrors, "upgrade_needed"),
		},
		{
			Method: "DELETE", Pattern: "/apikeys/:user/:name", Needs: rest.AnyToken, Handle: a.revokeAPIKey, Revokes: true,
			ID: "revokeAPIKey", Summary: "Revoke an API key",
			Doc: "The schedules, webhooks and invitations that were made with it stop. " +
				"Tasks that it has submitted still run. For another user's key, you need the `users:write` scope.",
			Answer: wire.RevokedAPIKey{}, Errors: rest.Codes(changeErrors, wire.CodeForbidden),
		},
		{
			Method: "POST", Pattern: "/apikeys/redeem", Needs: rest.Public, Handle: rest.WithBody(a.redeemInvitation),
			ID: "redeemAPIKey", Summary: "Exchange an invitation for an API key with the same rights, once",
			Body: wire.RedeemedInvitation{}, Answer: wire.APIKey{}, Errors: rest.Codes(changeErrors, wire.CodeCredentials),
		},
	}
}

func viewAPIKey(user string, k *fsm.ApiKey) wire.APIKey {
	text := func(ms int64) string {
		if ms == 0 {
			return ""
		}
		return time.UnixMilli(ms).UTC().Format(time.RFC3339Nano)
	}
	return wire.APIKey{
		Name: k.Name, User: user, Scopes: rest.NotNil(k.Scopes), AllowedTasks: rest.NotNil(k.AllowedTasks),
		CreatedAt: text(k.CreatedMs), ExpiresAt: text(k.ExpiresMs), LastUsedAt: text(k.UsedMs), ReadOnly: k.ReadOnly,
	}
}

// isOwnKey reports whether the caller may see and revoke a key of a user without the scope users:write: they have
// logged in as that user, or have sent this very key.
func isOwnKey(c *rest.Call, user, name string) bool {
	return c.Caller.Sub == user && c.Task == nil && (c.APIKey == nil || c.APIKey.Name == name)
}

// apiKeys is GET /apikeys.
func (a *API) apiKeys(c *rest.Call) (any, error) {
	list, seesAll := []wire.APIKey{}, c.Caller.May(auth.UsersWrite)
	for _, u := range a.Users.Users() {
		for _, k := range u.ApiKeys {
			if seesAll || isOwnKey(c, u.Name, k.Name) {
				list = append(list, viewAPIKey(u.Name, k))
			}
		}
	}
	return wire.APIKeyList{Keys: list}, nil
}

// newAPIKey has a name of its own, because errors about the body mention it.
type newAPIKey wire.NewAPIKey

// addAPIKey is POST /apikeys. It needs users:write even for the caller's own keys: otherwise, a stolen token
// could be exchanged for a key that outlasts it.
func (a *API) addAPIKey(c *rest.Call, request *newAPIKey) (any, error) {
	ctx, name := c.Context(), cmp.Or(request.User, c.Caller.Sub)
	u, err := a.Users.Find(ctx, name)
	if err != nil {
		return nil, err
	}
	if u == nil {
		return nil, problem.New(wire.CodeNotFound, fmt.Sprintf("There is no user %.64q. GET /users lists the users.", name))
	}
	if err := mayGrant(c, u, &fsm.UserPut{}); err != nil {
		return nil, err
	}
	key, p := request.record(u, c.Server.Now())
	if p != nil {
		return nil, p
	}
	if ends := c.APIKey.GetExpiresMs(); request.Invitation && ends != 0 { // it must not outlast the caller's key
		key.ExpiresMs = min(key.ExpiresMs, ends)
	}
	if request.Invitation && c.Server.HasLevel(fsm.Level5) {
		key.Inviter, key.InviterKey = c.Caller.Sub, c.APIKey.ID()
	}
	return a.issueKey(c, u, key, request.Invitation)
}

// issueKey gives a key its text and its hash, and stores it.
func (a *API) issueKey(c *rest.Call, u *fsm.User, key *fsm.ApiKey, isInvitation bool) (any, error) {
	var text string
	if text, key.Hash = auth.NewAPIKey(u.Name); isInvitation {
		key.Hash = invitationHash(key.Hash)
	}
	add := &fsm.Command_ApiKeyAdd{ApiKeyAdd: &fsm.ApiKeyAdd{User: u.Name, Key: key}}
	if _, err := c.Server.Do(c.WithActor(c.Context()), &fsm.Command{Kind: add}); err != nil {
		return nil, problem.OfChange(err, "If GET /apikeys lists the key, revoke it. Then try again.")
	}
	view := viewAPIKey(u.Name, cmp.Or(a.Users.User(u.Name).KeyWithHash(key.Hash), key))
	view.Key = text
	c.Header()["Cache-Control"] = []string{"no-store"}
	return view, nil
}

// invitationHash hashes the hash of a key again. So an invitation expires, and can be listed and revoked, like any key.
// But it does not work as a token, and no real key can be exchanged for another one.
func invitationHash(keyHash []byte) []byte {
	sum := sha256.Sum256(keyHash)
	return sum[:]
}

// redeemInvitation is POST /apikeys/redeem. It revokes the invitation first: of several requests, only one can do that.
func (a *API) redeemInvitation(c *rest.Call, request *wire.RedeemedInvitation) (any, error) {
	spent := problem.New(wire.CodeCredentials, "This invitation was already used, was revoked, or has expired. "+
		"Ask for a new one: `pytasks user invite NAME --again`.")
	user, hash, ok := auth.ParseAPIKey(request.Key)
	if !ok || !fsm.ValidUserName(user) {
		return nil, spent
	}
	u, err := a.Users.Find(c.Context(), user)
	if err != nil {
		return nil, err
	}
	old := u.KeyWithHash(invitationHash(hash))
	if old == nil || c.Server.Now().UnixMilli() >= old.ExpiresMs {
		return nil, spent
	}
	wanted := newAPIKey{
		Name: request.Name, Scopes: rest.NotNil(old.Scopes), AllowedTasks: old.AllowedTasks, ReadOnly: old.ReadOnly,
	}
	key, p := wanted.record(u, c.Server.Now())
	if p != nil {
		return nil, p
	}
	c.Caller = &auth.Principal{Sub: u.Name} // for the audit log
	if _, err := c.Server.Do(c.WithActor(c.Context()), revokeKey(u.Name, old)); problem.CodeOf(err) == wire.CodeNotFound {
		return nil, spent
	} else if err != nil {
		return nil, problem.OfChange(err, "Try again.")
	}
	return a.issueKey(c, u, key, false)
}

func revokeKey(user string, key *fsm.ApiKey) *fsm.Command {
	revoke := &fsm.ApiKeyRevoke{User: user, Name: key.Name, Hash: key.Hash}
	return &fsm.Command{Kind: &fsm.Command_ApiKeyRevoke{ApiKeyRevoke: revoke}}
}

// record checks the request, and returns the key that it describes, without a hash.
func (n *newAPIKey) record(u *fsm.User, now time.Time) (*fsm.ApiKey, *problem.Problem) {
	key := &fsm.ApiKey{
		Name: n.Name, Scopes: withoutDuplicates(n.Scopes), AllowedTasks: withoutDuplicates(n.AllowedTasks),
		CreatedMs: now.UnixMilli(), ReadOnly: n.ReadOnly,
	}
	owner := auth.Principal{Rights: []auth.Rights{access.RightsOf(u)}}
	switch {
	case n.Scopes != nil || n.AllowedTasks != nil:
	case !n.ReadOnly:
		key.Scopes, key.AllowedTasks = u.Scopes, u.AllowedTasks
	case owner.May(auth.TasksRead):
		key.Scopes = []string{auth.TasksRead}
	}
	invalid := func(text string) (*fsm.ApiKey, *problem.Problem) { return nil, problem.New(wire.CodeInvalid, text) }
	if !fsm.ValidUserName(n.Name) || strings.Trim(n.Name, ".") == "" { // a URL cannot have the part ".."
		return invalid("name must have 1 to 64 letters, digits, or any of . _ - @")
	}
	if err := cmp.Or(auth.CheckScopes(key.Scopes), auth.CheckAllowed(key.AllowedTasks)); err != nil {
		return invalid(err.Error())
	}
	if jsonbuf.IsSet(n.Expires) || n.Invitation {
		lifetime, ok := rest.ParseDuration(strings.Trim(string(n.Expires), `"`))
		if !ok || lifetime <= 0 {
			return invalid("expires must be a length of time, such as 90d")
		}
		key.ExpiresMs = now.Add(lifetime).UnixMilli()
	}
	writes := func(scope string) bool { return !strings.HasSuffix(scope, ":read") }
	if n.ReadOnly && (len(key.AllowedTasks) > 0 || slices.ContainsFunc(key.Scopes, writes)) {
		return invalid("A read-only key can have only scopes that end in :read, and no allowed tasks.")
	}
	patterns := key.AllowedTasks
	if owner.May(auth.TasksWrite) { // the key can then submit those that are not protected
		patterns = nil
	}
	switch missing := owner.Missing(key.Scopes, patterns); {
	case missing != "":
		return invalid("The user " + u.Name + " does not have " + missing + ", so their key cannot have it.")
	case u.KeyNamed(n.Name) != nil:
		return nil, problem.New("conflict", "The user "+u.Name+" already has an API key "+n.Name+
			". Choose another name, or revoke that key first.")
	case len(u.ApiKeys) >= fsm.MaxAPIKeys:
		return invalid(fmt.Sprintf("A user can have %d API keys. Revoke one first.", fsm.MaxAPIKeys))
	}
	return key, nil
}

// revokeAPIKey is DELETE /apikeys/:user/:name.
func (a *API) revokeAPIKey(c *rest.Call) (any, error) {
	ctx, user, name := c.Context(), c.Param("user"), c.Param("name")
	isOwn := isOwnKey(c, user, name) && (c.APIKey != nil || c.CoversSomeType())
	if !isOwn && !c.Caller.May(auth.UsersWrite) {
		return nil, access.LacksScope(auth.UsersWrite)
	}
	u, err := a.Users.Find(ctx, user)
	if err != nil {
		return nil, err
	}
	if err := mayGrant(c, u, &fsm.UserPut{}); err != nil && !isOwn {
		return nil, err
	}
	key := u.KeyNamed(name)
	if key == nil {
		return nil, problem.New(wire.CodeNotFound,
			fmt.Sprintf("The user %.64q has no API key %.64q. `pytasks apikey ls` lists the keys.", user, name))
	}
	v := a.invitationsOf(user, key, c.Server.Now()) // they go with the key
	if _, err := c.Server.Do(c.WithActor(ctx), revokeKey(user, key)); err != nil {
		return nil, problem.OfChange(err, "Ask GET /apikeys, or try again.")
	}
	return a.viewRevoked(v, user, key), nil
}

// invitationsOf returns the part of viewRevoked that is about invitations.
func (a *API) invitationsOf(user string, key *fsm.ApiKey, now time.Time) (v wire.RevokedAPIKey) {
	for _, u := range a.Users.Users() {
		if slices.ContainsFunc(u.ApiKeys, func(k *fsm.ApiKey) bool { return k.InviterKey == key.ID() }) {
			v.RevokedLogins = append(v.RevokedLogins, u.Name)
		}
	}
	inviter, ok := a.Cluster.(interface{ Invitations() []*fsm.Invitation })
	if !ok || !slices.Contains(key.Scopes, auth.Admin) {
		return v
	}
	for _, i := range inviter.Invitations() {
		if i.Origin.GetApiKey() == key.ID() {
			v.RevokedInvitations = append(v.RevokedInvitations, i.Id)
		} else if i.Origin == nil && i.CreatedBy == user && !i.IsUsedUp() && now.UnixMilli() < i.ExpiresMs {
			v.OpenInvitations = append(v.OpenInvitations, i.Id)
		}
	}
	return v
}

// viewRevoked says what has stopped with a key, and what keeps running although the key may have set it.
func (a *API) viewRevoked(v wire.RevokedAPIKey, user string, key *fsm.ApiKey) wire.RevokedAPIKey {
	v.Name, v.Status = key.Name, "revoked"
	had := auth.Principal{Rights: []auth.Rights{{Scopes: key.Scopes}}}
	for _, s := range a.Schedules.Schedules() {
		mayBeOfKey := s.Origin == nil && access.ReachesTasks(key) && !key.ReadOnly
		if s.Plan.Pack != "" {
			mayBeOfKey = had.May(auth.PacksWrite)
		}
		if s.Origin.GetApiKey() == key.ID() {
			v.PausedSchedules = append(v.PausedSchedules, s.Name)
		} else if mayBeOfKey && s.Owner == user && !s.Paused && s.NextMs != 0 {
			v.RunningSchedules = append(v.RunningSchedules, s.Name)
		}
	}
	for _, w := range a.Webhooks.Webhooks() {
		if w.Origin.GetApiKey() == key.ID() {
			v.DisabledWebhooks = append(v.DisabledWebhooks, w.Name)
		} else if w.Origin == nil && w.ChangedBy == user && had.May(auth.Admin) {
			v.RunningWebhooks = append(v.RunningWebhooks, w.Name)
		}
	}
	say := func(names []string, what, command string) {
		if len(names) > 0 {
			v.Message += fmt.Sprintf("%s %s. %s\n", what, strings.Trim(fmt.Sprintf("%q", names), "[]"), command)
		}
	}
	say(v.PausedSchedules, "Paused the schedules that were set with this key:",
		"To continue one, run `pytasks schedule resume NAME`.")
	say(v.DisabledWebhooks, "Disabled the webhooks that were set with this key:",
		"To continue one, run `pytasks webhook set NAME URL --new-secret`.")
	say(v.RevokedInvitations, "Revoked the invitations that were made with this key:",
		"Nodes that have joined with them stay; `pytasks audit` names those.")
	say(v.RevokedLogins, "Revoked the invitations to log in that were made with this key, for the users",
		"To replace one, run `pytasks user invite NAME --again`.")
	say(v.OpenInvitations, "These invitations of "+user+" may come from this key, and stay open:",
		"To revoke one, run `pytasks invite rm ID`.")
	say(v.RunningSchedules, "These schedules of "+user+" may come from this key, and keep running:",
		"To stop one, run `pytasks schedule pause NAME`.")
	say(v.RunningWebhooks, "These webhooks of "+user+" may come from this key, and keep running:",
		"To stop one, run `pytasks webhook rm NAME`.")
	return v
}
