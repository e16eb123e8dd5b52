package commands

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"net/url"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"pytasks/httpapi/wire"
	"pytasks/node/cli/internal/console"
	"pytasks/node/cli/internal/term"
	"pytasks/node/client"
)

// eventFlags adds the flags that select events.
func eventFlags(cmd *cobra.Command, f *wire.Filter) {
	cmd.Flags().StringSliceVar(&f.Status, "status", nil, "only changes to this status, such as FAILURE; can be repeated")
	cmd.Flags().StringVar(&f.Type, "type", "", "only tasks of this type; \"sim.*\" means all tasks of the pack sim")
	cmd.Flags().StringVar(&f.Tag, "tag", "", "only tasks with this tag")
	cmd.Flags().StringVar(&f.Owner, "owner", "", "only tasks and workflows of this user")
	cmd.Flags().StringVar(&f.Workflow, "workflow", "", "only the workflow with this id, and its tasks")
	cmd.Flags().StringVar(&f.Kind, "kind", "", "only events of tasks, or only those of workflows: task or workflow")
	console.CompleteFlag(cmd, "status", slices.Concat(unfinished, finished)...)
	console.CompleteFlag(cmd, "kind", wire.KindTask, wire.KindWorkflow)
}

func (c *CLI) eventsCommand() *cobra.Command {
	f, since, noFollow := &wire.Filter{}, "", false
	cmd := &cobra.Command{
		Use:   "events",
		Short: "Follow the changes of tasks and workflows",
		Long: `Print a line whenever a task or a workflow changes, until you press Ctrl-C. If a node fails, the command
continues at another one of --addr, and misses nothing.`,
		Example: `  pytasks events
  pytasks events --status FAILURE --type 'shop.*'
  pytasks events --since 1h --no-follow --json`,
	}
	eventFlags(cmd, f)
	console.MomentVar(cmd.Flags(), &since, "since",
		"first print the events since this time: 2030-01-02T15:04:05Z, or 1h for an hour ago")
	cmd.Flags().BoolVar(&noFollow, "no-follow", false, "only print the events so far; needs --since")
	return c.clientCommand(cmd, nil, func(ctx context.Context, api *client.Client, _ []string) error {
		if noFollow && since == "" {
			return console.Usagef("--no-follow needs --since, such as --since 1h")
		}
		if err := f.Check(); err != nil {
			return &console.UsageError{Err: err}
		}
		query := console.QueryOf(map[string]string{
			"type": f.Type, "tag": f.Tag, "owner": f.Owner, "workflow": f.Workflow, "kind": f.Kind, "since": since,
		})
		query["status"] = f.Status
		events := api.Events(query)
		if noFollow {
			events.Wait = 0
		}
		return c.printEvents(ctx, events, !noFollow)
	})
}

// printEvents prints events. With follow, it continues until ctx ends. If the first request succeeds, it
// retries later ones until a node responds.
func (c *CLI) printEvents(ctx context.Context, events *client.EventReader, follow bool) error {
	colours := c.Colours(c.Out)
	for began, warned := false, false; ; {
		page, err := events.Next(ctx)
		switch {
		case ctx.Err() != nil:
			return nil
		case err == nil:
			if !follow && len(page) == 0 {
				return nil
			}
			began, warned = true, false
		case !began || !isTemporary(err):
			return err
		default:
			if !warned {
				fmt.Fprintf(c.Err, "pytasks: %v; trying again\n", err)
				warned = true
			}
			if client.Pause(ctx, time.Second) != nil {
				return nil
			}
		}
		for _, raw := range page {
			line := string(raw)
			if !c.JSON {
				var e client.Event
				if err := json.Unmarshal(raw, &e); err != nil {
					return fmt.Errorf("read an event: %w", err)
				}
				line = eventLine(&e, colours)
			}
			if _, err := fmt.Fprintln(c.Out, line); err != nil {
				return err
			}
		}
	}
}

// isTemporary reports whether the same request may succeed later.
func isTemporary(err error) bool {
	if _, unreachable := errors.AsType[*client.UnreachableError](err); unreachable {
		return true
	}
	refused, ok := errors.AsType[*client.APIError](err)
	return ok && (refused.Status == http.StatusTooManyRequests || refused.Status > http.StatusInternalServerError)
}

