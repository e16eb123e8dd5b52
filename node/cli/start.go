package cli

import (
	"cmp"
	"fmt"
	"os"
	"os/signal"
	"reflect"
	"syscall"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"pytasks/node/cli/internal/commands"
	"pytasks/node/cli/internal/console"
	"pytasks/node/config"
	"pytasks/node/internal/invite"
)

// loadNodeConfig completes and validates cfg, whose fields are bound to flags. file can be empty.
func (c *cli) loadNodeConfig(flags *pflag.FlagSet, cfg *config.Config, file string) error {
	if err := config.Load(flags, c.Getenv, file); err != nil {
		return err
	}
	if err := cfg.LoadCredentials(c.Getenv); err != nil {
		return err
	}
	return completeConfig(cfg, flags, c.Getenv)
}

// completeConfig sets the options that depend on others, and validates cfg.
func completeConfig(cfg *config.Config, flags *pflag.FlagSet, getenv func(string) string) error {
	if err := invite.Configure(cfg, flags); err != nil {
		return err
	}
	cfg.Packs = commands.ReferencePacks(cfg.Packs, getenv(commands.ReferencePacksEnv))
	return cfg.Validate()
}

func (c *cli) startCommand() *cobra.Command {
	cfg := config.Default()
	var file string
	var show bool
	cmd := &cobra.Command{
		Use: "start", SuggestFor: []string{"join"},
		Long: `Start a node. Without --join, a new node starts its own cluster, which other nodes
can join. The easiest way to join is the command that "pytasks invite" prints.

To stop the node gracefully, press Ctrl-C or send SIGTERM. Do it twice to stop immediately.

You can also set each option with the environment variable in brackets, or in a YAML file (--config,
with lines like "cpus: 4"). Flags override variables, and variables override the file.

On SIGHUP, the node reloads its certificates, and the log level from the file. Other changes to the
file take effect after a restart.`,
		Example: `  pytasks start
  pytasks start --join INVITATION
  pytasks start --name b --join 127.0.0.1:7946 --http 127.0.0.1:8081 \
      --gossip 127.0.0.1:7956 --cluster 127.0.0.1:7957 \
      --data-dir /var/lib/pytasks-b
  pytasks start --temporary --join 127.0.0.1:7946 --idle-exit 5m`,
		Args: console.Exactly(),
	}
	config.Bind(cmd.Flags(), &cfg)
	cmd.Flags().StringVar(&file, "config", "", "YAML file with any of these options [$PYTASKS_CONFIG]")
	cmd.Flags().BoolVar(&show, "print-config", false, "print the configuration as YAML without secrets, and exit")
	cmd.Flags().SortFlags = false
	cmd.RunE = func(cmd *cobra.Command, _ []string) error {
		file = cmp.Or(file, c.Getenv("PYTASKS_CONFIG"))
		if err := c.loadNodeConfig(cmd.Flags(), &cfg, file); err != nil {
			return err
		}
		if show {
			if cfg.Invitation != nil {
				fmt.Fprintf(c.Out, "# invitation %s: ***\n", cfg.Invitation.ID)
			}
			return config.Write(c.Out, &cfg)
		}
		n, err := c.Open(cmd.Context(), cfg)
		if err != nil {
			return err
		}
		reload := make(chan os.Signal, 1)
		signal.Notify(reload, syscall.SIGHUP)
		go c.reload(reload, n, cmd.Flags(), cfg, file) // runs until the process exits
		return n.Run(cmd.Context())
	}
	return cmd
}

// reload handles SIGHUP: it makes the node reload its certificates, and applies the log level from
// the configuration file. running is the configuration that the node was started with. file can be
// empty.
func (c *cli) reload(signals <-chan os.Signal, n Node, flags *pflag.FlagSet, running config.Config, file string) {
	for range signals {
		n.Reload()
		if file == "" {
			continue
		}
		next, err := rereadConfig(flags, c.Getenv, running, file)
		if err != nil {
			n.Log().Error("could not reload the configuration; keeping the old one", "err", err)
			continue
		}
		if by := c.logLevelOverride(flags, file, running.LogLevel); by != "" {
			n.Log().Warn("the log level in the configuration file is overridden", "by", by, "level", running.LogLevel)
		}
		for _, name := range changedOptions(&running, next) {
			if name == "log-level" {
				n.SetLogLevel(next.LogLevel)
				running.LogLevel = next.LogLevel
				continue
			}
			n.Log().Warn("a changed option takes effect after a restart", "option", name)
		}
	}
}

// rereadConfig returns the configuration that the node would have after a restart, but with the
// secrets of the running node: those change only in a rotation.
func rereadConfig(
	flags *pflag.FlagSet, getenv func(string) string, running config.Config, file string,
) (*config.Config, error) {
	next := config.Default()
	nextFlags := pflag.NewFlagSet("start", pflag.ContinueOnError)
	config.Bind(nextFlags, &next)
	current := config.Options(&running)
	for i, o := range config.Options(&next) {
		if flags.Changed(o.Name) { // the command line overrides the file
			reflect.ValueOf(o.Field).Elem().Set(reflect.ValueOf(current[i].Field).Elem())
			nextFlags.Lookup(o.Name).Changed = true
		}
	}
	if err := config.Load(nextFlags, getenv, file); err != nil {
		return nil, err
	}
	next.Credentials = running.Credentials
	if running.Invitation != nil {
		next.Join, next.Temporary = running.Join, running.Temporary
		next.Invitation = new(*running.Invitation) // Configure writes to it
	}
	return &next, completeConfig(&next, nextFlags, getenv)
}

// changedOptions returns the names of options that differ, in the order of the help text.
func changedOptions(old, next *config.Config) (names []string) {
	changed := config.Options(next)
	for i, o := range config.Options(old) {
		if !reflect.DeepEqual(o.Field, changed[i].Field) { // follows the pointers
			names = append(names, o.Name)
		}
	}
	return names
}

// logLevelOverride returns the flag or the variable that overrides the log level in the file, or ""
// if the file has the current level or none.
func (c *cli) logLevelOverride(flags *pflag.FlagSet, file, level string) string {
	values, err := config.ReadConfigFile(file)
	inFile := values["log-level"]
	if err != nil || len(inFile) == 0 || cmp.Or(inFile[len(inFile)-1], level) == level {
		return ""
	}
	switch {
	case flags.Changed("log-level"):
		return "--log-level"
	case c.Getenv("PYTASKS_LOG_LEVEL") != "":
		return "PYTASKS_LOG_LEVEL"
	}
	return ""
}
