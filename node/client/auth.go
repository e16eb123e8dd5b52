package client

import (
	"cmp"
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"net"
	"net/http"
	"net/url"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"time"

	"github.com/golang-jwt/jwt/v5"

	"pytasks/httpapi/wire"
	"pytasks/node/internal/local"
	"pytasks/taskpacks/textfile"
)

// credentials tell a Client where to find a token.
type credentials struct {
	token    string // from the caller; if empty, the client looks in the other places
	tokenDir string // folder where nodes on this machine write tokens
	dataDir  string // data directory of a node on this machine

	mu       sync.Mutex
	loggedIn map[string]string // tokens that FindToken got with the first user's password, by base URL; guarded by mu
}

// TokenFor returns the token for the node at a base URL, or "" if there is none: the token in Options,
// or else the one from FindToken.
func (c *Client) TokenFor(ctx context.Context, base string) string {
	isKey := c.cluster != nil && c.credentials.token == c.cluster.Key
	if c.credentials.token != "" && (!isKey || strings.HasPrefix(base, "https://")) { // a program can change Addrs
		return c.credentials.token
	}
	return c.FindToken(ctx, base)
}

// FindToken looks on this machine for a token that a node on this machine accepts. It returns the
// first of these, or "" if there is none:
//
//   - the token that the node wrote for the user who runs it;
//   - a new token for the first user, if the password file of a node is readable.
func (c *Client) FindToken(ctx context.Context, base string) string {
	found := &c.credentials
	if token := ReadLocalToken(found.tokenDir, base); token != "" {
		return token
	}
	u, err := url.Parse(base)
	if err != nil || found.dataDir == "" || !local.IsLoopback(u.Hostname()) {
		return ""
	}
	found.mu.Lock()
	defer found.mu.Unlock()
	if token, ok := found.loggedIn[base]; ok {
		return token
	}
	password, err := textfile.Read(filepath.Join(found.dataDir, local.PasswordFile))
	if err != nil {
		return ""
	}
	node := &Client{Addrs: []string{base}, http: c.http}
	token, err := node.Login(ctx, local.FirstUser, strings.TrimSpace(string(password)))
	if err != nil {
		return "" // the request may not need a token
	}
	if found.loggedIn == nil {
		found.loggedIn = map[string]string{}
	}
	found.loggedIn[base] = token
	return token
}

// Login returns a token for a user and a password.
func (c *Client) Login(ctx context.Context, user, password string) (string, error) {
	response, _, err := call[wire.Token](ctx, c, request{
		method: http.MethodPost, path: "/token", user: user, password: password, idempotent: true,
	})
	return response.Token, err
}

// LoginCode returns a code that signs a browser in with the client's token. The code works once, and
// only at the node with the returned base URL. lifetime is at most an hour.
func (c *Client) LoginCode(ctx context.Context, lifetime time.Duration) (base, code string, err error) {
	query := url.Values{"lifetime": {lifetime.String()}}
	r := request{method: http.MethodPost, path: "/token/code", query: query, idempotent: true}
	response, _, err := call[wire.Code](ctx, c, r)
	return c.Addrs[c.preferred.Load()], response.Code, err
}

// AwaitLogin waits until a browser has used a code from LoginCode, or the code has expired.
func (c *Client) AwaitLogin(ctx context.Context, base, code string) error {
	node := &Client{Addrs: []string{base}, http: c.http, credentials: credentials{token: code}}
	for {
		err := node.exec(ctx, request{method: http.MethodGet, path: "/token/code"})
		if refused, ok := errors.AsType[*APIError](err); ok && refused.Status == http.StatusNotFound {
			return nil
		}
		if err != nil {
			return err
		}
		if err := Pause(ctx, 200*time.Millisecond); err != nil {
			return err
		}
	}
}

// While a node runs, it keeps a token in a file, so that the user who runs the node can use
// commands on the same machine without logging in. This is safe, because anyone who can read the
// file can also read the node's data directory. The file is named after the node's HTTP address.
// The token works only on this machine, and only until the node stops.

// LocalTokenDir returns the folder of these files.
func LocalTokenDir(getenv func(string) string) string {
	if dir := getenv("XDG_RUNTIME_DIR"); dir != "" {
		return filepath.Join(dir, "pytasks")
	}
	return filepath.Join(os.TempDir(), fmt.Sprintf("pytasks-%d", os.Geteuid()))
}

// localTokenFile returns the file name for the node that listens on addr, a host:port. The name is
// the same for all addresses at which clients on this machine reach the node.
func localTokenFile(addr string) string {
	host, port, _ := net.SplitHostPort(addr)
	if ip := net.ParseIP(host); host == "localhost" || ip != nil && (ip.IsUnspecified() || ip.IsLoopback()) {
		host = "local"
		if ip != nil && ip.IsLoopback() && !ip.Equal(net.IPv4(127, 0, 0, 1)) && !ip.Equal(net.IPv6loopback) {
			host = ip.String()
		}
	}
	return strings.ReplaceAll(host, ":", "_") + "_" + port
}

// WriteLocalToken writes a new token for the node that listens on addr. Call remove when the node
// stops.
func WriteLocalToken(dir, addr string) (token string, remove func() error, err error) {
	if err := local.MakeOwnDir(dir); err != nil {
		return "", nil, err
	}
	token = "local-" + rand.Text()
	file := filepath.Join(dir, localTokenFile(addr))
	if err := os.WriteFile(file+".new", []byte(token+"\n"), 0o600); err != nil {
		return "", nil, err
	}
	if err := os.Rename(file+".new", file); err != nil {
		return "", nil, err
	}
	return token, func() error {
		if text, err := os.ReadFile(file); err != nil || strings.TrimSpace(string(text)) != token {
			return nil // another node listens on this address now
		}
		return os.Remove(file)
	}, nil
}

// ReadLocalToken returns the token for the node at a base URL, or "" if there is none.
func ReadLocalToken(dir, base string) string {
	u, err := url.Parse(base)
	if err != nil || !local.IsLoopback(u.Hostname()) || local.CheckOwnDir(dir) != nil {
		return ""
	}
	port := cmp.Or(u.Port(), map[string]string{"http": "80", "https": "443"}[u.Scheme])
	text, err := os.ReadFile(filepath.Join(dir, localTokenFile(net.JoinHostPort(u.Hostname(), port))))
	if errors.Is(err, os.ErrNotExist) {
		return ""
	}
	return strings.TrimSpace(string(text))
}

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
