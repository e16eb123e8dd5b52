package console

import (
	"bufio"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"
	"runtime"
	"slices"
	"strconv"
	"strings"

	xterm "golang.org/x/term"

	"pytasks/httpapi/wire"
	"pytasks/node/cli/internal/term"
)

// ResetColours switches off the colours that the output of a task has left on.
func (c *Console) ResetColours() {
	term.ResetColours(c.Out)
	term.ResetColours(c.Err)
}

// SupportsEscapes reports whether the terminal, if there is one, supports escape sequences.
func (c *Console) SupportsEscapes() bool {
	name := c.Getenv("TERM")
	return (name != "" || runtime.GOOS == "windows") && name != "dumb" // a console has no TERM
}

// Colours reports whether to write colours to w. See https://no-color.org.
func (c *Console) Colours(w io.Writer) bool {
	return term.Of(w) != nil && c.SupportsEscapes() && c.Getenv("NO_COLOR") == ""
}

// Paint applies a style to a text for standard output, if colours are on.
func (c *Console) Paint(s term.Style, text string) string {
	if !c.Colours(c.Out) {
		return text
	}
	return s.Apply(text)
}

// Table returns a table for standard output.
func (c *Console) Table(heading ...string) *term.Table {
	t := term.NewTable(c.Out, heading...)
	t.Colours = c.Colours(c.Out)
	return t
}

// ProgressBar shows a progress bar on standard error. It returns nil if that is not a terminal, if
// the command prints JSON, or if PYTASKS_PROGRESS is off. The caller must close the bar.
func (c *Console) ProgressBar(what string) *term.Bar {
	screen := term.Of(c.Err)
	isOff := slices.Contains([]string{"0", "false", "no", "off"}, strings.ToLower(c.Getenv("PYTASKS_PROGRESS")))
	if screen == nil || c.JSON || isOff || !c.SupportsEscapes() {
		return nil
	}
	return term.StartBar(screen, what, min(term.BarDelay, c.Interval()))
}

// PrintJSON prints v as JSON, followed by a newline. It does not reformat raw JSON.
func (c *Console) PrintJSON(v any) error {
	raw, ok := v.(json.RawMessage)
	if !ok {
		var err error
		if raw, err = json.Marshal(v); err != nil {
			return fmt.Errorf("write JSON: %w", err)
		}
	}
	_, err := fmt.Fprintln(c.Out, strings.TrimSpace(string(raw)))
	return err
}

// PrintEither prints v as JSON with --json, and the text without.
func (c *Console) PrintEither(v any, format string, args ...any) error {
	if c.JSON {
		return c.PrintJSON(v)
	}
	_, err := fmt.Fprintf(c.Out, format, args...)
	return err
}

// StatusStyle returns the style for the status of a task, node or pack. It ignores details after
// the first word, except that a node which is "alive, draining" is not green.
func StatusStyle(status string) term.Style {
	word, _, _ := strings.Cut(status, ",")
	word, _, _ = strings.Cut(word, " ")
	switch {
	case word == "SUCCESS" || status == "alive" || word == wire.PackReady:
		return term.Green
	case word == "FAILURE" || word == "failed":
		return term.Red
	case word == "STARTED" || word == "RUNNING" || word == "RETRY" || word == "alive" || word == wire.PackPreparing:
		return term.Yellow
	case word == "REVOKED" || word == "SKIPPED" || word == "CANCELLED" || word == "STOPPED" || word == "left":
		return term.Faint
	}
	return term.Plain
}

// Plural returns a number with its noun: 1 task, 2 tasks.
func Plural(n int, thing string) string {
	if n == 1 {
		return "1 " + thing
	}
	return strconv.Itoa(n) + " " + thing + "s"
}

// Details returns a table with a name and a value in each row. It leaves out rows without a value, and
// gives the row "status" the colour of status.
func (c *Console) Details(status string, rows [][2]string) *term.Table {
	table := c.Table()
	for _, row := range rows {
		if row[1] != "" {
			table.Row(row[:]...)
			if row[0] == "status" {
				table.Mark(1, StatusStyle(status))
			}
		}
	}
	return table
}

// PrintWarnings prints the warnings in an answer.
func (c *Console) PrintWarnings(warnings []string) {
	for _, text := range warnings {
		c.Warn(text)
	}
}

// Warn prints a warning on standard error.
func (c *Console) Warn(text string) { fmt.Fprintln(c.Err, "warning: "+term.Printable(text)) }

// CountOrEmpty returns a number, or "" for 0, which a table shows as a dash.
func CountOrEmpty(n int) string {
	if n == 0 {
		return ""
	}
	return strconv.Itoa(n)
}

// Truncate cuts a text to the 60 characters that fit in a table.
func Truncate(text string) string {
	if start := fmt.Sprintf("%.60s", text); start != text {
		return start + "..."
	}
	return text
}

// Confirm asks a yes-or-no question. If the answer is not yes, it returns an error.
func (c *Console) Confirm(question string) error {
	if f, ok := c.In.(*os.File); ok && !xterm.IsTerminal(int(f.Fd())) {
		return Usagef("%s There is no terminal to ask on; pass --yes to confirm", question)
	}
	fmt.Fprint(c.Err, question+" [y/N] ")
	answer, _ := bufio.NewReader(c.In).ReadString('\n')
	switch strings.ToLower(strings.TrimSpace(answer)) {
	case "y", "yes":
		return nil
	}
	return errors.New("cancelled; nothing was changed")
}

// Ask is like ask, but returns the cause of ctx if that ends before the answer.
func (c *Console) Ask(ctx context.Context, question string) error {
	answer := make(chan error, 1)
	go func() { answer <- c.Confirm(question) }() // reading cannot be interrupted, but the process ends after Ctrl-C
	select {
	case err := <-answer:
		return err
	case <-ctx.Done():
		return context.Cause(ctx)
	}
}
