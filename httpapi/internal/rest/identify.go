package rest

import (
	"cmp"
	"context"
	"crypto/subtle"
	"errors"
	"fmt"
	"math"
	"net/http"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"

	"github.com/golang-jwt/jwt/v5"

	"pytasks/fsm"
	"pytasks/httpapi/auth"
	"pytasks/httpapi/internal/access"
	"pytasks/httpapi/internal/problem"
	"pytasks/httpapi/wire"
)

// Permission is what a caller needs to use a route: one of these constants, or a scope of package
// auth.
type Permission string

const (
	// Public routes are open to everyone.
	Public Permission = "public"
	// Anyone routes need no token either, but refuse an invalid one.
	Anyone Permission = "anyone"
	// AnyToken routes are open to callers with a valid token.
	AnyToken Permission = "any token"
	// TokenOrSubmit routes are also open to anonymous callers, if these may submit tasks. The
	// handler checks what the caller may do with the task in question.
	TokenOrSubmit Permission = "token or submit"
	// TokenOrRead routes are also open to anonymous callers, if these may read everything. Callers
	// with a token can read at least their own tasks.
	TokenOrRead Permission = "token or read"
)

// Authorize identifies the caller and checks that they have a permission.
func (c *Call) Authorize(needed Permission) *problem.Problem {
	c.Caller, c.Claims, c.TokenProblem, c.Task, c.APIKey, c.User = access.Nobody, nil, nil, nil, nil, nil
	if needed == Public {
		return nil
	}
	if p := c.identify(needed); p != nil {
		if needed == Anyone && p.Code == wire.CodeForbidden { // a page of another site sent the request
			return nil
		}
		// The Python implementation ignores the Authorization header if a route needs no token,
		// so its clients may send anything there.
		invalid := p.Challenge != "" // otherwise, the node could not check the token
		tokenOptional := needed == TokenOrSubmit && c.anonymous().Submits && c.refuseCrossSite() == nil
		if !invalid || !tokenOptional {
			return p
		}
		c.Caller, c.TokenProblem = c.anonymous(), p
		c.Warn("ignored the token, so the task has no owner: " + p.Message)
	}
	if (needed == TokenOrSubmit || needed == TokenOrRead) && !c.ReachesTasks() {
		if c.APIKey != nil {
			return problem.Forbidden("This API key has no rights to tasks.")
		}
		return &problem.Problem{
			Code: wire.CodeForbidden, Message: "This token has no rights to tasks.", Detail: access.HowToGetGrant,
		}
	}
	switch {
	case needed.Allows(c.Caller), needed == AnyToken && c.Caller == access.LocalAdmin:
		return nil
	case c.Claims != nil && (needed == AnyToken || needed == TokenOrSubmit || needed == TokenOrRead):
		return nil
	case c.Claims == nil && c.Caller.Sub == "":
		p := NeedsToken(needed)
		if c.Server.Keys.Set().HasIssuers() {
			p.Detail = "You can send a token of one of the node's --issuers. Tasks that were submitted with one get " +
				"no token, so submit them as a user if they need to call the cluster. " + p.Detail
		}
		return p
	}
	return c.lacksScope(string(needed))
}

// lacksScope is the answer to a known caller who lacks a scope. It says how to get it.
func (c *Call) lacksScope(needed string) *problem.Problem {
	p := access.LacksScope(needed)
	if c.Claims.FromIssuer() {
		p.Detail = access.HowToGetGrant
	} else if c.APIKey != nil {
		p.Detail = "Both the API key and its user need it. `pytasks apikey add` creates another key."
	} else if u := c.Server.Users.User(c.Caller.Sub); u != nil && c.Task == nil {
		p.Detail = "Get a new token."
		if !slices.Contains(u.Scopes, needed) {
			scopes := append(slices.Clone(u.Scopes), needed)
			p.Detail = fmt.Sprintf("Ask an administrator to run `pytasks user allow %s --scopes %s`. "+
				"Then get a new token.", u.Name, strings.Join(scopes, ","))
		}
	}
	return p
}

