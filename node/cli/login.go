package cli

import (
	"cmp"
	"context"
	"encoding/base64"
	"encoding/json"
	"encoding/pem"
	"errors"
	"fmt"
	"io"
	"os"
	"regexp"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"pytasks/httpapi/auth"
	"pytasks/node/cli/internal/term"
	"pytasks/node/client"
	"pytasks/node/config"
	"pytasks/node/internal/remembered"
	"pytasks/taskpacks/forms"
)

// announce says which cluster a command uses, unless that is the default address or one that the user has typed.
func (c *cli) announce(api *client.Client) {
	api.OnClearText = c.warn
	if cluster := api.Remembered(); cluster != nil {
		fmt.Fprintf(c.err, "Using the cluster %s.\n", cluster.Name)
	} else if api.UsesDev() {
		name := c.store().CurrentName()
		fmt.Fprintf(c.err, "Using `pytasks dev` at %s while it runs; for the cluster %s, set %s=%[2]s.\n",
			api.Addrs[0], name, remembered.Variable)
	}
}

// pageHint returns where to see a page of the dashboard. A browser does not trust a remembered cluster, and may not
// reach it.
func (c *cli) pageHint(link string) string {
	if _, page, ok := strings.Cut(link, "/#"); ok && c.api != nil && c.api.Remembered() != nil {
		return "`pytasks dashboard " + page + "`"
	}
	return link
}

// withoutRemembered keeps Go tasks, which run in the process of their node, from the clusters of the node's user.
func (p Program) withoutRemembered() Program {
	open := p.Open
	p.Open = func(ctx context.Context, cfg config.Config) (Node, error) {
		if err := os.Setenv(remembered.Variable, remembered.None); err != nil {
			return nil, err
		}
		return open(ctx, cfg)
	}
	return p
}

func (c *cli) store() remembered.Store { return remembered.StoreOf(c.getenv) }

func (c *cli) clusterListCommand() *cobra.Command {
	cmd := &cobra.Command{Use: "ls", Short: "List the clusters that this machine remembers", Args: exactly()}
	c.jsonFlag(cmd)
	cmd.RunE = func(*cobra.Command, []string) error {
		current := cmp.Or(c.getenv(remembered.Variable), c.store().CurrentName())
		table, list := c.table("NAME", "CURRENT", "USER", "NODES"), []any{}
		for _, name := range c.store().Names() {
			cluster, err := c.store().Load(name)
			if err != nil {
				c.warn(err.Error())
				continue
			}
			table.Row(name, map[bool]string{true: "yes"}[name == current], cluster.User, strings.Join(cluster.URLs(), ","))
			list = append(list,
				map[string]any{"name": name, "current": name == current, "user": cluster.User, "nodes": cluster.Nodes})
		}
		c.warnIfOverridden(current)
		if c.json {
			return c.printJSON(map[string]any{"clusters": list})
		}
		return table.Flush()
	}
	return cmd
}

// warnIfOverridden says so if commands without an address do not use a cluster.
func (c *cli) warnIfOverridden(name string) {
	api, err := client.New(client.Options{Getenv: c.getenv})
	switch {
	case err != nil || name == remembered.None || api.Remembered() != nil && api.Remembered().Name == name:
	case api.UsesDev():
		c.warn("while `pytasks dev` runs, commands and programs use its node instead of the cluster " + name)
	case c.getenv("PYTASKS_ADDR") != "":
		c.warn("PYTASKS_ADDR is set, so commands and programs in this shell do not use the cluster " + name)
	default:
		c.warn(remembered.Variable + " is set, so commands and programs in this shell do not use the cluster " + name)
	}
}

func (c *cli) completeClusters(*cobra.Command, []string, string) ([]string, cobra.ShellCompDirective) {
	return c.store().Names(), cobra.ShellCompDirectiveNoFileComp
}

