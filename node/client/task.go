package client

import (
	"context"
	"encoding/json"
	"fmt"
	"net/http"
	"net/url"
	"strings"
	"time"
)

const (
	// RequestWait is how long one request waits for a task to finish. Then the client sends another
	// one. Some load balancers end all requests after 30 s.
	RequestWait = 20 * time.Second
	// WaitStep is a longer time for the same purpose.
	//
	// Deprecated: Use RequestWait.
	WaitStep = 30 * time.Second
	// followStep is how often Follow reads a task. When the task finishes, Follow returns at once.
	followStep = 500 * time.Millisecond
)

// Types returns the task types that the cluster can run, with the description of each from GET
// /tasks.
func (c *Client) Types(ctx context.Context) (map[string]json.RawMessage, error) {
	types, _, err := get[map[string]json.RawMessage](ctx, c, "/tasks", nil)
	return *types, err
}

// Submit queues a task. The idempotency key can be empty.
func (c *Client) Submit(ctx context.Context, s *Submission, key string) (*Task, error) {
	return c.taskCall(ctx, request{method: http.MethodPost, path: "/task", json: s, key: key})
}

// Task returns a task. If the task is not finished, the node waits up to wait before it responds.
func (c *Client) Task(ctx context.Context, id string, wait time.Duration) (*Task, error) {
	return c.taskCall(ctx, request{method: http.MethodGet, path: taskPath(id), wait: wait})
}

// Explanation says why a task has not started yet.
type Explanation struct {
	Raw    json.RawMessage `json:"-"`
	ID     string          `json:"id"`
	Status string          `json:"status"`
	Reason string          `json:"reason"`
	Advice string          `json:"advice"` // what to do about it, or ""
	Nodes  []struct {
		Node   string `json:"node"`
		Reason string `json:"reason"`
	} `json:"nodes"` // why each node does not run it
}

// Explain returns why a task has not started yet.
func (c *Client) Explain(ctx context.Context, id string) (*Explanation, error) {
	e, raw, err := get[Explanation](ctx, c, taskPath(id)+"/explain", nil)
	e.Raw = raw
	return e, err
}

// Await waits until a task is finished, and returns it.
func (c *Client) Await(ctx context.Context, id string) (*Task, error) {
	for {
		t, err := c.Task(ctx, id, RequestWait)
		if err != nil || t.Finished() {
			return t, err
		}
	}
}

// Cancel cancels a task.
func (c *Client) Cancel(ctx context.Context, id string) (*Task, error) {
	return c.taskCall(ctx, request{method: http.MethodPost, path: taskPath(id) + "/cancel"})
}

// DeleteTask deletes a finished task.
func (c *Client) DeleteTask(ctx context.Context, id string) (*Task, error) {
	return c.taskCall(ctx, request{method: http.MethodDelete, path: taskPath(id)})
}

// Retry queues a finished task again and returns the new task. If the task was retried before, it
// returns that retry and queues nothing. release can be "", a release of the pack, or "latest".
func (c *Client) Retry(ctx context.Context, id, release, key string) (*Task, error) {
	r := request{method: http.MethodPost, path: taskPath(id) + "/retry", key: key}
	if release != "" {
		r.query = url.Values{"release": {release}}
	}
	return c.taskCall(ctx, r)
}

// TaskPage returns the address of a task's page on the dashboard.
func (c *Client) TaskPage(id string) string {
	return c.Addrs[c.preferred.Load()] + "/#task/" + url.PathEscape(id)
}

func taskPath(id string) string { return "/task/" + url.PathEscape(id) }

func (c *Client) taskCall(ctx context.Context, r request) (*Task, error) {
	t, raw, err := call[Task](ctx, c, r)
	if err != nil {
		return nil, err
	}
	t.Raw = raw
	return t, nil
}

// Follow calls changed with a task now, and again whenever its state or progress changes, until the
// task is finished.
func (c *Client) Follow(ctx context.Context, id string, changed func(*Task) error) (*Task, error) {
	last, wait := "", time.Duration(0)
	for {
		t, err := c.Task(ctx, id, wait)
		if err != nil {
			return nil, err
		}
		var p Progress
		if t.Progress != nil {
			p = *t.Progress
		}
		state := fmt.Sprintf("%s %s %d %s %.2f %s", t.Status, withoutDigits(t.Pending), t.Attempt, t.Node, p.Fraction, p.Text)
		if p.Data != nil {
			state += string(*p.Data)
		}
		if state != last {
			last = state
			if err := changed(t); err != nil {
				return nil, err
			}
		}
		if t.Finished() {
			return t, nil
		}
		// Each response contains the args: read less often if they are large.
		wait = min(followStep+time.Duration(len(t.Raw)>>20)*time.Second, RequestWait)
	}
}

// withoutDigits removes the digits from a text. The reason why a task waits often contains the number of
// tasks ahead of it, and Follow must not report each change of that number.
func withoutDigits(text string) string {
	return strings.Map(func(r rune) rune {
		if '0' <= r && r <= '9' {
			return -1
		}
		return r
	}, text)
}

// Stack returns the current stack trace of a running task as text.
func (c *Client) Stack(ctx context.Context, id string) (string, error) {
	body, err := c.do(ctx, request{method: http.MethodGet, path: taskPath(id) + "/stack"})
	return string(body), err
}
