package commands

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"net/url"
	"slices"
	"strings"

	"github.com/spf13/cobra"

	"pytasks/node/cli/internal/console"
	"pytasks/node/client"
)

// taskChange is a command that cancels or deletes tasks. The user gives their ids, or a filter.
type taskChange struct {
	cmd      cobra.Command
	action   string   // "cancel" or "delete", as in the API
	doing    string   // "cancelling tasks"
	done     string   // "cancelled"
	question string   // "Cancel?"
	statuses []string // tasks with another status cannot be changed
	one      func(api *client.Client, ctx context.Context, id string) (*client.Task, error)
}

func (c *CLI) taskCancelCommand() *cobra.Command {
	return c.taskChangeCommand(&taskChange{
		action: "cancel", doing: "cancelling tasks", done: "cancelled", question: "Cancel?", statuses: unfinished,
		one: (*client.Client).Cancel,
		cmd: cobra.Command{
			Use:   "cancel ID... | --tag TAG | --type TYPE | --all",
			Short: "Cancel tasks",
			Long: `Cancel tasks that are not finished. Those that are running are stopped.

With flags such as --tag or --type, the command cancels all unfinished tasks that match, after asking for
confirmation. With --all, it cancels every unfinished task.`,
			Example: `  pytasks task cancel 01a282cb
  pytasks task cancel --tag night --yes`,
		},
	})
}

func (c *CLI) taskRemoveCommand() *cobra.Command {
	return c.taskChangeCommand(&taskChange{
		action: "delete", doing: "deleting tasks", done: "deleted", question: "Delete?", statuses: finished,
		one: (*client.Client).DeleteTask,
		cmd: cobra.Command{
			Use:   "rm ID... | --tag TAG | --type TYPE | --all",
			Short: "Delete finished tasks",
			Long: `Delete finished tasks now, with their results, logs and files. Otherwise, the cluster deletes them when they
are older than --keep-finished, a day by default.

With flags such as --tag or --type, the command deletes all finished tasks that match, after asking for
confirmation. With --all, it deletes every finished task.`,
			Example: `  pytasks task rm 01a282cb
  pytasks task rm --status FAILURE --until 1h`,
		},
	})
}

func (c *CLI) taskChangeCommand(change *taskChange) *cobra.Command {
	var filter taskFilter
	var all, yes bool
	cmd := &change.cmd
	filter.flags(cmd)
	cmd.Flags().BoolVar(&all, "all", false, change.action+" every "+stateOf(change.statuses)+" task")
	cmd.Flags().BoolVarP(&yes, "yes", "y", false, "do not ask for confirmation")
	cmd.Args = func(cmd *cobra.Command, ids []string) error {
		filtered := len(filter.query()) > 0
		switch wrong := filter.wrongStatus(change.statuses); {
		case len(ids) == 0 && !filtered && !all:
			return console.Usagef("%s needs task ids, a filter such as --tag night, or --all", cmd.CommandPath())
		case len(ids) > 0 && (filtered || all):
			return console.Usagef("%s takes either task ids or filter flags, not both", cmd.CommandPath())
		case filtered && all:
			return console.Usagef("--all %ss every task; leave it out to %s only those that match the other flags",
				change.action, change.action)
		case wrong != "":
			return console.Usagef("--status %s: only %s tasks can be %s: %s", wrong, stateOf(change.statuses), change.done,
				strings.Join(change.statuses, ", "))
		}
		return nil
	}
	c.clientCommand(cmd, nil, func(ctx context.Context, api *client.Client, ids []string) error {
		if len(ids) > 0 {
			return c.changeIDs(ctx, api, change, ids)
		}
		n, ok, err := c.confirm(ctx, api, &filter, change.statuses, 0, change.question, yes)
		if !ok {
			return c.printDone(err, change.done, 0)
		}
		return c.changeAll(ctx, api, change, &filter, n)
	})
	return c.CompleteEach(cmd, CompleteIDs)
}

// changeIDs changes the tasks that the user has named.
func (c *CLI) changeIDs(ctx context.Context, api *client.Client, change *taskChange, ids []string) error {
	var err error
	for i := range ids { // complete all ids before changing any task, because one may be ambiguous
		if ids[i], err = FindTask(ctx, api, ids[i]); err != nil {
			return err
		}
	}
	var failures []error
	for _, id := range ids {
		t, err := change.one(api, ctx, id)
		if err == nil {
			err = c.PrintEither(t.Raw, "%s %s\n", t.ID, t.Status)
		} else if len(ids) > 1 {
			err = fmt.Errorf("task %s: %w", id, err)
		}
		failures = append(failures, err)
	}
	return errors.Join(failures...)
}