// checkChange limits all kinds of credentials on the routes that need no scope, where it is enough to own a record.
// Every such route that does not say otherwise needs the right to submit tasks.
func (c *Call) checkChange(rt *Route) *problem.Problem {
	switch {
	case c.Task != nil && rt.Needs == auth.PacksWrite && !rt.SendsScripts:
		return problem.Forbidden(OnlyScripts)
	case rt.reads(), rt.Revokes, rt.Needs == Public:
		return nil
	case c.APIKey.GetReadOnly():
		return problem.Forbidden("This API key can only read.")
	case c.MayStore(), rt.Cancels, rt.Needs.isScope(), rt.checksEachTask() && c.CoversSomeType():
		return nil
	case rt.Needs == AnyToken && (c.APIKey == nil || c.Caller.May(auth.UsersWrite)): // passwords and login codes
		return nil
	case c.APIKey != nil:
		return problem.Forbidden("This API key cannot do that: it has neither the `" + auth.TasksWrite +
			"` scope nor allowed tasks. `pytasks apikey add` creates another key.")
	case c.Caller.Submits: // tokens of the Python implementation list only protected tasks
		return nil
	}
	return c.lacksScope(auth.TasksWrite)
}

// checksEachTask reports whether a route stores nothing for a caller who may submit nothing. Either it deletes, which
// owners may still do after they have lost their rights. Or it submits, and then names the type that it refuses, in
// the words that clients of the Python implementation know.
func (rt *Route) checksEachTask() bool {
	return rt.Method == http.MethodDelete || strings.HasSuffix(rt.Pattern, "/delete") ||
		slices.Contains([]string{"/task", "/run/:type", "/tasks/batch", "/tasks/retry"}, rt.Pattern)
}

// isScope reports whether a permission is a scope of package auth.
func (needed Permission) isScope() bool { return slices.Contains(auth.Scopes(), string(needed)) }

// NeedsToken is the answer to an anonymous caller who lacks a permission.
func NeedsToken(needed Permission) *problem.Problem {
	p := access.Unauthorized(auth.ErrMissing)
	switch needed {
	case TokenOrSubmit:
		p.Detail += " To let anyone who can reach the cluster submit tasks, start the nodes with --anonymous submit."
	case TokenOrRead, Permission(auth.TasksRead):
		p.Detail += " To let anyone who can reach the cluster read everything, start the nodes with --anonymous read."
	case AnyToken:
	default:
		p.Detail += " The user of the token needs the scope " + string(needed) + "."
	}
	return p
}

// identify sets c.caller from the token or the password in the request, or to the anonymous caller.
func (c *Call) identify(needed Permission) *problem.Problem {
	header := c.Request.Header["Authorization"]
	if len(header) == 0 || header[0] == "" {
		if p := c.refuseCrossSite(); p != nil {
			return p
		}
		c.Caller = c.anonymous()
		return nil
	}
	scheme, token, _ := strings.Cut(header[0], " ")
	if AcceptsPassword(needed) && strings.EqualFold(scheme, "Basic") {
		return c.identifyByPassword()
	}
	token = strings.TrimSpace(token)
	if !strings.EqualFold(scheme, "Bearer") || token == "" || strings.Contains(token, " ") || len(header) > 1 {
		return access.Unauthorized(auth.ErrMalformed)
	}
	local := c.Server.LocalToken
	if local != "" && subtle.ConstantTimeCompare([]byte(token), []byte(local)) == 1 && IsLocal(c.Request) ||
		c.Entrance != nil && c.Entrance.LocalAdmin {
		c.Caller = access.LocalAdmin
		return nil
	}
	claims, who, err := c.verify(token)
	if refused, ok := errors.AsType[*auth.Error](err); ok {
		return access.Unauthorized(refused)
	}
	if err != nil {
		c.Server.Logger.Warn("could not look up the user of a token", "request", c.RequestID(), "err", err)
		return problem.New(wire.CodeTimeout, "This node cannot look up the user of the token right now. Try again.")
	}
	c.Claims, c.Caller = claims, who
	return nil
}

