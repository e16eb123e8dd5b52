package cli

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"pytasks/node/cli/internal/term"
	"pytasks/node/client"
)

func (c *cli) workflowWatchCommand() *cobra.Command {
	cmd := c.clientFlags(&cobra.Command{
		Use:   "watch ID|NAME",
		Short: "Follow a workflow until it is finished",
		Long: `Print a line whenever a step of a workflow starts or ends. When the workflow is finished, print the results of
its steps. The exit code is 0 if the workflow succeeds, and 1 if not.`,
		Example: `  pytasks workflow watch nightly`,
		Args:    exactly("ID"),
	})
	cmd.RunE = c.withID(resolveWorkflow, func(ctx context.Context, api *client.Client, id string) error {
		return c.awaitWorkflow(ctx, api, id)
	})
	return c.completeFirst(cmd, completeWorkflows)
}

// awaitWorkflow waits until a workflow is finished, and prints it. While it waits, it reports on standard error
// which steps start and end. The error is nil only if the workflow succeeds.
func (c *cli) awaitWorkflow(ctx context.Context, api *client.Client, id string) error {
	b := c.progressBar("waiting for the workflow")
	defer b.Close()
	states := b.Above(c.err)
	colours := c.colours(c.err)
	shown := map[string]string{} // the status of each step
	w, err := api.FollowWorkflow(ctx, id, func(w *client.Workflow) error {
		b.Update(workflowProgress(w))
		for _, s := range w.Steps {
			if c.json || s.Status == shown[s.Name] || s.Status == "SCHEDULED" || s.Status == "PENDING" {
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
	if c.json {
		err = c.printJSON(w.Raw)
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
		status = statusStyle(status).Apply(status)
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
