package commands

import (
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"io"
	"os"
	"strconv"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"pytasks/node/cli/internal/console"
	"pytasks/node/cli/internal/runview"
	"pytasks/node/cli/internal/term"
	"pytasks/node/client"
	"pytasks/node/internal/localfile"
	"pytasks/taskpacks"
	"pytasks/taskpacks/forms"
	"pytasks/taskpacks/ids"
)

func (c *CLI) taskCommand() *cobra.Command {
	return Group("task", "List, show, follow, cancel and retry tasks",
		c.taskGetCommand(), c.taskListCommand(), c.taskWatchCommand(), c.taskExplainCommand(), c.taskLogsCommand(),
		c.taskStackCommand(), c.taskFilesCommand(), c.taskCancelCommand(), c.taskRetryCommand(), c.taskRemoveCommand(),
		c.taskFailuresCommand(),
		c.ofNode("task debug", "Run a Python task on this machine, and stop in pdb at its exception"))
}

func (c *CLI) taskGetCommand() *cobra.Command {
	var wait bool
	cmd := &cobra.Command{
		Use:   "get ID",
		Short: "Show a task",
		Long: `Show a task: its state, arguments and result. If the cluster has generated the id,
its first characters are enough.`,
		Example: `  pytasks task get 01a282cb
  pytasks task get 01a282cb --wait --json`,
	}
	cmd.Flags().BoolVar(&wait, "wait", false, "wait until it is finished")
	return c.WithTask(cmd, func(ctx context.Context, api *client.Client, id string) error {
		c.readExact(api)
		read := func() (*client.Task, error) { return api.Task(ctx, id, 0) }
		if wait {
			read = func() (*client.Task, error) { return c.await(ctx, api, id, false) }
		}
		t, err := read()
		if err != nil {
			return err
		}
		if c.JSON {
			return c.PrintJSON(t.Raw)
		}
		return c.showTask(t, api.TaskPage(id))
	})
}

func (c *CLI) taskListCommand() *cobra.Command {
	var want taskFilter
	var limit int
	var all bool
	var output string
	cmd := c.ClientFlags(&cobra.Command{
		Use: "ls", Short: "List tasks, newest first", Args: console.Exactly(),
		Example: `  pytasks task ls --status FAILURE --retried false
  pytasks task ls --workflow nightly --step charge
  pytasks task ls --parent 01a282cb
  pytasks task ls --tag sweep --all --output wide --json`,
	})
	want.flags(cmd)
	cmd.Flags().IntVar(&limit, "limit", 50, "how many tasks to show")
	cmd.Flags().BoolVar(&all, "all", false, "show all tasks")
	cmd.Flags().StringVarP(&output, "output", "o", "", "wide: also show arguments and results")
	console.CompleteFlag(cmd, "output", "wide")
	cmd.RunE = func(cmd *cobra.Command, _ []string) error {
		if limit < 1 {
			return console.Usagef("--limit %d: must be at least 1; use --all to show all tasks", limit)
		}
		wide := output == "wide"
		if output != "" && !wide {
			return console.Usagef("--output %s: must be wide; for JSON, use --json", output)
		}
		api, err := c.Client()
		if err != nil {
			return err
		}
		if err := want.resolve(cmd.Context(), api); err != nil {
			return err
		}
		filter := want.query()
		if wide {
			filter.Set("fields", "args,result")
			c.readExact(api)
		}
		show := c.taskPrinter(wide)
		for left, more := limit, true; more; {
			size := client.ListPage
			if !all {
				size = min(left, client.ListPage)
			}
			filter.Set("limit", strconv.Itoa(size))
			tasks, next, err := api.List(cmd.Context(), filter)
			if err != nil {
				return err
			}
			left -= len(tasks)
			more = next != "" && (all || left > 0)
			filter.Set("cursor", next)
			if err := show(tasks, !more); err != nil {
				return err
			}
			if !more && next != "" && !cmd.Flags().Changed("limit") && !cmd.Flags().Changed("watch") {
				fmt.Fprintf(c.Err, "These are the newest %d tasks. Add --all to see every task.\n", limit)
			}
		}
		return nil
	}
	return c.Watchable(cmd)
}

