package commands

import (
	"cmp"
	"context"
	"crypto/rand"
	"encoding/json"
	"errors"
	"fmt"
	"net/url"
	"os"
	"strconv"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"pytasks/httpapi/wire"
	"pytasks/node/cli/internal/console"
	"pytasks/node/cli/internal/term"
	"pytasks/node/client"
	"pytasks/node/internal/yamlfile"
	"pytasks/taskpacks/textfile"
)

func (c *CLI) workflowCommand() *cobra.Command {
	return Group("workflow", "Run several tasks that use each other's results",
		c.workflowRunCommand(), c.workflowListCommand(), c.workflowGetCommand(), c.workflowWatchCommand(),
		c.workflowCancelCommand(), c.workflowRerunCommand(), c.workflowRemoveCommand())
}

func (c *CLI) workflowRunCommand() *cobra.Command {
	wait := false
	cmd := &cobra.Command{
		Use: "start FILE|-", Aliases: []string{"run"}, SuggestFor: []string{"submit"},
		Short: "Start a workflow",
		Long: `Start a workflow from a YAML or JSON file, and print its id. With --wait, follow it until it is finished, and
then print the results of its steps. The exit code is 0 if the workflow succeeds, and 1 if not.

A workflow has steps. Each runs a task, and can use the results of other steps:

  name: nightly
  steps:
    - name: orders
      type: shop.main.orders
      args: {day: 2026-12-24}
    - name: charge                          # once for each order
      type: shop.main.charge
      each: {$from: orders}
      args: {order: {$item: /id}}
    - name: report                          # after all of them
      type: shop.main.report
      args: {paid: {$from: charge}}`,
		Example: `  pytasks workflow start nightly.yaml --wait
  generate-steps | pytasks workflow start -`,
		Args: console.Exactly("FILE"),
	}
	cmd.Flags().BoolVar(&wait, "wait", false, "follow the workflow until it is finished")
	return c.clientCommand(cmd, nil, func(ctx context.Context, api *client.Client, args []string) error {
		definition, err := c.readWorkflow(args[0])
		if err != nil {
			return err
		}
		w, err := api.StartWorkflow(ctx, definition, rand.Text())
		if err != nil {
			return err
		}
		c.PrintWarnings(w.Warnings)
		switch {
		case wait:
			return c.awaitWorkflow(ctx, api, w.ID)
		case c.JSON:
			return c.PrintJSON(w.Raw)
		}
		return c.printLink(w.ID, api.WorkflowPage(w.ID))
	})
}

// readWorkflow returns the definition of a workflow in a file, or in standard input for -, as JSON.
func (c *CLI) readWorkflow(file string) (json.RawMessage, error) {
	text, err := readText(file, c.In)
	switch {
	case errors.Is(err, os.ErrNotExist):
		return nil, console.Usagef("there is no file %s", file)
	case strings.HasSuffix(file, ".py"):
		return nil, console.Usagef("%s is a program: start it with python3, or run one of its tasks with `pytasks call %[1]s`", file)
	case err != nil:
		return nil, fmt.Errorf("read the workflow: %w", err)
	}
	if err = textfile.CheckJSON(text); err != nil && !(isJSONFile(file) && looksLikeJSON(string(text))) {
		var warnings []string
		text, warnings, err = yamlfile.ToJSON(text)
		for _, warning := range warnings {
			c.Warn(nameOfText(file) + ": " + warning)
		}
	}
	if err != nil {
		return nil, console.Usagef("%s: %w", nameOfText(file), err)
	}
	if string(text) == "null" {
		return nil, console.Usagef("%s is empty; a workflow needs steps", nameOfText(file))
	}
	return wire.PortableWorkflow(text), nil
}

