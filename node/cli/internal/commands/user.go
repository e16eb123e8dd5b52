package commands

import (
	"context"
	"crypto/rand"
	"slices"
	"strings"

	"github.com/spf13/cobra"

	"pytasks/httpapi/wire"
	"pytasks/node/cli/internal/console"
	"pytasks/node/cli/internal/term"
	"pytasks/node/client"
)

func (c *CLI) userCommand() *cobra.Command {
	return Group("user", "Manage users and their permissions",
		c.userInviteCommand(), c.userAddCommand(), c.userListCommand(), c.userPasswdCommand(),
		c.userAllowCommand(), c.userRemoveCommand())
}

func (c *CLI) userAddCommand() *cobra.Command {
	var scopes, allowed []string
	var file string
	var restore bool
	cmd := &cobra.Command{
		Use:   "add NAME",
		Short: "Add a user and print the password",
		Long: `Add a user with a random password, and print the password. With --password-file, use that password instead.

The scopes decide what the user may do: ` + strings.Join(wire.Scopes(), ", ") + `.

With --allow, the user may run the given tasks without any scope. Write a task type, "PACK.*" for all tasks of a
pack, or "*" for all tasks. Protected tasks can only be run by users who have them in --allow.

The name of a removed user stays reserved, because their tasks remain. If you removed somebody by mistake, --restore
adds them again, with their old tasks. They get a new password, and only the permissions that you pass with --scopes and
--allow.`,
		Example: `  pytasks user add ci --scopes tasks:write,packs:write
  pytasks user add bob --allow 'physics.*'
  pytasks user add bob --restore --scopes tasks:write`,
	}
	cmd.Flags().StringSliceVar(&scopes, "scopes", nil, "scopes of the user, separated by commas")
	cmd.Flags().StringSliceVar(&allowed, "allow", nil, "tasks that the user may run, separated by commas")
	cmd.Flags().BoolVar(&restore, "restore", false, "add a removed user again, with the tasks that they had")
	passwordFlag(cmd, &file)
	return c.clientCommand(cmd, nil, func(ctx context.Context, api *client.Client, args []string) error {
		password := rand.Text()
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
			return c.printDone(err, "name", args[0])
		}
		return c.PrintEither(map[string]string{"name": args[0], "password": password}, "%s\n", password)
	})
}

// notNil returns a list for a client.UserChange. It turns nil into an empty list, which
// removes all items.
func notNil(items []string) *[]string {
	return new(append([]string{}, items...))
}

func (c *CLI) userListCommand() *cobra.Command {
	return listCommand(c, "List the users", (*client.Client).Users, []string{"NAME", "SCOPES", "PROTECTED TASKS", "CREATED"},
		func(t *term.Table, u client.User) {
			t.Row(u.Name, strings.Join(u.Scopes, ","), strings.Join(u.AllowedTasks, ","), localTime(u.CreatedAt))
		})
}

func (c *CLI) userPasswdCommand() *cobra.Command {
	var file string
	cmd := &cobra.Command{
		Use:   "passwd NAME",
		Short: "Change the password of a user",
		Long:  `Change the password of a user. The user's tokens become invalid.`,
		Example: `  pytasks user passwd bob
  pytasks user passwd bob --password-file new-password`,
	}
	passwordFlag(cmd, &file)
	return c.clientCommand(cmd, completeUsers, func(ctx context.Context, api *client.Client, args []string) error {
		password, err := c.password(file)
		if err != nil {
			return err
		}
		return c.printDone(api.PutUser(ctx, client.UserChange{Name: args[0], Password: password}), "name", args[0])
	})
}

func (c *CLI) userAllowCommand() *cobra.Command {
	var scopes, deny []string
	cmd := &cobra.Command{
		Use:   "allow NAME [TASK...]",
		Short: "Change the scopes of a user, and the tasks that they may run",
		Example: `  pytasks user allow bob physics.main.simulate 'tools.*'
  pytasks user allow bob --deny 'tools.*'
  pytasks user allow bob --scopes tasks:read`,
		Args: cobra.MinimumNArgs(1),
	}
	cmd.Flags().StringSliceVar(&scopes, "scopes", nil, "replace the scopes of the user")
	cmd.Flags().StringSliceVar(&deny, "deny", nil, "tasks that the user may no longer run")
	return c.clientCommand(cmd, completeUsers, func(ctx context.Context, api *client.Client, args []string) error {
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
		return c.printDone(api.PutUser(ctx, change), "name", u.Name)
	})
}

func (c *CLI) userRemoveCommand() *cobra.Command {
	cmd := c.removeCommand("NAME", "Remove a user", (*client.Client).RemoveUser, completeUsers)
	cmd.Long = `Remove a user. The user's tokens become invalid. Their tasks remain, so nobody else can get the name.
To add the same user again, use "pytasks user add NAME --restore".`
	cmd.Example = `  pytasks user rm bob`
	return cmd
}

func (c *CLI) auditCommand() *cobra.Command {
	var f client.AuditFilter
	cmd := &cobra.Command{
		Use:   "audit",
		Short: "Print the audit log",
		Long: `Print the audit log, which records who did what, oldest entries first. Each line is a
JSON object.`,
		Example: `  pytasks audit --changes --since 10m
  pytasks audit --after 123456 --limit 1000`,
	}
	cmd.Flags().BoolVar(&f.Changes, "changes", false, "leave out everything about tasks and workflows, and uploaded files")
	console.MomentVar(cmd.Flags(), &f.Since, "since", "only entries since then: a time, or how long ago it was (10m)")
	cmd.Flags().Uint64Var(&f.After, "after", 0, "only entries after this log index")
	cmd.Flags().IntVar(&f.Limit, "limit", 0, "stop after this many lines (default: all)")
	return c.clientCommand(cmd, nil, func(ctx context.Context, api *client.Client, _ []string) error {
		return api.Audit(ctx, f, c.Out)
	})
}