func (c *cli) clusterUseCommand() *cobra.Command {
	return &cobra.Command{
		Use:   "use NAME",
		Short: "Choose the cluster for commands and programs without an address",
		Long: `Choose one of the remembered clusters for commands and programs without an address. With "none", they use
the node at ` + client.DefaultAddr + `. For one shell, set ` + remembered.Variable + ` instead.`,
		Example: `  pytasks cluster use lab
  pytasks cluster use none`,
		Args: exactly("NAME"), ValidArgsFunction: c.completeClusters,
		RunE: func(_ *cobra.Command, args []string) error {
			err := c.store().Use(args[0])
			if err == nil {
				c.warnIfOverridden(args[0])
			}
			return err
		},
	}
}

func (c *cli) clusterForgetCommand() *cobra.Command {
	return &cobra.Command{
		Use:   "forget NAME",
		Short: "Delete a cluster's addresses and key from this machine",
		Long: `Delete a cluster's addresses and key from this machine. The nodes keep running: to stop them, run
"pytasks down" first. Copies of the key stay valid until you revoke it with "pytasks apikey rm".`,
		Example: `  pytasks cluster forget lab`,
		Args:    exactly("NAME"), ValidArgsFunction: c.completeClusters,
		RunE: func(_ *cobra.Command, args []string) error { return c.store().Forget(args[0]) },
	}
}

const (
	loginPrefix = "ptl1_"
	// maxLoginNodes keeps the line short enough to paste. The Python client learns the other nodes from these.
	maxLoginNodes = 5
	maxLoginLine  = 16 << 10 // bytes
)

// loginLine is what `pytasks login` gets, as JSON in base64. It has no options for ssh, which could run commands.
type loginLine struct {
	Name      string      `json:"n"`
	User      string      `json:"u"`
	Code      string      `json:"c"`
	Nodes     [][2]string `json:"h"` // the URL, and the SSH destination without a user
	Authority []byte      `json:"-"` // DER; follows the JSON
}

func (l *loginLine) String() string {
	text, _ := json.Marshal(l) // cannot fail
	return loginPrefix + base64.RawURLEncoding.EncodeToString(slices.Concat(text, []byte("\n"), l.Authority))
}

// parseLoginLine returns the cluster that a line describes, without a key, and the code to get one.
func parseLoginLine(text string) (cluster *remembered.Cluster, code string, err error) {
	_, encoded, ok := strings.Cut(text, loginPrefix)
	if !ok || len(text) > maxLoginLine {
		return nil, "", usagef("that is not a line from `pytasks user invite`, which begins with %s", loginPrefix)
	}
	var line loginLine
	data, err := base64.RawURLEncoding.DecodeString(strings.Join(strings.Fields(encoded), "")) // mail wraps lines
	head, der, _ := strings.Cut(string(data), "\n")
	if err != nil || json.Unmarshal([]byte(head), &line) != nil {
		return nil, "", usagef("the line is incomplete or damaged; copy all of it")
	}
	authority := pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: []byte(der)})
	cluster = &remembered.Cluster{Name: line.Name, User: line.User, Authority: string(authority)}
	for _, n := range line.Nodes {
		cluster.Nodes = append(cluster.Nodes, remembered.Node{URL: n[0], SSH: n[1]})
	}
	if err := cluster.Check(); err != nil {
		return nil, "", usagef("the line is incomplete or damaged (%w); copy all of it", err)
	}
	return cluster, line.Code, nil
}

// withSSHUser replaces the user of an SSH destination. An empty one leaves the choice to ssh.
func withSSHUser(destination, user string) string {
	host, isURL := strings.CutPrefix(destination, "ssh://")
	if host = host[strings.LastIndexByte(host, '@')+1:]; user != "" && host != "" {
		host = user + "@" + host
	}
	if isURL {
		return "ssh://" + host
	}
	return host
}

