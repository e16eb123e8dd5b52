package commands

import (
	"cmp"
	"context"
	"fmt"
	"io"
	"sync"
	"time"

	"github.com/spf13/cobra"

	"pytasks/node/cli/internal/console"
	"pytasks/node/cli/internal/term"
	"pytasks/node/client"
)

func (c *CLI) taskWatchCommand() *cobra.Command {
	logs := false
	cmd := &cobra.Command{
		Use:   "watch ID",
		Short: "Follow a task until it is finished",
		Long: `Print a line whenever the state or progress of a task changes, until it is finished.
The exit code is 0 if the task succeeds, and 1 if not.`,
		Example: `  pytasks task watch 01a282cb
  pytasks task watch 01a282cb --logs`,
	}
	cmd.Flags().BoolVar(&logs, "logs", false, "print what the task prints; its states go to stderr")
	return c.WithTask(cmd, func(ctx context.Context, api *client.Client, id string) error {
		b := c.ProgressBar("waiting for the task")
		defer b.Close()
		b.PrintIfSlow("See " + api.TaskPage(id))
		c.readExact(api)
		states, log := c.Out, io.Writer(nil)
		switch {
		case logs && c.JSON:
			log = b.Above(c.Err)
		case logs:
			states, log = c.Err, b.Above(c.Out)
		}
		colours := c.Colours(states)
		states = b.Above(states)
		t, err := c.follow(ctx, api, id, log, func(t *client.Task) error {
			b.Update(progressOf(t))
			if c.JSON {
				_, err := fmt.Fprintf(states, "%s\n", compact(t.Raw))
				return err
			}
			if b != nil && t.Progress != nil { // the bar shows it
				return nil
			}
			_, err := fmt.Fprintln(states, time.Now().Format(time.TimeOnly), stateLine(t, colours))
			return err
		})
		if err != nil {
			return err
		}
		b.Close()
		if !c.JSON && t.Status == "SUCCESS" {
			fmt.Fprintln(states, "result", term.Printable(resultOf(t)))
		}
		return failureOf(api, t)
	})
}

// stateLine describes the state of a task: STARTED, attempt 1 on n2, 40% halfway.
func stateLine(t *client.Task, colours bool) string {
	line := t.Status
	if colours {
		line = console.StatusStyle(t.Status).Apply(line)
	}
	switch {
	case t.Finished():
		if d := duration(t); d != "" {
			line += " after " + d
		}
	case t.Pending != "":
		line += ": " + t.Pending
	case t.Status == "RETRY" && len(t.Attempts) > 0:
		line += ": " + failedAttempt(t)
	case t.Attempt > 0:
		line += fmt.Sprintf(", attempt %d on %s", t.Attempt, cmp.Or(t.Node, "a node"))
	}
	if t.Status == "STARTED" && t.Progress != nil {
		line += fmt.Sprintf(", %.0f%% %s", 100*t.Progress.Fraction, term.Printable(t.Progress.Text))
	}
	return line
}

// failedAttempt describes the last attempt of a task that waits for the next one: attempt 1 on n2
// failed: disk full; the next one starts in 2s.
func failedAttempt(t *client.Task) string {
	a := t.Attempts[len(t.Attempts)-1]
	how := "failed"
	if a.Reason == "again" {
		how = "asked to run again"
	}
	line := fmt.Sprintf("attempt %d on %s %s: %s",
		a.Attempt, cmp.Or(a.Node, "a node"), how, term.Printable(cmp.Or(a.Message, a.Reason)))
	if due, err := time.Parse(time.RFC3339, t.DueAt); err == nil {
		line += fmt.Sprintf("; the next one starts in %s", max(0, time.Until(due)).Round(100*time.Millisecond))
	}
	return line
}

// progressOf returns what a progress bar shows for a task.
func progressOf(t *client.Task) (fraction float64, what string) {
	what = t.Status
	if t.Status == "STARTED" && t.Node != "" {
		what = "running on " + t.Node
	}
	if t.Pending != "" {
		what += ": " + t.Pending
	}
	if t.Status != "STARTED" || t.Progress == nil {
		return term.Unknown, what
	}
	if t.Progress.Text != "" {
		what = t.Progress.Text
	}
	return t.Progress.Fraction, what
}

// await waits until a task is finished, and returns it. While it waits, it shows a progress bar,
// and with logs also what the task prints and why attempts failed.
func (c *CLI) await(ctx context.Context, api *client.Client, id string, logs bool) (*client.Task, error) {
	b := c.ProgressBar("waiting for the task")
	defer b.Close()
	b.PrintIfSlow("See " + api.TaskPage(id))
	if b == nil && !logs {
		return api.Await(ctx, id)
	}
	var log io.Writer
	if logs {
		log = b.Above(c.Err)
	}
	reported := 0
	return c.follow(ctx, api, id, log, func(t *client.Task) error {
		b.Update(progressOf(t))
		if logs && t.Status == "RETRY" && len(t.Attempts) > reported {
			reported = len(t.Attempts)
			_, err := fmt.Fprintf(log, "pytasks: %s\n", failedAttempt(t))
			return err
		}
		return nil
	})
}

// follow calls changed whenever the state or progress of a task changes, until the task is
// finished. If log is not nil, follow copies what the task prints to it, and returns after it has
// copied everything. If the log breaks off, follow writes the error to log and goes on.
func (c *CLI) follow(
	ctx context.Context, api *client.Client, id string, log io.Writer, changed func(*client.Task) error,
) (*client.Task, error) {
	var logging sync.WaitGroup
	logCtx, cancel := context.WithCancel(ctx)
	defer func() {
		cancel()
		logging.Wait()
	}()
	startLog := sync.OnceFunc(func() {
		logging.Go(func() {
			defer c.ResetColours()
			if err := api.Log(logCtx, id, true, log); err != nil && logCtx.Err() == nil {
				fmt.Fprintf(log, "pytasks: %v\n", err)
			}
		})
	})
	t, err := api.Follow(ctx, id, func(t *client.Task) error {
		if log != nil { // not before the first response, which shows that the task exists
			startLog()
		}
		return changed(t)
	})
	if err == nil {
		logging.Wait()
	}
	return t, err
}
