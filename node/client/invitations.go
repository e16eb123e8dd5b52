package client

import (
	"context"
	"encoding/json"
	"net/http"
	"net/url"

	"pytasks/httpapi/wire"
)

// Invite creates an invitation, with which machines join the cluster. Only this answer has its text.
func (c *Client) Invite(ctx context.Context, i wire.NewInvitation) (*wire.Invitation, json.RawMessage, error) {
	return call[wire.Invitation](ctx, c, request{method: http.MethodPost, path: "/invitations", json: i})
}

// Invitations returns the invitations.
func (c *Client) Invitations(ctx context.Context) ([]wire.Invitation, json.RawMessage, error) {
	list, raw, err := get[wire.InvitationList](ctx, c, "/invitations", nil)
	return list.Invitations, raw, err
}

// RevokeInvitation revokes an invitation. Nodes that have joined with it stay.
func (c *Client) RevokeInvitation(ctx context.Context, id string) error {
	return c.exec(ctx, request{method: http.MethodDelete, path: "/invitations/" + url.PathEscape(id)})
}

// RemoveNodeWithReport is RemoveNode. For an invited node, it also says what has ended with it.
func (c *Client) RemoveNodeWithReport(ctx context.Context, name string, force bool) (report string, err error) {
	removed, _, err := call[wire.RemovedNode](ctx, c, request{
		method: http.MethodDelete, path: nodePath(name), query: flagQuery("force", force),
	})
	if err != nil {
		return "", err
	}
	return removed.Message, nil
}
