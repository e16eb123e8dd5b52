package programs

import (
	"cmp"
	"context"
	"fmt"
	"net/url"
	"path"
	"slices"
	"strconv"
	"strings"

	"github.com/spf13/cobra"

	"pytasks/httpapi/wire"
	"pytasks/node/cli/internal/cmdline"
	"pytasks/node/cli/internal/console"
	"pytasks/node/cli/internal/term"
	"pytasks/node/client"
)

// maxMatches limits the runs that a pattern stands for.
const maxMatches = 1000

// withRuns completes a command whose arguments are runs, and passes the result of findRuns to do. owner is the value of
// --owner, if the command has that flag. If fits is nil, the command takes only one name.
func (c commands) withRuns(
	cmd *cobra.Command, owner *string, fits func(wire.Run) bool, do func(context.Context, *client.Client, []wire.Run) error,
) *cobra.Command {
	cmd.Args = func(cmd *cobra.Command, args []string) error {
		if fits != nil {
			args = args[:min(1, len(args))]
		}
		return console.Exactly("NAME")(cmd, args)
	}
	cmd.RunE = c.WithClient(func(ctx context.Context, api *client.Client, args []string) error {
		runs, err := findRuns(ctx, api, *owner, args, fits)
		if err != nil {
			return err
		}
		return do(ctx, api, runs)
	})
	return c.CompleteEach(cmd, func(ctx context.Context, api *client.Client) (words []string, err error) {
		list, _, err := api.Runs(ctx, console.QueryOf(map[string]string{"owner": *owner}))
		for _, r := range list.Items {
			words = append(words, term.Printable(r.Name)+"\t"+statusOf(&r))
		}
		return words, err
	})
}

// findRuns returns the runs that some words name, each once. A word that is no name may be a pattern, which stands for the
// matching runs that fit. If fits is nil, there are no patterns. An empty owner means the caller.
func findRuns(
	ctx context.Context, api *client.Client, owner string, words []string, fits func(wire.Run) bool,
) (runs []wire.Run, err error) {
	for _, word := range words {
		if !isRunName(word) {
			return nil, console.Usagef("%q is not the name of a run", word)
		}
		r, err := api.Run(ctx, owner, word)
		found := []wire.Run{*r}
		if console.IsNotFound(err) && fits != nil && strings.ContainsAny(word, "*?[") {
			found, err = matchRuns(ctx, api, owner, word, fits)
		}
		if err != nil {
			return nil, err
		}
		for _, r := range found {
			if !slices.ContainsFunc(runs, func(other wire.Run) bool { return other.Name == r.Name }) {
				runs = append(runs, r)
			}
		}
	}
	return runs, nil
}

// matchRuns returns the runs of one user that match a pattern and fit, oldest first.
func matchRuns(ctx context.Context, api *client.Client, owner, pattern string, fits func(wire.Run) bool) ([]wire.Run, error) {
	who, err := api.Caller(ctx)
	if err != nil {
		return nil, err
	}
	owner = cmp.Or(owner, who.User)
	list, _, err := api.Runs(ctx, url.Values{"owner": {owner}, "name": {pattern}, "limit": {strconv.Itoa(maxMatches)}})
	runs := slices.DeleteFunc(list.Items, func(r wire.Run) bool {
		matches, _ := path.Match(pattern, r.Name) // nodes of 0.5.0 ignore the parameter
		return !matches || r.Owner != owner || !fits(r)
	})
	switch {
	case err != nil:
		return nil, err
	case list.More:
		return nil, fmt.Errorf("%q may match more than %d runs; use a longer pattern, or names", pattern, maxMatches)
	case len(runs) == 0:
		return nil, fmt.Errorf("%q matches no run that this command applies to; see `pytasks runs`", pattern)
	}
	slices.SortFunc(runs, func(a, b wire.Run) int { return a.StartedAt.Compare(b.StartedAt) })
	return runs, nil
}

// isRunName reports whether a text can be a part of a path in the API. The cluster checks the other rules.
func isRunName(text string) bool {
	return text != "" && text != "." && text != ".." && !strings.Contains(text, "/")
}

// followPrograms turns the runs in --after into inputs of a program, together with the programs that those follow. The
// ids of tasks stay as they are.
func (c commands) followPrograms(ctx context.Context, api *client.Client, task *client.Submission) error {
	var ids []string
	for _, word := range task.After {
		if t, err := api.Task(ctx, word, 0); err == nil {
			if ids = append(ids, word); t.Program {
				c.Warn("with the id of a task, the program gets none of its files; for those, write --after " +
					cmdline.Quote(t.Run))
			}
			continue
		}
		runs, err := findRuns(ctx, api, "", []string{word}, isSubmitted)
		if err != nil {
			return fmt.Errorf("--after: %w", err)
		}
		for _, r := range runs {
			t, err := api.Task(ctx, r.Program, 0)
			switch {
			case r.Command == "":
				return fmt.Errorf("--after %s: its last start must be `pytasks submit`, on upgraded nodes", r.Name)
			case cmdline.HidesFailure(r.Command):
				return fmt.Errorf("--after %s: its pipeline can hide a failure; "+
					"submit it again with `set -o pipefail;` at the start of its line", r.Name)
			case err != nil:
				return fmt.Errorf("--after %s: %w", r.Name, err)
			case t.Finished() && t.Status != "SUCCESS":
				return fmt.Errorf("--after: %s has not succeeded; `pytasks runs attach %s` says why",
					r.Name, cmdline.Quote(r.Name))
			}
			for _, id := range append(t.Inputs, t.ID) {
				if !slices.Contains(task.Inputs, any(id)) {
					task.Inputs = append(task.Inputs, id)
				}
			}
		}
	}
	task.After = ids
	return nil
}

// refuseRuns is for the --after of other commands than submit. They would wait for a task with the name of a run for ever.
func (c commands) refuseRuns(ctx context.Context, after []string) error {
	for _, word := range after {
		api, err := c.Client()
		if err != nil {
			return err
		}
		_, noTask := api.Task(ctx, word, 0)
		if _, err := api.Run(ctx, "", word); err == nil && noTask != nil {
			return console.Usagef("--after %s: only `pytasks submit` can wait for a run; here, give the id of a task", word)
		}
	}
	return nil
}