// verify checks a token and returns its claims and its caller. Programs that have the signing key
// can make their own tokens, as with the Python implementation. If such a token names a user of
// the cluster, it allows only what this user may do. The token of an issuer never names one.
func (c *Call) verify(token string) (*auth.Claims, *auth.Principal, error) {
	if t, ok := c.taskOf()(token); ok {
		return c.verifyTask(t)
	}
	if local, ok := strings.CutPrefix(token, LocalPrefix); ok {
		return c.verifyLocal(local)
	}
	if user, hash, ok := auth.ParseAPIKey(token); ok {
		return c.verifyAPIKey(user, hash)
	}
	claims, err := c.Server.Keys.Set().VerifyAny(c.Context, token, c.Server.Now())
	// This node may not have the cluster's newest key yet. Errors about an issuer's key only have the same code.
	if err == auth.ErrKey && c.Server.CatchUp(c.Context()) == nil {
		claims, err = c.Server.Keys.Set().VerifyAny(c.Context, token, c.Server.Now())
	}
	if err != nil {
		return nil, nil, err
	}
	who := principal(c.anonymous(), claims.Sub, claims.Rights())
	u := c.Server.Users.User(claims.Sub)
	if claims.FromCluster() || u != nil && claims.Epoch != 0 { // other programs do not know about epochs
		if u, err = c.currentUser(claims.Sub, func(u *fsm.User) bool { return u.Epoch == claims.Epoch }); err != nil {
			return nil, nil, err
		}
	}
	if u != nil {
		c.User, who.Rights = u, append(who.Rights, access.RightsOf(u))
	}
	return claims, who, nil
}

// verifyTask returns the claims and the caller for the token of a running task, or an error if t is
// nil. The task acts for its owner: it may submit what the owner may submit now, and see the
// owner's tasks. Only a program has a scope: see checkChange. The token outlasts a new password of the owner.
func (c *Call) verifyTask(t *fsm.Task) (*auth.Claims, *auth.Principal, error) {
	if t == nil {
		return nil, nil, auth.ErrTaskEnded
	}
	u, err := c.currentUser(t.Owner, func(u *fsm.User) bool { return u.HadEpoch(t.OwnerEpoch) })
	if err != nil {
		return nil, nil, err
	}
	c.Task, c.OwnerSendsCode = t, principal(c.anonymous(), u.Name, access.RightsOf(u)).May(auth.PacksWrite)
	c.User = u
	claims := &auth.Claims{Sub: u.Name, Allowed: []string{"*"}}
	rights := claims.Rights()
	if t.Program {
		rights.Scopes = []string{auth.PacksWrite}
	}
	return claims, principal(c.anonymous(), u.Name, rights, access.RightsOf(u)), nil
}

// IsPackCode reports whether the caller is a running task other than a submitted program, whose code is its owner's.
func (c *Call) IsPackCode() bool { return c.Task != nil && !c.Task.Program }

// OnlyScripts is why a submitted program cannot do all that packs:write allows. An invited node may have its token.
const OnlyScripts = "A submitted program can send scripts, but cannot manage installed packs or variables. " +
	"Do that on your machine."

// currentUser returns the user that a token was made for. The error is auth.ErrRevoked if the user
// was removed since then, or if accepts says that the token is no longer valid for them.
func (c *Call) currentUser(name string, accepts func(*fsm.User) bool) (*fsm.User, error) {
	u := c.Server.Users.User(name)
	if u == nil || !accepts(u) { // this node may not have the latest change of the user yet
		ctx := c.Context()
		var err error
		if u, err = c.Server.Users.Find(ctx, name); err != nil {
			return nil, fmt.Errorf("find user %s: %w", name, err)
		}
	}
	if u == nil || !accepts(u) {
		return nil, auth.ErrRevoked
	}
	return u, nil
}

// principal returns the caller with this name and these rights. They may also do everything that
// anonymous callers may do.
func principal(anonymous *auth.Principal, name string, rights ...auth.Rights) *auth.Principal {
	return &auth.Principal{Sub: name, Submits: anonymous.Submits, Reads: anonymous.Reads, Rights: rights}
}

// WithActor returns a context that names the caller as the author of commands, for the audit log.
// If the caller is a task or has sent an API key, the log shows which one.
func (c *Call) WithActor(ctx context.Context) context.Context {
	from := clientIP(c.Request)
	if c.Task != nil {
		from = "task " + c.Task.ID()
	} else if c.APIKey != nil {
		from += fsm.KeyInAddr + c.APIKey.Name
	}
	actor := &fsm.Actor{User: c.Caller.Sub, Addr: from}
	c.addCredential(actor)
	// Only Apply knows whose tasks need a pack at the moment of the change.
	actor.OwnOnly = c.route != nil && c.route.Needs == auth.PacksWrite && !c.Caller.May(auth.TasksWrite) &&
		c.Server.HasLevel(fsm.Level5)
	return fsm.WithActor(ctx, actor)
}

// HasLevel reports whether the cluster has reached a level.
func (s *Server) HasLevel(level uint32) bool { return s.Level == nil || s.Level() >= level }

