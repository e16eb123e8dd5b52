// Package accounts signs callers in, and manages users and keys.
package accounts

import (
	"fmt"
	"slices"

	"pytasks/fsm"
	"pytasks/httpapi/auth"
	"pytasks/httpapi/internal/rest"
	"pytasks/httpapi/openapi"
	"pytasks/httpapi/wire"
)

// API serves users, tokens, keys and the audit log.
type API struct {
	Users     Users
	Keys      Keys
	Secrets   Secrets
	Audit     Audit
	Cluster   interface{ Status() wire.ClusterStatus }
	Schedules interface{ Schedules() []*fsm.Schedule }
	Webhooks  interface{ Webhooks() []*fsm.Webhook }

	codes loginCodes
}

// Routes returns the operations of this package.
func (a *API) Routes() []rest.Route {
	return append([]rest.Route{
		{
			Method: "GET", Pattern: "/token", Needs: rest.Public, NoLog: true, Handle: a.token,
			ID: "getToken", Summary: "Get a token for a user and a password in a JSON body",
			Doc:  "Browsers cannot send a body with GET. Use POST, which does the same.",
			Body: wire.Credentials{}, Answer: wire.Token{}, Errors: rest.Codes(loginErrors, wire.CodeForbidden),
		},
		{
			Method: "POST", Pattern: "/token", Needs: rest.Public, NoLog: true, Handle: a.token,
			ID: "makeToken", Summary: "Get a token for a user and a password",
			Doc: "You can use HTTP Basic instead of the body. Without a body, the header `Authorization: Bearer TOKEN` " +
				"renews a token until 24 hours after its login.",
			Body: wire.Credentials{}, Answer: wire.Token{},
			Errors: rest.Codes(loginErrors, wire.CodeToken, wire.CodeForbidden),
		},
		{
			Method: "POST", Pattern: "/token/code", Needs: rest.AnyToken, NoLog: true, Handle: a.makeLoginCode,
			ID: "makeLoginCode", Summary: "Get a code that signs a browser in as you",
			Doc: "Open `/#login=CODE` in the browser. The page then exchanges the code for a token with `POST /token`. " +
				"A code works once, and only at this node.",
			Params: []openapi.Param{codeLifetimeParam}, Answer: wire.Code{},
		},
		{
			Method: "GET", Pattern: "/token/code", Needs: rest.Public, NoLog: true, Handle: a.getLoginCode,
			ID: "getLoginCode", Summary: "Check that nobody has used a code yet",
			Doc:    "Send the code as the header `Authorization: Bearer CODE`.",
			Answer: wire.Code{}, Errors: rest.Codes(wire.CodeNotFound),
		},
		{
			Method: "GET", Pattern: "/whoami", Needs: rest.Anyone, NoLog: true, Handle: a.whoami,
			ID: "whoami", Summary: "Show who you are and what you may do, with or without a token",
			Answer: wire.Whoami{},
		},
		{
			Method: "GET", Pattern: "/protected", Needs: rest.AnyToken, NoLog: true, Handle: protected,
			ID: "getClaims", Summary: "Show what your token allows", Answer: wire.Object{},
		},
		{
			Method: "GET", Pattern: "/.well-known/jwks.json", Needs: rest.Public, NoLog: true, Handle: a.publicKeys,
			ID: "getPublicKeys", Summary: "Get the public keys that verify tokens", Answer: wire.JWKS{},
		},
		{
			Method: "GET", Pattern: "/keys", Needs: auth.Admin, Handle: a.keys, CatchUp: true,
			ID: "listKeys", Summary: "List the signing keys of tokens", Answer: wire.KeyList{},
		},
		{
			Method: "POST", Pattern: "/keys/rotate", Needs: auth.Admin, Handle: a.rotateKeys,
			ID: "rotateKeys", Summary: "Sign tokens with a new key",
			Doc:    "Tokens that were signed with an older key stay valid until they expire.",
			Answer: wire.KeyList{}, Errors: changeErrors,
		},
		{
			Method: "GET", Pattern: "/users", Needs: auth.UsersWrite, Handle: a.users, CatchUp: true,
			ID: "listUsers", Summary: "List the users", Answer: wire.UserList{},
		},
		{
			Method: "POST", Pattern: "/users", Needs: auth.UsersWrite, Handle: rest.WithBody(a.putUser),
			ID: "putUser", Summary: "Create or change a user",
			Body: userChange{}, Answer: wire.User{}, Errors: rest.Codes(changeErrors, "name_reserved", "upgrade_needed"),
		},
		{
			Method: "GET", Pattern: "/users/:name", Needs: auth.UsersWrite, Handle: a.user, CatchUp: true,
			ID: "getUser", Summary: "Get a user", Answer: wire.User{}, Errors: rest.Codes(rest.ReadErrors, wire.CodeNotFound),
		},
		{
			Method: "DELETE", Pattern: "/users/:name", Needs: auth.UsersWrite, Handle: a.removeUser,
			ID: "removeUser", Summary: "Remove a user and revoke their tokens",
			Doc:    "Their tasks remain, so the name stays reserved.",
			Answer: wire.Done{}, Errors: changeErrors,
		},
		{
			Method: "POST", Pattern: "/users/:name/password", Needs: rest.AnyToken,
			Handle: rest.WithBody(a.changePassword),
			ID:     "changePassword", Summary: "Change a password and revoke the user's older tokens",
			Doc:  "You can change your own password. For another user's password, you need the `users:write` scope.",
			Body: passwordChange{}, Answer: wire.Done{}, Errors: rest.Codes(changeErrors, wire.CodeCredentials),
		},
		{
			Method: "GET", Pattern: "/audit", Needs: auth.AuditRead, Handle: a.audit, CatchUp: true,
			ID: "listAudit", Summary: "Get the audit log, which shows who changed what",
			Doc:    "Each line is an AuditLine in JSON.",
			Params: auditParams, Answer: rest.JSONLines, Errors: rest.ReadErrors,
		},
		{
			Method: "GET", Pattern: "/cluster/secret", Needs: auth.Admin, Handle: a.secret, CatchUp: true,
			ID: "getSecretRotation", Summary: "Get the progress of a change of the cluster's secret",
			Answer: wire.Rotation{},
		},
		{
			Method: "POST", Pattern: "/cluster/secret", Needs: auth.Admin, Handle: rest.WithBody(a.rotateSecret),
			ID: "rotateSecret", Summary: "Replace the cluster's secret",
			Body: secretChange{}, Answer: wire.Rotation{}, Errors: changeErrors,
		},
	}, a.apiKeyRoutes()...)
}

// Error codes that several routes share.
var (
	loginErrors  = slices.Concat(rest.BodyErrors, rest.ReadErrors, []string{wire.CodeCredentials, "no_keys"})
	changeErrors = slices.Concat(rest.BodyErrors, rest.ReadErrors, rest.WriteErrors, []string{
		wire.CodeInvalid, wire.CodeNotFound, "last_admin", "conflict",
	})
)

// The parameters of the routes.
var (
	auditParams = []openapi.Param{
		rest.InQuery("after", "Only lines after this log index.", `{"type":"integer","minimum":0,"default":0}`),
		rest.LimitParam(maxAudit, defaultAudit),
		rest.InQuery("last", "Only the newest lines, at most this many.",
			fmt.Sprintf(`{"type":"integer","minimum":1,"maximum":%d}`, maxAudit)),
		rest.Text("since", "Only lines since this time: RFC 3339, or how long ago it was (`10m`)."),
		rest.Flag("changes", "Leave out everything about tasks and workflows, and uploaded files."),
	}
	codeLifetimeParam = rest.Text("lifetime",
		"How long the code works: seconds, or with a unit (`10m`); at most an hour. "+
			"The default is a minute.")
)