// eventLine describes an event: 05:18:03 FAILURE shop.main.charge 0197…, attempt 3 on n2: ValueError: no such card.
func eventLine(e *client.Event, colours bool) string {
	status := fmt.Sprintf("%-9s", e.Status)
	if colours {
		status = console.StatusStyle(e.Status).Apply(status)
	}
	line := e.Time.Local().Format(time.TimeOnly) + " " + status + " "
	if e.Kind == wire.KindWorkflow {
		return line + strings.Join(strings.Fields("workflow "+term.Printable(e.Name)+" "+e.Workflow), " ")
	}
	line += e.Type + " " + e.Task
	if e.Attempt > 0 {
		line += fmt.Sprintf(", attempt %d on %s", e.Attempt, cmp.Or(e.Node, "a node"))
	}
	why := e.Reason
	if e.Error != nil {
		why = strings.TrimPrefix(e.Error.Type+": "+e.Error.Message, ": ")
	}
	if why != "" {
		line += ": " + term.Printable(why)
	}
	return line
}

func (c *CLI) webhookCommand() *cobra.Command {
	return Group("webhook", "Send events to your own servers",
		c.webhookSetCommand(), c.webhookListCommand(), c.webhookTestCommand(),
		c.removeCommand("NAME", "Remove a webhook", (*client.Client).RemoveWebhook, completeWebhooks))
}

func (c *CLI) webhookSetCommand() *cobra.Command {
	var hook client.Webhook
	cmd := &cobra.Command{
		Use:   "set NAME URL",
		Short: "Create or replace a webhook",
		Long: `Send a request to a URL whenever a task or a workflow finishes. To send other events, use the flags. If
there is a webhook with this name, it is replaced.

A new webhook gets a secret, which the command prints once. With it, your server can check that a request comes from
the cluster, as https://www.standardwebhooks.com describes.`,
		Example: `  pytasks webhook set pager https://example.org/pytasks --status FAILURE
  pytasks webhook set billing https://example.org/billing --type 'billing.*'`,
	}
	eventFlags(cmd, &hook.Filter)
	cmd.Flags().StringVar(&hook.Secret, "secret", "", "your own secret: whsec_, and 24 to 64 bytes as Base64")
	cmd.Flags().BoolVar(&hook.NewSecret, "new-secret", false, "replace the secret of the webhook")
	return c.clientCommand(cmd, completeWebhooks, func(ctx context.Context, api *client.Client, args []string) error {
		hook.URL = args[1]
		v, raw, err := api.SetWebhook(ctx, args[0], &hook)
		switch {
		case err != nil:
			return err
		case c.JSON:
			return c.PrintJSON(raw)
		case v.Secret == "" || hook.Secret != "":
			return nil
		}
		fmt.Fprintln(c.Err, "The secret of the webhook, which is not shown again:")
		_, err = fmt.Fprintln(c.Out, v.Secret)
		return err
	})
}

func (c *CLI) webhookListCommand() *cobra.Command {
	return c.Watchable(listCommand(c, "List the webhooks, and whether they accept their events", (*client.Client).Webhooks,
		[]string{"NAME", "STATE", "ACCEPTED", "WAITING", "EVENTS", "URL", "LAST ERROR"},
		func(t *term.Table, w wire.Webhook) {
			waiting := fmt.Sprint(w.Retrying + w.Queued)
			if w.Dropped > 0 {
				waiting += fmt.Sprintf(" (%d dropped)", w.Dropped)
			}
			t.Row(w.Name, w.State, fmt.Sprint(w.Accepted), waiting, filterText(&w.Filter),
				withoutPassword(w.URL), term.Printable(w.Error))
		}))
}

// withoutPassword returns a URL without the user and the password in it.
func withoutPassword(address string) string {
	if u, err := url.Parse(address); err == nil && u.User == nil {
		return address
	}
	return client.Redact(address)
}

// filterText describes which events a webhook gets: FAILURE type=shop.*
func filterText(f *wire.Filter) string {
	parts := []string{strings.Join(f.Status, ",")}
	for _, field := range [][2]string{
		{"kind", f.Kind}, {"type", f.Type}, {"tag", f.Tag}, {"owner", f.Owner}, {"workflow", f.Workflow},
	} {
		if field[1] != "" {
			parts = append(parts, field[0]+"="+field[1])
		}
	}
	return strings.Join(parts, " ")
}

func (c *CLI) webhookTestCommand() *cobra.Command {
	cmd := &cobra.Command{
		Use:   "test NAME",
		Short: "Send a test message to a webhook",
		Long: `Send a message of the type "test" to a webhook, and print its answer. If the webhook was disabled and
accepts the message, it gets events again.`,
	}
	return c.clientCommand(cmd, completeWebhooks, func(ctx context.Context, api *client.Client, args []string) error {
		t, raw, err := api.TestWebhook(ctx, args[0])
		if err != nil {
			return err
		}
		if c.JSON {
			err = c.PrintJSON(raw)
		} else if t.Accepted {
			_, err = fmt.Fprintln(c.Out, "accepted:", term.Printable(t.Answer))
		}
		if err == nil && !t.Accepted {
			err = errors.New("the webhook did not accept the message: " + t.Error)
		}
		return err
	})
}
