package accounts

import (
	"errors"
	"net/http"
	"strconv"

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
	token, p := sign(c, &auth.Claims{
		Sub: u.Name, Epoch: u.Epoch, LoggedIn: jwt.NewNumericDate(c.Server.Now()),
		Scopes: u.Scopes, Allowed: u.AllowedTasks,
	})
	if p != nil {
		return nil, p
	}
	return token, nil
}

// sign returns a token with these claims.
func sign(c *rest.Call, claims *auth.Claims) (wire.Token, *problem.Problem) {
	token, err := c.KeySet().Sign(claims, c.Server.Now(), c.Server.TokenTTL)
	switch {
	case errors.Is(err, auth.ErrNoKeys):
		return wire.Token{}, access.Unauthorized(auth.ErrNoKeys)
	case err != nil:
		return wire.Token{}, &problem.Problem{Err: err}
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
	case c.Task != nil: // its token has no claims in it
		return c.Claims, nil
	}
	return c.JSON(http.StatusOK, append(c.Buf[:0], c.Claims.Text...)), nil
}
