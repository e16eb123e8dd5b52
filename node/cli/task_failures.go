package cli

import (
	"context"
	"fmt"
	"strconv"

	"github.com/spf13/cobra"

	"pytasks/node/cli/internal/term"
	"pytasks/node/client"
)

func (c *cli) taskFailuresCommand() *cobra.Command {
	var filter taskFilter
	cmd := c.clientFlags(&cobra.Command{
		Use:   "failures",
		Short: "Show why tasks have failed",
		Long: `Show the failed tasks in groups. The tasks of a group have the same type and the same error, apart from
numbers, ids and quoted texts. Tasks that were retried are left out; "--retried true" shows only these.

When you have fixed the cause, run all tasks of the group again with "pytasks task retry --cause".`,
		Example: `  pytasks task failures --since 1h
  pytasks task retry --cause 3f2a9c81d4e7`,
		Args: exactly(),
	})
	filter.flags(cmd, "status", "cause")
	cmd.RunE = c.withClient(func(ctx context.Context, api *client.Client, _ []string) error {
		if err := filter.resolve(ctx, api); err != nil {
			return err
		}
		query := filter.query()
		if !query.Has("retried") {
			query.Set("retried", "false")
		}
		found, err := api.Failures(ctx, query)
		switch {
		case err != nil:
			return err
		case c.json:
			return c.printJSON(found.Raw)
		}
		table := c.table("TASKS", "TYPE", "LAST", "CAUSE", "ERROR")
		for _, g := range found.Failures {
			table.Row(strconv.Itoa(g.Count), g.Type, localTime(g.LastAt), g.Cause, g.Error.String())
			table.Mark(3, term.LinkTo(api.TaskPage(g.Task)))
		}
		if err := table.Flush(); err != nil {
			return err
		}
		if found.More {
			fmt.Fprintln(c.err, "There may be more. To find them, use flags such as --type or --until.")
		}
		return nil
	})
	return cmd
}
