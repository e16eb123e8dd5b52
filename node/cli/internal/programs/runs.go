package programs

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/spf13/cobra"
	"golang.org/x/sync/errgroup"

	"pytasks/httpapi/wire"
	"pytasks/node/cli/internal/cmdline"
	"pytasks/node/cli/internal/console"
	"pytasks/node/cli/internal/runview"
	"pytasks/node/cli/internal/term"
	"pytasks/node/client"
)

// maxCauses is how many groups of failures `runs show` prints.
const maxCauses = 5

const parallelCancels = 32

func (c commands) runsCommand() *cobra.Command {
	cmd := c.runsListCommand("runs", "List, show, attach to, cancel, retry and undo runs")
	cmd.Long = `A run is the tasks that one program sends, such as a map in Python or "pytasks exec". Without a
command, this lists the runs.`
	cmd.Args = func(cmd *cobra.Command, args []string) error {
		if len(args) == 0 {
			return nil
		}
		return console.Usagef("unknown command `%s %s`%s", cmd.CommandPath(), args[0],
			cmp.Or(console.SuggestCommand(cmd, args[0]), "; to see a run, use `pytasks runs show NAME`"))
	}
	cmd.AddCommand(c.runsListCommand("ls", "List runs, newest first"), c.runsShowCommand(), c.runsCancelCommand(),
		c.runsRetryCommand(), c.runsAttachCommand(), c.runsUndoCommand())
	return cmd
}

func (c commands) runsListCommand(use, short string) *cobra.Command {
	cmd := c.ClientFlags(&cobra.Command{
		Use: use, Short: short, Args: console.Exactly(), Example: `  pytasks runs ls --status RUNNING --watch`,
	})
	owner := cmd.Flags().String("owner", "", "only runs of this user")
	status := cmd.Flags().String("status", "", "only runs with this status, such as RUNNING")
	console.CompleteFlag(cmd, "status",
		wire.RunRunning, wire.RunWaiting, wire.RunSuccess, wire.RunFailure, wire.RunCancelled, wire.RunStopped)
	limit := cmd.Flags().Int("limit", 50, "how many runs to show")
	cmd.RunE = c.WithClient(func(ctx context.Context, api *client.Client, _ []string) error {
		filter := map[string]string{"owner": *owner, "status": strings.ToUpper(*status), "limit": strconv.Itoa(*limit)}
		list, raw, err := api.Runs(ctx, console.QueryOf(filter))
		if err != nil {
			return err
		}
		if c.JSON {
			return c.PrintJSON(raw)
		}
		table := c.Table("NAME", "OWNER", "STATUS", "CALLS", "FAILED", "STARTED", "TIME", "COMMAND")
		for _, r := range list.Items {
			command := console.Truncate(cmp.Or(r.Command, strings.Join(r.Types, ", ")))
			if r.Status == wire.RunRunning && r.Pending != "" {
				command += "  # " + r.Pending
			}
			table.Row(r.Name, r.Owner, statusOf(&r), runview.Finished(r.Calls), console.CountOrEmpty(r.Calls.Failed),
				r.StartedAt.Local().Format(time.DateTime), timeOf(&r), command)
			table.Mark(0, term.LinkTo(api.RunPage(r.Owner, r.Name)))
			table.Mark(2, console.StatusStyle(statusOf(&r)))
		}
		if list.More {
			table.Row("There are more; raise --limit to see them.")
		}
		return table.Flush()
	})
	return c.Watchable(cmd)
}

func statusOf(r *wire.Run) string {
	if r.Waiting {
		return wire.RunWaiting
	}
	return r.Status
}

func timeOf(r *wire.Run) string {
	if r.Left > 0 {
		return runview.Seconds(r.Seconds) + ", " + runview.Seconds(r.Left) + " left"
	}
	return runview.Seconds(r.Seconds)
}

func runOwnerFlag(cmd *cobra.Command) *string {
	return cmd.Flags().String("owner", "", "the user whose run it is (default: you)")
}

