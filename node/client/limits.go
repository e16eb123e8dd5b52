package client

import (
	"context"
	"encoding/json"
	"net/http"
	"net/url"

	"pytasks/httpapi/wire"
)

// Limits returns the limits of task types.
func (c *Client) Limits(ctx context.Context) ([]wire.TypeLimit, json.RawMessage, error) {
	var list wire.LimitList
	raw, err := c.get(ctx, request{path: "/limits"}, &list)
	return list.Limits, raw, err
}

// ChangeLimit changes the limit of a task type. The keys of change are running, rate and paused. A nil
// value removes that part of the limit.
func (c *Client) ChangeLimit(ctx context.Context, taskType string, change map[string]any) error {
	_, err := c.do(ctx, request{method: http.MethodPut, path: "/limits/" + url.PathEscape(taskType), json: change})
	return err
}

// RemoveLimit removes the limit of a task type.
func (c *Client) RemoveLimit(ctx context.Context, taskType string) error {
	_, err := c.do(ctx, request{method: http.MethodDelete, path: "/limits/" + url.PathEscape(taskType)})
	return err
}
