package cli

import (
	"encoding/json"
	"fmt"

	"pytasks/node/cli/internal/term"
	"pytasks/node/client"
	"pytasks/taskpacks"
	"pytasks/taskpacks/rawjson"
)

// This file shows values that JSON lacks, such as inf or an array.

// readExact makes a client read values with their tags, unless the command prints the answers as JSON.
func (c *cli) readExact(api *client.Client) { api.Exact = !c.json }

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
func (c *cli) printPlain(t *client.Task) error {
	if _, lossy := rawjson.FindInexact(t.Result); lossy {
		note := "note: JSON cannot show this result exactly: " + truncate(readable(t.Result))
		if hint := downloadHint(t); hint != "" {
			note += "; to download it, run `" + hint + "`"
		}
		fmt.Fprintln(c.err, term.Printable(note))
	}
	return c.printJSON(json.RawMessage(rawjson.Plain(t.Result)))
}
