package console

import (
	"fmt"
	"slices"
	"strings"

	"github.com/spf13/cobra"

	"pytasks/taskpacks/typo"
)

// The exit codes of the command line.
const (
	ExitOK          = 0
	ExitFailed      = 1 // the task failed, the node did not start, or the cluster refused the request
	ExitUsage       = 2 // the command line is wrong
	ExitUnreachable = 3 // no node could be reached
)

// UsageError is an error in the command line itself. The exit code is ExitUsage.
type UsageError struct{ Err error }

func (e *UsageError) Error() string { return e.Err.Error() }
func (e *UsageError) Unwrap() error { return e.Err }

// ExitError sets the exit code. If Err is nil, nothing is printed.
type ExitError struct {
	Code int
	Err  error
}

func (e *ExitError) Error() string { return fmt.Sprintf("exit code %d: %v", e.Code, e.Err) }

// Usagef returns a UsageError.
func Usagef(format string, args ...any) error {
	return &UsageError{fmt.Errorf(format, args...)}
}

// Exactly requires one argument for each name. The error message contains the names.
func Exactly(names ...string) cobra.PositionalArgs {
	return func(cmd *cobra.Command, args []string) error {
		switch {
		case len(args) == len(names):
			return nil
		case len(names) == 0:
			return Usagef("%s takes no arguments, got %q", cmd.CommandPath(), args[0])
		case len(args) < len(names):
			return Usagef("%s needs %s", cmd.CommandPath(), strings.Join(names[len(args):], " and "))
		}
		return Usagef("%s takes only %s, got %q as well", cmd.CommandPath(), strings.Join(names, " and "), args[len(names)])
	}
}

// SuggestCommand returns the end of the error message for an unknown command. It suggests the first
// of these that exists:
//
//   - a command at the same level that has word in SuggestFor;
//   - commands with this name elsewhere, such as `pytasks cluster status` for `pytasks status`;
//   - a command at the same level with a similar name.
func SuggestCommand(parent *cobra.Command, word string) string {
	for _, sub := range parent.Commands() {
		if slices.Contains(sub.SuggestFor, word) {
			return "; did you mean `" + sub.CommandPath() + "`?"
		}
	}
	var same, siblings []string
	var search func(*cobra.Command)
	search = func(cmd *cobra.Command) {
		for _, sub := range cmd.Commands() {
			if (sub.Name() == word || sub.HasAlias(word)) && !sub.Hidden {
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
