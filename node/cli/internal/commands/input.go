package commands

import (
	"fmt"
	"io"
	"net/url"
	"os"
	"path/filepath"
	"regexp"
	"strconv"
	"strings"
	"time"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"pytasks/node/cli/internal/term"
	"pytasks/taskpacks/forms"
	"pytasks/taskpacks/textfile"
)

// The command line parses typed values itself, and sends them in the spellings that nodes of every
// release read. Only it knows the local time zone.

// rewritten is a flag that converts its text first.
type rewritten struct {
	pflag.Value
	rewrite func(text string) (string, error)
}

func (v rewritten) Set(text string) (err error) {
	if text != "" { // scripts pass --since "$SINCE" to mean the default
		if text, err = v.rewrite(text); err != nil {
			return err
		}
	}
	return v.Value.Set(text)
}

// rewrittenBool is a rewritten flag that needs no value.
type rewrittenBool struct{ rewritten }

func (rewrittenBool) IsBoolFlag() bool { return true }

func rewriteFlag(f *pflag.Flag, rewrite func(string) (string, error)) {
	f.Value = rewritten{f.Value, rewrite}
}

// formVar adds a flag whose text is checked and converted by rewrite.
func formVar(flags *pflag.FlagSet, text *string, name, usage string, rewrite func(string) (string, error)) {
	flags.StringVar(text, name, "", usage)
	rewriteFlag(flags.Lookup(name), rewrite)
}

// momentVar adds a flag that takes a time or a duration.
func momentVar(flags *pflag.FlagSet, text *string, name, usage string) {
	formVar(flags, text, name, usage, func(text string) (string, error) { return forms.PortableMoment(text, time.Local) })
}

// useForms replaces two rules of pflag in a command and those below it: --wait=no works, and
// --limit 010 is ten, not eight.
func useForms(cmd *cobra.Command) {
	cmd.Flags().VisitAll(func(f *pflag.Flag) {
		switch f.Value.Type() {
		case "bool":
			f.Value = rewrittenBool{rewritten{f.Value, portableBool}}
		case "int", "uint64":
			rewriteFlag(f, func(text string) (string, error) { return leadingZeros.ReplaceAllString(text, "$1"), nil })
		}
	})
	for _, child := range cmd.Commands() {
		useForms(child)
	}
}

var leadingZeros = regexp.MustCompile(`^0+([0-9])`)

func portableBool(text string) (string, error) {
	on, err := forms.Bool(text)
	return strconv.FormatBool(on), err
}

func portableCPU(text string) (string, error) {
	n, err := forms.CPU(text)
	return strconv.FormatFloat(n, 'f', -1, 64), err
}

// queryOf returns the parameters of a request for the flags that have a value.
func queryOf(flags map[string]string) url.Values {
	query := url.Values{}
	for name, value := range flags {
		if value != "" {
			query.Set(name, value)
		}
	}
	return query
}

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

// getenv is os.Getenv without the carriage return that a file of variables from Windows leaves at the
// end of each value. It stays if a path with that name exists: a node may have made its data directory there.
func getenv(name string) string {
	value := os.Getenv(name)
	trimmed, found := strings.CutSuffix(value, "\r")
	if found {
		if _, err := os.Lstat(value); err == nil {
			return value
		}
	}
	return trimmed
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
