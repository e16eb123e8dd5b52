package client

import (
	"context"
	"net/http"
	"strings"
	"sync"
	"time"

	"github.com/golang-jwt/jwt/v5"

	"pytasks/httpapi/wire"
)

// A node ends a request when its token expires. So that a command can wait for longer than that, the client
// exchanges its token for a new one while it is still valid.

// renewRetry is the pause after a renewal that has failed for another reason than a refusal.
const renewRetry = 2 * time.Second

// renewals are the newest tokens of a Client.
type renewals struct {
	mu       sync.Mutex
	byOrigin map[string]*renewal // by the token that TokenFor returns; guarded by mu
}

// renewal is the newest token of one login.
type renewal struct {
	token   string
	firstAt time.Time // when the client first used the login
	dueAt   time.Time // when to renew the token; zero if that is not possible
}

// lifetimeOf returns when a token was made and when it expires. ok is false if it does not say.
func lifetimeOf(token string) (from, until time.Time, ok bool) {
	var claims jwt.RegisteredClaims
	_, _, err := jwt.NewParser().ParseUnverified(strings.TrimPrefix(token, localPrefix), &claims)
	if err != nil || claims.IssuedAt == nil || claims.ExpiresAt == nil {
		return from, until, false
	}
	return claims.IssuedAt.Time, claims.ExpiresAt.Time, true
}

// localPrefix begins the tokens that work only on the machine of their node.
const localPrefix = "local-"

// of returns the renewal that began with a token. The caller must hold mu.
func (r *renewals) of(origin string) *renewal {
	if r.byOrigin[origin] == nil {
		first := &renewal{token: origin, firstAt: time.Now()}
		if from, until, ok := lifetimeOf(origin); ok {
			first.dueAt = from.Add(until.Sub(from) / 2)
		}
		if r.byOrigin == nil {
			r.byOrigin = map[string]*renewal{}
		}
		r.byOrigin[origin] = first
	}
	return r.byOrigin[origin]
}

// currentToken returns the token for a node, and when to renew it. It renews a token that is due, but not for the
// short requests of a command that has just begun, which will probably end before the token does.
func (c *Client) currentToken(ctx context.Context, base string, long bool) (token string, dueAt time.Time) {
	origin, now := c.TokenFor(ctx, base), time.Now()
	c.renewals.mu.Lock()
	r := c.renewals.of(origin)
	isDue := !r.dueAt.IsZero() && !now.Before(r.dueAt) && (long || now.Sub(r.firstAt) >= time.Second)
	if isDue {
		r.dueAt = now.Add(renewRetry) // other requests use the old token in the meantime
	}
	token, dueAt = r.token, r.dueAt
	c.renewals.mu.Unlock()
	if !isDue {
		return token, dueAt
	}

	node := &Client{Addrs: []string{base}, http: c.http} // other nodes must not get a token for this machine
	renew := request{method: http.MethodPost, path: "/token", token: token, idempotent: true}
	answer, _, err := call[wire.Token](ctx, node, renew)
	c.renewals.mu.Lock()
	defer c.renewals.mu.Unlock()
	if from, until, ok := lifetimeOf(answer.Token); err == nil && ok {
		// By this machine's clock, which may differ from the node's. The times of a token are whole seconds.
		r.token, r.dueAt = answer.Token, now.Add(max(until.Sub(from)-time.Second, time.Second)/2)
	} else if err == nil || isRefusal(err) {
		r.dueAt = time.Time{}
	}
	return r.token, r.dueAt
}

// keepRenewing renews the token for a node during a long request, until stop is called.
func (c *Client) keepRenewing(ctx context.Context, base string) (stop func()) {
	_, dueAt := c.currentToken(ctx, base, true)
	if dueAt.IsZero() {
		return func() {}
	}
	waiting, cancel := context.WithCancel(ctx)
	var renewing sync.WaitGroup
	renewing.Go(func() {
		for !dueAt.IsZero() && Pause(waiting, time.Until(dueAt)) == nil {
			_, dueAt = c.currentToken(waiting, base, true)
		}
	})
	return func() {
		cancel()
		renewing.Wait()
	}
}

// hasNewerToken reports whether the token of a request was renewed after the request was sent.
func (c *Client) hasNewerToken(ctx context.Context, base string, sent *http.Request) bool {
	used, ok := strings.CutPrefix(sent.Header.Get("Authorization"), "Bearer ")
	origin := c.TokenFor(ctx, base)
	c.renewals.mu.Lock()
	defer c.renewals.mu.Unlock()
	return ok && c.renewals.of(origin).token != used
}
