package commands

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"pytasks/httpapi/wire"
	"pytasks/node/cli/internal/console"
	"pytasks/node/cli/internal/term"
	"pytasks/node/client"
	"pytasks/taskpacks"
	"pytasks/taskpacks/cron"
	"pytasks/taskpacks/forms"
)

func (c *CLI) scheduleCommand() *cobra.Command {
	return Group("schedule", "Run tasks at certain times, like cron",
		c.scheduleSetCommand(), c.scheduleListCommand(), c.scheduleGetCommand(), c.scheduleRunCommand(),
		c.scheduleChangeCommand("pause NAME", "Pause a schedule", (*client.Client).PauseSchedule),
		c.scheduleChangeCommand("resume NAME", "Resume a paused schedule", (*client.Client).ResumeSchedule),
		c.removeCommand("NAME", "Remove a schedule; its tasks continue",
			(*client.Client).RemoveSchedule, completeSchedules))
}

func (c *CLI) scheduleSetCommand() *cobra.Command {
	s := &client.Schedule{}
	var o console.TaskOptions
	workflow := ""
	cmd := &cobra.Command{
		Use:   "set NAME WHEN TYPE [ARGUMENT=VALUE... | @FILE | -]",
		Short: "Create or replace a schedule",
		Long: `Run a task or a workflow at certain times. If there is a schedule with this name, it is replaced.

WHEN is one of:

  "0 3 * * *"             minute, hour, day of the month, month, day of the week
  @daily                  also @hourly, @weekly, @monthly and @yearly
  "@every 10m"            an interval
  2030-01-31T12:00:00Z    a single time

Times are in UTC, unless you use --timezone. A daily schedule runs once a day, even when the clocks change for
daylight saving.`,
		Example: `  pytasks schedule set nightly "0 3 * * *" shop.main.cleanup days=30
  pytasks schedule set report "0 9 * * MON-FRI" shop.main.report --timezone Europe/Berlin
  pytasks schedule set sync "@every 30s" shop.main.sync --overlap forbid
  pytasks schedule set billing "0 4 1 * *" --workflow billing.yaml`,
		Args: func(cmd *cobra.Command, args []string) error {
			switch {
			case workflow != "":
				return console.Exactly("NAME", "WHEN")(cmd, args)
			case len(args) < 3:
				return console.Exactly("NAME", "WHEN", "TYPE")(cmd, args)
			}
			return nil
		},
	}
	cmd.Flags().StringVar(&s.Timezone, "timezone", "", "time zone of WHEN, such as Europe/Berlin (default UTC)")
	cmd.Flags().StringVar(&s.Missed, "missed", "",
		"after the cluster was down: run once (one), not at all (skip), or once for each missed time (all) (default one)")
	cmd.Flags().StringVar(&s.Overlap, "overlap", "",
		"if the previous firing is unfinished: start another one (allow), do nothing (forbid), or start another one "+
			"and cancel the previous one (replace) (default allow)")
	cmd.Flags().StringVar(&workflow, "workflow", "", "run the workflow of this YAML or JSON file instead of a task")
	console.CompleteFlag(cmd, "missed", "one", "skip", "all")
	console.CompleteFlag(cmd, "overlap", "allow", "forbid", "replace")
	o.AddAll(cmd, wire.InSchedule)
	return c.clientCommand(cmd, nil, func(ctx context.Context, api *client.Client, args []string) error {
		s.Name = args[0]
		err := setWhen(s, args[1])
		if err != nil {
			return err
		}
		if workflow != "" {
			s.Workflow, err = c.readWorkflow(workflow)
		} else {
			s.Task, err = c.taskOfSchedule(ctx, api, &o, args[2:])
		}
		if err != nil {
			return err
		}
		set, raw, err := api.SetSchedule(ctx, s)
		switch {
		case err != nil:
			return err
		case c.JSON:
			return c.PrintJSON(raw)
		}
		return c.printNextRuns(set)
	})
}

// setWhen sets the times of a schedule, in the spelling that nodes of every release read.
func setWhen(s *client.Schedule, when string) error {
	if !forms.StartsWithDate(when) && (strings.HasPrefix(when, "@") || strings.Contains(when, " ")) {
		times := &taskpacks.Schedule{Cron: when, Timezone: s.Timezone}
		cron.Normalize(times)
		s.Cron, s.Timezone = times.Cron, times.Timezone
		return nil
	}
	zone, err := time.LoadLocation(s.Timezone)
	if err != nil {
		zone = time.UTC // the node refuses the name
	}
	if s.At, err = forms.PortableTime(when, zone); err != nil && !errors.Is(err, forms.ErrNotTime) {
		return console.Usagef("%q %w", when, err)
	}
	return nil
}

// taskOfSchedule returns the task for a new schedule. args are the task type, followed by the arguments of the
// task.
func (c *CLI) taskOfSchedule(
	ctx context.Context, api *client.Client, o *console.TaskOptions, args []string,
) (*client.Submission, error) {
	taskType := args[0]
	if file, _, ok := scriptFile(taskType); ok {
		return nil, console.Usagef("a schedule needs an installed task: run `pytasks pack install %s`, "+
			"and then use the task type that it prints", file)
	}
	task, err := o.Submission(taskType)
	if err != nil {
		return nil, err
	}
	schema, err := c.schemaOf(ctx, api, taskType, task.Release)
	if err != nil {
		return nil, err
	}
	return task, c.readArgs(ctx, api, task, schema, args[1:])
}

