package commands

import (
	"cmp"
	"context"
	"crypto/rand"
	"encoding/base64"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"strings"

	"github.com/spf13/cobra"

	"pytasks/httpapi/wire"
	"pytasks/node/cli/internal/console"
	"pytasks/node/client"
	"pytasks/node/internal/remembered"
)

func (c *CLI) clusterListCommand() *cobra.Command {
	cmd := &cobra.Command{Use: "ls", Short: "List the clusters that this machine remembers", Args: console.Exactly()}
	cmd.RunE = func(*cobra.Command, []string) error {
		current := map[string]string{cmp.Or(c.Getenv(remembered.Variable), c.Store().CurrentName()): "yes"}
		table := c.Table("NAME", "CURRENT", "USER", "NODES")
		for _, name := range c.Store().Names() {
			if cluster, err := c.Store().Load(name); err != nil {
				c.Warn(err.Error())
			} else {
				table.Row(name, current[name], cluster.User, strings.Join(cluster.URLs(), ","))
			}
		}
		return table.Flush()
	}
	return cmd
}

func (c *CLI) clusterUseCommand() *cobra.Command {
	return &cobra.Command{
		Use: "use NAME", Short: "Choose the current cluster, or none", Args: console.Exactly("NAME"),
		Example: `  pytasks cluster use lab`,
		RunE:    func(_ *cobra.Command, args []string) error { return c.Store().Use(args[0]) },
	}
}

func (c *CLI) clusterForgetCommand() *cobra.Command {
	return &cobra.Command{
		Use: "forget NAME", Short: "Delete a cluster's addresses and key from this machine", Args: console.Exactly("NAME"),
		Example: `  pytasks cluster forget lab`,
		RunE:    func(_ *cobra.Command, args []string) error { return c.Store().Forget(args[0]) },
	}
}

const (
	loginPrefix   = "ptl1_"
	maxLoginNodes = 5                 // keeps the line short enough to paste
	invitationKey = "open-invitation" // the name of the API key in a line
)

// forOtherUser returns the parts of a cluster that a line may pass on, with another SSH account. An empty one leaves the
// choice to ssh. Options for ssh are left out, because they can run commands.
func forOtherUser(c *remembered.Cluster, sshUser string) *remembered.Cluster {
	shared := &remembered.Cluster{Name: c.Name, Authority: c.Authority}
	for _, n := range c.Nodes[:min(len(c.Nodes), maxLoginNodes)] {
		host, isURL := strings.CutPrefix(n.SSH, "ssh://")
		if n.SSH = host[strings.LastIndexByte(host, '@')+1:]; sshUser != "" && host != "" {
			n.SSH = sshUser + "@" + n.SSH
		}
		if isURL {
			n.SSH = "ssh://" + n.SSH
		}
		shared.Nodes = append(shared.Nodes, n)
	}
	return shared
}

func (c *CLI) userInviteCommand() *cobra.Command {
	cmd := &cobra.Command{
		Use:   "invite NAME",
		Short: "Add a user, and print a line with which they log in",
		Long: `Add a user to the current cluster, and print a command for their machine. It works once, within a day. Send it
privately: the first person to run it becomes the user.

The user may run any task and their own scripts, and see all tasks. For other rights, run "pytasks user add" first, and
use --again. That also helps with a second machine; the user's earlier line then stops working.`,
		Example: `  pytasks user invite bob
  pytasks user invite bob --again`,
	}
	again := cmd.Flags().Bool("again", false, "print a line for a user who exists")
	return c.clientCommand(cmd, nil, func(ctx context.Context, api *client.Client, args []string) (err error) {
		if api.Remembered() == nil {
			return console.Usagef("this needs a cluster from `pytasks up`; for others, use `pytasks user add` and `pytasks apikey add`")
		}
		line, user := forOtherUser(api.Remembered(), ""), args[0]
		if *again {
			err = api.RevokeAPIKey(ctx, user, invitationKey)
		} else {
			err = api.PutUser(ctx, client.UserChange{ // tasks:write would let the user cancel the work of others
				Name: user, Password: rand.Text(), Create: true,
				Scopes: &[]string{wire.ScopeTasksRead, wire.ScopePacksWrite}, AllowedTasks: &[]string{"*"},
			})
		}
		if refused, ok := errors.AsType[*client.APIError](err); ok && refused.Code == "conflict" {
			return fmt.Errorf("the user %s exists; to let a machine log in as that user, add --again", user)
		} else if err != nil && !console.IsNotFound(err) {
			return err
		}
		key, _, err := api.AddAPIKey(ctx,
			wire.NewAPIKey{Name: invitationKey, User: user, Invitation: true, Expires: []byte(`"24h"`)})
		if err != nil {
			return err
		}
		line.User, line.Key = user, key.Key
		text, _ := json.Marshal(line) // cannot fail
		command := "pytasks login " + loginPrefix + base64.RawURLEncoding.EncodeToString(text)
		fmt.Fprintf(c.Err, "Send this line to %s. It works once, until %s.\n", user, localTime(key.ExpiresAt))
		return c.PrintEither(map[string]string{"command": command}, "%s\n", command)
	})
}

