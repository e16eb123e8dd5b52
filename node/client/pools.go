package client

import (
	"context"
	"encoding/json"

	"pytasks/httpapi/wire"
)

// Pools returns the pools from which the leader orders machines, and the whole response.
func (c *Client) Pools(ctx context.Context) (*wire.PoolList, json.RawMessage, error) {
	return get[wire.PoolList](ctx, c, "/pools", nil)
}