func (c *CLI) workflowListCommand() *cobra.Command {
	var statuses []string
	var name, owner string
	var limit int
	cmd := &cobra.Command{
		Use: "ls", Short: "List workflows, newest first",
		Example: `  pytasks workflow ls --status FAILURE
  pytasks workflow ls --name nightly --json`,
	}
	cmd.Flags().StringSliceVar(&statuses, "status", nil,
		"only workflows with this status, such as FAILURE; can be repeated")
	console.CompleteFlag(cmd, "status", "STARTED", "SUCCESS", "FAILURE", "REVOKED")
	cmd.Flags().StringVar(&name, "name", "", "only workflows with this name")
	cmd.Flags().StringVar(&owner, "owner", "", "only workflows of this user")
	cmd.Flags().IntVar(&limit, "limit", 50, "how many workflows to show, at most 1000")
	c.clientCommand(cmd, nil, func(ctx context.Context, api *client.Client, _ []string) error {
		filter := console.QueryOf(map[string]string{"name": name, "owner": owner, "limit": strconv.Itoa(limit)})
		filter["status"] = statuses
		workflows, _, err := api.Workflows(ctx, filter)
		if err != nil {
			return err
		}
		if c.JSON {
			raws := []json.RawMessage{}
			for _, w := range workflows {
				raws = append(raws, w.Raw)
			}
			return c.PrintJSON(raws)
		}
		table := c.Table("ID", "NAME", "STATUS", "STEPS", "OWNER", "CREATED", "TOOK")
		for _, w := range workflows {
			table.Row(w.ID, w.Name, w.Status, strconv.Itoa(w.StepCount), w.Owner, localTime(w.CreatedAt),
				took(w.CreatedAt, w.FinishedAt))
			table.Mark(0, term.LinkTo(api.WorkflowPage(w.ID)))
			table.Mark(2, console.StatusStyle(w.Status))
		}
		return table.Flush()
	})
	return c.Watchable(cmd)
}

// withWorkflow completes a command whose argument is the id or the name of a workflow.
func (c *CLI) withWorkflow(cmd *cobra.Command, run idFunc) *cobra.Command {
	if cmd.Args == nil {
		cmd.Args = console.Exactly("ID")
	}
	return c.clientCommand(cmd, completeWorkflows, withID(resolveWorkflow, run))
}

func (c *CLI) workflowGetCommand() *cobra.Command {
	cmd := &cobra.Command{
		Use: "get ID|NAME", SuggestFor: []string{"status", "show"},
		Short: "Show the steps of a workflow",
		Long: `Show the status and the result of each step. The first characters of the id are enough. A name means the
newest workflow with that name.`,
		Example: `  pytasks workflow get nightly
  pytasks workflow get 01a282cb --watch`,
	}
	c.withWorkflow(cmd, func(ctx context.Context, api *client.Client, id string) error {
		c.readExact(api)
		w, err := api.Workflow(ctx, id, 0, true)
		if err != nil {
			return err
		}
		if c.JSON {
			return c.PrintJSON(w.Raw)
		}
		return c.showWorkflow(api, w)
	})
	return c.Watchable(cmd)
}

// showWorkflow prints a workflow and its steps.
func (c *CLI) showWorkflow(api *client.Client, w *client.Workflow) error {
	done := 0
	for _, s := range w.Steps {
		if s.Finished() {
			done++
		}
	}
	table := c.Details(w.Status, [][2]string{
		{"id", w.ID},
		{"name", w.Name},
		{"status", fmt.Sprintf("%s, %d of %s finished", w.Status, done, console.Plural(len(w.Steps), "step"))},
		{"owner", w.Owner},
		{"created", localTime(w.CreatedAt)},
		{"finished", localTime(w.FinishedAt)},
		{"reruns", console.CountOrEmpty(w.Reruns)},
		{"page", api.WorkflowPage(w.ID)},
	})
	if err := table.Flush(); err != nil {
		return err
	}
	fmt.Fprintln(c.Out)
	table = c.Table("STEP", "STATUS", "PARTS", "TOOK", "RESULT")
	for _, s := range w.Steps {
		table.Row(s.Name, s.Status, partsOf(s), took(s.StartedAt, s.FinishedAt), stepResult(s))
		table.Mark(0, term.LinkTo(api.TaskPage(s.Task)))
		table.Mark(1, console.StatusStyle(s.Status))
	}
	return table.Flush()
}