func (c commands) runsShowCommand() *cobra.Command {
	cmd := c.ClientFlags(&cobra.Command{
		Use: "show NAME", Short: "Show how far a run is, where its time went, and its failures",
		Example: `  pytasks runs show search-3fa2c1d0 --watch`, SuggestFor: []string{"get"},
	})
	return c.Watchable(c.withRuns(cmd, runOwnerFlag(cmd), nil, c.showRunDetails))
}

func (c commands) showRunDetails(ctx context.Context, api *client.Client, runs []wire.Run) error {
	r := &runs[0]
	timeline, err := api.Timeline(ctx, r.Name, console.QueryOf(map[string]string{"owner": r.Owner, "width": "0"}))
	if err != nil {
		return err
	}
	found, err := api.Failures(ctx, console.QueryOf(map[string]string{
		"run": r.Name, "owner": r.Owner, "retried": "false", "since": r.StartedAt.Format(time.RFC3339Nano),
	}))
	if err != nil {
		return err
	}
	if c.JSON {
		all := struct {
			*wire.Run
			Bottleneck *wire.Bottleneck `json:"bottleneck,omitempty"`
			Notes      []string         `json:"notes"`
			Failures   json.RawMessage  `json:"failures"`
		}{Run: r, Bottleneck: timeline.Bottleneck, Notes: timeline.Notes}
		_ = json.Unmarshal(found.Raw, &all) // sets Failures; the client has decoded it before
		return c.PrintJSON(all)
	}
	used := runview.Usage(&r.Usage)
	table := c.Details(statusOf(r), [][2]string{
		{"name", r.Name},
		{"owner", r.Owner},
		{"status", statusOf(r)},
		{"waiting", r.Pending},
		{"command", r.Command},
		{"commit", strings.Replace(r.Commit, "-dirty", ", with uncommitted changes", 1)},
		{"program's task", r.Program},
		{"types", strings.Join(r.Types, ", ")},
		{"calls", runview.Counts(r.Calls)},
		{"subtasks", runview.Counts(r.Subtasks)},
		{"started", r.StartedAt.Local().Format(time.DateTime)},
		{"time", timeOf(r)},
		{"phases", used.Phases},
		{"CPU time", used.CPU},
		{"peak memory", used.Memory},
		{"GPU time", used.GPU},
		{"bottleneck", cmp.Or(timeline.Bottleneck, &wire.Bottleneck{}).Text},
	})
	if !r.KeptUntil.IsZero() {
		how := map[bool]string{false: ", not fetched yet", true: ", if there is room"}[r.Fetched]
		table.Row("kept until", r.KeptUntil.Local().Format(time.DateTime)+how)
	}
	if r.DeletedEarly > 0 {
		table.Row("deleted early", console.Plural(r.DeletedEarly, "task")+", to make room")
	}
	for _, note := range timeline.Notes {
		table.Row("note", note)
	}
	for _, g := range found.Failures[:min(len(found.Failures), maxCauses)] {
		table.Row("failure", fmt.Sprintf("%s of %s: %s", console.Plural(g.Count, "task"), g.Type, g.Error.String()))
		example := "task " + g.Task
		if t, err := api.Task(ctx, g.Task, 0); err == nil { // it may have been deleted since
			example = failedCall(t) + ", " + example
		}
		table.Row("such as", example)
	}
	if len(found.Failures) > maxCauses || found.More {
		table.Row("more failures",
			"pytasks task failures --run "+cmdline.Quote(r.Name)+" --owner "+cmdline.Quote(r.Owner))
	}
	table.Row("page", c.PageHint(api.RunPage(r.Owner, r.Name)))
	return table.Flush()
}