func (c *cli) userInviteCommand() *cobra.Command {
	scopes, allowed := []string{auth.TasksRead, auth.TasksWrite, auth.PacksWrite}, []string(nil)
	var expires string
	var again bool
	cmd := c.clientFlags(&cobra.Command{
		Use:   "invite NAME",
		Short: "Add a user, and print a line with which they log in",
		Long: `Add a user, and print a command for their machine. It works once, gives that machine an API key of its own,
and makes it remember the cluster. Send it privately: the first person to run it becomes the user.

By default, the user may run their own scripts, and see and cancel all tasks. "pytasks user add --help" explains the
rights. For a second machine, or if the line has expired, use --again; the user's earlier line then stops working.`,
		Example: `  pytasks user invite bob
  pytasks user invite bob --again
  pytasks user invite eve --scopes '' --allow 'physics.*' --expires 7d`,
		Args: exactly("NAME"),
	})
	cmd.Flags().StringSliceVar(&scopes, "scopes", scopes, "scopes of the user, separated by commas")
	cmd.Flags().StringSliceVar(&allowed, "allow", nil, "tasks that the user may run, separated by commas")
	cmd.Flags().StringVar(&expires, "expires", "24h", "how long the line works, at most 30d")
	cmd.Flags().BoolVar(&again, "again", false, "print a new line for a user who exists")
	cmd.RunE = c.withClient(func(ctx context.Context, api *client.Client, args []string) error {
		if again && (cmd.Flags().Changed("scopes") || cmd.Flags().Changed("allow")) {
			return usagef("--again keeps the rights of the user; change them first with `pytasks user allow`")
		}
		if d, err := forms.Duration(expires); err != nil || d <= 0 || d > 30*24*time.Hour {
			return usagef("--expires %.40q: use a length of time up to 30d, such as 24h", expires)
		}
		line, err := c.describeForLogin(ctx, api)
		if err != nil {
			return err
		}
		if line.User = args[0]; !again {
			err := api.PutUser(ctx, client.UserChange{
				Name: line.User, Password: auth.NewPassword(), Scopes: notNil(scopes), AllowedTasks: notNil(allowed),
				Create: true,
			})
			if refused, ok := errors.AsType[*client.APIError](err); ok && refused.Code == "conflict" {
				return fmt.Errorf("the user %s exists; to let a machine log in as that user, add --again", line.User)
			} else if err != nil {
				return err
			}
		}
		invitation, err := api.InviteUser(ctx, line.User, expires)
		if err != nil {
			return err
		}
		line.Code = invitation.Code
		command := "pytasks login " + line.String()
		fmt.Fprintf(c.err, "Send this line to %s. It works once, until %s.\n", line.User, localTime(invitation.ExpiresAt))
		return c.printEither(map[string]string{"command": command, "expires_at": invitation.ExpiresAt}, "%s\n", command)
	})
	return cmd
}

// describeForLogin returns a line with the name, the nodes and the authority of a cluster.
func (c *cli) describeForLogin(ctx context.Context, api *client.Client) (line *loginLine, err error) {
	cluster := api.Remembered()
	if cluster == nil {
		if cluster, err = c.discover(ctx, api); err != nil {
			return nil, err
		}
	}
	block, _ := pem.Decode([]byte(cluster.Authority)) // Check has found it
	line = &loginLine{Name: cluster.Name, Authority: block.Bytes}
	for _, n := range cluster.Nodes[:min(len(cluster.Nodes), maxLoginNodes)] {
		line.Nodes = append(line.Nodes, [2]string{n.URL, withSSHUser(n.SSH, "")})
	}
	return line, nil
}

// discover describes a cluster that this machine does not remember, and checks that a client can use it like that.
func (c *cli) discover(ctx context.Context, api *client.Client) (*remembered.Cluster, error) {
	authority, err := api.AuthorityPEM(ctx)
	if err != nil {
		return nil, err
	}
	view, err := api.Cluster(ctx)
	if err != nil {
		return nil, err
	}
	cluster := &remembered.Cluster{Name: "cluster", Authority: string(authority)}
	for _, n := range view.Nodes {
		if _, addr, ok := strings.Cut(n.HTTP, "://"); ok && !n.Temporary && n.Status == "alive" {
			if len(cluster.Nodes) == 0 && remembered.CheckName(n.Name) == nil {
				cluster.Name = n.Name
			}
			cluster.Nodes = append(cluster.Nodes, remembered.Node{URL: "https://" + addr})
		}
	}
	if err = cluster.Check(); err == nil {
		var pinned *client.Client
		if pinned, err = client.ForCluster(cluster, c.getenv); err == nil {
			defer pinned.Close()
			_, err = pinned.AuthorityPEM(ctx)
		}
	}
	if err != nil {
		return nil, fmt.Errorf("a login needs nodes that clients reach with the cluster's own certificates; behind a "+
			"proxy or with --http-tls-cert, use `pytasks user add` and `pytasks apikey add` (%v)", err)
	}
	return cluster, nil
}

