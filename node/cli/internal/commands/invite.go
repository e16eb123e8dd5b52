package commands

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net"
	"slices"
	"strings"

	"github.com/spf13/cobra"

	"pytasks/httpapi/wire"
	"pytasks/node/cli/internal/console"
	"pytasks/node/cli/internal/term"
	"pytasks/node/client"
	"pytasks/node/internal/invitetext"
	"pytasks/node/internal/local"
)

func (c *CLI) inviteCommand() *cobra.Command {
	wanted := wire.NewInvitation{MaxUses: new(1)}
	var expires string
	cmd := &cobra.Command{
		Use:   "invite",
		Short: "Print the command with which another machine joins",
		Long: `Print the command with which another machine joins the cluster.

With --temporary, that machine only runs tasks. It needs one outgoing connection, gets a credential of
its own, and sees only the code, files and variables of the tasks that it is given.

Without --temporary, it gets the cluster's secret, holds a copy of everything, and may vote. The other
nodes must be able to connect to it.`,
		Example: `  pytasks invite
  pytasks invite --temporary
  pytasks invite --temporary --uses 20 --expires 7d --user ann`,
	}
	cmd.AddCommand(c.inviteListCommand(), c.inviteRemoveCommand())
	flags := cmd.Flags()
	flags.BoolVar(&wanted.Temporary, "temporary", false, "the machine only runs tasks, and never gets the cluster's secret")
	flags.StringVar(&expires, "expires", "", "how long machines can join with it (default: 1h, or 24h with --temporary)")
	flags.IntVar(wanted.MaxUses, "uses", 1, "how many machines can join with it; 0 means any number")
	flags.StringSliceVar(&wanted.Users, "user", nil, "run only the tasks of these users; needs --temporary")
	flags.StringSliceVar(&wanted.Packs, "pack", nil, "run only the tasks of these packs; needs --temporary")
	return c.clientCommand(cmd, nil, func(ctx context.Context, api *client.Client, _ []string) error {
		if flags.Changed("user") && len(wanted.Users) == 0 || flags.Changed("pack") && len(wanted.Packs) == 0 {
			return console.Usagef("--user or --pack is empty; leave it out to let the machine run all tasks")
		}
		if flags.Changed("expires") {
			wanted.Expires, _ = json.Marshal(expires) // cannot fail for a string
		}
		i, raw, err := api.Invite(ctx, wanted)
		if err != nil {
			return err
		}
		parsed, err := invitetext.Parse(i.Text)
		if err != nil || strings.ContainsAny(i.Text, " \t\r\n") { // people paste it into a shell
			return errors.New("cannot read the cluster's invitation; use the cluster's release of pytasks")
		}
		c.explainInvitation(i, parsed.Addrs)
		return c.PrintEither(raw, "pytasks start --join %s\n", i.Text)
	})
}

// explainInvitation says on standard error what an invitation allows, and warns if no other machine can use it.
func (c *CLI) explainInvitation(i *wire.Invitation, addrs []string) {
	isRemote := func(addr string) bool { host, _, _ := net.SplitHostPort(addr); return !local.IsLoopback(host) }
	if !slices.ContainsFunc(addrs, isRemote) {
		fmt.Fprintln(c.Err, "warning: the cluster listens only on loopback, so only nodes on its own machine can join; "+
			"for others, restart its nodes with --gossip :7946 --cluster :7947")
	}
	gets := "the cluster's secret, and with it control of the cluster"
	if i.Temporary {
		gets = "the code, files and variables of the tasks that it runs"
	}
	fmt.Fprintf(c.Err, "Invitation %s (uses: %s) lasts until %s. Keep it private:\na machine that joins gets %s.\n"+
		"Run this on a machine that can connect to %s:\n\n", i.ID, usesOf(i), localTime(i.ExpiresAt), gets,
		term.PrintableLines(strings.Join(addrs, " or ")))
}

func usesOf(i *wire.Invitation) string {
	if i.MaxUses == 0 {
		return fmt.Sprintf("%d, no limit", i.Uses)
	}
	return fmt.Sprintf("%d of %d", i.Uses, i.MaxUses)
}

func (c *CLI) inviteListCommand() *cobra.Command {
	return listCommand(c, "List the invitations", (*client.Client).Invitations,
		[]string{"ID", "KIND", "USES", "EXPIRES", "BY", "FLEET", "USERS", "PACKS", "STATUS"},
		func(t *term.Table, i wire.Invitation) {
			kind := map[bool]string{true: "temporary", false: "permanent"}[i.Temporary]
			t.Row(i.ID, kind, usesOf(&i), localTime(i.ExpiresAt), i.CreatedBy, i.Pool,
				strings.Join(i.Users, ","), strings.Join(i.Packs, ","), i.Status)
		})
}

func (c *CLI) inviteRemoveCommand() *cobra.Command {
	cmd := &cobra.Command{Use: "rm ID", Short: "Revoke an invitation"}
	return c.clientCommand(cmd, nil, func(ctx context.Context, api *client.Client, args []string) error {
		if err := api.RevokeInvitation(ctx, args[0]); err != nil {
			return err
		}
		return c.PrintEither(map[string]string{"revoked": args[0]}, "revoked %s; nodes that have joined with it stay\n", args[0])
	})
}
