package console

import (
	"context"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"pytasks/node/client"
	"pytasks/taskpacks/forms"
)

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

// RewriteFlag makes a flag check and convert its text first.
func RewriteFlag(f *pflag.Flag, rewrite func(string) (string, error)) {
	f.Value = rewritten{f.Value, rewrite}
}

// FormVar adds a flag whose text is checked and converted by rewrite.
func FormVar(flags *pflag.FlagSet, text *string, name, usage string, rewrite func(string) (string, error)) {
	flags.StringVar(text, name, "", usage)
	RewriteFlag(flags.Lookup(name), rewrite)
}

// MomentVar adds a flag that takes a time or a duration.
func MomentVar(flags *pflag.FlagSet, text *string, name, usage string) {
	FormVar(flags, text, name, usage, func(text string) (string, error) { return forms.PortableMoment(text, time.Local) })
}

// UseForms replaces two rules of pflag in a command and those below it: --wait=no works, and
// --limit 010 is ten, not eight.
func UseForms(cmd *cobra.Command) {
	cmd.Flags().VisitAll(func(f *pflag.Flag) {
		switch f.Value.Type() {
		case "bool":
			f.Value = rewrittenBool{rewritten{f.Value, PortableBool}}
		case "int", "uint64":
			RewriteFlag(f, func(text string) (string, error) { return leadingZeros.ReplaceAllString(text, "$1"), nil })
		}
	})
	for _, child := range cmd.Commands() {
		UseForms(child)
	}
}

var leadingZeros = regexp.MustCompile(`^0+([0-9])`)

// PortableBool converts a text such as yes to true or false.
func PortableBool(text string) (string, error) {
	on, err := forms.Bool(text)
	return strconv.FormatBool(on), err
}

func portableCPU(text string) (string, error) {
	n, err := forms.CPU(text)
	return strconv.FormatFloat(n, 'f', -1, 64), err
}

// completeTimeout is how long shell completion waits for the cluster.
const completeTimeout = time.Second

// Completion returns words for shell completion. A word can be followed by a tab and a description.
type Completion func(ctx context.Context, api *client.Client) ([]string, error)

// CompleteFirst adds shell completion for the first argument of a command.
func (c *Console) CompleteFirst(cmd *cobra.Command, list Completion) *cobra.Command {
	complete := c.CompleteEach(cmd, list).ValidArgsFunction
	cmd.ValidArgsFunction = func(cmd *cobra.Command, args []string, prefix string) ([]string, cobra.ShellCompDirective) {
		if len(args) > 0 {
			return nil, cobra.ShellCompDirectiveNoFileComp
		}
		return complete(cmd, args, prefix)
	}
	return cmd
}

// CompleteEach adds shell completion for every argument of a command. It does not offer a word
// twice. If the cluster does not respond, it offers nothing.
func (c *Console) CompleteEach(cmd *cobra.Command, list Completion) *cobra.Command {
	cmd.ValidArgsFunction = func(cmd *cobra.Command, args []string, prefix string) ([]string, cobra.ShellCompDirective) {
		api, err := c.Client()
		if err != nil {
			return nil, cobra.ShellCompDirectiveNoFileComp
		}
		api.RetryFor = 0
		ctx, cancel := context.WithTimeout(cmd.Context(), completeTimeout)
		defer cancel()
		words, err := list(ctx, api)
		if err != nil {
			return nil, cobra.ShellCompDirectiveNoFileComp
		}
		return slices.DeleteFunc(words, func(word string) bool {
			name, _, _ := strings.Cut(word, "\t")
			return !strings.HasPrefix(word, prefix) || slices.Contains(args, name)
		}), cobra.ShellCompDirectiveNoFileComp
	}
	return cmd
}

// CompleteFlag adds shell completion for the values of a flag.
func CompleteFlag(cmd *cobra.Command, flag string, values ...string) {
	complete := cobra.FixedCompletions(values, cobra.ShellCompDirectiveNoFileComp)
	_ = cmd.RegisterFlagCompletionFunc(flag, complete) // fails only if there is no such flag
}