// showTask prints the details of a task, one per line. It omits empty ones. page is the address of
// the task's page.
func (c *CLI) showTask(t *client.Task, page string) error {
	var reason, node, progress, data string
	if why := cmp.Or(t.Reason, t.Pending); why != "" {
		reason = " (" + why + ")"
	}
	if t.Node != "" {
		node = " on " + t.Node
	}
	if p := t.Progress; p != nil {
		progress = fmt.Sprintf("%.0f%% %s", 100*p.Fraction, p.Text)
		if p.Data != nil {
			data = readable(*p.Data)
		}
	}
	release := t.Release
	if t.Latest {
		release += " (latest)"
	}
	used := runview.Usage(t.Usage)
	preview, isPickled := runview.PreviewOf(t)
	table := c.Details(t.Status, [][2]string{
		{"id", t.ID},
		{"type", t.Type},
		{"release", release},
		{"args", argsOf(t, t.Args)},
		{"status", t.Status + reason},
		{"priority", string(t.Priority)},
		{"tags", strings.Join(t.Tags, ", ")},
		{"where", forms.FormatWhere(t.Where)},
		{"needs", needsOf(t)},
		{"limit", taskLimitText(t.Limit)},
		{"owner", t.Owner},
		{"run", t.Run},
		{"parent", t.Parent},
		{"inputs", someIDs(t.Inputs, t.InputCount)},
		{"failed input", t.FailedInput},
		{"recomputes", t.Recomputes},
		{"readers", readersOf(t)},
		{"after", someIDs(t.After, t.AfterCount)},
		{"on abort", t.OnAbort},
		{"traceparent", t.Traceparent},
		{"cached from", t.CachedFrom},
		{"created", localTime(t.CreatedAt)},
		{"due", localTime(t.DueAt)},
		{"expires", localTime(t.ExpiresAt)},
		{"deadline", localTime(t.DeadlineAt)},
		{"workflow", t.Workflow},
		{"step", t.Step},
		{"attempt", console.CountOrEmpty(t.Attempt) + node},
		{"lost after", lostAfterOf(t)},
		{"checkpoint", checkpointOf(t)},
		{"progress", progress},
		{"progress data", data},
		{"assigned", localTime(t.AssignedAt)},
		{"started", localTime(t.StartedAt)},
		{"finished", localTime(t.FinishedAt)},
		{"phases", used.Phases},
		{"CPU time", used.CPU},
		{"peak memory", used.Memory},
		{"files", map[bool]string{true: "deleted"}[t.FilesDeleted]},
		{"page", page},
		{"failed call", preview.Failed},
	})
	for _, past := range t.Attempts {
		table.Row("attempt "+strconv.Itoa(past.Attempt), fmt.Sprintf("on %s, %s %s", past.Node, past.Reason, past.Message))
	}
	switch {
	case t.Error != nil:
		table.Row("error", t.Error.String())
	case t.Status == "SUCCESS":
		table.Row("result", resultOf(t))
		if hint := downloadHint(t); hint != "" && !isPickled {
			table.Row("download", hint)
		}
	}
	if err := table.Flush(); err != nil {
		return err
	}
	if t.Error != nil && t.Error.Traceback != "" {
		fmt.Fprintln(c.Out, term.PrintableLines(strings.TrimRight(t.Error.Traceback, "\n")))
	}
	return nil
}

func lostAfterOf(t *client.Task) string {
	if t.LostAfter == 0 {
		return ""
	}
	return forms.FormatDuration(time.Duration(t.LostAfter*float64(time.Second))) + " without contact"
}

func checkpointOf(t *client.Task) string {
	c := t.Checkpoint
	if c == nil {
		return ""
	}
	size := forms.RoundSize(c.Size)
	text := fmt.Sprintf("number %d, %s, saved %s by attempt %d", c.Number, size, localTime(c.SavedAt), c.Attempt)
	if c.Release != "" {
		text += " of release " + c.Release
	}
	return text
}

// taskPrinter returns a function that prints a list of tasks page by page.
func (c *CLI) taskPrinter(wide bool) func(page []*client.Task, last bool) error {
	if c.JSON {
		lead := "[" // the pages form one array
		return func(page []*client.Task, last bool) error {
			var text bytes.Buffer
			for _, t := range page {
				fmt.Fprintf(&text, "%s%s", lead, t.Raw)
				lead = ",\n"
			}
			if last && lead == "[" {
				text.WriteString("[]\n")
			} else if last {
				text.WriteString("]\n")
			}
			_, err := text.WriteTo(c.Out)
			return err
		}
	}
	heading := []string{"ID", "TYPE", "STATUS", "ATTEMPT", "NODE", "CREATED", "TOOK"}
	if wide {
		heading = append(heading, "ARGS", "RESULT")
	}
	table := c.Table(heading...)
	return func(page []*client.Task, _ bool) error {
		for _, t := range page {
			cells := []string{t.ID, t.Type, t.Status, console.CountOrEmpty(t.Attempt), t.Node, localTime(t.CreatedAt), duration(t)}
			if wide {
				cells = append(cells, console.Truncate(argsOf(t, runview.WithoutMessage(t.Args))), console.Truncate(resultOf(t)))
			}
			table.Row(cells...)
			table.Mark(0, term.LinkTo(c.API.TaskPage(t.ID)))
			table.Mark(2, console.StatusStyle(t.Status))
		}
		return table.Flush()
	}
}

