package commands

import (
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"
	"sync"
	"time"

	"github.com/spf13/cobra"

	"pytasks/node/cli/internal/term"
	"pytasks/node/client"
	"pytasks/taskpacks/forms"
)

// watchInterval is how often live output is updated.
const watchInterval = time.Second

// watchable adds --watch to a command that shows something.
func (c *CLI) watchable(cmd *cobra.Command) *cobra.Command {
	watch := false
	cmd.Flags().BoolVarP(&watch, "watch", "w", false,
		"show changes until you press Ctrl-C; with --json, one line for each change")
	show := cmd.RunE
	cmd.RunE = func(cmd *cobra.Command, args []string) error {
		if !watch {
			return show(cmd, args)
		}
		return c.watch(cmd.Context(), cmd.CommandPath(), func() error { return show(cmd, args) })
	}
	return cmd
}

// watch runs show repeatedly until ctx ends, and then returns nil. On a terminal, it redraws
// the screen each time. Otherwise it prints the output whenever it has changed.
//
// If the first run of show fails, watch returns the error. Later it shows errors and continues,
// because the cluster may come back, unless the token has ended.
func (c *CLI) watch(ctx context.Context, title string, show func() error) error {
	out := c.Out
	defer func() { c.Out = out }()
	screen := term.Of(out)
	if c.JSON || !c.supportsEscapes() {
		screen = nil
	}
	last := ""
	for first := true; ; first = false {
		f := term.NewFrame(out)
		c.Out = f
		err := show()
		if ctx.Err() == nil && (first && noResult(err) || isDenied(err)) {
			return err
		}
		if ctx.Err() == nil {
			if err := c.showFrame(out, screen, title, f, err, &last); err != nil {
				return err
			}
		}
		if client.Pause(ctx, c.interval()) != nil {
			if screen != nil {
				_, err = fmt.Fprintln(out) // leave the last output on the screen
				return err
			}
			return nil
		}
	}
}

// interval returns how often live output is updated.
func (c *CLI) interval() time.Duration {
	return cmp.Or(c.refresh, watchInterval)
}

// noResult reports whether a command failed before it had anything to show. Other errors are part of
// the output, such as the problems that `cluster status` finds.
func noResult(err error) bool {
	_, refused := errors.AsType[*client.APIError](err)
	_, unreachable := errors.AsType[*client.UnreachableError](err)
	_, usage := errors.AsType[*UsageError](err)
	return refused || unreachable || usage
}

// showFrame shows the output of one run, and its error if it has one. last is the output of the run
// before; showFrame updates it.
func (c *CLI) showFrame(out io.Writer, screen *os.File, title string, f *term.Frame, failure error, last *string) error {
	if c.JSON {
		if failure != nil {
			fmt.Fprintf(c.Err, "pytasks: %v\n", failure)
		}
		var line bytes.Buffer
		if json.Compact(&line, []byte(f.String())) != nil || line.String() == *last || line.Len() == 0 {
			return nil
		}
		*last = line.String()
		_, err := fmt.Fprintln(out, *last)
		return err
	}
	if failure != nil {
		fmt.Fprintln(f, c.Paint(term.Red, "! "+failure.Error()))
	}
	text := f.String()
	if screen != nil {
		width, height := term.Size(screen)
		head := fmt.Sprintf("%s, every %s: %s", time.Now().Format(time.TimeOnly), forms.FormatDuration(c.interval()), title)
		_, err := io.WriteString(screen, term.DrawScreen(c.Paint(term.Faint, head)+"\n"+text, width, height, *last == ""))
		*last = text
		return err
	}
	if text == *last {
		return nil
	}
	if *last != "" {
		text = "\n" + text
	}
	*last = f.String()
	_, err := io.WriteString(out, text)
	return err
}

func (c *CLI) taskWatchCommand() *cobra.Command {
	logs := false
	cmd := c.ClientFlags(&cobra.Command{
		Use:   "watch ID",
		Short: "Follow a task until it is finished",
		Long: `Print a line whenever the state or progress of a task changes, until it is finished.
The exit code is 0 if the task succeeds, and 1 if not.`,
		Example: `  pytasks task watch 01a282cb
  pytasks task watch 01a282cb --logs`,
	})
	cmd.Flags().BoolVar(&logs, "logs", false, "print what the task prints; its states go to stderr")
	return c.withTask(cmd, func(ctx context.Context, api *client.Client, id string) error {
		b := c.progressBar("waiting for the task")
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
		colours := c.colours(states)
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
		line = statusStyle(t.Status).Apply(line)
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
	b := c.progressBar("waiting for the task")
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
			defer c.resetColours()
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
