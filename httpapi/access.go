package httpapi

import (
	"context"
	"crypto/subtle"
	"errors"
	"fmt"
	"slices"
	"strings"

	"pytasks/fsm"
	"pytasks/httpapi/auth"
	"pytasks/httpapi/wire"
)

// permission is what a caller needs to use a route: one of these constants, or a scope of package
// auth.
type permission string

const (
	// public routes are open to everyone.
	public permission = "public"
	// anyone routes need no token either, but refuse an invalid one.
	anyone permission = "anyone"
	// anyToken routes are open to callers with a valid token.
	anyToken permission = "any token"
	// tokenOrSubmit routes are also open to anonymous callers, if these may submit tasks. The
	// handler checks what the caller may do with the task in question.
	tokenOrSubmit permission = "token or submit"
	// tokenOrRead routes are also open to anonymous callers, if these may read everything. Callers
	// with a token can read at least their own tasks.
	tokenOrRead permission = "token or read"
)

// Anonymous is what callers may do without a token.
type Anonymous string

const (
	// AnonymousNone is the default, also for programs on the node's machine: the code of tasks is
	// such a program.
	AnonymousNone Anonymous = "none"
	// AnonymousSubmit lets callers submit unprotected tasks, and read tasks by id.
	AnonymousSubmit Anonymous = "submit"
	// AnonymousRead also lets callers read everything.
	AnonymousRead Anonymous = "read"
)

// principal returns the permissions of anonymous callers.
func (a Anonymous) principal() *auth.Principal {
	switch a {
	case AnonymousSubmit:
		return &auth.Principal{Submits: true}
	case AnonymousRead:
		return &auth.Principal{Submits: true, Reads: true}
	default:
		return nobody
	}
}

// nobody is a caller with no permissions.
var nobody = &auth.Principal{}

// localAdmin is a caller who sends the LocalToken.
var localAdmin = &auth.Principal{
	Sub: "admin", Submits: true, Rights: []auth.Rights{{Scopes: []string{auth.Admin}, Allowed: []string{"*"}}},
}

// authorize identifies the caller and checks that they have a permission.
func (c *call) authorize(needed permission) *problem {
	c.caller, c.claims, c.tokenProblem, c.task = nobody, nil, nil, nil
	if needed == public {
		return nil
	}
	if p := c.identify(needed); p != nil {
		if needed == anyone && p.code == wire.CodeForbidden { // a page of another site sent the request
			return nil
		}
		// The Python implementation ignores the Authorization header if a route needs no token,
		// so its clients may send anything there.
		invalid := p.challenge != "" // otherwise, the node could not check the token
		tokenOptional := needed == tokenOrSubmit && c.api.anonymous.Submits && c.refuseCrossSite() == nil
		if !invalid || !tokenOptional {
			return p
		}
		c.caller, c.tokenProblem = c.api.anonymous, p
		c.warn("ignored the token, so the task has no owner: " + p.message)
	}
	allowed := false
	switch needed {
	case anyone:
		allowed = true
	case tokenOrSubmit:
		allowed = c.caller.Submits || c.claims != nil
	case anyToken:
		allowed = c.claims != nil || c.caller == localAdmin
	case tokenOrRead:
		allowed = c.claims != nil || c.caller.May(auth.TasksRead)
	default:
		allowed = c.caller.May(string(needed))
	}
	switch {
	case allowed:
		return nil
	case c.claims == nil && c.caller.Sub == "":
		return needsToken(needed)
	}
	p := lacksScope(string(needed))
	if u := c.api.Users.User(c.caller.Sub); u != nil && c.task == nil {
		p.detail = "Get a new token."
		if !slices.Contains(u.Scopes, string(needed)) {
			scopes := append(slices.Clone(u.Scopes), string(needed))
			p.detail = fmt.Sprintf("Ask an administrator to run `pytasks user allow %s --scopes %s`. "+
				"Then get a new token.", u.Name, strings.Join(scopes, ","))
		}
	}
	return p
}

// needsToken is the answer to an anonymous caller who lacks a permission.
func needsToken(needed permission) *problem {
	p := unauthorized(auth.ErrMissing)
	switch needed {
	case tokenOrSubmit:
		p.detail += " To let anyone who can reach the cluster submit tasks, start the nodes with --anonymous submit."
	case tokenOrRead, permission(auth.TasksRead):
		p.detail += " To let anyone who can reach the cluster read everything, start the nodes with --anonymous read."
	case anyToken:
	default:
		p.detail += " The user of the token needs the scope " + string(needed) + "."
	}
	return p
}

func lacksScope(scope string) *problem {
	return forbidden("This token lacks the `" + scope + "` scope.")
}

func forbidden(message string) *problem {
	return &problem{code: wire.CodeForbidden, message: message}
}

// identify sets c.caller from the token or the password in the request, or to the anonymous caller.
func (c *call) identify(needed permission) *problem {
	header := c.r.Header["Authorization"]
	if len(header) == 0 || header[0] == "" {
		if p := c.refuseCrossSite(); p != nil {
			return p
		}
		c.caller = c.api.anonymous
		return nil
	}
	scheme, token, _ := strings.Cut(header[0], " ")
	if acceptsPassword(needed) && strings.EqualFold(scheme, "Basic") {
		return c.identifyByPassword()
	}
	token = strings.TrimSpace(token)
	if !strings.EqualFold(scheme, "Bearer") || token == "" || strings.Contains(token, " ") || len(header) > 1 {
		return unauthorized(auth.ErrMalformed)
	}
	local := c.api.LocalToken
	if local != "" && subtle.ConstantTimeCompare([]byte(token), []byte(local)) == 1 && IsLocal(c.r) {
		c.caller = localAdmin
		return nil
	}
	claims, who, err := c.verify(token)
	if refused, ok := errors.AsType[*auth.Error](err); ok {
		return unauthorized(refused)
	}
	if err != nil {
		c.api.Logger.Warn("could not look up the user of a token", "request", c.requestID(), "err", err)
		return &problem{
			code:    wire.CodeTimeout,
			message: "This node cannot look up the user of the token right now. Try again.",
		}
	}
	c.claims, c.caller = claims, who
	return nil
}