// printNextRuns prints when a schedule runs next.
func (c *CLI) printNextRuns(s *wire.Schedule) (err error) {
	switch {
	case s.Paused:
		_, err = fmt.Fprintf(c.Out, "%s is paused\n", s.Name)
	case len(s.NextRuns) == 0:
		_, err = fmt.Fprintf(c.Out, "%s will not run again\n", s.Name)
	default:
		then := ""
		if len(s.NextRuns) > 1 { // the second time reveals mistakes such as "* 3 * * *", which runs every minute
			then = ", and then at " + s.NextRuns[1].Format(time.DateTime)
		}
		_, err = fmt.Fprintf(c.Out, "%s runs next at %s%s\n", s.Name, nextRun(s), then)
	}
	return err
}

// nextRun returns the next time of a schedule with its time zone, or "" if there is none.
func nextRun(s *wire.Schedule) string {
	if len(s.NextRuns) == 0 {
		return ""
	}
	return s.NextRuns[0].Format(time.DateTime) + " " + s.Timezone
}

func (c *CLI) scheduleListCommand() *cobra.Command {
	return c.Watchable(listCommand(c, "List schedules", (*client.Client).Schedules,
		[]string{"NAME", "WHEN", "NEXT", "LAST", "RESULT", "TYPE"},
		func(t *term.Table, s wire.Schedule) {
			next, last, result := nextRun(&s), "", ""
			if s.Paused {
				next = "paused"
			}
			if len(s.LastRuns) > 0 {
				run := &s.LastRuns[0]
				last, result = run.At.Format(time.DateTime), resultOfRun(run)
			}
			t.Row(s.Name, whenOf(&s), next, last, result, typeOf(&s))
			t.Mark(4, console.StatusStyle(result))
		}))
}

// whenOf returns what the user wrote for WHEN.
func whenOf(s *wire.Schedule) string {
	if s.At != nil {
		return s.At.Format(time.RFC3339)
	}
	return s.Cron
}

// resultOfRun returns the status of the task that a schedule has started, or why it has not started one.
func resultOfRun(r *wire.ScheduleRun) string {
	switch {
	case r.Reason == "error":
		return "failed: " + r.Error
	case r.Reason != "":
		return r.Reason
	case r.Status == "":
		return "deleted"
	}
	return string(r.Status)
}

// typeOf returns the type of a schedule's task, or the name of its workflow.
func typeOf(s *wire.Schedule) string {
	var target struct{ Type, Name string }
	if len(s.Workflow) > 0 {
		_ = json.Unmarshal(s.Workflow, &target) // the node has checked it
		return strings.TrimSpace("workflow " + target.Name)
	}
	_ = json.Unmarshal(s.Task, &target)
	return target.Type
}

func (c *CLI) scheduleGetCommand() *cobra.Command {
	cmd := &cobra.Command{Use: "get NAME", Short: "Show a schedule with its next and its last firings"}
	read := func(api *client.Client, ctx context.Context, name string) (*wire.Schedule, json.RawMessage, error) {
		c.readExact(api)
		return api.Schedule(ctx, name)
	}
	return c.clientCommand(cmd, completeSchedules, showRun(c, read, c.showSchedule))
}

func (c *CLI) showSchedule(s *wire.Schedule) error {
	paused := ""
	if s.Paused {
		paused = "yes; to run it again: pytasks schedule resume " + s.Name
	}
	table := c.Details("", [][2]string{
		{"name", s.Name}, {"when", whenOf(s)}, {"timezone", s.Timezone},
		{"type", typeOf(s)}, {"task", readable(s.Task)}, {"workflow", readable(s.Workflow)},
		{"missed", s.Missed}, {"overlap", s.Overlap}, {"owner", s.Owner}, {"pack", s.Pack},
		{"paused", paused}, {"problem", s.Problem},
	})
	for _, at := range s.NextRuns {
		table.Row("next", at.Format(time.DateTime))
	}
	for _, r := range s.LastRuns {
		since := ""
		if r.Since != nil { // the same has happened several times in a row
			since = "since " + r.Since.Format(time.DateTime)
		}
		last := []string{r.At.Format(time.DateTime), resultOfRun(&r), r.Task + r.Workflow, since}
		table.Row("last", strings.Join(last, " "))
	}
	return table.Flush()
}

func (c *CLI) scheduleRunCommand() *cobra.Command {
	var wait bool
	cmd := &cobra.Command{
		Use: "trigger NAME", Aliases: []string{"run"},
		Short: "Run the task or the workflow of a schedule now, and print its id",
	}
	cmd.Flags().BoolVar(&wait, "wait", false, "wait for the result and print it")
	return c.clientCommand(cmd, completeSchedules, func(ctx context.Context, api *client.Client, args []string) error {
		s, _, err := api.Schedule(ctx, args[0])
		if err != nil {
			return err
		}
		t, err := api.RunSchedule(ctx, args[0])
		switch {
		case err != nil:
			return err
		case wait && len(s.Workflow) > 0:
			return c.awaitWorkflow(ctx, api, t.ID)
		}
		return c.finishRun(ctx, api, t, wait, false)
	})
}

// scheduleChangeCommand returns a command that changes a schedule and says when it runs next.
func (c *CLI) scheduleChangeCommand(
	use, short string,
	change func(*client.Client, context.Context, string) (*wire.Schedule, json.RawMessage, error),
) *cobra.Command {
	cmd := &cobra.Command{Use: use, Short: short}
	return c.clientCommand(cmd, completeSchedules, showRun(c, change, c.printNextRuns))
}
