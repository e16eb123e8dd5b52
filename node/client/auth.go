package client

import (
	"context"
	"errors"
	"net/http"
	"net/url"
	"path/filepath"
	"strings"
	"sync"
	"time"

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
	if c.credentials.token != "" {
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
