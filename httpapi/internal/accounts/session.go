package accounts

import (
	"crypto/rand"
	"net/http"
	"strings"
	"sync"
	"time"

	"github.com/golang-jwt/jwt/v5"

	"pytasks/httpapi/auth"
	"pytasks/httpapi/internal/access"
	"pytasks/httpapi/internal/problem"
	"pytasks/httpapi/internal/rest"
	"pytasks/httpapi/wire"
)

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
	if _, p := renewedToken(c); p != nil {
		return nil, p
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
	token, p := renewedToken(c)
	if p != nil {
		return nil, p
	}
	return token, nil
}

// renewedToken returns a new token with the same permissions as the caller's. The LocalToken counts
// as a login, because only the user who runs the node can read it.
func renewedToken(c *rest.Call) (wire.Token, *problem.Problem) {
	now := c.Server.Now()
	old := c.Claims
	switch {
	case old == nil:
		rights := access.LocalAdmin.Rights[0]
		old = &auth.Claims{
			Sub: access.LocalAdmin.Sub, Scopes: rights.Scopes, Allowed: rights.Allowed, LoggedIn: jwt.NewNumericDate(now),
		}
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
