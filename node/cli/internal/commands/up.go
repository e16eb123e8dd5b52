package commands

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"reflect"
	"regexp"
	"runtime"
	"slices"
	"strings"
	"sync"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"pytasks/node/cli/internal/cmdline"
	"pytasks/node/cli/internal/console"
	"pytasks/node/cli/internal/term"
	"pytasks/node/client"
	"pytasks/node/internal/options"
	"pytasks/node/internal/remembered"
	"pytasks/node/internal/up"
	"pytasks/node/internal/up/plan"
	"pytasks/node/internal/up/protocol"
)

const maxUpHosts = 100

var plainWord = regexp.MustCompile(`^[\w@=,.:/-]+$`)

// upFlags adds the flags that up and down share. The function completes cfg from them and from the arguments.
func (c *CLI) upFlags(cmd *cobra.Command, cfg *up.Config) func(hosts []string) error {
	var sshOptions []string
	flags := cmd.Flags()
	flags.StringVar(&cfg.Name, "name", "",
		"name of the cluster [$"+remembered.Variable+`] (default: the current one, or "default")`)
	flags.StringVar(&cfg.Dir, "dir", "", "folder on the machines for the program and the data (default ~/.pytasks)")
	flags.StringArrayVarP(&sshOptions, "ssh-option", "o", nil, "option of ssh, such as ProxyJump=HOST; repeatable")
	return func(hosts []string) error {
		if len(hosts) > maxUpHosts {
			return console.Usagef("name at most %d machines; further ones can join with `pytasks invite`", maxUpHosts)
		}
		for _, host := range hosts {
			if err := remembered.CheckSSH(host); err != nil {
				return &console.UsageError{Err: err}
			}
		}
		for _, option := range sshOptions {
			cfg.SSHOptions = append(cfg.SSHOptions, "-o", option)
		}
		if name := c.Getenv(remembered.Variable); name != remembered.None {
			cfg.Name = cmp.Or(cfg.Name, name)
		}
		if tty, err := os.Open(terminalDevice); err == nil {
			cfg.Terminal = c.Err
			tty.Close()
		}
		var mu sync.Mutex
		cfg.Say = func(line string) {
			mu.Lock()
			defer mu.Unlock()
			fmt.Fprintln(c.Err, term.Printable(line))
		}
		cfg.Hosts, cfg.Dir = hosts, strings.TrimPrefix(cfg.Dir, "~/")
		cfg.Version, cfg.Store, cfg.Getenv = c.Version, remembered.StoreOf(c.Getenv), c.Getenv
		return nil
	}
}

func (c *CLI) upCommand() *cobra.Command {
	var cfg up.Config
	var ports []int
	cmd := &cobra.Command{
		Use:   "up [USER@HOST...]",
		Short: "Make a cluster of machines that you can reach with ssh",
		Long: `Make a cluster of machines that you can reach with ssh. This checks the machines, copies the program,
starts a node on each, and waits until they are healthy. It needs no root and no internet there. Your commands
and programs then use this cluster.

Run it again to repair whatever has changed, to add machines, to change options, or to upgrade one node at a
time. It asks before a step that can lose data. It remembers the machines and their options. --cpus, --memory,
--set, --ports and --dir are for the machines that you name, or for all if you name none.`,
		Example: `  pytasks up ann@a ann@b ann@c
  pytasks up                  repair, or upgrade to this program
  pytasks up ann@d            add a machine
  pytasks up --cpus 8         use at most 8 CPUs of each machine
  pytasks up ann@c --set label=gpu=yes
  pytasks up --shared /data   let tasks read and write /data on all machines`,
	}
	complete := c.upFlags(cmd, &cfg)
	cmd.Flags().StringArrayVar(&cfg.Binaries, "binary", nil, "program to install instead of this one; one for each platform")
	cmd.Flags().StringArrayVar(&cfg.Share, "shared", nil, "path on the machines that all tasks may read and write; repeatable")
	cmd.Flags().StringArrayVar(&cfg.Unshare, "unshare", nil, "path of an earlier --shared to close again; repeatable")
	cmd.Flags().String("cpus", "", "most CPUs that tasks use on a machine (default: all that other people leave)")
	cmd.Flags().String("memory", "", "most memory that tasks use on a machine, such as 16GiB (default: 90%)")
	set := cmd.Flags().StringArray("set", nil, "any option of pytasks start, as NAME=VALUE; NAME= removes it; repeatable")
	yes := cmd.Flags().BoolP("yes", "y", false, "agree to all questions, also to steps that can lose data")
	cmd.Flags().IntSliceVar(&ports, "ports", nil, "ports of the nodes: API, gossip and cluster (default 8080,7946,7947)")
	cmd.RunE = func(cmd *cobra.Command, args []string) error {
		if err := complete(args); err != nil {
			return err
		}
		distinct := slices.Compact(slices.Sorted(slices.Values(ports)))
		copy(cfg.Ports[:], ports)
		if ports != nil && (len(ports) != 3 || len(distinct) != 3 || distinct[0] < 1 || distinct[2] > 65535) {
			return console.Usagef("--ports needs three different ports, such as 9080,9946,9947")
		}
		for _, path := range cfg.Share {
			if err := protocol.CheckShared(path); err != nil {
				return console.Usagef("--shared %q: %v", path, err)
			}
		}
		for _, name := range []string{"cpus", "memory"} {
			if f := cmd.Flags().Lookup(name); f.Changed {
				*set = append(*set, name+"="+f.Value.String())
			}
		}
		var err error
		if cfg.Options, err = options.ParseSet(*set); err != nil {
			return &console.UsageError{Err: err}
		}
		cfg.Ask = func(question string) error { return c.askForUp(cmd.Context(), term.Printable(question), *yes) }
		lines, err := up.Up(cmd.Context(), cfg)
		if refusal, ok := errors.AsType[*plan.Refusal](err); ok {
			err = fmt.Errorf("%w\n%s", err, adviseUp(cmd.Flags(), args, refusal.Fix))
		}
		if lines == nil {
			return err
		}
		if c.Getenv("PYTASKS_ADDR") != "" {
			c.Warn("PYTASKS_ADDR is set; unset it to use this cluster")
		} else if _, dev, _ := remembered.Choose(c.Getenv, client.LocalTokenDir(c.Getenv)); dev != "" {
			c.Warn("commands and programs use `pytasks dev` until you stop it")
		}
		_, unwritten := fmt.Fprintln(c.Out, term.PrintableLines(strings.Join(lines, "\n")))
		return cmp.Or(err, unwritten)
	}
	return cmd
}