// partsOf returns how many parts of a step are finished, such as "37 of 100, 1 failed".
func partsOf(s *client.Step) string {
	if s.Parts == nil {
		return ""
	}
	text := fmt.Sprintf("%d of %d", s.Parts.Finished, s.Parts.Total)
	if s.Parts.Failed > 0 {
		text += fmt.Sprintf(", %d failed", s.Parts.Failed)
	}
	return text
}

// stepResult returns the result of a step, or why it has none.
func stepResult(s *client.Step) string {
	switch {
	case s.Why() != "":
		return s.Why()
	case s.ResultAt != "":
		return "large: pytasks task get " + s.Task
	case s.Result != nil:
		return console.Truncate(readable(s.Result))
	case s.Status == "SCHEDULED" && len(s.After) > 0:
		return "waits for " + strings.Join(s.After, ", ")
	}
	return ""
}

func completeWorkflows(ctx context.Context, api *client.Client) ([]string, error) {
	workflows, _, err := api.Workflows(ctx, url.Values{"limit": {strconv.Itoa(completeTasks)}})
	var words []string
	for _, w := range workflows {
		words = append(words, w.ID+"\t"+strings.TrimSpace(cmp.Or(w.Name, "workflow")+" "+w.Status))
	}
	return words, err
}

func (c *CLI) workflowWatchCommand() *cobra.Command {
	cmd := &cobra.Command{
		Use:   "watch ID|NAME",
		Short: "Follow a workflow until it is finished",
		Long: `Print a line whenever a step of a workflow starts or ends. When the workflow is finished, print the results of
its steps. The exit code is 0 if the workflow succeeds, and 1 if not.`,
		Example: `  pytasks workflow watch nightly`,
	}
	return c.withWorkflow(cmd, c.awaitWorkflow)
}

// awaitWorkflow waits until a workflow is finished, and prints it. While it waits, it reports on standard error
// which steps start and end. The error is nil only if the workflow succeeds.
func (c *CLI) awaitWorkflow(ctx context.Context, api *client.Client, id string) error {
	b := c.ProgressBar("waiting for the workflow")
	defer b.Close()
	states := b.Above(c.Err)
	colours := c.Colours(c.Err)
	shown := map[string]string{} // the status of each step
	c.readExact(api)
	w, err := api.FollowWorkflow(ctx, id, func(w *client.Workflow) error {
		b.Update(workflowProgress(w))
		for _, s := range w.Steps {
			if c.JSON || s.Status == shown[s.Name] || s.Status == "SCHEDULED" || s.Status == "PENDING" {
				continue
			}
			shown[s.Name] = s.Status
			if _, err := fmt.Fprintln(states, time.Now().Format(time.TimeOnly), stepLine(s, colours)); err != nil {
				return err
			}
		}
		return nil
	})
	if err != nil {
		err = fmt.Errorf("stopped waiting for workflow %s, which continues: %w", id, err)
		return &errorWithPage{err, api.WorkflowPage(id)}
	}
	b.Close()
	if c.JSON {
		err = c.PrintJSON(w.Raw)
	} else {
		err = c.showWorkflow(api, w)
	}
	if err == nil && w.Status != "SUCCESS" {
		return &errorWithPage{workflowFailure(w), api.WorkflowPage(id)}
	}
	return err
}

// stepLine describes the state of a step: charge FAILURE after 3s: 1 of 3 parts failed.
func stepLine(s *client.Step, colours bool) string {
	status := s.Status
	if colours {
		status = console.StatusStyle(status).Apply(status)
	}
	line := s.Name + " " + status
	if d := took(s.StartedAt, s.FinishedAt); d != "" {
		line += " after " + d
	}
	if why := s.Why(); why != "" {
		line += ": " + term.Printable(why)
	}
	return line
}

