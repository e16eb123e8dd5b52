package client

import (
	"context"
	"encoding/json"
	"fmt"
	"net/http"
	"net/url"
	"strconv"

	"pytasks/httpapi/wire"
)

// ListPage is the size of a page of tasks, the largest that a node accepts.
const ListPage = 1000

// List returns a page of tasks, newest first, and the cursor of the next page, or "" if this is the
// last one.
func (c *Client) List(ctx context.Context, filter url.Values) (tasks []*Task, next string, err error) {
	type list struct {
		Items []json.RawMessage `json:"items"`
		Next  string            `json:"next_cursor"`
	}
	page, _, err := get[list](ctx, c, "/task", filter)
	if err != nil {
		return nil, "", err
	}
	for _, raw := range page.Items {
		t := &Task{Raw: raw}
		if err := json.Unmarshal(raw, t); err != nil {
			return nil, "", fmt.Errorf("decode the list of tasks: %w", err)
		}
		tasks = append(tasks, t)
	}
	return tasks, page.Next, nil
}

// Counts says how many tasks match a filter.
type Counts struct {
	Total  int    `json:"total"`
	More   bool   `json:"more"`   // there may be more, because the node stopped counting
	Cursor string `json:"cursor"` // with this cursor, a list leaves out tasks created after the count; "" from older nodes
}

// Count counts the tasks that match a filter.
func (c *Client) Count(ctx context.Context, filter url.Values) (*Counts, error) {
	return withoutRaw(get[Counts](ctx, c, "/tasks/count", filter))
}

// Failures are failed tasks in groups that have the same cause.
type Failures struct {
	Raw      json.RawMessage `json:"-"`
	Failures []struct {
		Cause  string    `json:"cause"` // the parameter cause of GET /task and POST /tasks/retry
		Type   string    `json:"type"`
		Error  taskError `json:"error"`
		Count  int       `json:"count"`
		LastAt string    `json:"last_at"`
		Task   string    `json:"task"` // id of the newest one
	} `json:"failures"`
	More bool `json:"more"` // there may be more tasks or groups
}

// Failures returns why the tasks that match a filter have failed.
func (c *Client) Failures(ctx context.Context, filter url.Values) (*Failures, error) {
	f, raw, err := get[Failures](ctx, c, "/tasks/failures", filter)
	f.Raw = raw
	return f, err
}

// Changed is the response to a request that retries, cancels or deletes a page of tasks.
type Changed struct {
	IDs            []string `json:"ids"`             // the new tasks of a retry
	AlreadyRetried int      `json:"already_retried"` // tasks that had a retry before
	Cancelled      int      `json:"cancelled"`
	Deleted        int      `json:"deleted"`
	Skipped        []struct {
		ID      string `json:"id"`
		Message string `json:"message"`
	} `json:"skipped"`
	Next     string   `json:"next_cursor"`
	Warnings []string `json:"warnings"`
}

// Total returns how many tasks the page had.
func (c *Changed) Total() int {
	return len(c.IDs) + c.AlreadyRetried + c.Cancelled + c.Deleted + len(c.Skipped)
}

// ChangeAll retries, cancels or deletes all tasks that match a filter. If limit is not 0, it changes only that
// many of the newest tasks. action is "retry", "cancel" or "delete". ChangeAll calls done after each page.
func (c *Client) ChangeAll(
	ctx context.Context, action string, filter url.Values, limit int, done func(*Changed) error,
) error {
	filter.Set("all", "true") // without this, the node refuses an empty filter
	for left := limit; ; {
		if limit > 0 {
			filter.Set("limit", strconv.Itoa(min(left, ListPage)))
		}
		r := request{method: http.MethodPost, path: "/tasks/" + action, query: filter, idempotent: true}
		page, _, err := call[Changed](ctx, c, r)
		if err != nil {
			return err
		}
		if err := done(page); err != nil {
			return err
		}
		left -= page.Total()
		if page.Next == "" || limit > 0 && left <= 0 {
			return nil
		}
		filter.Set("cursor", page.Next)
	}
}

// Limits returns the limits of task types.
func (c *Client) Limits(ctx context.Context) ([]wire.TypeLimit, json.RawMessage, error) {
	list, raw, err := get[wire.LimitList](ctx, c, "/limits", nil)
	return list.Limits, raw, err
}

// ChangeLimit changes the limit of a task type. The keys of change are running, rate and paused. A nil
// value removes that part of the limit.
func (c *Client) ChangeLimit(ctx context.Context, taskType string, change map[string]any) error {
	return c.exec(ctx, request{method: http.MethodPut, path: "/limits/" + url.PathEscape(taskType), json: change})
}

// RemoveLimit removes the limit of a task type.
func (c *Client) RemoveLimit(ctx context.Context, taskType string) error {
	return c.exec(ctx, request{method: http.MethodDelete, path: "/limits/" + url.PathEscape(taskType)})
}
