package cli

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"pytasks/httpapi/auth"
	"pytasks/node/client"
	"pytasks/node/config"
)

func (c *cli) userCommand() *cobra.Command {
	return group("user", "Manage users and their permissions",
		c.userAddCommand(), c.userListCommand(), c.userPasswdCommand(), c.userAllowCommand(), c.userRemoveCommand())
}

func (c *cli) userAddCommand() *cobra.Command {
	var scopes, allowed []string
	var file string
	var restore bool
	cmd := c.clientFlags(&cobra.Command{
		Use:   "add NAME",
		Short: "Add a user and print the password",
		Long: `Add a user with a random password, and print the password. With --password-file, use that password instead.

The scopes decide what the user may do: ` + strings.Join(auth.Scopes(), ", ") + `.

With --allow, the user may run the given tasks without any scope. Write a task type, "PACK.*" for all tasks of a
pack, or "*" for all tasks. Protected tasks can only be run by users who have them in --allow.

The name of a removed user stays reserved, because their tasks remain. If you removed somebody by mistake, --restore
adds them again, with their old tasks. They get a new password, and only the permissions that you pass with --scopes and
--allow.`,
		Example: `  pytasks user add ci --scopes tasks:write,packs:write
  pytasks user add bob --allow 'physics.*'
  pytasks user add bob --restore --scopes tasks:write`,
		Args: exactly("NAME"),
	})
	cmd.Flags().StringSliceVar(&scopes, "scopes", nil, "scopes of the user, separated by commas")
	cmd.Flags().StringSliceVar(&allowed, "allow", nil, "tasks that the user may run, separated by commas")
	cmd.Flags().BoolVar(&restore, "restore", false, "add a removed user again, with the tasks that they had")
	passwordFlag(cmd, &file)
	cmd.RunE = c.withClient(func(ctx context.Context, api *client.Client, args []string) error {
		password := auth.NewPassword()
		if file != "" {
			var err error
			if password, err = c.password(file); err != nil {
				return err
			}
		}
		err := api.PutUser(ctx, client.UserChange{
			Name: args[0], Password: password, Scopes: notNil(scopes), AllowedTasks: notNil(allowed), Create: true,
			Restore: restore,
		})
		if err != nil || file != "" {
			return err
		}
		_, err = fmt.Fprintln(c.out, password)
		return err
	})
	return cmd
}

// notNil returns a list for a client.UserChange. It turns nil into an empty list, which
// removes all items.
func notNil(items []string) *[]string {
	all := append([]string{}, items...)
	return &all
}

func (c *cli) userListCommand() *cobra.Command {
	cmd := c.clientFlags(&cobra.Command{Use: "ls", Short: "List the users", Args: exactly()})
	cmd.RunE = c.withClient(func(ctx context.Context, api *client.Client, _ []string) error {
		users, raw, err := api.Users(ctx)
		if err != nil {
			return err
		}
		if c.json {
			return c.printJSON(raw)
		}
		table := c.table("NAME", "SCOPES", "PROTECTED TASKS", "CREATED")
		for _, u := range users {
			table.Row(u.Name, strings.Join(u.Scopes, ","), strings.Join(u.AllowedTasks, ","), localTime(u.CreatedAt))
		}
		return table.Flush()
	})
	return cmd
}

func (c *cli) userPasswdCommand() *cobra.Command {
	var file string
	cmd := c.clientFlags(&cobra.Command{
		Use:   "passwd NAME",
		Short: "Change the password of a user",
		Long:  `Change the password of a user. The user's tokens become invalid.`,
		Example: `  pytasks user passwd bob
  pytasks user passwd bob --password-file new-password`,
		Args: exactly("NAME"),
	})
	passwordFlag(cmd, &file)
	cmd.RunE = c.withClient(func(ctx context.Context, api *client.Client, args []string) error {
		password, err := c.password(file)
		if err != nil {
			return err
		}
		return api.PutUser(ctx, client.UserChange{Name: args[0], Password: password})
	})
	return c.completeFirst(cmd, completeUsers)
}

func (c *cli) userAllowCommand() *cobra.Command {
	var scopes, deny []string
	cmd := c.clientFlags(&cobra.Command{
		Use:   "allow NAME [TASK...]",
		Short: "Change the scopes of a user, and the tasks that they may run",
		Example: `  pytasks user allow bob physics.main.simulate 'tools.*'
  pytasks user allow bob --deny 'tools.*'
  pytasks user allow bob --scopes tasks:read`,
		Args: cobra.MinimumNArgs(1),
	})
	cmd.Flags().StringSliceVar(&scopes, "scopes", nil, "replace the scopes of the user")
	cmd.Flags().StringSliceVar(&deny, "deny", nil, "tasks that the user may no longer run")
	cmd.RunE = c.withClient(func(ctx context.Context, api *client.Client, args []string) error {
		u, err := api.User(ctx, args[0])
		if err != nil {
			return err
		}
		change := client.UserChange{Name: u.Name, Scopes: notNil(u.Scopes), AllowedTasks: notNil(nil)}
		if cmd.Flags().Changed("scopes") {
			change.Scopes = notNil(scopes)
		}
		for _, task := range append(u.AllowedTasks, args[1:]...) {
			if !slices.Contains(deny, task) && !slices.Contains(*change.AllowedTasks, task) {
				*change.AllowedTasks = append(*change.AllowedTasks, task)
			}
		}
		return api.PutUser(ctx, change)
	})
	return c.completeFirst(cmd, completeUsers)
}

