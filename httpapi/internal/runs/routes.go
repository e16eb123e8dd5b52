// Package runs shows, cancels and retries runs, and tells a program that starts again which results there are.
package runs

import (
	"context"
	"fmt"
	"time"

	"pytasks/fsm"
	"pytasks/httpapi/internal/rest"
	"pytasks/httpapi/internal/tasks"
	"pytasks/httpapi/openapi"
	"pytasks/httpapi/wire"
)

// API serves runs.
type API struct {
	*tasks.API
	Runs      Runs
	Libraries func(context.Context) map[string]string // see httpapi.Options
	Keep      time.Duration                           // see httpapi.Options.KeepRuns

	CheckOutside func(context.Context, *fsm.Task, string) wire.OutsideCheck // see httpapi.Options
}

// Runs reads runs and their tasks. The methods are those of fsm.State, after waiting for fresh data.
type Runs interface {
	Run(ctx context.Context, owner, name string, c rest.Consistency) (*fsm.RunState, error)
	Runs(ctx context.Context, match func(owner, name string) bool, c rest.Consistency) ([]*fsm.RunState, error)
	Scan(ctx context.Context, f fsm.Filter, c rest.Consistency, found func(*fsm.Task) bool) (next string, err error)
	Nodes() []*fsm.Node
}

const (
	defaultWidth, maxWidth = 1000, 4000 // of a timeline, in pixels
	// maxResumeKeys is about how many keys a page of GET /runs/:name/resume has at most.
	maxResumeKeys = 50_000
	// A list reads the tasks of parallelReads programs at once, each for up to programTime.
	parallelReads, programTime = 32, 2 * time.Second
)

// Routes returns the operations of this package.
func (a *API) Routes() []rest.Route {
	owner := rest.Text("owner", "The user whose run it is. The default is the caller.")
	errors := rest.Codes(rest.ReadErrors, wire.CodeNotFound, wire.CodeUpgradeNeeded)
	seconds := func(name, doc string) openapi.Param {
		return rest.InQuery(name, doc+", in seconds after the start of the run.", `{"type":"number","minimum":0}`)
	}
	return []rest.Route{
		{
			Method: "GET", Pattern: "/runs", Needs: rest.TokenOrRead, Handle: a.list,
			ID: "listRuns", Summary: "List runs: yours, or with the scope tasks:read, those of all users",
			Params: []openapi.Param{
				rest.Text("owner", "Only runs of this user."), rest.Text("status", "Only runs with this status, or WAITING."),
				rest.Text("name", "Only runs whose names match this pattern, with `*`, `?` and `[a-z]`."),
				rest.LimitParam(tasks.MaxLimit, tasks.DefaultLimit), rest.ConsistencyParam,
			},
			Answer: wire.RunList{}, Errors: rest.Codes(rest.ReadErrors, wire.CodeUpgradeNeeded),
		},
		{
			Method: "GET", Pattern: "/runs/:name", Needs: rest.TokenOrRead, Handle: a.get,
			ID: "getRun", Summary: "Get the progress of a run, and what it has used",
			Params: []openapi.Param{owner, rest.ConsistencyParam}, Answer: wire.Run{}, Errors: errors,
		},
		{
			Method: "PUT", Pattern: "/runs/:name", Needs: rest.TokenOrSubmit, Handle: a.report,
			ID: "reportRun", Summary: "Tell the cluster what only the program of your run knows, such as its total",
			Doc:  "Each request is a log entry, so send at most one a second.",
			Body: wire.RunReport{}, Answer: wire.Run{}, Errors: rest.Codes(errors, rest.WriteErrors, rest.BodyErrors),
		},
		{
			Method: "GET", Pattern: "/runs/:name/timeline", Needs: rest.TokenOrRead, Handle: a.timeline,
			ID: "getRunTimeline", Summary: "Get what each worker has done for a run, and the run's bottleneck",
			Params: []openapi.Param{
				owner, seconds("from", "Where the spans begin"), seconds("to", "Where the spans end"),
				rest.InQuery("width", "How many pixels the spans will get. Those below two pixels are joined. 0 leaves all out.",
					fmt.Sprintf(`{"type":"integer","minimum":0,"maximum":%d,"default":%d}`, maxWidth, defaultWidth)),
				rest.ConsistencyParam,
			},
			Answer: wire.Timeline{}, Errors: errors,
		},
		{
			Method: "GET", Pattern: "/runs/:name/resume", Needs: rest.TokenOrRead, Handle: a.resumable,
			ID: "listResumableTasks", Summary: "List the tasks of your run whose results a program can use when it starts again",
			Doc: "These are the tasks with `resume_keys`, except for those that were cancelled, and those whose pack or " +
				"variables have changed since.",
			Params: []openapi.Param{rest.CursorParam}, Answer: wire.ResumableTasks{},
			Errors: rest.Codes(errors, "bad_cursor"),
		},
		{
			Method: "GET", Pattern: "/task/:id/outside", Needs: rest.TokenOrRead, Handle: a.checkOutside,
			ID: "checkOutsideFiles", Summary: "Check the files that a task of a named run has read on the disks of its node",
			Doc:    "A record's name is a word, a space and the id of the task that has it.",
			Params: []openapi.Param{rest.Text("record", "The name of the record. The default is whichever the task has.")},
			Answer: wire.OutsideCheck{}, Errors: rest.Codes(rest.ReadErrors, wire.CodeNotFound),
		},
		{
			Method: "GET", Pattern: "/task/:id/output", Needs: rest.TokenOrRead, Handle: a.output,
			ID: "getProgramOutput", Summary: "Get the next part of what a submitted program has printed",
			Doc: "If there is nothing new, the request waits for a few seconds.",
			Params: []openapi.Param{
				rest.Text("after", "The field `after` of the last answer, or `end` for the last megabyte or two."),
			},
			Answer: wire.Output{}, Errors: rest.Codes(rest.ReadErrors, wire.CodeNotFound),
		},
		{
			Method: "POST", Pattern: "/runs/:name/cancel", Needs: rest.TokenOrSubmit, Handle: a.cancel, Cancels: true,
			ID: "cancelRun", Summary: "Cancel the tasks of a run, and those that its program still sends",
			Params: []openapi.Param{owner}, Answer: wire.RunCancellation{}, Errors: rest.Codes(errors, rest.WriteErrors),
		},
		{
			Method: "POST", Pattern: "/runs/:name/retry", Needs: rest.TokenOrSubmit, Handle: a.retry,
			ID: "retryRun", Summary: "Run the failed and cancelled calls of your run again",
			Doc:    "It cannot run the calls that the program has never sent. To run those, start the program again.",
			Params: []openapi.Param{owner}, Answer: wire.Retried{}, Errors: rest.Codes(errors, tasks.SubmitErrors),
		},
		{
			Method: "GET", Pattern: "/usage", Needs: rest.TokenOrRead, Handle: a.usage,
			ID: "getUsage", Summary: "Get what your tasks have used, or with the scope tasks:read, those of each user",
			Params: []openapi.Param{rest.ConsistencyParam}, Answer: wire.UsageList{},
			Errors: rest.Codes(rest.ReadErrors, wire.CodeUpgradeNeeded),
		},
	}
}
