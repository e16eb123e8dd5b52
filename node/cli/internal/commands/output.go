package commands

import (
	"bytes"
	"context"
	"encoding/json"
	"fmt"
	"io"
	"log/slog"
	"runtime"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"pytasks/httpapi/wire"
	"pytasks/node/cli/internal/term"
	"pytasks/node/client"
	"pytasks/taskpacks"
	"pytasks/taskpacks/rawjson"
)

// resetColours switches off the colours that the output of a task has left on.
func (c *CLI) resetColours() {
	term.ResetColours(c.Out)
	term.ResetColours(c.Err)
}

// supportsEscapes reports whether the terminal, if there is one, supports escape sequences.
func (c *CLI) supportsEscapes() bool {
	name := c.Getenv("TERM")
	return (name != "" || runtime.GOOS == "windows") && name != "dumb" // a console has no TERM
}

// colours reports whether to write colours to w. See https://no-color.org.
func (c *CLI) colours(w io.Writer) bool {
	return term.Of(w) != nil && c.supportsEscapes() && c.Getenv("NO_COLOR") == ""
}

// Paint applies a style to a text for standard output, if colours are on.
func (c *CLI) Paint(s term.Style, text string) string {
	if !c.colours(c.Out) {
		return text
	}
	return s.Apply(text)
}

// table returns a table for standard output.
func (c *CLI) table(heading ...string) *term.Table {
	t := term.NewTable(c.Out, heading...)
	t.Colours = c.colours(c.Out)
	return t
}

// progressBar shows a progress bar on standard error. It returns nil if that is not a terminal, if
// the command prints JSON, or if PYTASKS_PROGRESS is off. The caller must close the bar.
func (c *CLI) progressBar(what string) *term.Bar {
	screen := term.Of(c.Err)
	isOff := slices.Contains([]string{"0", "false", "no", "off"}, strings.ToLower(c.Getenv("PYTASKS_PROGRESS")))
	if screen == nil || c.JSON || isOff || !c.supportsEscapes() {
		return nil
	}
	return term.StartBar(screen, what, min(term.BarDelay, c.interval()))
}

// printLink prints a line of text. On a terminal, it is a link to a web page.
func (c *CLI) printLink(text, url string) error {
	_, err := fmt.Fprintln(term.Unfiltered(c.Out), c.Paint(term.LinkTo(url), term.Printable(text)))
	return err
}

// PrintJSON prints v as JSON, followed by a newline. It does not reformat raw JSON.
func (c *CLI) PrintJSON(v any) error {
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
func (c *CLI) PrintEither(v any, format string, args ...any) error {
	if c.JSON {
		return c.PrintJSON(v)
	}
	_, err := fmt.Fprintf(c.Out, format, args...)
	return err
}

// Warnings returns a logger that prints warnings and errors, but nothing else, to standard error.
func (c *CLI) Warnings() *slog.Logger {
	return slog.New(slog.NewTextHandler(c.Err, &slog.HandlerOptions{Level: slog.LevelWarn}))
}

// compact returns JSON on one line.
func compact(raw json.RawMessage) []byte {
	var line bytes.Buffer
	if json.Compact(&line, raw) != nil {
		return bytes.TrimSpace(raw)
	}
	return line.Bytes()
}

// statusStyle returns the style for the status of a task, node or pack. It ignores details after
// the first word, except that a node which is "alive, draining" is not green.
func statusStyle(status string) term.Style {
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

// localTime converts an RFC 3339 time to the local time zone, to the second.
func localTime(text string) string {
	at, err := time.Parse(time.RFC3339, text)
	if err != nil {
		return text
	}
	return at.Local().Format(time.DateTime)
}

// Plural returns a number with its noun: 1 task, 2 tasks.
func Plural(n int, thing string) string {
	if n == 1 {
		return "1 " + thing
	}
	return strconv.Itoa(n) + " " + thing + "s"
}

// thousands returns n with separators: 1,234,567.
func thousands(n int64) string {
	digits := strconv.FormatInt(n, 10)
	sign := ""
	if n < 0 {
		sign, digits = "-", digits[1:]
	}
	for i := len(digits) - 3; i > 0; i -= 3 {
		digits = digits[:i] + "," + digits[i:]
	}
	return sign + digits
}

// showRun returns the RunE of a command that shows the one thing that its argument names.
func showRun[T any](
	c *CLI, read func(*client.Client, context.Context, string) (T, json.RawMessage, error), show func(T) error,
) runFunc {
	return c.withClient(func(ctx context.Context, api *client.Client, args []string) error {
		item, raw, err := read(api, ctx, args[0])
		if err != nil {
			return err
		}
		if c.JSON {
			return c.PrintJSON(raw)
		}
		return show(item)
	})
}

// listMethod is a method of the client that returns a list, also as JSON.
type listMethod[T any] func(*client.Client, context.Context) ([]T, json.RawMessage, error)

// listCommand returns an ls command, which prints a list: as JSON, or as a table. addRow adds the row of an item.
func listCommand[T any](
	c *CLI, short string, list listMethod[T], heading []string, addRow func(*term.Table, T),
) *cobra.Command {
	cmd := c.ClientFlags(&cobra.Command{Use: "ls", Short: short, Args: Exactly()})
	cmd.RunE = c.withClient(func(ctx context.Context, api *client.Client, _ []string) error {
		items, raw, err := list(api, ctx)
		if err != nil {
			return err
		}
		if c.JSON {
			return c.PrintJSON(raw)
		}
		table := c.table(heading...)
		for _, item := range items {
			addRow(table, item)
		}
		return table.Flush()
	})
	return cmd
}

// details returns a table with a name and a value in each row. It leaves out rows without a value, and
// gives the row "status" the colour of status.
func (c *CLI) details(status string, rows [][2]string) *term.Table {
	table := c.table()
	for _, row := range rows {
		if row[1] != "" {
			table.Row(row[:]...)
			if row[0] == "status" {
				table.Mark(1, statusStyle(status))
			}
		}
	}
	return table
}

// This section shows values that JSON lacks, such as inf or an array.

// readExact makes a client read values with their tags, unless the command prints the answers as JSON.
func (c *CLI) readExact(api *client.Client) { api.Exact = !c.JSON }

// readable returns arguments or a result for people. The client must have read them after readExact.
func readable(value json.RawMessage) string { return string(rawjson.Readable(value)) }

// downloadHint says how to get the parts of a result that are stored as files, or returns "".
func downloadHint(t *client.Task) string {
	if _, found := rawjson.FindStandIn(t.Result); !found || !taskpacks.HasFiles(t.Result) {
		return ""
	}
	return "pytasks task files " + t.ID + " --save FOLDER"
}

// printPlain prints a result as JSON, for programs. If that loses a part of it, standard error shows the rest.
func (c *CLI) printPlain(t *client.Task) error {
	if _, lossy := rawjson.FindInexact(t.Result); lossy {
		note := "note: JSON cannot show this result exactly: " + Truncate(readable(t.Result))
		if hint := downloadHint(t); hint != "" {
			note += "; to download it, run `" + hint + "`"
		}
		fmt.Fprintln(c.Err, term.Printable(note))
	}
	return c.PrintJSON(json.RawMessage(rawjson.Plain(t.Result)))
}
