package client

import (
	"context"
	"encoding/json"
	"fmt"
	"net/http"
	"net/url"
	"time"
)

// Workflow is a workflow as the API returns it. Raw is the complete JSON. Times are RFC 3339 text.
type Workflow struct {
	Raw json.RawMessage `json:"-"`

	ID         string   `json:"id"`
	Name       string   `json:"name"`
	Status     string   `json:"status"`
	Owner      string   `json:"owner"`
	CreatedAt  string   `json:"created_at"`
	FinishedAt string   `json:"finished_at"`
	Reruns     int      `json:"reruns"`
	StepCount  int      `json:"step_count"` // only in lists
	Steps      []*Step  `json:"steps"`      // not in lists; each step comes after the steps that it waits for
	Warnings   []string `json:"warnings"`
}

// Step is a step of a workflow.
type Step struct {
	Name       string          `json:"name"`
	Type       string          `json:"type"`
	Task       string          `json:"task"`  // id
	After      []string        `json:"after"` // names of the steps that it waits for
	Status     string          `json:"status"`
	Parts      *Parts          `json:"parts"` // only if it runs once for each item of a list
	StartedAt  string          `json:"started_at"`
	FinishedAt string          `json:"finished_at"`
	Reason     string          `json:"reason"`
	Error      *taskError      `json:"error"`
	Result     json.RawMessage `json:"result"`
	ResultAt   string          `json:"result_at"` // where to get a result that is too large for the answer
}

// Parts is the progress of a step that runs once for each item of a list.
type Parts struct {
	Total    int `json:"total"`
	Finished int `json:"finished"`
	Failed   int `json:"failed"`
}

// Finished reports whether the workflow has ended.
func (w *Workflow) Finished() bool { return w.Status != "STARTED" }

// Finished reports whether the step has ended.
func (s *Step) Finished() bool {
	switch s.Status {
	case "SCHEDULED", "PENDING", "STARTED", "RETRY":
		return false
	}
	return true
}

// Why returns why the step failed, was cancelled or was skipped. It returns "" for other steps.
func (s *Step) Why() string {
	switch {
	case s.Error != nil && s.Status == "SKIPPED":
		return s.Error.Message
	case s.Error != nil:
		return s.Error.String()
	case s.Status == "SKIPPED":
		return ""
	}
	return s.Reason
}

// StartWorkflow starts a workflow. The definition is the body of POST /workflows, and the idempotency key can
// be empty.
func (c *Client) StartWorkflow(ctx context.Context, definition json.RawMessage, key string) (*Workflow, error) {
	return c.workflowCall(ctx, request{method: http.MethodPost, path: "/workflows", body: definition, key: key})
}

// Workflow returns a workflow. If it is not finished, the node waits up to wait before it responds. If results
// is false, the response does not contain the results of the steps, and is smaller.
func (c *Client) Workflow(ctx context.Context, id string, wait time.Duration, results bool) (*Workflow, error) {
	r := request{method: http.MethodGet, path: workflowPath(id), wait: wait}
	if !results {
		r.query = url.Values{"results": {"false"}}
	}
	return c.workflowCall(ctx, r)
}

// FollowWorkflow calls changed with a workflow now, and then every half a second until the workflow is
// finished. Only the last call gets the results of the steps.
func (c *Client) FollowWorkflow(ctx context.Context, id string, changed func(*Workflow) error) (*Workflow, error) {
	for wait := time.Duration(0); ; wait = followStep {
		w, err := c.Workflow(ctx, id, wait, false)
		if err == nil && w.Finished() {
			w, err = c.Workflow(ctx, id, 0, true)
		}
		if err == nil {
			err = changed(w)
		}
		if err != nil || w.Finished() {
			return w, err
		}
	}
}

// Workflows returns a page of workflows, newest first, and the cursor of the next page, or "" if this is the
// last one.
func (c *Client) Workflows(ctx context.Context, filter url.Values) (workflows []*Workflow, next string, err error) {
	var page struct {
		Workflows []json.RawMessage `json:"workflows"`
		Next      string            `json:"next_cursor"`
	}
	if _, err := c.get(ctx, request{path: "/workflows", query: filter}, &page); err != nil {
		return nil, "", err
	}
	for _, raw := range page.Workflows {
		w := &Workflow{Raw: raw}
		if err := json.Unmarshal(raw, w); err != nil {
			return nil, "", fmt.Errorf("decode the list of workflows: %w", err)
		}
		workflows = append(workflows, w)
	}
	return workflows, page.Next, nil
}

// CancelWorkflow cancels the unfinished steps of a workflow.
func (c *Client) CancelWorkflow(ctx context.Context, id string) (*Workflow, error) {
	return c.workflowCall(ctx, request{method: http.MethodPost, path: workflowPath(id) + "/cancel", idempotent: true})
}

// DeleteWorkflow deletes a finished workflow with all its tasks. The answer has only its id and the status DELETED.
func (c *Client) DeleteWorkflow(ctx context.Context, id string) (*Workflow, error) {
	return c.workflowCall(ctx, request{method: http.MethodDelete, path: workflowPath(id)})
}

// Rerun selects the steps of a finished workflow that run again. Only one of the fields may be set.
type Rerun struct {
	From string `json:"from,omitempty"` // name of a step
	Only string `json:"only,omitempty"` // failed or changed
}

// RerunWorkflow runs steps of a finished workflow again, and returns their names. If no step has to run again,
// steps is empty.
func (c *Client) RerunWorkflow(
	ctx context.Context, id string, which Rerun,
) (raw json.RawMessage, steps, warnings []string, err error) {
	var answer struct{ Steps, Warnings []string }
	raw, err = c.call(ctx, request{method: http.MethodPost, path: workflowPath(id) + "/rerun", json: which}, &answer)
	return raw, answer.Steps, answer.Warnings, err
}

// WorkflowPage returns the address of a workflow's page on the dashboard.
func (c *Client) WorkflowPage(id string) string {
	return c.Addrs[c.preferred.Load()] + "/#workflow/" + id
}

func workflowPath(id string) string { return "/workflows/" + url.PathEscape(id) }

func (c *Client) workflowCall(ctx context.Context, r request) (*Workflow, error) {
	w := &Workflow{}
	raw, err := c.call(ctx, r, w)
	if err != nil {
		return nil, err
	}
	w.Raw = raw
	return w, nil
}