func (c *cli) userRemoveCommand() *cobra.Command {
	cmd := c.clientFlags(&cobra.Command{
		Use:   "rm NAME",
		Short: "Remove a user",
		Long: `Remove a user. The user's tokens become invalid. Their tasks remain, so nobody else can get the name.
To add the same user again, use "pytasks user add NAME --restore".`,
		Example: `  pytasks user rm bob`,
		Args:    exactly("NAME"),
	})
	cmd.RunE = c.withClient(func(ctx context.Context, api *client.Client, args []string) error {
		return api.RemoveUser(ctx, args[0])
	})
	return c.completeFirst(cmd, completeUsers)
}

func (c *cli) tokenCommand() *cobra.Command {
	var user, file string
	cmd := c.clientFlags(&cobra.Command{
		Use:   "token",
		Short: "Print an API token",
		Long: `Print an API token. With --user or --password-file, log in as that user. Otherwise,
print the token of the node that you run on this machine. The other commands use it by default.

The first user of a cluster is ` + config.FirstUser + `. The password is in the file ` + config.PasswordFile + `
in the data directory of the first leader.`,
		Example: `  export PYTASKS_TOKEN=$(pytasks token --user bob)
  curl -H "Authorization: Bearer $(pytasks token)" http://127.0.0.1:8080/users`,
		Args: exactly(),
	})
	cmd.Flags().StringVar(&user, "user", config.FirstUser, "user to log in as")
	passwordFlag(cmd, &file)
	cmd.RunE = c.withClient(func(ctx context.Context, api *client.Client, _ []string) error {
		if file == "" && !cmd.Flags().Changed("user") {
			// Do not use PYTASKS_TOKEN. People run this command when that token no longer works.
			if token := api.FindToken(ctx, api.Addrs[0]); token != "" {
				_, err := fmt.Fprintln(c.out, token)
				return err
			}
		}
		passwords, err := c.passwords(file)
		if errors.Is(err, fs.ErrNotExist) && user == config.FirstUser {
			return fmt.Errorf("%w. One of the nodes has logged \"created the first user of this cluster\" "+
				"with the path of the file; run this command on its machine", err)
		}
		if err != nil {
			return err
		}
		token, err := login(ctx, api, user, passwords)
		if err != nil {
			return err
		}
		_, err = fmt.Fprintln(c.out, token)
		return err
	})
	return cmd
}

func (c *cli) keysCommand() *cobra.Command {
	return group("keys", "List and rotate the keys that sign tokens", c.keysListCommand(), c.keysRotateCommand())
}

func (c *cli) keysListCommand() *cobra.Command {
	cmd := c.clientFlags(&cobra.Command{Use: "ls", Short: "List the keys", Args: exactly()})
	cmd.RunE = c.withClient(func(ctx context.Context, api *client.Client, _ []string) error {
		keys, raw, err := api.Keys(ctx)
		if err != nil {
			return err
		}
		if c.json {
			return c.printJSON(raw)
		}
		table := c.table("ID", "ALGORITHM", "CREATED", "USE")
		for _, k := range keys {
			created, use := "", "verifies tokens"
			if k.CreatedAt != nil {
				created = k.CreatedAt.Local().Format(time.DateTime)
			}
			switch {
			case k.Signs:
				use = "signs tokens"
			case k.VerifyUntil != nil:
				use += " until " + k.VerifyUntil.Local().Format(time.DateTime)
			}
			table.Row(k.ID, k.Algorithm, created, use)
		}
		return table.Flush()
	})
	return cmd
}

func (c *cli) keysRotateCommand() *cobra.Command {
	cmd := c.clientFlags(&cobra.Command{
		Use:   "rotate",
		Short: "Sign tokens with a new key",
		Long: `Create a new key that signs all new tokens. Existing tokens stay valid until they
expire.`,
		Args: exactly(),
	})
	cmd.RunE = c.withClient(func(ctx context.Context, api *client.Client, _ []string) error {
		return api.RotateKeys(ctx)
	})
	return cmd
}

func (c *cli) auditCommand() *cobra.Command {
	var f client.AuditFilter
	cmd := c.clientFlags(&cobra.Command{
		Use:   "audit",
		Short: "Print the audit log",
		Long: `Print the audit log, which records who did what, oldest entries first. Each line is a
JSON object.`,
		Example: `  pytasks audit --changes --since 10m
  pytasks audit --after 123456 --limit 1000`,
		Args: exactly(),
	})
	cmd.Flags().BoolVar(&f.Changes, "changes", false, "leave out everything about tasks and workflows, and uploaded files")
	momentVar(cmd.Flags(), &f.Since, "since", "only entries since then: a time, or how long ago it was (10m)")
	cmd.Flags().Uint64Var(&f.After, "after", 0, "only entries after this log index")
	cmd.Flags().IntVar(&f.Limit, "limit", 0, "stop after this many lines (default: all)")
	cmd.RunE = c.withClient(func(ctx context.Context, api *client.Client, _ []string) error {
		return api.Audit(ctx, f, c.out)
	})
	return cmd
}

func passwordFlag(cmd *cobra.Command, file *string) {
	cmd.Flags().StringVar(file, "password-file", "", "file with the password, or - for standard input")
}
