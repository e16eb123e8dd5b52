package client

import (
	"bytes"
	"context"
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"net/url"
	"strconv"

	"pytasks/httpapi/wire"
)

// auditPage is how many lines of the audit log one request asks for.
const auditPage = 10_000

// UserChange is the body of POST /users. Fields that are empty or nil do not change.
type UserChange struct {
	Name         string    `json:"name"`
	Password     string    `json:"password,omitempty"`
	Scopes       *[]string `json:"scopes,omitempty"`
	AllowedTasks *[]string `json:"allowed_tasks,omitempty"`
	Create       bool      `json:"create,omitempty"`  // fail if the user exists
	Restore      bool      `json:"restore,omitempty"` // create the user even if a removed user had the name
}

// Users returns all users.
func (c *Client) Users(ctx context.Context) ([]User, json.RawMessage, error) {
	list, raw, err := get[wire.UserList](ctx, c, "/users", nil)
	return list.Users, raw, err
}

// User returns one user.
func (c *Client) User(ctx context.Context, name string) (*User, error) {
	return withoutRaw(get[User](ctx, c, "/users/"+url.PathEscape(name), nil))
}

// PutUser creates or changes a user.
func (c *Client) PutUser(ctx context.Context, u UserChange) error {
	return c.post(ctx, "/users", u, true)
}

// RemoveUser removes a user. Their tokens stop working.
func (c *Client) RemoveUser(ctx context.Context, name string) error {
	return c.exec(ctx, request{method: http.MethodDelete, path: "/users/" + url.PathEscape(name)})
}

// Keys returns the keys that sign and verify tokens.
func (c *Client) Keys(ctx context.Context) ([]wire.Key, json.RawMessage, error) {
	list, raw, err := get[wire.KeyList](ctx, c, "/keys", nil)
	return list.Keys, raw, err
}

// RotateKeys creates a new key that signs tokens from now on.
func (c *Client) RotateKeys(ctx context.Context) error {
	return c.post(ctx, "/keys/rotate", nil, false)
}

// AuditFilter selects entries of the audit log.
type AuditFilter struct {
	After   uint64 // log index
	Since   string // a time in RFC 3339, or how long ago, such as 10m; empty: all
	Changes bool   // leave out everything about tasks and workflows, and uploaded files
	Limit   int    // stop after this many lines; 0: all
}

// Audit copies the audit log to w, as JSON lines. It may copy a few more lines than the limit, because
// it never splits a log entry.
func (c *Client) Audit(ctx context.Context, f AuditFilter, w io.Writer) error {
	after := f.After
	for left := f.Limit; f.Limit == 0 || left > 0; {
		page := auditPage
		if f.Limit > 0 {
			page = min(page, left)
		}
		query := url.Values{"after": {strconv.FormatUint(after, 10)}, "limit": {strconv.Itoa(page)}}
		if f.Since != "" {
			query.Set("since", f.Since)
		}
		if f.Changes {
			query.Set("changes", "true")
		}
		body, err := c.do(ctx, request{method: http.MethodGet, path: "/audit", query: query})
		if err != nil {
			return err
		}
		if len(body) == 0 {
			return nil
		}
		if _, err := w.Write(body); err != nil {
			return err
		}
		lines := bytes.Split(bytes.TrimSpace(body), []byte("\n"))
		var last struct {
			Index uint64 `json:"index"`
		}
		if err := json.Unmarshal(lines[len(lines)-1], &last); err != nil {
			return fmt.Errorf("decode the audit log: %w", err)
		}
		after, left = last.Index, left-len(lines)
	}
	return nil
}

// APIKeys returns the API keys that the caller may see, without their secrets.
func (c *Client) APIKeys(ctx context.Context) ([]wire.APIKey, json.RawMessage, error) {
	list, raw, err := get[wire.APIKeyList](ctx, c, "/apikeys", nil)
	return list.Keys, raw, err
}

// AddAPIKey creates an API key. Only this answer has its secret, which works as Options.Token.
func (c *Client) AddAPIKey(ctx context.Context, key wire.NewAPIKey) (*wire.APIKey, json.RawMessage, error) {
	return call[wire.APIKey](ctx, c, request{method: http.MethodPost, path: "/apikeys", json: key})
}

// RevokeAPIKey revokes the API key of a user.
func (c *Client) RevokeAPIKey(ctx context.Context, user, name string) error {
	_, _, err := c.RevokeAPIKeyWithReport(ctx, user, name)
	return err
}

// RevokeAPIKeyWithReport is RevokeAPIKey, and also says which schedules and webhooks have stopped with the key.
func (c *Client) RevokeAPIKeyWithReport(
	ctx context.Context, user, name string,
) (*wire.RevokedAPIKey, json.RawMessage, error) {
	path := "/apikeys/" + url.PathEscape(user) + "/" + url.PathEscape(name)
	return call[wire.RevokedAPIKey](ctx, c, request{method: http.MethodDelete, path: path})
}

// RedeemAPIKey exchanges a key that was added as an invitation for one with a name. That works once.
func (c *Client) RedeemAPIKey(ctx context.Context, invitation, name string) (*wire.APIKey, error) {
	body := wire.RedeemedInvitation{Key: invitation, Name: name}
	return withoutRaw(call[wire.APIKey](ctx, c, request{method: http.MethodPost, path: "/apikeys/redeem", json: body}))
}