// changeAll changes all tasks that match the filter, and prints how many it has changed. n is the number of
// matching tasks when the user confirmed. It is only for the progress bar, because the number may change.
func (c *CLI) changeAll(ctx context.Context, api *client.Client, change *taskChange, filter *taskFilter, n int) error {
	bar := c.ProgressBar(change.doing)
	defer bar.Close()
	changed, skipped := 0, 0
	err := api.ChangeAll(ctx, change.action, filter.query(), 0, func(page *client.Changed) error {
		changed += page.Cancelled + page.Deleted
		skipped += len(page.Skipped)
		for _, t := range page.Skipped {
			fmt.Fprintf(bar.Above(c.Err), "skipped %s: %s\n", t.ID, t.Message)
		}
		bar.Update(float64(changed+skipped)/float64(max(n, 1)), change.doing)
		return nil
	})
	bar.Close()
	fmt.Fprintln(c.Err, change.done+" "+console.Plural(changed, "task"))
	return c.printDone(err, change.done, changed)
}

// retryOptions are the flags of `task retry`.
type retryOptions struct {
	filter  taskFilter
	release string
	limit   int
	yes     bool
	wait    bool
}

func (c *CLI) taskRetryCommand() *cobra.Command {
	var o retryOptions
	cmd := &cobra.Command{
		Use:   "retry ID... | --status FAILURE",
		Short: "Run finished tasks again",
		Long: `Queue finished tasks again and print the new ids. The new tasks belong to you. They
have the same type, arguments and options, and run on the current release of their pack. To retry an
unfinished task, cancel it first with "pytasks task cancel".

Tasks of a script run the same version of the script again. If you have fixed the script, run it once, and
then retry the failed tasks with "--release latest".

You can retry a task only once. If you repeat the command, it prints the same new id and runs nothing.
To run the task again, retry the new id.

With --status, the command retries all tasks that match, after asking for confirmation. --cause and --run
alone select failed tasks.`,
		Example: `  pytasks task retry 01a2b3c4 --wait
  pytasks task retry --status FAILURE --type hello.main.average --yes
  pytasks task retry --cause 3f2a9c81d4e7
  pytasks task retry --status FAILURE --type 'sim.*' --release latest`,
	}
	o.filter.flags(cmd)
	cmd.Flags().StringVar(&o.release, "release", "",
		"run on this release of the pack; \"latest\" is the newest version of a script that the owner of the task has run")
	console.CompleteFlag(cmd, "release", "latest")
	cmd.Flags().IntVar(&o.limit, "limit", 0, "retry only this many of the newest tasks; 0 means all")
	cmd.Flags().BoolVarP(&o.yes, "yes", "y", false, "do not ask for confirmation")
	cmd.Flags().BoolVar(&o.wait, "wait", false, "wait for the results and print one per line")
	cmd.Args = func(cmd *cobra.Command, ids []string) error {
		filtered := len(o.filter.query()) > 0 || o.limit != 0
		switch wrong := o.filter.wrongStatus(finished); {
		case len(ids) == 0 && len(o.filter.statuses) == 0 && *o.filter.values["cause"]+*o.filter.values["run"] == "":
			return console.Usagef("%s needs task ids, or a filter such as --status FAILURE or --cause", cmd.CommandPath())
		case len(ids) > 0 && filtered:
			return console.Usagef("%s takes either task ids or filter flags, not both", cmd.CommandPath())
		case o.limit < 0:
			return console.Usagef("--limit %d: must not be negative; 0 means all", o.limit)
		case wrong != "":
			return console.Usagef("--status %s: only finished tasks can be retried: FAILURE, REVOKED or SUCCESS", wrong)
		}
		return nil
	}
	c.clientCommand(cmd, nil, func(ctx context.Context, api *client.Client, ids []string) error {
		if len(ids) == 0 && len(o.filter.statuses) == 0 {
			o.filter.statuses = []string{"FAILURE"}
		}
		var err error
		for i := range ids { // complete all ids before retrying any task, because one may be ambiguous
			if ids[i], err = FindTask(ctx, api, ids[i]); err != nil {
				return err
			}
		}
		if len(ids) == 0 {
			return c.retryAll(ctx, api, &o)
		}
		return c.retry(ctx, api, ids, &o)
	})
	return c.CompleteEach(cmd, CompleteIDs)
}

