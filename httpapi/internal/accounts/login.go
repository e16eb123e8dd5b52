package accounts

import (
	"crypto/rand"
	"errors"
	"net/http"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"

	"github.com/golang-jwt/jwt/v5"

	"pytasks/httpapi/auth"
	"pytasks/httpapi/internal/access"
	"pytasks/httpapi/internal/admit"
	"pytasks/httpapi/internal/problem"
	"pytasks/httpapi/internal/rest"
	"pytasks/httpapi/wire"
	"pytasks/taskpacks/rawjson"
)

// token is GET and POST /token. The Python implementation reads the body of a GET request, so
// this does too. POST also accepts HTTP Basic, or a token to renew.
func (a *API) token(c *rest.Call) (any, error) {
	c.Header()["Cache-Control"] = []string{"no-store"}
	if renews(c.Request) {
		return a.renew(c)
	}
	name, password, err := credentials(c)
	if err != nil {
		return nil, err
	}
	u, p := c.Login(name, password, rest.BasicChallenge)
	if p != nil {
		return nil, p
	}
	return sign(c, &auth.Claims{
		Sub: u.Name, Epoch: u.Epoch, LoggedIn: jwt.NewNumericDate(c.Server.Now()),
		Scopes: u.Scopes, Allowed: u.AllowedTasks,
	})
}

// sign returns a token with these claims.
func sign(c *rest.Call, claims *auth.Claims) (wire.Token, error) {
	token, err := c.KeySet().Sign(claims, c.Server.Now(), c.Server.TokenTTL)
	switch {
	case errors.Is(err, auth.ErrNoKeys):
		return wire.Token{}, access.Unauthorized(auth.ErrNoKeys)
	case errors.Is(err, auth.ErrCannotSign):
		return wire.Token{}, problem.Forbidden(err.Error())
	case err != nil:
		return wire.Token{}, err
	}
	if c.Caller == access.LocalAdmin {
		token = rest.LocalPrefix + token
	}
	expires := "infinity"
	if claims.Expires != nil {
		expires = strconv.FormatInt(claims.Expires.Unix(), 10)
	}
	return wire.Token{Token: token, Exp: expires}, nil
}

// credentials reads the name and the password of a user.
func credentials(c *rest.Call) (name, password string, err error) {
	if name, password, ok := c.Request.BasicAuth(); ok && c.Request.Method == http.MethodPost {
		return name, password, nil
	}
	const needUser, needPassword = "You need to inform user", "You need to inform password"
	c.BodyLimit = rest.MaxAdminBody
	_, object, err := c.ReadObject("user", needUser, admit.MaxDepth+1)
	if err != nil {
		return "", "", err
	}
	var userValue, passwordValue, unknown []byte
	for key, value := range rawjson.Members(object) {
		switch string(key) {
		case "user":
			userValue = value
		case "password":
			passwordValue = value
		default:
			unknown = key
		}
	}
	switch {
	case userValue == nil:
		return "", "", problem.Missing("user", needUser).HintTypo(unknown, "user")
	case passwordValue == nil:
		return "", "", problem.Missing("password", needPassword).HintTypo(unknown, "password")
	}
	user, _ := rawjson.Text(userValue) // numbers and null become "", which no user has as a name
	secret, _ := rawjson.Text(passwordValue)
	return string(user), string(secret), nil
}

// protected is GET /protected. It answers with the claims of the token, exactly as the token has
// them.
func protected(c *rest.Call) (any, error) {
	switch {
	case c.Claims == nil: // the caller sent the LocalToken
		return map[string]any{"sub": c.Caller.Sub, "scopes": []string{auth.Admin}}, nil
	case c.Task != nil || c.APIKey != nil: // its token has no claims in it
		return c.Claims, nil
	}
	return c.JSON(http.StatusOK, append(c.Buf[:0], c.Claims.Text...)), nil
}

const (
	codePrefix   = "login-"
	codeLifetime = time.Minute // by default
	// maxCodeLifetime is the longest lifetime that a client can ask for.
	maxCodeLifetime = time.Hour
	// maxCodes is how many codes of a user can wait at the same time.
	maxCodes = 20
)

// loginCodes are the codes that nobody has used yet.
type loginCodes struct {
	mu    sync.Mutex
	codes map[string]loginCode // guarded by mu
}

// loginCode remembers who asked for a code. The page gets a token with the same permissions.
type loginCode struct {
	caller  *auth.Principal
	claims  *auth.Claims
	expires time.Time
}

// add returns a new code. It returns "" if the user has too many codes.
func (l *loginCodes) add(added loginCode, now time.Time) string {
	l.mu.Lock()
	defer l.mu.Unlock()
	waiting := 0
	for code, c := range l.codes {
		if !now.Before(c.expires) {
			delete(l.codes, code)
		} else if c.caller.Sub == added.caller.Sub {
			waiting++
		}
	}
	if waiting >= maxCodes {
		return ""
	}
	code := codePrefix + rand.Text()
	if l.codes == nil {
		l.codes = map[string]loginCode{}
	}
	l.codes[code] = added
	return code
}

// valid reports whether a code can still be used.
func (l *loginCodes) valid(code string, now time.Time) bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	return now.Before(l.codes[code].expires)
}

// take returns who asked for a code, and makes the code invalid.
func (l *loginCodes) take(code string, now time.Time) (c loginCode, ok bool) {
	l.mu.Lock()
	defer l.mu.Unlock()
	c = l.codes[code]
	delete(l.codes, code)
	return c, now.Before(c.expires)
}

