package client

import (
	"context"
	"encoding/json"
	"net/http"
	"net/url"

	"pytasks/httpapi/wire"
)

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
