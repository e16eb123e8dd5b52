package commands

import (
	"context"
	"maps"
	"net/url"
	"slices"
	"strconv"

	"pytasks/httpapi/wire"
	"pytasks/node/cli/internal/console"
	"pytasks/node/client"
)

// completeTasks is how many task ids completion offers, newest first.
const completeTasks = 50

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
func completeFrom[T any](list listMethod[T], word func(T) string) console.Completion {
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