// makeLoginCode is POST /token/code.
func (a *API) makeLoginCode(c *rest.Call) (any, error) {
	lifetime := codeLifetime
	if text := c.Query.Get("lifetime"); text != "" {
		var ok bool
		if lifetime, ok = rest.ParseDuration(text); !ok || lifetime <= 0 || lifetime > maxCodeLifetime {
			return nil, problem.BadRequest("lifetime must be a length of time up to 1h, such as 10m")
		}
	}
	if _, err := renewedToken(c); err != nil {
		return nil, err
	}
	now := c.Server.Now()
	code := a.codes.add(loginCode{c.Caller, c.Claims, now.Add(lifetime)}, now)
	if code == "" {
		return nil, problem.New(wire.CodeTooMany, "You have too many unused login codes. Try again later.")
	}
	c.Header()["Cache-Control"] = []string{"no-store"}
	return wire.Code{Code: code}, nil
}

// getLoginCode is GET /token/code. The code is in a header, because proxies write paths into their
// logs.
func (a *API) getLoginCode(c *rest.Call) (any, error) {
	code := rest.Bearer(c.Request)
	if !a.codes.valid(code, c.Server.Now()) {
		return nil, problem.New(wire.CodeNotFound, "This code was already used, or has expired.")
	}
	return wire.Code{Code: code}, nil
}

// renews reports whether a request for POST /token has a token or a login code, but no body. If
// there is a body, the Authorization header does not count: clients of the Python implementation
// may send anything there.
func renews(r *http.Request) bool {
	return r.Method == http.MethodPost && r.ContentLength == 0 && rest.Bearer(r) != ""
}

// renew answers POST /token for a request with a token or a login code.
func (a *API) renew(c *rest.Call) (any, error) {
	if code := rest.Bearer(c.Request); strings.HasPrefix(code, codePrefix) {
		from, ok := a.codes.take(code, c.Server.Now())
		if !ok {
			return nil, &problem.Problem{
				Code: wire.CodeCredentials, Challenge: "Bearer",
				Message: "This link was already used, or has expired. Run `pytasks dashboard` to get a new one.",
			}
		}
		c.Caller, c.Claims = from.caller, from.claims
	} else if p := c.Authorize(rest.AnyToken); p != nil {
		return nil, p
	}
	return renewedToken(c)
}

// renewedToken returns a new token with the same permissions as the caller's. The LocalToken counts
// as a login, because only the user who runs the node can read it.
func renewedToken(c *rest.Call) (wire.Token, error) {
	now := c.Server.Now()
	old := c.Claims
	switch {
	case old == nil:
		rights := access.LocalAdmin.Rights[0]
		old = &auth.Claims{
			Sub: access.LocalAdmin.Sub, Scopes: rights.Scopes, Allowed: rights.Allowed, LoggedIn: jwt.NewNumericDate(now),
		}
	case old.FromIssuer():
		return wire.Token{}, problem.Forbidden("The token of an issuer cannot be renewed or exchanged here. " +
			"Use it as it is, or get a new one from " + old.Issuer)
	case !now.Before(renewUntil(c)):
		return wire.Token{}, problem.Forbidden("This token cannot be renewed. Log in with your password.")
	}
	return sign(c, &auth.Claims{
		Sub: old.Sub, Epoch: old.Epoch, LoggedIn: old.LoggedIn,
		Scopes: old.Scopes, Allowed: old.Allowed, Denied: old.Denied,
	})
}

// renewUntil returns the time until which the caller can renew their token, or the zero time.
func renewUntil(c *rest.Call) time.Time {
	if c.Claims == nil {
		return time.Time{}
	}
	return c.KeySet().RenewUntil(c.Claims)
}

// whoami is GET /whoami. It uses the same checks as other requests, so it says exactly what they
// allow.
func (a *API) whoami(c *rest.Call) (any, error) {
	who := c.Caller
	v := wire.Whoami{
		User: who.Sub, Anonymous: c.Claims == nil && who.Sub == "", Scopes: []string{}, AllowedTasks: allowedTasks(c),
		Can: wire.Can{
			SubmitAll: who.MaySubmit("") && c.ReachesTasks() && (c.APIKey == nil || c.CoversSomeType()),
			Read:      who.May(auth.TasksRead), Cancel: who.May(auth.TasksWrite), Packs: who.May(auth.PacksWrite),
			Nodes: who.May(auth.NodesWrite), Users: who.May(auth.UsersWrite), Audit: who.May(auth.AuditRead),
			Admin: who.May(auth.Admin),
		},
		Version: c.Server.Version,
	}
	v.Can.Submit = v.Can.SubmitAll || len(v.AllowedTasks) > 0
	for _, scope := range auth.Scopes() {
		if who.May(scope) {
			v.Scopes = append(v.Scopes, scope)
		}
	}
	if c.Claims != nil && c.Claims.Expires != nil {
		v.ExpiresAt = new(c.Claims.Expires.UTC())
	}
	if until := renewUntil(c); !until.IsZero() {
		v.RenewUntil = new(until.UTC())
	}
	if who != access.Nobody {
		v.Node = a.Cluster.Status().Node
	}
	return v, nil
}

// allowedTasks returns the patterns of the protected tasks that the caller may run.
func allowedTasks(c *rest.Call) []string {
	if c.Caller.MayRun("*") {
		return []string{"*"}
	}
	allowed := []string{}
	for _, rights := range c.Caller.Rights {
		for _, pattern := range rights.Allowed {
			if c.Caller.MayRun(pattern) {
				allowed = append(allowed, pattern)
			}
		}
	}
	slices.Sort(allowed)
	return slices.Compact(allowed)
}
