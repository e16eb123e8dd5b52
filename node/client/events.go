package client

import (
	"context"
	"encoding/json"
	"maps"
	"net/http"
	"net/url"
	"time"

	"pytasks/httpapi/wire"
)

// EventReader reads the events of tasks and workflows, one page after the other.
type EventReader struct {
	api   *Client
	query url.Values
	began bool // Next has had an answer
	// Wait is how long Next waits for events. The first call of Next never waits.
	Wait time.Duration
}

// Events returns a reader for the events that match a filter, which has the query parameters of
// GET /events. Without the parameter since, it only returns events that happen after the first call of
// Next.
func (c *Client) Events(filter url.Values) *EventReader {
	query := url.Values{}
	maps.Copy(query, filter)
	return &EventReader{api: c, query: query, Wait: RequestWait}
}

// Next returns the next events as JSON, oldest first, or none if nothing happens within Wait. After an
// error, call it again: it continues where it was, unless the code of the error is "events_gone".
func (r *EventReader) Next(ctx context.Context) ([]json.RawMessage, error) {
	type list struct {
		Events []json.RawMessage `json:"events"`
		After  string            `json:"after"`
	}
	r.query.Set("wait", "0")
	request := request{method: http.MethodGet, path: "/events", query: r.query}
	// Do not wait for the first answer, because it tells us the position. If the connection broke before we
	// know it, we would miss events.
	if r.began {
		request.wait = r.Wait
	}
	sent := time.Now()
	page, _, err := call[list](ctx, r.api, request)
	if err != nil {
		return nil, err
	}
	if len(page.Events) == 0 {
		if err := pauseIfEarly(ctx, sent, request.wait); err != nil {
			return nil, err
		}
	}
	r.began = true
	r.query.Del("since")
	r.query.Set("after", page.After)
	return page.Events, nil
}

func webhookPath(name string) string { return "/webhooks/" + url.PathEscape(name) }

// Webhooks returns the webhooks of the cluster.
func (c *Client) Webhooks(ctx context.Context) ([]wire.Webhook, json.RawMessage, error) {
	list, raw, err := get[wire.WebhookList](ctx, c, "/webhooks", nil)
	return list.Webhooks, raw, err
}

// SetWebhook creates a webhook, or replaces the one with this name.
func (c *Client) SetWebhook(
	ctx context.Context, name string, w *Webhook,
) (v *wire.Webhook, raw json.RawMessage, err error) {
	return call[wire.Webhook](ctx, c, request{method: http.MethodPut, path: webhookPath(name), json: w})
}

// RemoveWebhook removes a webhook.
func (c *Client) RemoveWebhook(ctx context.Context, name string) error {
	return c.exec(ctx, request{method: http.MethodDelete, path: webhookPath(name)})
}

// TestWebhook sends a test message to a webhook.
func (c *Client) TestWebhook(ctx context.Context, name string) (t *WebhookTest, raw json.RawMessage, err error) {
	return call[WebhookTest](ctx, c, request{
		method: http.MethodPost, path: webhookPath(name) + "/test", work: RequestWait, idempotent: true,
	})
}

// WebhookTest is the outcome of a test message.
type WebhookTest struct {
	Accepted bool   `json:"accepted"`
	Answer   string `json:"answer"`
	Error    string `json:"error"`
}
