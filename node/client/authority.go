package client

import (
	"context"
	"net/http"
)

// AuthorityPEM returns the certificate of the cluster's own authority for TLS.
func (c *Client) AuthorityPEM(ctx context.Context) ([]byte, error) {
	return c.do(ctx, request{method: http.MethodGet, path: "/authority", idempotent: true})
}
