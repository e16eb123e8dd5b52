package console

import (
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"
	"time"

	"github.com/spf13/cobra"

	"pytasks/node/cli/internal/term"
	"pytasks/node/client"
	"pytasks/taskpacks/forms"
)

// watchInterval is how often live output is updated.
const watchInterval = time.Second

// Watchable adds --watch to a command that shows something.
func (c *Console) Watchable(cmd *cobra.Command) *cobra.Command {
	watch := false
	cmd.Flags().BoolVarP(&watch, "watch", "w", false,
		"show changes until you press Ctrl-C; with --json, one line for each change")
	show := cmd.RunE
	cmd.RunE = func(cmd *cobra.Command, args []string) error {
		if !watch {
			return show(cmd, args)
		}
		return c.Watch(cmd.Context(), cmd.CommandPath(), func() error { return show(cmd, args) })
	}
	return cmd
}

// Watch runs show repeatedly until ctx ends, and then returns nil. On a terminal, it redraws
// the screen each time. Otherwise it prints the output whenever it has changed.
//
// If the first run of show fails, watch returns the error. Later it shows errors and continues,
// because the cluster may come back, unless the token has ended.
func (c *Console) Watch(ctx context.Context, title string, show func() error) error {
	out := c.Out
	defer func() { c.Out = out }()
	screen := term.Of(out)
	if c.JSON || !c.SupportsEscapes() {
		screen = nil
	}
	last := ""
	for first := true; ; first = false {
		f := term.NewFrame(out)
		c.Out = f
		err := show()
		if ctx.Err() == nil && (first && noResult(err) || IsDenied(err)) {
			return err
		}
		if ctx.Err() == nil {
			if err := c.showFrame(out, screen, title, f, err, &last); err != nil {
				return err
			}
		}
		if client.Pause(ctx, c.Interval()) != nil {
			if screen != nil {
				_, err = fmt.Fprintln(out) // leave the last output on the screen
				return err
			}
			return nil
		}
	}
}

// Interval returns how often live output is updated.
func (c *Console) Interval() time.Duration {
	return cmp.Or(c.Refresh, watchInterval)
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
func (c *Console) showFrame(out io.Writer, screen *os.File, title string, f *term.Frame, failure error, last *string) error {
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
		head := fmt.Sprintf("%s, every %s: %s", time.Now().Format(time.TimeOnly), forms.FormatDuration(c.Interval()), title)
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