// argsOf returns args for people, or the preview that the task has of them.
func argsOf(t *client.Task, args json.RawMessage) string {
	if preview, ok := runview.PreviewOf(t); ok {
		return preview.Args
	}
	return readable(args)
}

// resultOf returns the result of a task, or why it has none.
func resultOf(t *client.Task) string {
	switch preview, isPickled := runview.PreviewOf(t); {
	case t.Error != nil:
		return t.Error.String()
	case t.Status == "SUCCESS" && isPickled:
		return preview.Result
	case t.Status == "SUCCESS":
		return readable(t.Result)
	}
	return t.Reason
}

// duration returns how long the last attempt of a finished task ran.
func duration(t *client.Task) string {
	if !t.Finished() {
		return ""
	}
	return took(t.StartedAt, t.FinishedAt)
}

// took returns the time between two times in RFC 3339, or "" if one is missing.
func took(from, until string) string {
	start, err := time.Parse(time.RFC3339, from)
	end, err2 := time.Parse(time.RFC3339, until)
	if err != nil || err2 != nil {
		return ""
	}
	if end.Equal(start) {
		return "<1ms" // the API shows milliseconds
	}
	return forms.FormatDuration(end.Sub(start))
}

// needsOf returns the resources that a task needs, or "" if it needs only one CPU.
func needsOf(t *client.Task) string {
	var parts []string
	if t.CPU != "" {
		parts = append(parts, t.CPU.String()+" CPU")
	}
	if t.Memory > 0 {
		parts = append(parts, forms.FormatMemory(t.Memory)+" of memory")
	}
	if t.GPU > 0 {
		parts = append(parts, fmt.Sprint(cmp.Or(t.GPUExact, float64(t.GPU)), " GPU"))
	}
	if t.Concurrency > 1 {
		parts = append(parts, "shared by up to "+strconv.Itoa(t.Concurrency)+" calls")
	}
	return strings.Join(parts, ", ")
}

// readersOf says for how many tasks the result is an intermediate value.
func readersOf(t *client.Task) string {
	if t.Readers == 0 {
		return ""
	}
	return fmt.Sprintf("%d; the result is an intermediate value, only for other tasks", t.Readers)
}

// someIDs returns the first of so many ids of tasks.
func someIDs(ids []string, count int) string {
	const most = 3
	if count <= most {
		return strings.Join(ids, ", ")
	}
	return fmt.Sprintf("%s and %d more", strings.Join(ids[:min(most, len(ids))], ", "), count-most)
}

func (c *CLI) taskExplainCommand() *cobra.Command {
	cmd := &cobra.Command{
		Use:   "explain ID",
		Short: "Find out why a task has not started yet",
		Long: `Say why a task has not started yet, what to do about it, and why each node does not
run it. The first characters of the id are enough, if no other id has them.`,
		Example: `  pytasks task explain 01a282cb`,
	}
	return c.WithTask(cmd, func(ctx context.Context, api *client.Client, id string) error {
		e, err := api.Explain(ctx, id)
		if err != nil {
			return err
		}
		if c.JSON {
			return c.PrintJSON(e.Raw)
		}
		fmt.Fprintf(c.Out, "%s: %s\n", c.Paint(console.StatusStyle(e.Status), e.Status), term.Printable(e.Reason))
		if e.Advice != "" {
			fmt.Fprintln(c.Out, term.Printable(e.Advice))
		}
		if len(e.Nodes) == 0 {
			return nil
		}
		fmt.Fprintln(c.Out)
		table := c.Table("NODE", "WHY NOT THERE")
		var reasons [][2]string
		for _, n := range e.Nodes {
			reasons = append(reasons, [2]string{n.Node, n.Reason})
		}
		for _, row := range mergeAlike(reasons, func(row *[2]string) *string { return &row[0] }) {
			table.Row(row[:]...)
		}
		return table.Flush()
	})
}

