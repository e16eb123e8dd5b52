package cli

import (
	"errors"
	"fmt"
	"slices"
	"strings"
	"unicode/utf8"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"pytasks/node/cli/internal/term"
	"pytasks/taskpacks/typo"
)

// maxHelpWidth limits the width of help texts on wide terminals, because long lines are hard to
// read.
const maxHelpWidth = 100

// wrapHelp wraps the help of a command and its subcommands to the width of the terminal.
func (c *cli) wrapHelp(cmd *cobra.Command) {
	width := 80
	if screen := term.Of(c.out); screen != nil {
		width, _ = term.Size(screen)
	}
	width = min(width, maxHelpWidth)
	usage := strings.ReplaceAll(cmd.UsageTemplate(), ".FlagUsages", fmt.Sprintf(".FlagUsagesWrapped %d", width))
	cmd.SetUsageTemplate(usage)
	var wrapLong func(*cobra.Command)
	wrapLong = func(cmd *cobra.Command) {
		cmd.Long = wrap(cmd.Long, width)
		for _, sub := range cmd.Commands() {
			wrapLong(sub)
		}
	}
	wrapLong(cmd)
}

// wrap wraps the paragraphs of a text at width columns. Indented lines stay as they are.
func wrap(text string, width int) string {
	var out strings.Builder
	column := 0 // 0 means that the line is empty
	newline := func() {
		if column > 0 {
			out.WriteByte('\n')
		}
		column = 0
	}
	for line := range strings.Lines(text) {
		words := strings.Fields(line)
		if len(words) == 0 || line[0] == ' ' {
			newline()
			out.WriteString(strings.TrimRight(line, "\n") + "\n")
			continue
		}
		for _, word := range words {
			size := utf8.RuneCountInString(word)
			if column > 0 && column+1+size > width {
				newline()
			}
			if column > 0 {
				out.WriteByte(' ')
				column++
			}
			out.WriteString(word)
			column += size
		}
	}
	return strings.TrimRight(out.String(), "\n")
}

// suggestCommand returns the end of the error message for an unknown command. It suggests the first
// of these that exists:
//
//   - a command at the same level that has word in SuggestFor;
//   - commands with this name elsewhere, such as `pytasks cluster status` for `pytasks status`;
//   - a command at the same level with a similar name.
func suggestCommand(parent *cobra.Command, word string) string {
	for _, sub := range parent.Commands() {
		if slices.Contains(sub.SuggestFor, word) {
			return "; did you mean `" + sub.CommandPath() + "`?"
		}
	}
	var same, siblings []string
	var search func(*cobra.Command)
	search = func(cmd *cobra.Command) {
		for _, sub := range cmd.Commands() {
			if sub.Name() == word && !sub.Hidden {
				same = append(same, "`"+sub.CommandPath()+"`")
			}
			search(sub)
		}
	}
	search(parent.Root())
	if len(same) > 0 {
		return "; did you mean " + strings.Join(same, " or ") + "?"
	}
	for _, sub := range parent.Commands() {
		siblings = append(siblings, sub.Name())
	}
	return typo.Hint(word, siblings)
}

// flagError turns an error about flags into a usage error. For an unknown flag, it suggests a
// similar one.
func flagError(cmd *cobra.Command, err error) error {
	unknown := (*pflag.NotExistError)(nil)
	if !errors.As(err, &unknown) {
		return &usageError{err}
	}
	word := unknown.GetSpecifiedName()
	meant := flagSynonyms[word]
	if cmd.Flags().Lookup(meant) == nil {
		var names []string
		cmd.Flags().VisitAll(func(f *pflag.Flag) { names = append(names, f.Name) })
		meant = typo.Closest(word, names)
	}
	if meant == "" {
		return &usageError{err}
	}
	return usagef("%w; did you mean \"--%s\"?", err, meant)
}

// flagSynonyms maps the names of options in Celery and in our API to our flags.
var flagSynonyms = map[string]string{
	"countdown": "delay", "time-limit": "timeout",
	"retries": "max-attempts", "retry": "max-attempts", "max-retries": "max-attempts",
	"tags": "tag", "label": "where", "labels": "where", "task-id": "id",
}
