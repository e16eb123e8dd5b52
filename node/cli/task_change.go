package cli

import (
	"context"
	"errors"
	"fmt"
	"strings"

	"github.com/spf13/cobra"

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

func (c *cli) taskCancelCommand() *cobra.Command {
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

func (c *cli) taskRemoveCommand() *cobra.Command {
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

func (c *cli) taskChangeCommand(change *taskChange) *cobra.Command {
	var filter taskFilter
	var all, yes bool
	cmd := c.clientFlags(&change.cmd)
	filter.flags(cmd)
	cmd.Flags().BoolVar(&all, "all", false, change.action+" every "+stateOf(change.statuses)+" task")
	cmd.Flags().BoolVarP(&yes, "yes", "y", false, "do not ask for confirmation")
	cmd.Args = func(cmd *cobra.Command, ids []string) error {
		filtered := len(filter.query()) > 0
		switch wrong := filter.wrongStatus(change.statuses); {
		case len(ids) == 0 && !filtered && !all:
			return usagef("%s needs task ids, a filter such as --tag night, or --all", cmd.CommandPath())
		case len(ids) > 0 && (filtered || all):
			return usagef("%s takes either task ids or filter flags, not both", cmd.CommandPath())
		case filtered && all:
			return usagef("--all %ss every task; leave it out to %s only those that match the other flags",
				change.action, change.action)
		case wrong != "":
			return usagef("--status %s: only %s tasks can be %s: %s", wrong, stateOf(change.statuses), change.done,
				strings.Join(change.statuses, ", "))
		}
		return nil
	}
	cmd.RunE = c.withClient(func(ctx context.Context, api *client.Client, ids []string) error {
		if len(ids) > 0 {
			return c.changeIDs(ctx, api, change, ids)
		}
		n, ok, err := c.confirm(ctx, api, &filter, change.statuses, 0, change.question, yes)
		if !ok {
			return err
		}
		return c.changeAll(ctx, api, change, &filter, n)
	})
	return c.completeEach(cmd, completeIDs)
}

// changeIDs changes the tasks that the user has named.
func (c *cli) changeIDs(ctx context.Context, api *client.Client, change *taskChange, ids []string) error {
	var err error
	for i := range ids { // complete all ids before changing any task, because one may be ambiguous
		if ids[i], err = findTask(ctx, api, ids[i]); err != nil {
			return err
		}
	}
	var failures []error
	for _, id := range ids {
		t, err := change.one(api, ctx, id)
		if err == nil {
			err = c.printEither(t.Raw, "%s %s\n", t.ID, t.Status)
		} else if len(ids) > 1 {
			err = fmt.Errorf("task %s: %w", id, err)
		}
		failures = append(failures, err)
	}
	return errors.Join(failures...)
}

// changeAll changes all tasks that match the filter, and prints how many it has changed. n is the number of
// matching tasks when the user confirmed. It is only for the progress bar, because the number may change.
func (c *cli) changeAll(ctx context.Context, api *client.Client, change *taskChange, filter *taskFilter, n int) error {
	bar := c.progressBar(change.doing)
	defer bar.Close()
	changed, skipped := 0, 0
	err := api.ChangeAll(ctx, change.action, filter.query(), 0, func(page *client.Changed) error {
		changed += page.Cancelled + page.Deleted
		skipped += len(page.Skipped)
		for _, t := range page.Skipped {
			fmt.Fprintf(bar.Above(c.err), "skipped %s: %s\n", t.ID, t.Message)
		}
		bar.Update(float64(changed+skipped)/float64(max(n, 1)), change.doing)
		return nil
	})
	bar.Close()
	fmt.Fprintln(c.err, change.done+" "+plural(changed, "task"))
	return err
}
