package client

import (
	"context"
	"encoding/json"
	"errors"
	"net/http"
	"net/url"

	"pytasks/httpapi/wire"
)

// Runs returns the runs that match the parameters of GET /runs, and the answer as JSON.
func (c *Client) Runs(ctx context.Context, filter url.Values) (*wire.RunList, json.RawMessage, error) {
	return get[wire.RunList](ctx, c, "/runs", filter)
}

// Run returns a run. Here and in the other methods for runs, an empty owner means the caller.
func (c *Client) Run(ctx context.Context, owner, name string) (*wire.Run, error) {
	return withoutRaw(get[wire.Run](ctx, c, runPath(name), optionalQuery("owner", owner)))
}

// Timeline returns where the time of a run went. query has the parameters of GET /runs/:name/timeline.
func (c *Client) Timeline(ctx context.Context, name string, query url.Values) (*wire.Timeline, error) {
	return withoutRaw(get[wire.Timeline](ctx, c, runPath(name)+"/timeline", query))
}

// ReportRun tells the cluster what only the program of a run knows. Each report is an entry in the cluster's
// log, so send at most one a second.
func (c *Client) ReportRun(ctx context.Context, name string, report wire.RunReport) error {
	err := c.exec(ctx, request{method: http.MethodPut, path: runPath(name), json: report, idempotent: true})
	refused, ok := errors.AsType[*APIError](err)
	if ok && refused.Status == http.StatusBadRequest && (report.Program+report.Commit != "" || report.Active) {
		report.Program, report.Commit, report.Active = "", "", false // nodes of 0.5.0 refuse these fields
		return c.ReportRun(ctx, name, report)
	}
	return err
}

// ResumableTasks returns the caller's tasks in a run that have the option resume_keys, newest first.
func (c *Client) ResumableTasks(ctx context.Context, name string) (tasks []wire.ResumableTask, err error) {
	for query := (url.Values{}); ; {
		page, _, err := get[wire.ResumableTasks](ctx, c, runPath(name)+"/resume", query)
		if tasks = append(tasks, page.Items...); err != nil || page.NextCursor == "" {
			return tasks, err
		}
		query.Set("cursor", page.NextCursor)
	}
}

// CheckOutside compares the files that a task has read on its node's disks. record is the name of its record, or "".
func (c *Client) CheckOutside(ctx context.Context, id, record string) (*wire.OutsideCheck, error) {
	return withoutRaw(get[wire.OutsideCheck](ctx, c, taskPath(id)+"/outside", optionalQuery("record", record)))
}

// Output returns the next part of what a submitted program has printed. after is "" or that of the last answer.
func (c *Client) Output(ctx context.Context, id, after string) (*wire.Output, error) {
	return withoutRaw(call[wire.Output](ctx, c, request{
		method: http.MethodGet, path: taskPath(id) + "/output", query: optionalQuery("after", after), work: logSilence,
	}))
}

// CancelRun cancels the unfinished tasks of a run, and those that its program sends later.
func (c *Client) CancelRun(ctx context.Context, owner, name string) (*wire.RunCancellation, error) {
	return withoutRaw(call[wire.RunCancellation](ctx, c, request{
		method: http.MethodPost, path: runPath(name) + "/cancel", query: optionalQuery("owner", owner), idempotent: true,
		work: RequestWait,
	}))
}

// RetryRun queues the failed and cancelled tasks of one of the caller's runs again.
func (c *Client) RetryRun(ctx context.Context, name string) (*wire.Retried, error) {
	return withoutRaw(call[wire.Retried](ctx, c, request{
		method: http.MethodPost, path: runPath(name) + "/retry", idempotent: true, work: RequestWait,
	}))
}

// RunPage returns the address of a run's page on the dashboard.
func (c *Client) RunPage(owner, name string) string {
	page := c.Addrs[c.preferred.Load()] + "/#runs/" + url.PathEscape(name)
	if owner != "" {
		page += "?" + optionalQuery("owner", owner).Encode()
	}
	return page
}

func runPath(name string) string { return "/runs/" + url.PathEscape(name) }
