package cli

import (
	"context"
	"fmt"
	"io"
	"os"
	"strconv"

	"github.com/spf13/cobra"

	"pytasks/fsm"
	"pytasks/node/cli/internal/term"
	"pytasks/node/client"
	"pytasks/node/config"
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
	cmd.RunE = c.withID(findTask, func(ctx context.Context, api *client.Client, id string) error {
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
		var reasons [][2]string
		for _, n := range e.Nodes {
			reasons = append(reasons, [2]string{n.Node, n.Reason})
		}
		for _, row := range mergeAlike(reasons, func(row *[2]string) *string { return &row[0] }) {
			table.Row(row[:]...)
		}
		return table.Flush()
	})
	return c.completeFirst(cmd, completeIDs)
}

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

func (c *cli) taskLogsCommand() *cobra.Command {
	var follow bool
	cmd := c.clientFlags(&cobra.Command{
		Use:     "logs ID",
		Short:   "Print the output of a task",
		Example: `  pytasks task logs -f 01a282cb`,
		Args:    exactly("ID"),
	})
	cmd.Flags().BoolVarP(&follow, "follow", "f", false, "continue until the task is finished")
	cmd.RunE = c.withID(findTask, func(ctx context.Context, api *client.Client, id string) error {
		log := &byteCounter{w: c.out}
		defer c.resetColours()
		if err := api.Log(ctx, id, follow, log); err != nil || log.n > 0 {
			return err
		}
		t, err := api.Task(ctx, id, 0)
		switch {
		case err != nil:
		case !t.Finished():
			fmt.Fprintf(c.err, "task %s has printed nothing yet\nSee %s\n", t.ID, api.TaskPage(t.ID))
		case t.Status == "REVOKED" && t.Attempt > 0:
			fmt.Fprintf(c.err, "task %s was cancelled, so its log was not kept\n", t.ID)
		case t.Reason == fsm.ReasonWorkerLost:
			fmt.Fprintf(c.err, "the node that ran task %s was lost, and the log with it\n", t.ID)
		}
		return nil // the log was read; the task was only needed for the explanation
	})
	return c.completeFirst(cmd, completeIDs)
}

// byteCounter counts the bytes that it passes on to w.
type byteCounter struct {
	w io.Writer
	n int
}

func (c *byteCounter) Write(p []byte) (int, error) {
	n, err := c.w.Write(p)
	c.n += n
	return n, err
}

func (c *cli) taskStackCommand() *cobra.Command {
	cmd := c.clientFlags(&cobra.Command{
		Use:   "stack ID",
		Short: "Show the stack trace of a running task",
		Long: `Show which line of its code a running task is executing, and which functions called it. The task
keeps running. This works for Python tasks.`,
		Example: `  pytasks task stack 01a282cb`,
		Args:    exactly("ID"),
	})
	cmd.RunE = c.withID(findTask, func(ctx context.Context, api *client.Client, id string) error {
		stack, err := api.Stack(ctx, id)
		fmt.Fprint(c.out, term.PrintableLines(stack))
		return err
	})
	return c.completeFirst(cmd, completeIDs)
}

func (c *cli) taskFilesCommand() *cobra.Command {
	var dir string
	cmd := c.clientFlags(&cobra.Command{
		Use:   "files ID",
		Short: "List the files of a task, or save those that it returned",
		Example: `  pytasks task files 01a282cb
  pytasks task files 01a282cb --save plots`,
		Args: exactly("ID"),
	})
	cmd.Flags().StringVar(&dir, "save", "", "write the files of the result to this folder")
	cmd.RunE = c.withID(findTask, func(ctx context.Context, api *client.Client, id string) error {
		files, raw, err := api.Files(ctx, id)
		if err != nil {
			return err
		}
		if dir == "" && c.json {
			return c.printJSON(raw)
		}
		if dir != "" {
			if err := os.MkdirAll(dir, 0o755); err != nil {
				return err
			}
		}
		saved := map[string]bool{}
		for _, f := range files {
			switch {
			case dir == "":
				fmt.Fprintf(c.out, "%s  %s  %s  (%s)\n",
					term.Printable(f.Name), config.RoundSize(f.Size), term.Printable(f.Type), f.In)
			case f.In == "result":
				if saved[f.Name] { // files from different folders of the task can have the same name
					f.Name = f.Digest[:8] + "-" + f.Name
				}
				saved[f.Name] = true
				path, err := api.Download(ctx, f, dir)
				if err != nil {
					return err
				}
				fmt.Fprintln(c.out, term.Printable(path))
			}
		}
		return nil
	})
	return c.completeFirst(cmd, completeIDs)
}