func (c *CLI) taskFailuresCommand() *cobra.Command {
	var filter taskFilter
	cmd := &cobra.Command{
		Use:   "failures",
		Short: "Show why tasks have failed",
		Long: `Show the failed tasks in groups. The tasks of a group have the same type and the same error, apart from
numbers, ids and quoted texts. Tasks that were retried are left out; "--retried true" shows only these.

When you have fixed the cause, run all tasks of the group again with "pytasks task retry --cause".`,
		Example: `  pytasks task failures --since 1h
  pytasks task retry --cause 3f2a9c81d4e7`,
	}
	filter.flags(cmd, "status", "cause")
	return c.clientCommand(cmd, nil, func(ctx context.Context, api *client.Client, _ []string) error {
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
		case c.JSON:
			return c.PrintJSON(found.Raw)
		}
		table := c.Table("TASKS", "TYPE", "LAST", "CAUSE", "ERROR")
		for _, g := range found.Failures {
			table.Row(strconv.Itoa(g.Count), g.Type, localTime(g.LastAt), g.Cause, g.Error.String())
			table.Mark(3, term.LinkTo(api.TaskPage(g.Task)))
		}
		if err := table.Flush(); err != nil {
			return err
		}
		if found.More {
			fmt.Fprintln(c.Err, "There may be more. To find them, use flags such as --type or --until.")
		}
		return nil
	})
}

func (c *CLI) taskLogsCommand() *cobra.Command {
	var follow bool
	cmd := &cobra.Command{
		Use:     "logs ID",
		Short:   "Print the output of a task",
		Example: `  pytasks task logs -f 01a282cb`,
	}
	cmd.Flags().BoolVarP(&follow, "follow", "f", false, "continue until the task is finished")
	c.WithTask(cmd, func(ctx context.Context, api *client.Client, id string) error {
		log := &byteCounter{w: c.Out}
		defer c.ResetColours()
		if err := api.Log(ctx, id, follow, log); err != nil || log.n > 0 {
			return err
		}
		t, err := api.Task(ctx, id, 0)
		switch {
		case err != nil:
		case !t.Finished():
			fmt.Fprintf(c.Err, "task %s has printed nothing yet\nSee %s\n", t.ID, api.TaskPage(t.ID))
		case t.Status == "REVOKED" && t.Attempt > 0:
			fmt.Fprintf(c.Err, "task %s was cancelled, so its log was not kept\n", t.ID)
		case t.Reason == ids.ReasonWorkerLost:
			fmt.Fprintf(c.Err, "the node that ran task %s was lost, and the log with it\n", t.ID)
		}
		return nil // the log was read; the task was only needed for the explanation
	})
	_ = cmd.Flags().MarkHidden("json") // the output is that of the task
	return cmd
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

func (c *CLI) taskStackCommand() *cobra.Command {
	cmd := &cobra.Command{
		Use:   "stack ID",
		Short: "Show the stack trace of a running task",
		Long: `Show which line of its code a running task is executing, and which functions called it. The task
keeps running. This works for Python tasks.`,
		Example: `  pytasks task stack 01a282cb`,
	}
	return c.WithTask(cmd, func(ctx context.Context, api *client.Client, id string) error {
		stack, err := api.Stack(ctx, id)
		if err != nil {
			return err
		}
		return c.PrintEither(map[string]string{"stack": stack}, "%s", term.PrintableLines(stack))
	})
}

func (c *CLI) taskFilesCommand() *cobra.Command {
	var dir string
	cmd := &cobra.Command{
		Use:   "files ID",
		Short: "List the files of a task, or save those that it returned",
		Example: `  pytasks task files 01a282cb
  pytasks task files 01a282cb --save plots`,
	}
	cmd.Flags().StringVar(&dir, "save", "", "write the files of the result to this folder")
	return c.WithTask(cmd, func(ctx context.Context, api *client.Client, id string) error {
		files, raw, err := api.Files(ctx, id)
		if err != nil {
			return err
		}
		if dir == "" && c.JSON {
			return c.PrintJSON(raw)
		}
		if dir != "" {
			if err := os.MkdirAll(dir, 0o755); err != nil {
				return err
			}
		}
		paths, saved, names := []string{}, map[string]bool{}, localfile.Names{Dir: dir, Changed: func(from, to string) {
			c.Warn(fmt.Sprintf("saving %s as %s, because this system cannot store that name here", from, to))
		}}
		for _, f := range files {
			switch {
			case dir == "":
				fmt.Fprintf(c.Out, "%s  %s  %s  (%s)\n",
					term.Printable(f.Name), forms.RoundSize(f.Size), term.Printable(f.Type), f.In)
			case f.In == "result":
				if saved[f.Name] { // files from different folders of the task can have the same name
					f.Name = f.Digest[:8] + "-" + f.Name
				}
				saved[f.Name] = true
				f.Name = names.Local(taskpacks.CleanFileName(f.Name))
				path, err := api.Download(ctx, f, dir)
				if err != nil {
					return err
				}
				if paths = append(paths, path); !c.JSON {
					fmt.Fprintln(c.Out, term.Printable(path))
				}
			}
		}
		return c.printDone(nil, "saved", paths)
	})
}
