package commands

import (
	"context"
	"maps"
	"net/url"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"pytasks/httpapi/wire"
	"pytasks/node/client"
)

const (
	// completeTimeout is how long shell completion waits for the cluster.
	completeTimeout = time.Second
	// completeTasks is how many task ids completion offers, newest first.
	completeTasks = 50
)

// completion returns words for shell completion. A word can be followed by a tab and a description.
type completion func(ctx context.Context, api *client.Client) ([]string, error)

// CompleteFirst adds shell completion for the first argument of a command.
func (c *CLI) CompleteFirst(cmd *cobra.Command, list completion) *cobra.Command {
	complete := c.completeEach(cmd, list).ValidArgsFunction
	cmd.ValidArgsFunction = func(cmd *cobra.Command, args []string, prefix string) ([]string, cobra.ShellCompDirective) {
		if len(args) > 0 {
			return nil, cobra.ShellCompDirectiveNoFileComp
		}
		return complete(cmd, args, prefix)
	}
	return cmd
}

// completeEach adds shell completion for every argument of a command. It does not offer a word
// twice. If the cluster does not respond, it offers nothing.
func (c *CLI) completeEach(cmd *cobra.Command, list completion) *cobra.Command {
	cmd.ValidArgsFunction = func(cmd *cobra.Command, args []string, prefix string) ([]string, cobra.ShellCompDirective) {
		api, err := c.client()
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

// completeFlag adds shell completion for the values of a flag.
func completeFlag(cmd *cobra.Command, flag string, values ...string) {
	complete := cobra.FixedCompletions(values, cobra.ShellCompDirectiveNoFileComp)
	_ = cmd.RegisterFlagCompletionFunc(flag, complete) // fails only if there is no such flag
}

func completeTypes(ctx context.Context, api *client.Client) ([]string, error) {
	types, err := api.Types(ctx)
	return slices.Sorted(maps.Keys(types)), err
}

func CompleteIDs(ctx context.Context, api *client.Client) ([]string, error) {
	tasks, _, err := api.List(ctx, url.Values{"limit": {strconv.Itoa(completeTasks)}})
	var words []string
	for _, t := range tasks {
		words = append(words, t.ID+"\t"+t.Type+" "+t.Status)
	}
	return words, err
}

func completeNodes(ctx context.Context, api *client.Client) ([]string, error) {
	view, err := api.Cluster(ctx)
	if err != nil {
		return nil, err
	}
	var words []string
	for _, n := range view.Nodes {
		words = append(words, n.Name+"\t"+n.Status)
	}
	return words, nil
}

// completeFrom offers a word for each item of a list. Neighbours with the same word count once.
func completeFrom[T any](list listMethod[T], word func(T) string) completion {
	return func(ctx context.Context, api *client.Client) (words []string, err error) {
		items, _, err := list(api, ctx)
		for _, item := range items {
			words = append(words, word(item))
		}
		return slices.Compact(words), err
	}
}

var (
	completeEnv   = completeFrom((*client.Client).Env, func(v wire.Env) string { return v.Name })
	completeUsers = completeFrom((*client.Client).Users, func(u client.User) string { return u.Name })
	completePacks = completeFrom((*client.Client).Packs,
		func(p wire.Pack) string { return p.Name + "\t" + p.Kind + " " + p.Version })
	completeLimits = completeFrom((*client.Client).Limits,
		func(l wire.TypeLimit) string { return l.Type + "\t" + limitText(l) })
	completeSchedules = completeFrom((*client.Client).Schedules,
		func(s wire.Schedule) string { return s.Name + "\t" + whenOf(&s) })
	completeWebhooks = completeFrom((*client.Client).Webhooks,
		func(w wire.Webhook) string { return w.Name + "\t" + w.State })
)
