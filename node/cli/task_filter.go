package cli

import (
	"context"
	"fmt"
	"net/url"
	"slices"
	"strings"

	"github.com/spf13/cobra"

	"pytasks/node/client"
)

// The states of tasks, in the order in which tasks go through them.
var (
	unfinished = []string{"SCHEDULED", "PENDING", "STARTED", "RETRY"}
	finished   = []string{"SUCCESS", "FAILURE", "REVOKED"}
)

// taskFilter selects tasks by the flags that `task ls`, `task cancel`, `task retry` and `task rm` share.
type taskFilter struct {
	statuses []string
	values   map[string]*string // of the other flags
	cursor   string             // set by confirm: leaves out tasks that were created after it counted them
}

// filterFlags are the flags of a taskFilter besides --status. They have the names of the parameters
// of GET /task.
var filterFlags = []struct{ name, usage, phrase string }{
	{"type", "only tasks of this type; \"sim.*\" means all tasks of the pack sim", " of "},
	{"tag", "only tasks with this tag", " with the tag "},
	{"owner", "only tasks of this user", " owned by "},
	{"node", "only tasks whose last attempt was on this node", " on the node "},
	{"error", "only tasks with this text in their error", " with the error "},
	{"cause", "only failed tasks with this cause, from \"pytasks task failures\"", " with the cause "},
	{"since", "only tasks created since this time: 2030-01-02T15:04:05Z, or 1h for an hour ago", " since "},
	{"workflow", "only tasks of the workflow with this id or name", " of the workflow "},
	{"step", "with --workflow, only tasks of this step", " of the step "},
	{"until", "only tasks created before this time", " until "},
	{"retried", "true: only tasks that were retried; false: only tasks that were not", " with retried="},
	{"parent", "only tasks that the task with this id has submitted", " submitted by "},
}

// flags adds the flags of the filter to a command, except those named in except.
func (f *taskFilter) flags(cmd *cobra.Command, except ...string) {
	if !slices.Contains(except, "status") {
		cmd.Flags().StringSliceVar(&f.statuses, "status", nil,
			"only tasks with this status, such as FAILURE; can be repeated")
		completeFlag(cmd, "status", slices.Concat(unfinished, finished)...)
	}
	f.values = map[string]*string{}
	for _, flag := range filterFlags {
		if slices.Contains(except, flag.name) {
			continue
		}
		value := new(string)
		switch f.values[flag.name] = value; flag.name {
		case "since", "until":
			momentVar(cmd.Flags(), value, flag.name, flag.usage)
		case "retried":
			formVar(cmd.Flags(), value, flag.name, flag.usage, portableBool)
		default:
			cmd.Flags().StringVar(value, flag.name, "", flag.usage)
		}
	}
}

// resolve replaces the name of a workflow with its id, and completes the id of a parent.
func (f *taskFilter) resolve(ctx context.Context, api *client.Client) (err error) {
	if id := f.values["parent"]; *id != "" {
		if *id, err = findTask(ctx, api, *id); err != nil {
			return err
		}
	}
	if name := f.values["workflow"]; *name != "" {
		*name, err = resolveWorkflow(ctx, api, *name)
	}
	return err
}

// query returns the filter as parameters of GET /task.
func (f *taskFilter) query() url.Values {
	query := url.Values{}
	for _, status := range f.statuses {
		query.Add("status", strings.ToUpper(status))
	}
	for name, value := range f.values {
		if *value != "" {
			query.Set(name, *value)
		}
	}
	if f.cursor != "" {
		query.Set("cursor", f.cursor)
	}
	return query
}

// wrongStatus returns the first status of the filter that is not one of allowed, or "".
func (f *taskFilter) wrongStatus(allowed []string) string {
	for _, status := range f.statuses {
		if !slices.Contains(allowed, strings.ToUpper(status)) {
			return status
		}
	}
	return ""
}

// confirm counts the tasks that match, at most limit if that is not 0, and prints the number.
// Unless yes is set, it asks the user to confirm. Without --status, it counts the tasks with one of
// these statuses.
func (c *cli) confirm(
	ctx context.Context, api *client.Client, f *taskFilter, statuses []string, limit int, question string, yes bool,
) (n int, ok bool, err error) {
	if err := f.resolve(ctx, api); err != nil {
		return 0, false, err
	}
	query := f.query()
	if len(f.statuses) == 0 {
		query["status"] = statuses
	}
	counts, err := api.Count(ctx, query)
	if err != nil {
		return 0, false, err
	}
	f.cursor = counts.Cursor
	n, more := counts.Total, counts.More
	if limit > 0 && n >= limit {
		n, more = limit, false
	}
	what := f.describe(n, statuses)
	if more {
		what = "at least " + what
	}
	if n == 0 && !more || yes {
		fmt.Fprintln(c.err, what)
		return n, n > 0 || more, nil
	}
	ok, err = c.ask(what + ". " + question)
	return n, ok, err
}

// stateOf returns "finished" or "unfinished", whichever is true for tasks with these statuses.
func stateOf(statuses []string) string {
	if slices.Contains(statuses, "SUCCESS") {
		return "finished"
	}
	return "unfinished"
}

// describe returns a text such as "3 FAILURE tasks of test.main.add with the tag night". statuses are those that
// the tasks have if the user has not set --status.
func (f *taskFilter) describe(n int, statuses []string) string {
	status := stateOf(statuses)
	if len(f.statuses) > 0 {
		status = strings.ToUpper(strings.Join(f.statuses, " or "))
	}
	text := plural(n, status+" task")
	for _, flag := range filterFlags {
		if value := *f.values[flag.name]; value != "" {
			text += flag.phrase + value
		}
	}
	return text
}