// Allows reports whether a caller has a permission through their rights. Some also come with any token: see Authorize.
func (needed Permission) Allows(caller *auth.Principal) bool {
	switch needed {
	case Public, Anyone:
		return true
	case TokenOrSubmit:
		return caller.Submits
	case AnyToken:
		return false
	case TokenOrRead:
		return caller.May(auth.TasksRead)
	}
	return caller.May(string(needed))
}

// LocalPrefix is the beginning of all tokens that only one node accepts, and only from programs
// on its machine.
const LocalPrefix = "local-"

// Bearer returns the token in the Authorization header, or "".
func Bearer(r *http.Request) string {
	scheme, token, _ := strings.Cut(r.Header.Get("Authorization"), " ")
	if !strings.EqualFold(scheme, "Bearer") {
		return ""
	}
	return strings.TrimSpace(token)
}

// KeySet returns the keys that sign the caller's tokens.
func (c *Call) KeySet() *auth.KeySet {
	if c.Caller == access.LocalAdmin {
		return c.Server.localKeys
	}
	return c.Server.Keys.Set()
}

// verifyLocal checks a token that renewedToken made from the LocalToken, without its prefix.
func (c *Call) verifyLocal(token string) (*auth.Claims, *auth.Principal, error) {
	claims, err := c.Server.localKeys.Verify(token, c.Server.Now())
	switch {
	case err == nil && IsLocal(c.Request):
		return claims, access.LocalAdmin, nil
	case errors.Is(err, auth.ErrExpired):
		return nil, nil, err
	}
	return nil, nil, auth.ErrLocal // of another node, or from before this one was restarted
}

// BasicChallenge makes clients ask their user for a name and a password.
const BasicChallenge = `Basic realm="pytasks", charset="UTF-8"`

// Login returns the user if the password is right. Otherwise, it returns a problem with the
// challenge as its WWW-Authenticate header. It takes the same time whether or not the user exists.
func (c *Call) Login(name, password, challenge string) (*fsm.User, *problem.Problem) {
	if p := c.countLogin(name); p != nil {
		return nil, p
	}
	ctx := c.Context()
	u, err := c.Server.Users.Find(ctx, name)
	if err != nil {
		return nil, &problem.Problem{Err: err}
	}
	right, err := c.Server.Hasher.Verify(ctx, u.GetPasswordHash(), password)
	switch {
	case err != nil:
		if errors.Is(err, auth.ErrBusy) {
			c.Server.Metrics.logins.WithLabelValues(loginThrottled).Inc()
		}
		return nil, HashProblem(err)
	case !right:
		c.Server.Metrics.logins.WithLabelValues(LoginWrong).Inc()
		return nil, &problem.Problem{Code: wire.CodeCredentials, Message: "Your credentials are invalid.",
			Challenge: challenge}
	}
	c.Server.Metrics.logins.WithLabelValues(LoginOK).Inc()
	c.Server.throttle.Succeeded(name, c.loginAddr())
	return u, nil
}

// countLogin counts a login attempt. It returns a problem if there were too many.
func (c *Call) countLogin(name string) *problem.Problem {
	wait := c.Server.throttle.Attempt(name, c.loginAddr())
	if wait == 0 {
		return nil
	}
	c.Server.Metrics.logins.WithLabelValues(loginThrottled).Inc()
	seconds := int(math.Ceil(wait.Seconds()))
	c.retryAfter(seconds)
	return problem.New(wire.CodeTooMany,
		"There were too many login attempts. Try again in "+strconv.Itoa(seconds)+" seconds.")
}

// AcceptsPassword reports whether a route accepts HTTP Basic instead of a token. Only /metrics
// does, because Prometheus cannot get tokens. Browsers remember a password and send it with every
// later request, even with those that pages of other sites make. So no other route accepts
// passwords, and /metrics never makes a browser ask for one.
func AcceptsPassword(needed Permission) bool { return needed == Permission(auth.MetricsRead) }

// identifyByPassword sets c.caller from HTTP Basic.
func (c *Call) identifyByPassword() *problem.Problem {
	name, password, ok := c.Request.BasicAuth()
	if !ok {
		return access.Unauthorized(auth.ErrMalformed)
	}
	u := c.Server.Users.User(name)
	if u != nil && c.Server.passwords.Knows(name, u.Epoch, password) {
		// Count the attempt even though the password is right. Otherwise a caller who is over the
		// limit could still find out whether a guess is right.
		if p := c.countLogin(name); p != nil {
			return p
		}
		c.Server.throttle.Repeated(name, c.loginAddr())
	} else {
		var p *problem.Problem
		if u, p = c.Login(name, password, "Bearer"); p != nil {
			return p
		}
		c.Server.passwords.Add(u.Name, u.Epoch, password)
	}
	c.Caller = principal(c.anonymous(), u.Name, access.RightsOf(u))
	return nil
}

