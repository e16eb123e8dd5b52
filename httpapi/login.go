package httpapi

import (
	"errors"
	"math"
	"net/http"
	"strconv"

	"github.com/golang-jwt/jwt/v5"

	"pytasks/fsm"
	"pytasks/httpapi/auth"
	"pytasks/httpapi/wire"
	"pytasks/taskpacks/rawjson"
)

// token is GET and POST /token. The Python implementation reads the body of a GET request, so
// this does too. POST also accepts HTTP Basic, or a token to renew.
func (c *call) token() (any, error) {
	c.w.Header()["Cache-Control"] = []string{"no-store"}
	if renews(c.r) {
		return c.renew()
	}
	name, password, err := c.credentials()
	if err != nil {
		return nil, err
	}
	u, p := c.login(name, password, basicChallenge)
	if p != nil {
		return nil, p
	}
	token, p := c.sign(&auth.Claims{
		Sub: u.Name, Epoch: u.Epoch, LoggedIn: jwt.NewNumericDate(c.api.Now()),
		Scopes: u.Scopes, Allowed: u.AllowedTasks,
	})
	if p != nil {
		return nil, p
	}
	return token, nil
}

// sign returns a token with these claims.
func (c *call) sign(claims *auth.Claims) (wire.Token, *problem) {
	token, err := c.keySet().Sign(claims, c.api.Now(), c.api.TokenTTL)
	switch {
	case errors.Is(err, auth.ErrNoKeys):
		return wire.Token{}, unauthorized(auth.ErrNoKeys)
	case err != nil:
		return wire.Token{}, &problem{err: err}
	}
	if c.caller == localAdmin {
		token = localPrefix + token
	}
	expires := "infinity"
	if claims.Expires != nil {
		expires = strconv.FormatInt(claims.Expires.Unix(), 10)
	}
	return wire.Token{Token: token, Exp: expires}, nil
}

// credentials reads the name and the password of a user.
func (c *call) credentials() (name, password string, err error) {
	if name, password, ok := c.r.BasicAuth(); ok && c.r.Method == http.MethodPost {
		return name, password, nil
	}
	const needUser, needPassword = "You need to inform user", "You need to inform password"
	c.bodyLimit = maxAdminBody
	_, object, err := c.readObject("user", needUser, maxDepth+1)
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
		return "", "", missing("user", needUser).hintTypo(unknown, "user")
	case passwordValue == nil:
		return "", "", missing("password", needPassword).hintTypo(unknown, "password")
	}
	user, _ := rawjson.Text(userValue) // numbers and null become "", which no user has as a name
	secret, _ := rawjson.Text(passwordValue)
	return string(user), string(secret), nil
}

// basicChallenge makes clients ask their user for a name and a password.
const basicChallenge = `Basic realm="pytasks", charset="UTF-8"`

// login returns the user if the password is right. Otherwise, it returns a problem with the
// challenge as its WWW-Authenticate header. It takes the same time whether or not the user exists.
func (c *call) login(name, password, challenge string) (*fsm.User, *problem) {
	if p := c.countLogin(name); p != nil {
		return nil, p
	}
	ctx, cancel := c.context()
	defer cancel()
	u, err := c.api.Users.Find(ctx, name)
	if err != nil {
		return nil, &problem{err: err}
	}
	right, err := c.api.hasher.Verify(ctx, u.GetPasswordHash(), password)
	switch {
	case err != nil:
		if errors.Is(err, auth.ErrBusy) {
			c.api.logins.WithLabelValues(loginThrottled).Inc()
		}
		return nil, hashProblem(err)
	case !right:
		c.api.logins.WithLabelValues(loginWrong).Inc()
		return nil, &problem{code: wire.CodeCredentials, message: "Your credentials are invalid.", challenge: challenge}
	}
	c.api.logins.WithLabelValues(loginOK).Inc()
	c.api.throttle.Succeeded(name, clientIP(c.r))
	return u, nil
}

// countLogin counts a login attempt. It returns a problem if there were too many.
func (c *call) countLogin(name string) *problem {
	wait := c.api.throttle.Attempt(name, clientIP(c.r))
	if wait == 0 {
		return nil
	}
	c.api.logins.WithLabelValues(loginThrottled).Inc()
	seconds := int(math.Ceil(wait.Seconds()))
	c.retryAfter(seconds)
	return &problem{
		code:    wire.CodeTooMany,
		message: "There were too many login attempts. Try again in " + strconv.Itoa(seconds) + " seconds.",
	}
}

// acceptsPassword reports whether a route accepts HTTP Basic instead of a token. Only /metrics
// does, because Prometheus cannot get tokens. Browsers remember a password and send it with every
// later request, even with those that pages of other sites make. So no other route accepts
// passwords, and /metrics never makes a browser ask for one.
func acceptsPassword(needed permission) bool { return needed == permission(auth.MetricsRead) }

// identifyByPassword sets c.caller from HTTP Basic.
func (c *call) identifyByPassword() *problem {
	name, password, ok := c.r.BasicAuth()
	if !ok {
		return unauthorized(auth.ErrMalformed)
	}
	u := c.api.Users.User(name)
	if u != nil && c.api.passwords.Knows(name, u.Epoch, password) {
		// Count the attempt even though the password is right. Otherwise a caller who is over the
		// limit could still find out whether a guess is right.
		if p := c.countLogin(name); p != nil {
			return p
		}
		c.api.throttle.Repeated(name, clientIP(c.r))
	} else {
		var p *problem
		if u, p = c.login(name, password, "Bearer"); p != nil {
			return p
		}
		c.api.passwords.Add(u.Name, u.Epoch, password)
	}
	c.caller = c.api.principal(u.Name, rightsOf(u))
	return nil
}

// protected is GET /protected. It answers with the claims of the token, exactly as the token has
// them.
func (c *call) protected() (any, error) {
	switch {
	case c.claims == nil: // the caller sent the LocalToken
		return map[string]any{"sub": c.caller.Sub, "scopes": []string{auth.Admin}}, nil
	case c.task != nil: // its token has no claims in it
		return c.claims, nil
	}
	return c.json(http.StatusOK, append(c.buf[:0], c.claims.Text...)), nil
}
