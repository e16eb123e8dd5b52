package rest

import (
	"errors"
	"math"
	"strconv"

	"pytasks/fsm"
	"pytasks/httpapi/auth"
	"pytasks/httpapi/internal/access"
	"pytasks/httpapi/internal/problem"
	"pytasks/httpapi/wire"
)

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
	c.Server.throttle.Succeeded(name, clientIP(c.Request))
	return u, nil
}

// countLogin counts a login attempt. It returns a problem if there were too many.
func (c *Call) countLogin(name string) *problem.Problem {
	wait := c.Server.throttle.Attempt(name, clientIP(c.Request))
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
		c.Server.throttle.Repeated(name, clientIP(c.Request))
	} else {
		var p *problem.Problem
		if u, p = c.Login(name, password, "Bearer"); p != nil {
			return p
		}
		c.Server.passwords.Add(u.Name, u.Epoch, password)
	}
	c.Caller = c.Server.principal(u.Name, access.RightsOf(u))
	return nil
}

// HashProblem says why a password could not be hashed.
func HashProblem(err error) *problem.Problem {
	if errors.Is(err, auth.ErrBusy) {
		return problem.New(wire.CodeTooMany, err.Error())
	}
	return &problem.Problem{Err: err}
}