func (c *CLI) askForUp(ctx context.Context, question string, yes bool) error {
	if yes {
		fmt.Fprintln(c.Err, question, "Yes (--yes).")
		return nil
	}
	if term.Of(c.In) == nil {
		return up.ErrNoTerminal
	}
	err := c.Ask(ctx, question)
	if err == nil || errors.Is(err, context.Cause(ctx)) {
		return err
	}
	return errors.New("stopped before that step; run the command again when you have removed its cause, or want to agree")
}

// adviseUp returns a line that ends with the user's command, changed so that it works.
func adviseUp(flags *pflag.FlagSet, hosts []string, fix plan.Fix) string {
	again := slices.Concat([]string{"pytasks", "up"}, slices.DeleteFunc(slices.Clone(hosts), func(h string) bool {
		return slices.Contains(fix.Without, h)
	}), fix.With)
	down := append([]string{"pytasks", "down"}, fix.Forget...)
	hasLostHosts := len(hosts) > 0 && len(again) == 2 // the flags for them must not go to all others
	if fix.Yes {
		again = append(again, "--yes")
	}
	if fix.Ports != (protocol.Ports{}) {
		again = append(again, "--ports", fix.Ports.String())
	}
	flags.Visit(func(f *pflag.Flag) {
		values := []string{f.Value.String()}
		if list, ok := f.Value.(pflag.SliceValue); ok {
			values = list.GetSlice()
		}
		switch {
		case f.Name == "yes": // after another change, the questions may be others
			return
		case f.Name == "dir" && fix.NoDir, f.Name == "ports" && fix.Ports != protocol.Ports{},
			hasLostHosts && slices.Contains([]string{"cpus", "memory", "set", "ports", "dir"}, f.Name):
			return
		case f.Name == "ports":
			values = []string{strings.Join(values, ",")}
		}
		for _, value := range values {
			if again = append(again, "--"+f.Name+"="+value); f.Name == "name" || f.Name == "ssh-option" {
				down = append(down, "--"+f.Name+"="+value)
			}
		}
	})
	line := func(words []string) string {
		for i := range words {
			switch {
			case plainWord.MatchString(words[i]):
			case runtime.GOOS == "windows": // cmd.exe has no single quotes
				words[i] = `"` + words[i] + `"`
			default:
				words[i] = cmdline.Quote(words[i])
			}
		}
		return strings.Join(words, " ")
	}
	command := line(again)
	if fix.Down || fix.Forget != nil {
		command = line(down) + thenCommand + command
	}
	switch {
	case fix.Yes:
		return "There is no terminal to ask on. To agree, run: " + command
	case fix.Without != nil:
		return "Try again when that is solved. To go on without " + strings.Join(fix.Without, ", ") + ", run: " + command
	case reflect.ValueOf(fix).IsZero():
		return "When that is solved, run: " + command
	}
	return "Instead, run: " + command
}

func (c *CLI) downCommand() *cobra.Command {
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
