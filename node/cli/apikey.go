package cli

import (
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"slices"
	"strings"

	"github.com/spf13/cobra"

	"pytasks/httpapi/wire"
	"pytasks/node/client"
)

func (c *cli) apiKeyCommand() *cobra.Command {
	return group("apikey", "Manage the keys with which programs sign in",
		c.apiKeyAddCommand(), c.apiKeyListCommand(), c.apiKeyRemoveCommand())
}

func (c *cli) apiKeyAddCommand() *cobra.Command {
	var key wire.NewAPIKey
	var expires string
	cmd := c.clientFlags(&cobra.Command{
		Use:   "add NAME",
		Short: "Create an API key and print it",
		Long: `Create an API key and print it. You cannot read it again. Programs send it like a token, for example
from PYTASKS_TOKEN.

The key acts as its user, with the rights that the user has now. --scopes and --allow give it fewer.
A key with any right to tasks can cancel those of its user, unless it is --read-only.`,
		Example: `  pytasks apikey add production --for web --allow 'shop.*'
  pytasks apikey add viewer --read-only
  pytasks apikey add prometheus --scopes metrics:read --expires 365d`,
		Args: exactly("NAME"),
	})
	cmd.Flags().StringVar(&key.User, "for", "", "the user as whom the key acts (default: you)")
	cmd.Flags().StringSliceVar(&key.Scopes, "scopes", nil, "scopes of the key, separated by commas")
	cmd.Flags().StringSliceVar(&key.AllowedTasks, "allow", nil, "tasks that the key may run, separated by commas")
	cmd.Flags().BoolVar(&key.ReadOnly, "read-only", false, "the key can read tasks, but change nothing")
	cmd.Flags().StringVar(&expires, "expires", "", "how long the key works, such as 90d (default: until you revoke it)")
	cmd.RunE = c.withClient(func(ctx context.Context, api *client.Client, args []string) error {
		key.Name = args[0]
		isLimited := cmd.Flags().Changed("scopes") || cmd.Flags().Changed("allow")
		if isLimited && len(key.Scopes)+len(key.AllowedTasks) == 0 {
			return fmt.Errorf("--scopes and --allow are empty; leave them out to give the key all rights of its user")
		}
		if cmd.Flags().Changed("expires") {
			key.Expires, _ = json.Marshal(expires) // cannot fail for a string
		}
		added, raw, err := api.AddAPIKey(ctx, key)
		if err != nil {
			return err
		}
		if c.json {
			return c.printJSON(raw)
		}
		_, err = fmt.Fprintln(c.out, added.Key)
		return err
	})
	return cmd
}

func (c *cli) apiKeyListCommand() *cobra.Command {
	cmd := c.clientFlags(&cobra.Command{Use: "ls", Short: "List the API keys, with their last use", Args: exactly()})
	heading := []string{"NAME", "USER", "SCOPES", "TASKS", "EXPIRES", "LAST USED"}
	cmd.RunE = listRun(c, (*client.Client).APIKeys, heading, func(k wire.APIKey) []string {
		if k.ReadOnly {
			k.Scopes = append(k.Scopes, "read-only")
		}
		return []string{
			k.Name, k.User, strings.Join(k.Scopes, ","), strings.Join(k.AllowedTasks, ","),
			cmp.Or(localTime(k.ExpiresAt), "never"), cmp.Or(localTime(k.LastUsedAt), "never"),
		}
	})
	return cmd
}

func (c *cli) apiKeyRemoveCommand() *cobra.Command {
	var user string
	cmd := c.clientFlags(&cobra.Command{
		Use:   "rm NAME",
		Short: "Revoke an API key",
		Long: `Revoke an API key. Its open requests end within a second, and the schedules and webhooks that were
set with it stop. Tasks that it has submitted still run.`,
		Example: `  pytasks apikey rm production --for web`,
		Args:    exactly("NAME"),
	})
	cmd.Flags().StringVar(&user, "for", "", "the user of the key, if several have one with this name")
	cmd.RunE = c.withClient(func(ctx context.Context, api *client.Client, args []string) error {
		revoke := func(user string) error {
			revoked, raw, err := api.RevokeAPIKeyWithReport(ctx, user, args[0])
			if err != nil {
				return err
			}
			return c.printEither(raw, "%s", revoked.Message)
		}
		if user != "" {
			return revoke(user)
		}
		keys, _, err := api.APIKeys(ctx)
		if err != nil {
			return err
		}
		switch keys = slices.DeleteFunc(keys, func(k wire.APIKey) bool { return k.Name != args[0] }); len(keys) {
		case 0:
			return fmt.Errorf(`there is no API key %q; "pytasks apikey ls" lists the keys`, args[0])
		case 1:
			return revoke(keys[0].User)
		}
		return fmt.Errorf("%d users have an API key %q; choose one, as in --for %s", len(keys), args[0], keys[0].User)
	})
	return cmd
}
