package httpapi

import (
	"crypto/rand"
	"errors"
	"net/http"
	"strings"
	"sync"
	"time"

	"github.com/golang-jwt/jwt/v5"

	"pytasks/httpapi/auth"
	"pytasks/httpapi/wire"
)

// This file keeps people signed in, mostly in the dashboard. POST /token with a token and no body
// answers with a new token that has the same permissions and belongs to the same login.
//
// `pytasks dashboard` signs a browser in with a code:
//
//  1. The command line sends POST /token/code with its own token. The node answers with a code.
//  2. The browser opens http://NODE/#login=CODE. Browsers never send the part after # to a server.
//  3. The page removes the code from the address bar. Then it sends POST /token with the header
//     "Authorization: Bearer CODE" and no body. The answer is a token, as if the command line had
//     renewed its own.
//
// A code works once, and normally for a minute, because browsers remember addresses, and other
// programs can see the arguments with which a browser is started. The code that `pytasks dev`
// prints works longer, because people may not open the link at once.

const (
	codePrefix   = "login-"
	codeLifetime = time.Minute // by default
	// maxCodeLifetime is the longest lifetime that a client can ask for.
	maxCodeLifetime = time.Hour
	// maxCodes is how many codes of a user can wait at the same time.
	maxCodes = 20
	// localPrefix is the beginning of all tokens that only one node accepts, and only from programs
	// on its machine.
	localPrefix = "local-"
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
func (c *call) makeLoginCode() (any, error) {
	lifetime := codeLifetime
	if text := c.query.Get("lifetime"); text != "" {
		var ok bool
		if lifetime, ok = parseDuration(text); !ok || lifetime <= 0 || lifetime > maxCodeLifetime {
			return nil, badRequest("lifetime must be a length of time up to 1h, such as 10m")
		}
	}
	if _, p := c.renewedToken(); p != nil {
		return nil, p
	}
	now := c.api.Now()
	code := c.api.codes.add(loginCode{c.caller, c.claims, now.Add(lifetime)}, now)
	if code == "" {
		return nil, &problem{code: wire.CodeTooMany, message: "You have too many unused login codes. Try again later."}
	}
	c.w.Header()["Cache-Control"] = []string{"no-store"}
	return wire.Code{Code: code}, nil
}

// loginCode is GET /token/code. The code is in a header, because proxies write paths into their
// logs.
func (c *call) loginCode() (any, error) {
	code := bearer(c.r)
	if !c.api.codes.valid(code, c.api.Now()) {
		return nil, &problem{code: wire.CodeNotFound, message: "This code was already used, or has expired."}
	}
	return wire.Code{Code: code}, nil
}

// bearer returns the token in the Authorization header, or "".
func bearer(r *http.Request) string {
	scheme, token, _ := strings.Cut(r.Header.Get("Authorization"), " ")
	if !strings.EqualFold(scheme, "Bearer") {
		return ""
	}
	return strings.TrimSpace(token)
}

// renews reports whether a request for POST /token has a token or a login code, but no body. If
// there is a body, the Authorization header does not count: clients of the Python implementation
// may send anything there.
func renews(r *http.Request) bool {
	return r.Method == http.MethodPost && r.ContentLength == 0 && bearer(r) != ""
}

// renew answers POST /token for a request with a token or a login code.
func (c *call) renew() (any, error) {
	if code := bearer(c.r); strings.HasPrefix(code, codePrefix) {
		from, ok := c.api.codes.take(code, c.api.Now())
		if !ok {
			return nil, &problem{
				code: wire.CodeCredentials, challenge: "Bearer",
				message: "This link was already used, or has expired. Run `pytasks dashboard` to get a new one.",
			}
		}
		c.caller, c.claims = from.caller, from.claims
	} else if p := c.authorize(anyToken); p != nil {
		return nil, p
	}
	token, p := c.renewedToken()
	if p != nil {
		return nil, p
	}
	return token, nil
}

// renewedToken returns a new token with the same permissions as the caller's. The LocalToken counts
// as a login, because only the user who runs the node can read it.
func (c *call) renewedToken() (wire.Token, *problem) {
	now := c.api.Now()
	old := c.claims
	switch {
	case old == nil:
		rights := localAdmin.Rights[0]
		old = &auth.Claims{
			Sub: localAdmin.Sub, Scopes: rights.Scopes, Allowed: rights.Allowed, LoggedIn: jwt.NewNumericDate(now),
		}
	case !now.Before(c.renewUntil()):
		return wire.Token{}, forbidden("This token cannot be renewed. Log in with your password.")
	}
	return c.sign(&auth.Claims{
		Sub: old.Sub, Epoch: old.Epoch, LoggedIn: old.LoggedIn,
		Scopes: old.Scopes, Allowed: old.Allowed, Denied: old.Denied,
	})
}

// renewUntil returns the time until which the caller can renew their token, or the zero time.
func (c *call) renewUntil() time.Time {
	if c.claims == nil {
		return time.Time{}
	}
	return c.keySet().RenewUntil(c.claims)
}

// keySet returns the keys that sign the caller's tokens.
func (c *call) keySet() *auth.KeySet {
	if c.caller == localAdmin {
		return c.api.localKeys
	}
	return c.api.Keys.Set()
}

// verifyLocal checks a token that renewedToken made from the LocalToken, without its prefix.
func (c *call) verifyLocal(token string) (*auth.Claims, *auth.Principal, error) {
	claims, err := c.api.localKeys.Verify(token, c.api.Now())
	switch {
	case err == nil && IsLocal(c.r):
		return claims, localAdmin, nil
	case errors.Is(err, auth.ErrExpired):
		return nil, nil, err
	}
	return nil, nil, auth.ErrLocal // of another node, or from before this one was restarted
}
