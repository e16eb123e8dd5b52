package cli

import (
	"context"
	"errors"
	"fmt"
	"net/url"
	"strings"

	"github.com/spf13/cobra"

	"pytasks/httpapi"
	"pytasks/httpapi/event"
	"pytasks/node/cli/internal/term"
	"pytasks/node/client"
)

func (c *cli) webhookCommand() *cobra.Command {
	return group("webhook", "Send events to your own servers",
		c.webhookSetCommand(), c.webhookListCommand(), c.webhookTestCommand(), c.webhookRemoveCommand())
}

func (c *cli) webhookSetCommand() *cobra.Command {
	var hook client.Webhook
	cmd := c.clientFlags(&cobra.Command{
		Use:   "set NAME URL",
		Short: "Create or replace a webhook",
		Long: `Send a request to a URL whenever a task or a workflow finishes. To send other events, use the flags. If
there is a webhook with this name, it is replaced.

A new webhook gets a secret, which the command prints once. With it, your server can check that a request comes from
the cluster, as https://www.standardwebhooks.com describes.`,
		Example: `  pytasks webhook set pager https://example.org/pytasks --status FAILURE
  pytasks webhook set billing https://example.org/billing --type 'billing.*'`,
		Args: exactly("NAME", "URL"),
	})
	eventFlags(cmd, &hook.Filter)
	cmd.Flags().StringVar(&hook.Secret, "secret", "", "your own secret: whsec_, and 24 to 64 bytes as Base64")
	cmd.Flags().BoolVar(&hook.NewSecret, "new-secret", false, "replace the secret of the webhook")
	cmd.RunE = c.withClient(func(ctx context.Context, api *client.Client, args []string) error {
		hook.URL = args[1]
		v, raw, err := api.SetWebhook(ctx, args[0], &hook)
		switch {
		case err != nil:
			return err
		case c.json:
			return c.printJSON(raw)
		case v.Secret == "" || hook.Secret != "":
			return nil
		}
		fmt.Fprintln(c.err, "The secret of the webhook, which is not shown again:")
		_, err = fmt.Fprintln(c.out, v.Secret)
		return err
	})
	return c.completeFirst(cmd, completeWebhooks)
}

func (c *cli) webhookListCommand() *cobra.Command {
	cmd := c.clientFlags(&cobra.Command{
		Use: "ls", Short: "List the webhooks, and whether they accept their events", Args: exactly(),
	})
	cmd.RunE = listRun(c, (*client.Client).Webhooks,
		[]string{"NAME", "STATE", "ACCEPTED", "WAITING", "EVENTS", "URL", "LAST ERROR"},
		func(w httpapi.WebhookView) []string {
			waiting := fmt.Sprint(w.Retrying + w.Queued)
			if w.Dropped > 0 {
				waiting += fmt.Sprintf(" (%d dropped)", w.Dropped)
			}
			return []string{w.Name, w.State, fmt.Sprint(w.Accepted), waiting, filterText(&w.Filter),
				withoutPassword(w.URL), term.Printable(w.Error)}
		})
	return c.watchable(cmd)
}

// withoutPassword returns a URL without the user and the password in it.
func withoutPassword(address string) string {
	if u, err := url.Parse(address); err == nil && u.User == nil {
		return address
	}
	return client.Redact(address)
}

// filterText describes which events a webhook gets: FAILURE type=shop.*
func filterText(f *event.Filter) string {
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

func (c *cli) webhookTestCommand() *cobra.Command {
	cmd := c.clientFlags(&cobra.Command{
		Use:   "test NAME",
		Short: "Send a test message to a webhook",
		Long: `Send a message of the type "test" to a webhook, and print its answer. If the webhook was disabled and
accepts the message, it gets events again.`,
		Args: exactly("NAME"),
	})
	cmd.RunE = c.withClient(func(ctx context.Context, api *client.Client, args []string) error {
		t, raw, err := api.TestWebhook(ctx, args[0])
		if err != nil {
			return err
		}
		if c.json {
			err = c.printJSON(raw)
		} else if t.Accepted {
			_, err = fmt.Fprintln(c.out, "accepted:", term.Printable(t.Answer))
		}
		if err == nil && !t.Accepted {
			err = errors.New("the webhook did not accept the message: " + t.Error)
		}
		return err
	})
	return c.completeFirst(cmd, completeWebhooks)
}

func (c *cli) webhookRemoveCommand() *cobra.Command {
	cmd := c.clientFlags(&cobra.Command{Use: "rm NAME", Short: "Remove a webhook", Args: exactly("NAME")})
	cmd.RunE = c.withClient(func(ctx context.Context, api *client.Client, args []string) error {
		return api.RemoveWebhook(ctx, args[0])
	})
	return c.completeFirst(cmd, completeWebhooks)
}
