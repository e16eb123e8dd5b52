package commands

import (
	"context"
	"net/url"
	"regexp"
	"slices"
	"strconv"
	"strings"

	"github.com/spf13/cobra"

	"pytasks/node/cli/internal/console"
	"pytasks/node/client"
	"pytasks/taskpacks/ids"
)

// People may shorten the ids that the cluster generates, because nobody wants to type them. An id or a name that
// a user chose is never completed: order-12 is not short for order-123.

// generatedID matches the ids that the cluster generates: UUIDs of version 7, or of version 5 for retries.
var generatedID = regexp.MustCompile(`^[0-9a-f]{8}-[0-9a-f]{4}-([57])[0-9a-f]{3}-[89ab][0-9a-f]{3}-[0-9a-f]{12}$`)

// shortID matches the texts that can be the beginning of a generated id, and are long enough to be completed.
var shortID = regexp.MustCompile(`^[0-9a-f]{4}[0-9a-f-]{0,31}$`)

// idFunc does the work of a command for one task or workflow.
type idFunc func(ctx context.Context, api *client.Client, id string) error

// withID passes run the id that find returns for the first argument of a command: FindTask or resolveWorkflow.
func withID(find func(context.Context, *client.Client, string) (string, error), run idFunc) clientFunc {
	return func(ctx context.Context, api *client.Client, args []string) error {
		id, err := find(ctx, api, args[0])
		if err != nil {
			return err
		}
		return run(ctx, api, id)
	}
}

// WithTask completes a command whose argument is the id of a task.
func (c *CLI) WithTask(cmd *cobra.Command, run idFunc) *cobra.Command {
	return c.clientCommand(cmd, CompleteIDs, withID(FindTask, run))
}

// FindTask returns text if a task has this id. Otherwise it returns the generated id that begins with text, such as
// 01a282cb, or text if there is none.
func FindTask(ctx context.Context, api *client.Client, text string) (string, error) {
	if text == "" || text == "." || text == ".." || strings.Contains(text, "/") { // it would change the path
		return "", console.Usagef("%q is not the id of a task", text)
	}
	if !shortID.MatchString(text) {
		return text, nil
	}
	if _, err := api.Task(ctx, text, 0); !console.IsNotFound(err) {
		return text, err
	}
	found := text
	for query := (url.Values{"id": {text}, "limit": {"100"}}); ; {
		tasks, next, err := api.List(ctx, query)
		if console.IsDenied(err) { // the caller may not list tasks, so the next request says that there is no such task
			return text, nil
		}
		if err != nil {
			return "", err
		}
		for _, t := range tasks {
			if ok, err := isGenerated(ctx, api, t); err != nil {
				return "", err
			} else if !ok {
				continue
			}
			if found != text {
				return "", console.Usagef("more than one task id starts with %s; write more characters", text)
			}
			found = t.ID
		}
		if next == "" {
			return found, nil
		}
		query.Set("cursor", next)
	}
}

// isGenerated reports whether the cluster has generated the id of a task. The id of a retry is stored like a chosen
// one, so only the task that it retries can prove it.
func isGenerated(ctx context.Context, api *client.Client, t *client.Task) (bool, error) {
	version := generatedID.FindStringSubmatch(t.ID)
	if version == nil || version[1] == "7" {
		return version != nil && !t.CustomID, nil
	}
	isOriginal := func(other *client.Task) bool { return ids.RetryID(other.ID) == t.ID }
	for query := (url.Values{"type": {t.Type}, "retried": {"true"}, "limit": {strconv.Itoa(client.ListPage)}}); ; {
		retried, next, err := api.List(ctx, query)
		if found := slices.ContainsFunc(retried, isOriginal); found || err != nil || next == "" {
			return found, err
		}
		query.Set("cursor", next)
	}
}

// resolveWorkflow returns the id of a workflow. text is the id, the name of the workflow, or else the first
// characters of the id. If several workflows have the name, it returns the newest one.
func resolveWorkflow(ctx context.Context, api *client.Client, text string) (string, error) {
	if generatedID.MatchString(text) {
		return text, nil
	}
	var found []*client.Workflow
	var err error
	if text != "" { // an empty filter matches all workflows
		found, err = firstWorkflows(ctx, api, url.Values{"name": {text}}, 1)
	}
	if err == nil && len(found) == 0 && shortID.MatchString(text) {
		found, err = firstWorkflows(ctx, api, url.Values{"id": {text}}, 2)
	}
	switch {
	case err != nil:
		return "", err
	case len(found) == 0:
		return "", console.Usagef("there is no workflow with the id or the name %s; see `pytasks workflow ls`", text)
	case len(found) > 1:
		return "", console.Usagef("more than one workflow id starts with %s; write more characters", text)
	}
	return found[0].ID, nil
}

// firstWorkflows returns the newest n workflows that match a filter.
func firstWorkflows(ctx context.Context, api *client.Client, filter url.Values, n int) ([]*client.Workflow, error) {
	var found []*client.Workflow
	for {
		filter.Set("limit", strconv.Itoa(n-len(found)))
		page, next, err := api.Workflows(ctx, filter)
		if found = append(found, page...); err != nil || next == "" || len(found) >= n {
			return found, err
		}
		filter.Set("cursor", next)
	}
}