// failedCall returns the call or the shell command that has made a task fail.
func failedCall(t *client.Task) string {
	if t.FailedInput != "" {
		return "one that has not started, because this is the error of task " + t.FailedInput
	}
	if p, ok := runview.PreviewOf(t); ok {
		return cmp.Or(p.Failed, p.Args)
	}
	var job struct{ Command string }
	if strings.HasPrefix(t.Type, "exec.call.") && json.Unmarshal(t.Args, &job) == nil {
		return console.Truncate(job.Command)
	}
	return console.Truncate(string(runview.WithoutMessage(t.Args)))
}

// confirmRuns asks whether to change some runs, unless yes is set.
func (c commands) confirmRuns(question string, yes bool, runs ...wire.Run) error {
	if yes {
		return nil
	}
	var lines []string
	for _, r := range runs {
		lines = append(lines, term.Printable(fmt.Sprintf("%s is %s: %s.", r.Name, statusOf(&r),
			cmp.Or(runview.Counts(r.Calls), console.Truncate(r.Command), "no calls"))))
	}
	return c.Confirm(strings.Join(lines, "\n") + " " + question)
}

func (c commands) runsCancelCommand() *cobra.Command {
	cmd := c.ClientFlags(&cobra.Command{
		Use: "cancel NAME...", Short: "Cancel runs, and stop their programs",
		Long: `Cancel the unfinished tasks of a run, after asking for confirmation. Tasks that its program sends later
are cancelled, too, and the program stops with an error. A pattern stands for the runs that have not ended.`,
		Example: `  pytasks runs cancel search-3fa2c1d0 --yes
  pytasks runs cancel prep 'train-*'`,
	})
	yes := cmd.Flags().BoolP("yes", "y", false, "do not ask for confirmation")
	isRunning := func(r wire.Run) bool { return r.Status == wire.RunRunning }
	return c.withRuns(cmd, runOwnerFlag(cmd), isRunning, func(ctx context.Context, api *client.Client, runs []wire.Run) error {
		if err := c.confirmRuns("Cancel?", *yes, runs...); err != nil {
			return err
		}
		var cancelling errgroup.Group // each request waits for the last save of its program
		cancelling.SetLimit(parallelCancels)
		answers := make([]*wire.RunCancellation, len(runs))
		for i, r := range slices.Backward(runs) { // newer ones may wait for the others, and would start in their place
			cancelling.Go(func() error {
				answer, err := api.CancelRun(ctx, r.Owner, r.Name)
				if err == nil {
					answers[i] = answer
				}
				return err
			})
		}
		err, total, text := cancelling.Wait(), wire.RunCancellation{}, ""
		for i, answer := range answers {
			if answer != nil {
				total.Cancelled += answer.Cancelled
				text += fmt.Sprintf("cancelled %s, with %s\n", term.Printable(runs[i].Name),
					console.Plural(answer.Cancelled, "task"))
			}
		}
		if text == "" {
			return err
		}
		return errors.Join(err, c.PrintEither(total, "%s", text))
	})
}

func (c commands) runsRetryCommand() *cobra.Command {
	cmd := c.ClientFlags(&cobra.Command{
		Use: "retry NAME", Short: "Run the failed and cancelled tasks of a run again",
		Long: `Queue the failed and cancelled tasks of one of your runs again, after asking for confirmation. To run
the calls that its program has never sent, start the program again.`,
		Example: `  pytasks runs retry search-3fa2c1d0 --yes`,
	})
	yes := cmd.Flags().BoolP("yes", "y", false, "do not ask for confirmation")
	return c.withRuns(cmd, new(string), nil, func(ctx context.Context, api *client.Client, runs []wire.Run) error {
		if err := c.confirmRuns("Retry?", *yes, runs...); err != nil {
			return err
		}
		answer, err := api.RetryRun(ctx, runs[0].Name)
		if err != nil {
			return err
		}
		c.PrintWarnings(answer.Warnings)
		failures := []error{c.PrintEither(answer, "queued %s again\n", console.Plural(answer.Retried, "task"))}
		for _, t := range answer.Skipped {
			failures = append(failures, fmt.Errorf("task %s: %s", t.ID, t.Message))
		}
		return errors.Join(failures...)
	})
}
