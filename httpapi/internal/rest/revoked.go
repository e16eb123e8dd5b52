package rest

import (
	"cmp"
	"slices"

	"pytasks/fsm"
	"pytasks/httpapi/auth"
	"pytasks/httpapi/internal/access"
	"pytasks/httpapi/internal/problem"
	"pytasks/httpapi/wire"
)

// A node identifies callers from its own state, which can be old. This file keeps a revoked key or token from
// changing anything in spite of that.

// keyPrefix is how many characters of a signing key's id tell it from the others. Every command carries them.
const keyPrefix = 8

// addCredential notes in an actor what the caller's rights depend on, so that the state machine can check it.
func (c *Call) addCredential(actor *fsm.Actor) {
	if c.User == nil || c.Server.Level != nil && c.Server.Level() < fsm.Level4 {
		return
	}
	actor.Epoch, actor.Narrowed, actor.ByPassword = c.User.Epoch, c.User.Narrowed, c.Claims.Epoch != 0
	if actor.ApiKey = c.APIKey.ID(); c.APIKey == nil {
		id := c.Server.Keys.Set().KeyOf(c.Claims)
		actor.SigningKey = id[:min(len(id), keyPrefix)]
	}
}

// confirmCaller checks the caller again with the latest state before a change that needs a scope. Such changes are
// rare, and some act outside the log: they remove a voter, move the leadership, or run the code of a new pack.
func (c *Call) confirmCaller(rt *Route) error {
	if c.User == nil || c.passes || rt.reads() || rt.Needs == TokenOrSubmit || !rt.Needs.isScope() {
		return nil
	}
	if c.Server.CatchUp(c.Context()) != nil {
		return fsm.ErrNoLeader
	}
	if p := c.Authorize(rt.Needs); p != nil {
		return p
	}
	return nil
}

// explainRevoked returns the answer to a request whose command failed with fsm.ErrRevoked.
func (c *Call) explainRevoked() *problem.Problem {
	again := problem.New(wire.CodeNoLeader, "Permissions were changed during this request. Try again.")
	if c.User == nil { // it has waited for the same installation as a request of another caller
		return again
	}
	if c.Server.CatchUp(c.Context()) != nil {
		return access.Unauthorized(auth.ErrRevoked)
	}
	if p := c.rechecker(c.route.Needs)(); p != nil {
		return p
	}
	was := auth.Principal{Rights: c.Caller.Rights}
	scopes := slices.DeleteFunc(auth.Scopes(), func(scope string) bool { return !was.May(scope) })
	patterns := slices.DeleteFunc(slices.Concat(was.Rights[0].Allowed, c.User.AllowedTasks),
		func(pattern string) bool { return !was.MayRun(pattern) })
	now := auth.Principal{Rights: []auth.Rights{access.RightsOf(cmp.Or(c.Server.Users.User(c.User.Name), new(fsm.User)))}}
	if lost := now.Missing(scopes, patterns); lost != "" {
		return problem.Forbidden("The user of this token lost " + lost + " during the request.")
	}
	return again // the user has lost only rights that this key or token never had
}