// workflowProgress returns what a progress bar shows for a workflow. Each step counts the same, no matter how
// long it takes.
func workflowProgress(w *client.Workflow) (fraction float64, what string) {
	done, running := 0.0, []string{}
	for _, s := range w.Steps {
		switch {
		case s.Finished():
			done++
		case s.Parts != nil && s.Parts.Total > 0:
			done += float64(s.Parts.Finished) / float64(s.Parts.Total)
			running = append(running, s.Name+" "+partsOf(s))
		case s.Status != "SCHEDULED":
			running = append(running, s.Name)
		}
	}
	return done / float64(max(len(w.Steps), 1)), strings.Join(running, "; ")
}

// workflowFailure returns why a finished workflow did not succeed.
func workflowFailure(w *client.Workflow) error {
	text := fmt.Sprintf("workflow %s ended as %s", w.ID, w.Status)
	for _, s := range w.Steps {
		if s.Error != nil && s.Status == "FAILURE" {
			return fmt.Errorf("%s: step %s: %s; to run the failed steps again, use `pytasks workflow rerun %s`",
				text, s.Name, s.Error, w.ID)
		}
	}
	return errors.New(text)
}

func (c *CLI) workflowCancelCommand() *cobra.Command {
	return c.workflowChangeCommand((*client.Client).CancelWorkflow, &cobra.Command{
		Use:   "cancel ID|NAME",
		Short: "Cancel a workflow",
		Long: `Cancel the unfinished steps of a workflow. Running tasks are stopped. To continue later, use "pytasks
workflow rerun".`,
		Example: `  pytasks workflow cancel 01a282cb`,
	})
}

func (c *CLI) workflowRemoveCommand() *cobra.Command {
	return c.workflowChangeCommand((*client.Client).DeleteWorkflow, &cobra.Command{
		Use: "rm ID|NAME", SuggestFor: []string{"delete", "remove"},
		Short: "Delete a finished workflow",
		Long: `Delete a finished workflow now, with the results, logs and files of all its tasks. Otherwise, the cluster
deletes it when it is older than --keep-finished, a day by default. A name means the newest workflow with that name.`,
		Example: `  pytasks workflow rm 01a282cb`,
	})
}

// workflowChangeCommand makes cmd change a workflow, and print its status.
func (c *CLI) workflowChangeCommand(
	change func(*client.Client, context.Context, string) (*client.Workflow, error), cmd *cobra.Command,
) *cobra.Command {
	return c.withWorkflow(cmd, func(ctx context.Context, api *client.Client, id string) error {
		w, err := change(api, ctx, id)
		if err != nil {
			return err
		}
		return c.PrintEither(w.Raw, "%s %s\n", w.ID, w.Status)
	})
}

func (c *CLI) workflowRerunCommand() *cobra.Command {
	var which client.Rerun
	var failed, changed, wait bool
	script := ""
	cmd := &cobra.Command{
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
	}
	cmd.Args = func(cmd *cobra.Command, args []string) error {
		if which.From != "" && (failed || changed) || failed && changed {
			return console.Usagef("use only one of --from, --failed and --changed")
		}
		return console.Exactly("ID")(cmd, args)
	}
	cmd.Flags().StringVar(&which.From, "from", "", "run this step again, and those that wait for it")
	cmd.Flags().BoolVar(&failed, "failed", false,
		"run the failed steps again; if a step has parts, only the failed parts (default)")
	cmd.Flags().BoolVar(&changed, "changed", false, "run the steps again if their code has changed")
	cmd.Flags().BoolVar(&wait, "wait", false, "follow the workflow until it is finished")
	cmd.Flags().StringVar(&script, "script", "", "send the current code of this Python file first")
	c.environmentFlag(cmd)
	return c.withWorkflow(cmd, func(ctx context.Context, api *client.Client, id string) error {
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
		c.PrintWarnings(warnings)
		switch {
		case wait && len(steps) > 0:
			return c.awaitWorkflow(ctx, api, id)
		case len(steps) == 0:
			what := "failed"
			if changed {
				what = "changed"
			}
			return c.PrintEither(raw, "no step of %s has %s, so nothing runs again\n", id, what)
		}
		return c.PrintEither(raw, "%s runs again: %s\n", id, strings.Join(steps, ", "))
	})
}
