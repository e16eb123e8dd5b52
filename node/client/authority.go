package client

import (
	"context"
	"net/http"
)

// AuthorityPEM returns the certificate of the cluster's own authority for TLS.
func (c *Client) AuthorityPEM(ctx context.Context) ([]byte, error) {
	return c.do(ctx, request{method: http.MethodGet, path: "/authority", idempotent: true})
}

// ReplaceAuthority gives the cluster a new authority for TLS, and returns its certificate as PEM. Clients
// that pin the old one can no longer connect, including this one.
func (c *Client) ReplaceAuthority(ctx context.Context) ([]byte, error) {
	return c.do(ctx, request{method: http.MethodPost, path: "/authority"})
}