func (c *CLI) loginCommand() *cobra.Command {
	cmd := &cobra.Command{
		Use:   "login LINE",
		Short: "Log in to a cluster with a line from a colleague",
		Long: `Log in with a line from "pytasks user invite". This machine gets an API key of its own, and your commands and
programs use the cluster from now on. If only SSH reaches the nodes, you need an account on one of their machines.`,
		Example: `  pytasks login ptl1_... --ssh-user bob`,
		Args:    console.Exactly("LINE"),
	}
	name := cmd.Flags().String("name", "", "name of the cluster on this machine (default: the one in the line)")
	sshUser := cmd.Flags().String("ssh-user", "", "your account on the machines (default: as ssh chooses)")
	cmd.RunE = func(cmd *cobra.Command, args []string) error {
		var line remembered.Cluster
		text, err := base64.RawURLEncoding.DecodeString(strings.TrimPrefix(args[0], loginPrefix))
		if strings.HasPrefix(args[0], "pti1_") {
			return console.Usagef("this is an invitation for a machine; pass it to `pytasks start --join`")
		} else if err != nil || json.Unmarshal(text, &line) != nil {
			return console.Usagef("the line is incomplete or damaged; copy all that `pytasks user invite` has printed")
		}
		cluster := forOtherUser(&line, *sshUser)
		cluster.Name, cluster.User = cmp.Or(*name, line.Name), line.User
		if err := cluster.Check(); err != nil {
			return &console.UsageError{Err: err}
		}
		return c.logIn(cmd.Context(), cluster, line.Key)
	}
	return cmd
}

// logIn gets a key for a cluster, and makes it the current one.
func (c *CLI) logIn(ctx context.Context, cluster *remembered.Cluster, invitation string) error {
	store := c.Store()
	switch old, err := store.Load(cluster.Name); {
	case errors.Is(err, remembered.ErrUnknown):
	case err != nil:
		return err
	case old.User != cluster.User || old.Up != nil || old.Nodes[0].URL != cluster.Nodes[0].URL: // its key would be lost
		return fmt.Errorf("this machine already has a cluster %s, with the user %s; choose another name with --name, "+
			"or run `pytasks cluster forget %[1]s`", old.Name, old.User)
	}
	api, err := client.ForCluster(cluster, c.Getenv)
	if err != nil {
		return err
	}
	defer api.Close()
	host, _ := os.Hostname()
	name := regexp.MustCompile(`^[\w-]{0,50}`).FindString(host) + "_" + strings.ToLower(rand.Text()[:4])
	key, err := api.RedeemAPIKey(ctx, invitation, name)
	if errors.As(err, new(*client.UnreachableError)) {
		return fmt.Errorf("%w\nThe line still works. To log in with your own SSH account, add --ssh-user", err)
	} else if err != nil {
		return err
	}
	cluster.Key = key.Key
	if err := store.Save(cluster); err != nil {
		return err
	}
	fmt.Fprintf(c.Out, "Logged in to the cluster %s as %s, with the API key %s.\n", cluster.Name, cluster.User, name)
	return store.Use(cluster.Name)
}

// ClusterEnv returns the variables with which a program reaches the same cluster as this command, so that the tasks
// which it submits go there. Programs find a remembered cluster by themselves.
func (c *CLI) ClusterEnv(ctx context.Context, api *client.Client) []string {
	if api.Remembered() != nil {
		return nil
	}
	addrs := c.Addrs() // unlike api.Addrs, they include the logins for proxies
	if len(addrs) == 0 {
		addrs = api.Addrs
	}
	env := []string{"PYTASKS_ADDR=" + strings.Join(addrs, ","), "PYTASKS_TOKEN=" + api.TokenFor(ctx, api.Addrs[0])}
	if ca := cmp.Or(c.CA, c.Getenv("PYTASKS_CA")); ca != "" {
		if absolute, err := filepath.Abs(ca); err == nil {
			ca = absolute
		}
		env = append(env, "PYTASKS_CA="+ca)
	}
	return env
}
