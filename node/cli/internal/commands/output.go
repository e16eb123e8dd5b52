package commands

import (
	"bytes"
	"context"
	"encoding/json"
	"fmt"
	"log/slog"
	"strconv"
	"time"

	"github.com/spf13/cobra"

	"pytasks/node/cli/internal/console"
	"pytasks/node/cli/internal/term"
	"pytasks/node/client"
	"pytasks/taskpacks"
	"pytasks/taskpacks/rawjson"
)

// printLink prints a line of text. On a terminal, it is a link to a web page.
func (c *CLI) printLink(text, url string) error {
	_, err := fmt.Fprintln(term.Unfiltered(c.Out), c.Paint(term.LinkTo(url), term.Printable(text)))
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

// localTime converts an RFC 3339 time to the local time zone, to the second.
func localTime(text string) string {
	at, err := time.Parse(time.RFC3339, text)
	if err != nil {
		return text
	}
	return at.Local().Format(time.DateTime)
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

// showRun does the work of a command that shows the one thing that its argument names.
func showRun[T any](
	c *CLI, read func(*client.Client, context.Context, string) (T, json.RawMessage, error), show func(T) error,
) clientFunc {
	return func(ctx context.Context, api *client.Client, args []string) error {
		item, raw, err := read(api, ctx, args[0])
		if err != nil {
			return err
		}
		if c.JSON {
			return c.PrintJSON(raw)
		}
		return show(item)
	}
}

// listMethod is a method of the client that returns a list, also as JSON.
type listMethod[T any] func(*client.Client, context.Context) ([]T, json.RawMessage, error)

// listCommand returns an ls command, which prints a list: as JSON, or as a table. addRow adds the row of an item.
func listCommand[T any](
	c *CLI, short string, list listMethod[T], heading []string, addRow func(*term.Table, T),
) *cobra.Command {
	cmd := &cobra.Command{Use: "ls", Short: short}
	return c.clientCommand(cmd, nil, func(ctx context.Context, api *client.Client, _ []string) error {
		items, raw, err := list(api, ctx)
		if err != nil {
			return err
		}
		if c.JSON {
			return c.PrintJSON(raw)
		}
		table := c.Table(heading...)
		for _, item := range items {
			addRow(table, item)
		}
		return table.Flush()
	})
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
		note := "note: JSON cannot show this result exactly: " + console.Truncate(readable(t.Result))
		if hint := downloadHint(t); hint != "" {
			note += "; to download it, run `" + hint + "`"
		}
		fmt.Fprintln(c.Err, term.Printable(note))
	}
	return c.PrintJSON(json.RawMessage(rawjson.Plain(t.Result)))
}

// printDone ends a command that has no text to print. It returns err, or else prints one field with --json.
func (c *CLI) printDone(err error, field string, value any) error {
	if err != nil {
		return err
	}
	return c.PrintEither(map[string]any{field: value}, "")
}
