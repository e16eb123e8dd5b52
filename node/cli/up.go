package cli

import (
	"cmp"
	"fmt"
	"os"
	"slices"
	"strings"
	"sync"

	"github.com/spf13/cobra"

	"pytasks/node/cli/internal/term"
	"pytasks/node/client"
	"pytasks/node/internal/remembered"
	"pytasks/node/internal/up"
)

const maxUpHosts = 100

// upFlags adds the flags that up and down share. The function completes cfg from them and from the arguments.
func (c *cli) upFlags(cmd *cobra.Command, cfg *up.Config) func(hosts []string) error {
	var options []string
	flags := cmd.Flags()
	flags.StringVar(&cfg.Name, "name", "",
		"name of the cluster [$"+remembered.Variable+`] (default: the current one, or "default")`)
	flags.StringVar(&cfg.Dir, "dir", "", "folder on the machines for the program and the data (default ~/.pytasks)")
	flags.StringArrayVarP(&options, "ssh-option", "o", nil, "option of ssh, such as ProxyJump=HOST; repeatable")
	return func(hosts []string) error {
		if len(hosts) > maxUpHosts {
			return usagef("name at most %d machines; further ones can join with `pytasks invite`", maxUpHosts)
		}
		for _, host := range hosts {
			if err := remembered.CheckSSH(host); err != nil {
				return &usageError{err}
			}
		}
		for _, option := range options {
			cfg.SSHOptions = append(cfg.SSHOptions, "-o", option)
		}
		if name := c.getenv(remembered.Variable); name != remembered.None {
			cfg.Name = cmp.Or(cfg.Name, name)
		}
		if tty, err := os.Open("/dev/tty"); err == nil {
			cfg.Terminal = c.err
			tty.Close()
		}
		var mu sync.Mutex
		cfg.Say = func(line string) {
			mu.Lock()
			defer mu.Unlock()
			fmt.Fprintln(c.err, term.Printable(line))
		}
		cfg.Hosts, cfg.Dir = hosts, strings.TrimPrefix(cfg.Dir, "~/")
		cfg.Version, cfg.Store = c.Version, remembered.StoreOf(c.getenv)
		return nil
	}
}

func (c *cli) upCommand() *cobra.Command {
	var cfg up.Config
	var ports []int
	cmd := &cobra.Command{
		Use:   "up [USER@HOST...]",
		Short: "Make a cluster of machines that you can reach with ssh",
		Long: `Make a cluster of machines that you can reach with ssh. This checks the machines, copies the program,
starts a node on each, and waits until they are healthy. It needs no root and no internet there. Your commands
and programs then use this cluster.

Run it again to add machines, to start nodes that have stopped, or to upgrade one node at a time. It remembers
the machines, the folder, the shared paths and the options of ssh.`,
		Example: `  pytasks up ann@a ann@b ann@c
  pytasks up ann@d            add a machine
  pytasks up --shared /data   let tasks read and write /data on all machines
  pytasks up                  repair, or upgrade to this program`,
	}
	complete := c.upFlags(cmd, &cfg)
	cmd.Flags().StringArrayVar(&cfg.Binaries, "binary", nil, "program to install instead of this one; one for each platform")
	cmd.Flags().StringArrayVar(&cfg.Share, "shared", nil, "path on the machines that all tasks may read and write; repeatable")
	cmd.Flags().StringArrayVar(&cfg.Unshare, "unshare", nil, "path of an earlier --shared to close again; repeatable")
	cmd.Flags().IntSliceVar(&ports, "ports", nil, "ports of new nodes: API, gossip and cluster (default 8080,7946,7947)")
	cmd.RunE = func(cmd *cobra.Command, args []string) error {
		if err := complete(args); err != nil {
			return err
		}
		distinct := slices.Compact(slices.Sorted(slices.Values(ports)))
		copy(cfg.Ports[:], ports)
		if ports != nil && (len(ports) != 3 || len(distinct) != 3 || distinct[0] < 1 || distinct[2] > 65535) {
			return usagef("--ports needs three different ports, such as 9080,9946,9947")
		}
		for _, path := range cfg.Share {
			if err := up.CheckShared(path); err != nil {
				return usagef("--shared %q: %v", path, err)
			}
		}
		name, view, err := up.Up(cmd.Context(), cfg)
		if err != nil {
			return err
		}
		lines := []string{fmt.Sprintf("Cluster %q is up. Your commands and programs now use it.", name)}
		for _, p := range view.Health.Problems {
			lines = append(lines, p.String())
		}
		if c.getenv("PYTASKS_ADDR") != "" {
			c.warn("PYTASKS_ADDR is set; unset it to use this cluster")
		} else if _, dev, _ := remembered.Choose(c.getenv, client.LocalTokenDir(c.getenv)); dev != "" {
			c.warn("commands and programs use `pytasks dev` until you stop it")
		}
		_, err = fmt.Fprintln(c.out, term.PrintableLines(strings.Join(append(lines, view.Health.Notes...), "\n")))
		return err
	}
	return cmd
}

func (c *cli) downCommand() *cobra.Command {
	var cfg up.Config
	cmd := &cobra.Command{
		Use:   "down [USER@HOST...]",
		Short: "Stop a cluster that up has made",
		Long: `Stop all nodes of a cluster that "pytasks up" has made. They no longer start at boot. Their data stays,
and "pytasks up" starts them again.

If you name some of the machines, only those stop, and "pytasks up" leaves them out from then on. That also works for a
machine that is gone. Then remove their nodes from the cluster with "pytasks node rm".`,
		Example: `  pytasks down
  pytasks down ann@c
  pytasks down --delete-data`,
	}
	complete := c.upFlags(cmd, &cfg)
	cmd.Flags().BoolVar(&cfg.DeleteData, "delete-data", false, "also delete the program and all data on these machines")
	cmd.RunE = func(cmd *cobra.Command, args []string) error {
		if err := complete(args); err != nil {
			return err
		}
		return up.Down(cmd.Context(), cfg)
	}
	return cmd
}

// hostCommand has what up runs on the machines.
func (c *cli) hostCommand() *cobra.Command {
	cmd := group("host", "Commands that up runs on a machine", &cobra.Command{
		Use: "agent DIR", Short: "Answer the requests of up on standard input", Args: exactly("DIR"), Hidden: true,
		RunE: func(cmd *cobra.Command, args []string) error {
			return up.Serve(cmd.Context(), args[0], c.Version, c.in, c.out)
		},
	}, &cobra.Command{
		Use: "run DIR", Short: "Keep the node in a folder running", Args: exactly("DIR"), Hidden: true,
		RunE: func(cmd *cobra.Command, args []string) error { return up.Supervise(cmd.Context(), args[0]) },
	})
	cmd.Hidden = true
	return cmd
}
