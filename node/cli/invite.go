package cli

import (
	"context"
	"encoding/json"
	"fmt"
	"net"
	"slices"
	"strconv"
	"strings"

	"github.com/spf13/cobra"

	"pytasks/httpapi/wire"
	"pytasks/node/client"
	"pytasks/node/config"
	"pytasks/node/internal/invite"
)

func (c *cli) inviteCommand() *cobra.Command {
	wanted := wire.NewInvitation{MaxUses: new(1)}
	var expires string
	cmd := c.clientFlags(&cobra.Command{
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
		Args: func(cmd *cobra.Command, args []string) error {
			if len(args) > 0 {
				return usagef("unknown command `%s %s`%s", cmd.CommandPath(), args[0], suggestCommand(cmd, args[0]))
			}
			return nil
		},
	})
	flags := cmd.Flags()
	flags.BoolVar(&wanted.Temporary, "temporary", false, "the machine only runs tasks, and never gets the cluster's secret")
	flags.StringVar(&expires, "expires", "", "how long machines can join with it (default: 1h, or 24h with --temporary)")
	flags.IntVar(wanted.MaxUses, "uses", 1, "how many machines can join with it; 0 means any number")
	flags.StringSliceVar(&wanted.Users, "user", nil, "run only the tasks of these users; needs --temporary")
	flags.StringSliceVar(&wanted.Packs, "pack", nil, "run only the tasks of these packs; needs --temporary")
	cmd.RunE = c.withClient(func(ctx context.Context, api *client.Client, _ []string) error {
		switch {
		case flags.Changed("user") && len(wanted.Users) == 0, flags.Changed("pack") && len(wanted.Packs) == 0:
			return usagef("--user or --pack is empty; leave it out to let the machine run all tasks")
		case !wanted.Temporary && len(wanted.Users)+len(wanted.Packs) > 0:
			return usagef("--user and --pack need --temporary, because a permanent node has a copy of everything")
		case *wanted.MaxUses < 0:
			return usagef("--uses must not be negative; 0 means any number")
		case flags.Changed("expires"):
			wanted.Expires, _ = json.Marshal(expires) // cannot fail for a string
		}
		i, raw, err := api.Invite(ctx, wanted)
		if err != nil {
			return err
		}
		if _, err := invite.Parse(i.Text); err != nil || strings.ContainsAny(i.Text, " \t\r\n") { // people paste it into a shell
			return fmt.Errorf("cannot read the invitation %.16q; use the cluster's release of pytasks", i.ID)
		}
		c.explainInvitation(i)
		return c.printEither(raw, "pytasks start --join %s\n", i.Text)
	})
	cmd.AddCommand(c.inviteListCommand(), c.inviteRemoveCommand())
	return cmd
}

// explainInvitation says on standard error what an invitation allows, and warns if no other machine can use it.
func (c *cli) explainInvitation(i *wire.Invitation) {
	isRemote := func(addr string) bool { host, _, _ := net.SplitHostPort(addr); return !config.IsLoopback(host) }
	if !slices.ContainsFunc(i.Addresses, isRemote) {
		fmt.Fprintln(c.err, "warning: the cluster listens only on loopback, so only nodes on its own machine can join; "+
			"for others, restart its nodes with --gossip :7946 --cluster :7947")
	}
	if c.json {
		return
	}
	machines, gets := "any number of machines", "the cluster's secret, and with it control of the cluster"
	if i.MaxUses > 0 {
		machines = plural(i.MaxUses, "machine")
	}
	if i.Temporary {
		gets = "the code, files and variables of the tasks that it runs"
	}
	fmt.Fprintf(c.err, "Invitation %s is for %s, until %s. Keep it private:\na machine that joins gets %s.\n",
		i.ID, machines, localTime(i.ExpiresAt), gets)
	if limits := invitationLimits(i); limits != "" {
		fmt.Fprintf(c.err, "It runs only tasks of %s.\n", limits)
	}
	fmt.Fprintf(c.err, "Run this on a machine that can connect to %s:\n\n", strings.Join(i.Addresses, " or "))
}

func invitationLimits(i *wire.Invitation) string {
	var limits []string
	if len(i.Users) > 0 {
		limits = append(limits, "user "+strings.Join(i.Users, " or "))
	}
	if len(i.Packs) > 0 {
		limits = append(limits, "pack "+strings.Join(i.Packs, " or "))
	}
	return strings.Join(limits, ", and ")
}

func (c *cli) inviteListCommand() *cobra.Command {
	cmd := c.clientFlags(&cobra.Command{Use: "ls", Short: "List the invitations", Args: exactly()})
	heading := []string{"ID", "KIND", "STATUS", "USES", "EXPIRES", "BY", "ONLY FOR"}
	cmd.RunE = listRun(c, (*client.Client).Invitations, heading, func(i wire.Invitation) []string {
		kind, uses, by := "permanent", strconv.Itoa(i.Uses), i.CreatedBy
		if i.Temporary {
			kind = "temporary"
		}
		if i.MaxUses > 0 {
			uses += " of " + strconv.Itoa(i.MaxUses)
		}
		if i.Pool != "" {
			by = "pool " + i.Pool
		}
		return []string{i.ID, kind, i.Status, uses, localTime(i.ExpiresAt), by, invitationLimits(&i)}
	})
	return cmd
}

func (c *cli) inviteRemoveCommand() *cobra.Command {
	cmd := c.clientFlags(&cobra.Command{
		Use:   "rm ID",
		Short: "Revoke an invitation",
		Long: `Revoke an invitation, by its id or its whole text. Nodes that have joined with it stay;
"pytasks node rm" removes them.`,
		Args: exactly("ID"),
	})
	cmd.RunE = c.withClient(func(ctx context.Context, api *client.Client, args []string) error {
		id := args[0]
		if invite.IsInvitation(id) {
			i, err := invite.Parse(id)
			if err != nil {
				return &usageError{err}
			}
			id = i.ID
		}
		if err := api.RevokeInvitation(ctx, id); err != nil {
			return err
		}
		return c.printEither(map[string]string{"revoked": id}, "revoked %s; nodes that have joined with it stay\n", id)
	})
	return cmd
}
