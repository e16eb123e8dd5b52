package client

import (
	"context"
	"encoding/json"
	"net/http"
	"net/url"

	"pytasks/httpapi/wire"
)

// Env returns the environment variables for tasks, without their values.
func (c *Client) Env(ctx context.Context) ([]wire.Env, json.RawMessage, error) {
	var list wire.EnvList
	raw, err := c.get(ctx, request{path: "/env"}, &list)
	return list.Variables, raw, err
}

// SetEnv sets an environment variable for the tasks of a pack. The pack "*" means all packs.
func (c *Client) SetEnv(ctx context.Context, name, pack, value string) error {
	return c.post(ctx, "/env", wire.EnvChange{Name: name, Pack: pack, Value: value}, true)
}

// RemoveEnv removes an environment variable for a pack, or for every pack if pack is empty.
func (c *Client) RemoveEnv(ctx context.Context, name, pack string) error {
	query := url.Values{}
	if pack != "" {
		query.Set("pack", pack)
	}
	_, err := c.do(ctx, request{method: http.MethodDelete, path: "/env/" + url.PathEscape(name), query: query})
	return err
}
