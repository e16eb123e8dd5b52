package client

import (
	"context"
	"encoding/json"
	"fmt"
	"net/http"
	"net/url"
	"time"

	"pytasks/httpapi/wire"
)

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
	type list struct {
		Workflows []json.RawMessage `json:"workflows"`
		Next      string            `json:"next_cursor"`
	}
	page, _, err := get[list](ctx, c, "/workflows", filter)
	if err != nil {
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

// RerunWorkflow runs steps of a finished workflow again, and returns their names. If no step has to run again,
// steps is empty.
func (c *Client) RerunWorkflow(
	ctx context.Context, id string, which Rerun,
) (raw json.RawMessage, steps, warnings []string, err error) {
	r := request{method: http.MethodPost, path: workflowPath(id) + "/rerun", json: which}
	answer, raw, err := call[wire.Rerun](ctx, c, r)
	return raw, answer.Steps, answer.Warnings, err
}

// WorkflowPage returns the address of a workflow's page on the dashboard.
func (c *Client) WorkflowPage(id string) string {
	return c.Addrs[c.preferred.Load()] + "/#workflow/" + id
}

func workflowPath(id string) string { return "/workflows/" + url.PathEscape(id) }

func (c *Client) workflowCall(ctx context.Context, r request) (*Workflow, error) {
	w, raw, err := call[Workflow](ctx, c, r)
	if err != nil {
		return nil, err
	}
	w.Raw = raw
	return w, nil
}