func (c *cli) loginCommand() *cobra.Command {
	var name, sshUser string
	var hosts map[string]string
	cmd := &cobra.Command{
		Use:   "login LINE",
		Short: "Log in to a cluster with a line from a colleague",
		Long: `Log in with a line from "pytasks user invite", or with - to read it from standard input. This machine gets an
API key of its own, and your commands and programs use the cluster from now on.

If only SSH reaches the nodes, you need an account on their machines, and "ssh HOST" must work without a question.`,
		Example: `  pytasks login ptl1_...
  pytasks login ptl1_... --ssh-user bob
  pytasks login ptl1_... --ssh a=bob@a.example.com`,
		Args: exactly("LINE"),
	}
	cmd.Flags().StringVar(&name, "name", "", "name of the cluster on this machine (default: the one in the line)")
	cmd.Flags().StringVar(&sshUser, "ssh-user", "", "your account on the machines (default: as ssh chooses)")
	cmd.Flags().StringToStringVar(&hosts, "ssh", nil, "HOST=DESTINATION: your SSH destination for a host in the line")
	cmd.RunE = func(cmd *cobra.Command, args []string) error {
		if args[0] == "-" {
			text, err := io.ReadAll(io.LimitReader(c.in, maxLoginLine+1))
			if args[0] = string(text); err != nil {
				return err
			}
		}
		cluster, code, err := parseLoginLine(args[0])
		if err != nil {
			return err
		}
		cluster.Name = cmp.Or(name, cluster.Name)
		var known []string
		for i, n := range cluster.Nodes {
			known = append(known, n.SSH)
			cluster.Nodes[i].SSH = cmp.Or(hosts[n.SSH], withSSHUser(n.SSH, sshUser))
		}
		for host := range hosts {
			if !slices.Contains(known, host) {
				return usagef("--ssh: the line has no machine %q, but %q", host, slices.Compact(known))
			}
		}
		if err := cluster.Check(); err != nil {
			return &usageError{err}
		}
		return c.logIn(cmd.Context(), cluster, code)
	}
	return cmd
}

// logIn gets a key for a cluster, and makes it the current one.
func (c *cli) logIn(ctx context.Context, cluster *remembered.Cluster, code string) (err error) {
	store := c.store()
	switch old, loadErr := store.Load(cluster.Name); {
	case errors.Is(loadErr, remembered.ErrUnknown):
		if err := store.Save(cluster); err != nil { // fail before the code is used up
			return err
		}
		defer func() {
			if err != nil {
				_ = store.Forget(cluster.Name)
			}
		}()
	case loadErr != nil:
		return loadErr
	case old.User != cluster.User || old.Up != nil,
		old.Authority != cluster.Authority && old.Nodes[0].URL != cluster.Nodes[0].URL: // another cluster
		return fmt.Errorf("this machine already has a cluster %s, with the user %s; choose another name with --name, "+
			"or run `pytasks cluster forget %[1]s`", old.Name, old.User)
	}
	api, err := client.ForCluster(cluster, c.getenv)
	if err != nil {
		return err
	}
	defer api.Close()
	host, _ := os.Hostname()
	key, err := api.RedeemLogin(ctx, code, cmp.Or(regexp.MustCompile(`\w[\w-]{0,49}`).FindString(host), "laptop"))
	if errors.As(err, new(*remembered.SSHError)) {
		return fmt.Errorf("%w\nThe line still works. To log in with your own SSH account, add --ssh-user or --ssh", err)
	} else if err != nil {
		return err
	}
	cluster.User, cluster.Key = key.User, key.Key
	if err := cmp.Or(store.Save(cluster), store.Use(cluster.Name)); err != nil {
		return err
	}
	c.warnIfOverridden(cluster.Name)
	_, err = fmt.Fprintf(c.out, "Logged in to the cluster %s as %s, with the API key %s.\n",
		cluster.Name, term.Printable(key.User), term.Printable(key.Name))
	return err
}