// retryAll retries all tasks that match the filter.
func (c *CLI) retryAll(ctx context.Context, api *client.Client, o *retryOptions) error {
	if _, ok, err := c.confirm(ctx, api, &o.filter, finished, o.limit, "Retry?", o.yes); !ok {
		return err
	}
	var queued []string
	var failures []error
	total, retried := 0, 0
	query := o.filter.query()
	if o.release != "" {
		query.Set("release", o.release)
	}
	var warnings []string
	err := api.ChangeAll(ctx, "retry", query, o.limit, func(page *client.Changed) error {
		for _, text := range page.Warnings {
			if !slices.Contains(warnings, text) {
				warnings = append(warnings, text)
			}
		}
		total += page.Total()
		retried += page.AlreadyRetried
		for _, t := range page.Skipped {
			failures = append(failures, fmt.Errorf("task %s: %s", t.ID, t.Message))
		}
		if o.wait {
			queued = append(queued, page.IDs...)
			return nil
		}
		for _, id := range page.IDs {
			if err := c.PrintEither(map[string]string{"id": id}, "%s\n", id); err != nil {
				return err
			}
		}
		return nil
	})
	c.PrintWarnings(warnings)
	if retried > 0 {
		fmt.Fprintf(c.Err, "skipped %d of %s: already retried\n", retried, console.Plural(total, "task"))
	}
	if err != nil {
		return err
	}
	return c.awaitRetries(ctx, api, queued, failures, total)
}

// retry queues tasks again. With --wait, it also waits for their results and prints them. If one
// task is refused or fails, the others still run.
func (c *CLI) retry(ctx context.Context, api *client.Client, ids []string, o *retryOptions) error {
	var failures []error
	var queued []string
	for _, id := range ids {
		t, err := api.Retry(ctx, id, o.release, rand.Text())
		if _, refused := errors.AsType[*client.APIError](err); refused {
			failures = append(failures, fmt.Errorf("task %s: %w", id, err))
			continue
		}
		if err != nil {
			return err
		}
		c.PrintWarnings(t.Warnings)
		if o.wait {
			queued = append(queued, t.ID)
		} else if err := c.PrintEither(t.Raw, "%s\n", t.ID); err != nil {
			return err
		}
	}
	return c.awaitRetries(ctx, api, queued, failures, len(ids))
}

// awaitRetries waits for the queued tasks and prints their results. Then it reports all failures.
// failures has those of tasks that could not be queued, and total is the number of tasks to retry.
func (c *CLI) awaitRetries(
	ctx context.Context, api *client.Client, queued []string, failures []error, total int,
) error {
	c.readExact(api)
	for _, id := range queued {
		end, err := api.Await(ctx, id)
		if err != nil {
			return fmt.Errorf("stopped waiting for task %s, which continues: %w", id, err)
		}
		if err := c.printResult(end); err != nil {
			return err
		}
		if err := end.Failure(); err != nil {
			failures = append(failures, err)
		}
	}
	switch n := len(failures); {
	case n == 0:
		return nil
	case total == 1:
		return failures[0]
	default:
		for _, failure := range failures {
			fmt.Fprintln(c.Err, failure)
		}
		return fmt.Errorf("%d of %s failed", n, console.Plural(total, "task"))
	}
}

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
	{"run", "only tasks of your run with this name, or of that of --owner", " of the run "},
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
		console.CompleteFlag(cmd, "status", slices.Concat(unfinished, finished)...)
	}
	f.values = map[string]*string{}
	for _, flag := range filterFlags {
		if slices.Contains(except, flag.name) {
			continue
		}
		value := new(string)
		switch f.values[flag.name] = value; flag.name {
		case "since", "until":
			console.MomentVar(cmd.Flags(), value, flag.name, flag.usage)
		case "retried":
			console.FormVar(cmd.Flags(), value, flag.name, flag.usage, console.PortableBool)
		default:
			cmd.Flags().StringVar(value, flag.name, "", flag.usage)
		}
	}
}

// resolve replaces the name of a workflow with its id, and completes the id of a parent.
func (f *taskFilter) resolve(ctx context.Context, api *client.Client) (err error) {
	if id := f.values["parent"]; *id != "" {
		if *id, err = FindTask(ctx, api, *id); err != nil {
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
func (c *CLI) confirm(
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
		fmt.Fprintln(c.Err, what)
		return n, n > 0 || more, nil
	}
	err = c.Confirm(what + ". " + question)
	return n, err == nil, err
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
	text := console.Plural(n, status+" task")
	for _, flag := range filterFlags {
		if value := *f.values[flag.name]; value != "" {
			text += flag.phrase + value
		}
	}
	return text
}