// HashProblem says why a password could not be hashed.
func HashProblem(err error) *problem.Problem {
	if errors.Is(err, auth.ErrBusy) {
		return problem.New(wire.CodeTooMany, err.Error())
	}
	return &problem.Problem{Err: err}
}

const (
	// noteUseEvery is how often the cluster stores the last use of an API key.
	noteUseEvery = time.Minute
	// noteUseTimeout is how long a request waits for that. A cluster without a leader still answers reads.
	noteUseTimeout = 500 * time.Millisecond
)

// verifyAPIKey returns the claims and the caller for the API key of a user with this hash. The caller may do what
// both the key and its user may do.
func (c *Call) verifyAPIKey(name string, hash []byte) (*auth.Claims, *auth.Principal, error) {
	if !fsm.ValidUserName(name) {
		return nil, nil, auth.ErrAPIKey
	}
	u := c.Server.Users.User(name)
	if u.KeyWithHash(hash) == nil { // this node may not have a new key yet
		if err := c.Server.CatchUp(c.Context()); err != nil {
			return nil, nil, fmt.Errorf("find an API key of %s: %w", name, err)
		}
		u = c.Server.Users.User(name)
	}
	key := c.Server.validKey(u, hash)
	if key == nil {
		return nil, nil, auth.ErrAPIKey
	}
	c.APIKey, c.User = key, u
	c.noteUse(u.Name, key)
	claims := &auth.Claims{Sub: u.Name, Scopes: key.Scopes, Allowed: key.AllowedTasks}
	if key.ExpiresMs != 0 {
		claims.Expires = jwt.NewNumericDate(time.UnixMilli(key.ExpiresMs))
	}
	return claims, principal(c.anonymous(), u.Name, claims.Rights(), access.RightsOf(u)), nil
}

// validKey returns the API key of a user with this hash, or nil if there is none or it has expired.
func (a *Server) validKey(u *fsm.User, hash []byte) *fsm.ApiKey {
	key := u.KeyWithHash(hash)
	if key.GetExpiresMs() != 0 && a.Now().UnixMilli() >= key.ExpiresMs {
		return nil
	}
	return key
}

// noteUse stores the time of this request as the last use of a key, unless the stored one is recent.
func (c *Call) noteUse(user string, key *fsm.ApiKey) {
	now := c.Server.Now()
	isRecent := now.Sub(time.UnixMilli(key.UsedMs)).Abs() < noteUseEvery
	if isRecent || c.Server.Do == nil || !c.Server.keyUses.begin(key.Hash, now) {
		return
	}
	ctx, cancel := context.WithTimeout(context.WithoutCancel(c.Request.Context()), noteUseTimeout)
	defer cancel()
	use := &fsm.ApiKeyUse{User: user, Hash: key.Hash, UsedMs: now.UnixMilli()}
	if _, err := c.Server.Do(ctx, &fsm.Command{Kind: &fsm.Command_ApiKeyUse{ApiKeyUse: use}}); err != nil {
		c.Server.Logger.Debug("could not store the last use of an API key", "user", user, "key", key.Name, "err", err)
	}
}

// keyUses are the API keys whose last use this node has tried to store since a certain time.
type keyUses struct {
	mu     sync.Mutex
	since  time.Time
	hashes map[string]bool
}

// begin reports whether this request is the one to store the last use of a key.
func (k *keyUses) begin(hash []byte, now time.Time) bool {
	k.mu.Lock()
	defer k.mu.Unlock()
	if now.Sub(k.since).Abs() >= noteUseEvery {
		k.since, k.hashes = now, map[string]bool{}
	}
	isFirst := !k.hashes[string(hash)]
	k.hashes[string(hash)] = true
	return isFirst
}

// A node identifies callers from its own state, which can be old. This section keeps a revoked key or token from
// changing anything in spite of that.

// keyPrefix is how many characters of a signing key's id tell it from the others. Every command carries them.
const keyPrefix = 8

// addCredential notes in an actor what the caller's rights depend on, so that the state machine can check it.
func (c *Call) addCredential(actor *fsm.Actor) {
	if c.User == nil || !c.Server.HasLevel(fsm.Level4) {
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
