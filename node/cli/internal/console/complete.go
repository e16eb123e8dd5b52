package console

import (
	"context"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"pytasks/node/client"
)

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
