package commands

import (
	"fmt"
	"io"
	"path/filepath"
	"strings"

	"pytasks/node/cli/internal/term"
	"pytasks/taskpacks/textfile"
)

// The command line parses typed values itself, and sends them in the spellings that nodes of every
// release read. Only it knows the local time zone.

// readText returns the text of a file, or of standard input for -, as UTF-8.
func readText(file string, stdin io.Reader) ([]byte, error) {
	if file == "-" {
		return textfile.ReadAll(stdin, nameOfText(file))
	}
	return textfile.Read(file)
}

// nameOfText returns what messages call the file of readText.
func nameOfText(file string) string {
	if file == "-" {
		return "standard input"
	}
	return file
}

func withoutLineEnd(text string) string {
	return strings.TrimSuffix(strings.TrimSuffix(text, "\n"), "\r")
}

func isJSONFile(path string) bool { return strings.EqualFold(filepath.Ext(path), ".json") }

// looksLikeJSON reports whether a text begins like a list or an object.
func looksLikeJSON(text string) bool { return strings.IndexAny(strings.TrimSpace(text), "[{") == 0 }

// askHidden asks for a text on the terminal without showing it. asked is false without a terminal.
func (c *CLI) askHidden(prompt string) (text []byte, asked bool, err error) {
	terminal := term.Of(c.In)
	if terminal == nil {
		return nil, false, nil
	}
	fmt.Fprint(c.Err, prompt)
	text, err = term.ReadHidden(terminal)
	fmt.Fprintln(c.Err)
	return text, true, err
}
