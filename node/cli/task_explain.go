package cli

import (
	"context"
	"fmt"
	"strconv"
	"strings"

	"github.com/spf13/cobra"

	"pytasks/fsm"
	"pytasks/node/cli/internal/term"
	"pytasks/node/client"
)

func (c *cli) taskExplainCommand() *cobra.Command {
	cmd := c.clientFlags(&cobra.Command{
		Use:   "explain ID",
		Short: "Find out why a task has not started yet",
		Long: `Say why a task has not started yet, what to do about it, and why each node does not
run it. The first characters of the id are enough, if no other id has them.`,
		Example: `  pytasks task explain 01a282cb`,
		Args:    exactly("ID"),
	})
	cmd.RunE = c.withClient(func(ctx context.Context, api *client.Client, args []string) error {
		id, err := findTask(ctx, api, args[0])
		if err != nil {
			return err
		}
		e, err := api.Explain(ctx, id)
		if err != nil {
			return err
		}
		if c.json {
			return c.printJSON(e.Raw)
		}
		fmt.Fprintf(c.out, "%s: %s\n", c.paint(statusStyle(e.Status), e.Status), term.Printable(e.Reason))
		if e.Advice != "" {
			fmt.Fprintln(c.out, term.Printable(e.Advice))
		}
		if len(e.Nodes) == 0 {
			return nil
		}
		fmt.Fprintln(c.out)
		table := c.table("NODE", "WHY NOT THERE")
		for _, n := range e.Nodes {
			table.Row(n.Node, n.Reason)
		}
		return table.Flush()
	})
	return c.completeFirst(cmd, completeIDs)
}

// needsOf returns the resources that a task needs, or "" if it needs only one CPU.
func needsOf(t *client.Task) string {
	var parts []string
	if t.CPU != "" {
		parts = append(parts, t.CPU.String()+" CPU")
	}
	if t.Memory > 0 {
		parts = append(parts, fsm.FormatMemory(t.Memory)+" of memory")
	}
	if t.GPU > 0 {
		parts = append(parts, strconv.Itoa(t.GPU)+" GPU")
	}
	return strings.Join(parts, ", ")
}