// verify checks a token and returns its claims and its caller. Programs that have the signing key
// can make their own tokens, as with the Python implementation. If such a token names a user of
// the cluster, it allows only what this user may do.
func (c *call) verify(token string) (*auth.Claims, *auth.Principal, error) {
	if t, ok := c.api.TaskOf(token); ok {
		return c.verifyTask(t)
	}
	if local, ok := strings.CutPrefix(token, localPrefix); ok {
		return c.verifyLocal(local)
	}
	keys := c.api.Keys.Set()
	claims, err := keys.Verify(token, c.api.Now())
	if errors.Is(err, auth.ErrKey) { // this node may not have the newest key yet
		ctx, cancel := c.context()
		defer cancel()
		if c.api.Cluster.CatchUp(ctx) == nil {
			keys = c.api.Keys.Set()
			claims, err = keys.Verify(token, c.api.Now())
		}
	}
	if err != nil {
		return nil, nil, err
	}
	who := c.api.principal(claims.Sub, claims.Rights())
	u := c.api.Users.User(claims.Sub)
	if !claims.FromCluster() && (u == nil || claims.Epoch == 0) { // other programs do not know about epochs
		if u != nil {
			who.Rights = append(who.Rights, rightsOf(u))
		}
		return claims, who, nil
	}
	if u, err = c.currentUser(claims.Sub, claims.Epoch); err != nil {
		return nil, nil, err
	}
	who.Rights = append(who.Rights, rightsOf(u))
	return claims, who, nil
}

// verifyTask returns the claims and the caller for the token of a running task, or an error if t is
// nil. The task acts for its owner: it may submit what the owner may submit now, and see the
// owner's tasks. It has no scopes, so it may do nothing else.
func (c *call) verifyTask(t *fsm.Task) (*auth.Claims, *auth.Principal, error) {
	if t == nil {
		return nil, nil, auth.ErrTaskEnded
	}
	u, err := c.currentUser(t.Owner, t.OwnerEpoch)
	if err != nil {
		return nil, nil, err
	}
	c.task = t
	claims := &auth.Claims{Sub: u.Name, Allowed: []string{"*"}}
	return claims, c.api.principal(u.Name, claims.Rights(), rightsOf(u)), nil
}

// currentUser returns the user that a token was made for. epoch is the user's epoch at that time.
// The error is auth.ErrRevoked if the user was removed since then, or has a new password.
func (c *call) currentUser(name string, epoch uint64) (*fsm.User, error) {
	u := c.api.Users.User(name)
	if u.GetEpoch() != epoch { // this node may not have the latest change of the user yet
		ctx, cancel := c.context()
		defer cancel()
		var err error
		if u, err = c.api.Users.Find(ctx, name); err != nil {
			return nil, fmt.Errorf("find user %s: %w", name, err)
		}
	}
	if u == nil || u.Epoch != epoch {
		return nil, auth.ErrRevoked
	}
	return u, nil
}

// principal returns the caller with this name and these rights. They may also do everything that
// anonymous callers may do.
func (a *api) principal(name string, rights ...auth.Rights) *auth.Principal {
	return &auth.Principal{Sub: name, Submits: a.anonymous.Submits, Reads: a.anonymous.Reads, Rights: rights}
}

func rightsOf(u *fsm.User) auth.Rights { return auth.Rights{Scopes: u.Scopes, Allowed: u.AllowedTasks} }

const howToGetToken = "If you run this node on your own machine, get a token with " +
	"`export PYTASKS_TOKEN=$(pytasks token)`. Otherwise, add --user NAME, or send a user and a password to " +
	"POST /token. Then send the header `Authorization: Bearer $PYTASKS_TOKEN`."

const howToCallLocally = "Commands on that machine need no token: run `unset PYTASKS_TOKEN`. For other programs, " +
	"`pytasks token` prints a new one."

// unauthorized is the answer to a missing or invalid token.
func unauthorized(reason *auth.Error) *problem {
	p := &problem{code: reason.Code(), message: reason.Error(), detail: howToGetToken, challenge: "Bearer"}
	switch {
	case errors.Is(reason, auth.ErrNoKeys):
		p.detail, p.challenge = "", ""
	case !errors.Is(reason, auth.ErrMissing):
		p.challenge = `Bearer error="invalid_token"`
	}
	if errors.Is(reason, auth.ErrLocal) {
		p.detail = howToCallLocally
	}
	return p
}

// maySee reports whether the caller may read a task whose id they know. If anonymous callers may
// submit tasks, the id is enough: clients of the Python implementation submit with a token and
// poll without one. This applies only to ids that the cluster made, because nobody can guess them.
func (c *call) maySee(t *fsm.Task) bool {
	return c.caller.Owns(t.Owner) || c.caller.May(auth.TasksRead) || c.caller.Submits && t.CustomId == ""
}

// withActor returns a context that names the caller as the author of commands, for the audit log.
// If the caller is a task, the log shows which one.
func (c *call) withActor(ctx context.Context) context.Context {
	from := clientIP(c.r)
	if c.task != nil {
		from = "task " + c.task.ID()
	}
	return fsm.WithActor(ctx, &fsm.Actor{User: c.caller.Sub, Addr: from})
}
