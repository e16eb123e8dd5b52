package cli

import (
	"context"
	"strings"

	"github.com/spf13/cobra"

	"pytasks/node/client"
)

func (c *cli) workflowCancelCommand() *cobra.Command {
	return c.workflowChangeCommand((*client.Client).CancelWorkflow, &cobra.Command{
		Use:   "cancel ID|NAME",
		Short: "Cancel a workflow",
		Long: `Cancel the unfinished steps of a workflow. Running tasks are stopped. To continue later, use "pytasks
workflow rerun".`,
		Example: `  pytasks workflow cancel 01a282cb`,
		Args:    exactly("ID"),
	})
}

func (c *cli) workflowRemoveCommand() *cobra.Command {
	return c.workflowChangeCommand((*client.Client).DeleteWorkflow, &cobra.Command{
		Use: "rm ID|NAME", SuggestFor: []string{"delete", "remove"},
		Short: "Delete a finished workflow",
		Long: `Delete a finished workflow now, with the results, logs and files of all its runs. Otherwise, the cluster
deletes it when it is older than --keep-finished, a day by default. A name means the newest workflow with that name.`,
		Example: `  pytasks workflow rm 01a282cb`,
		Args:    exactly("ID"),
	})
}

// workflowChangeCommand makes cmd change a workflow, and print its status.
func (c *cli) workflowChangeCommand(
	change func(*client.Client, context.Context, string) (*client.Workflow, error), cmd *cobra.Command,
) *cobra.Command {
	cmd.RunE = c.withID(resolveWorkflow, func(ctx context.Context, api *client.Client, id string) error {
		w, err := change(api, ctx, id)
		if err != nil {
			return err
		}
		return c.printEither(w.Raw, "%s %s\n", w.ID, w.Status)
	})
	return c.completeFirst(c.clientFlags(cmd), completeWorkflows)
}

func (c *cli) workflowRerunCommand() *cobra.Command {
	var which client.Rerun
	var failed, changed, wait bool
	script := ""
	cmd := c.clientFlags(&cobra.Command{
		Use: "rerun ID|NAME", SuggestFor: []string{"retry", "resume"},
		Short: "Run steps of a finished workflow again",
		Long: `Run the failed and cancelled steps of a finished workflow again, and all steps that wait for them. The other
steps keep their results.

If you have fixed the code, install the pack again before you run this command. If the tasks are in a script that
is not installed, pass the file instead: --script nightly.py.`,
		Example: `  pytasks workflow rerun nightly                     the steps that failed
  pytasks workflow rerun nightly --script nightly.py the same, with the code that the file has now
  pytasks workflow rerun nightly --from charge       one step, and those after it
  pytasks workflow rerun nightly --changed --wait    the steps whose code has changed`,
	})
	cmd.Args = func(cmd *cobra.Command, args []string) error {
		if which.From != "" && (failed || changed) || failed && changed {
			return usagef("use only one of --from, --failed and --changed")
		}
		return exactly("ID")(cmd, args)
	}
	cmd.Flags().StringVar(&which.From, "from", "", "run this step again, and those that wait for it")
	cmd.Flags().BoolVar(&failed, "failed", false,
		"run the failed steps again; if a step has parts, only the failed parts (default)")
	cmd.Flags().BoolVar(&changed, "changed", false, "run the steps again if their code has changed")
	cmd.Flags().BoolVar(&wait, "wait", false, "follow the workflow until it is finished")
	cmd.Flags().StringVar(&script, "script", "", "send the current code of this Python file first")
	cmd.RunE = c.withID(resolveWorkflow, func(ctx context.Context, api *client.Client, id string) error {
		if script != "" {
			s, err := readScript(ctx, script, "")
			if err != nil {
				return err
			}
			if _, err := c.send(ctx, api, s); err != nil {
				return err
			}
		}
		if changed {
			which.Only = "changed"
		}
		raw, steps, warnings, err := api.RerunWorkflow(ctx, id, which)
		if err != nil {
			return err
		}
		c.printWarnings(warnings)
		switch {
		case wait && len(steps) > 0:
			return c.awaitWorkflow(ctx, api, id)
		case len(steps) == 0:
			what := "failed"
			if changed {
				what = "changed"
			}
			return c.printEither(raw, "no step of %s has %s, so nothing runs again\n", id, what)
		}
		return c.printEither(raw, "%s runs again: %s\n", id, strings.Join(steps, ", "))
	})
	return c.completeFirst(cmd, completeWorkflows)
}
