package commands

import (
	"context"
	"errors"
	"fmt"
	"runtime"
	"strings"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"pytasks/httpapi/wire"
	"pytasks/node/cli/internal/console"
	"pytasks/node/cli/internal/programs"
	"pytasks/node/cli/internal/term"
	"pytasks/node/client"
	"pytasks/node/internal/local"
	"pytasks/taskpacks/typo"
)

// CLI is a console with the tree of commands.
type CLI struct {
	console.Console
	Version string

	// NodeCommands make the commands that need the code of a node, by their path, such as "pack test". StartLocal
	// starts the nodes of `bench --local`. Both are nil in a program that is only a client.
	NodeCommands map[string]func() *cobra.Command
	StartLocal   func(ctx context.Context, nodes, cpus int) (addrs []string, stop func(), err error)

	environment string // --environment
	browser     string // the program that opens a file or a URL; empty means the system's default
}

// New returns the command line of this process.
func New(version string) *CLI {
	return &CLI{Console: console.New(), Version: version}
}

// errorWithPage is an error about a task, with the address of the task's page on the dashboard.
type errorWithPage struct {
	error
	page string
}

func (e *errorWithPage) Unwrap() error { return e.error }

// Execute runs a command line and returns the exit code of the process.
func (c *CLI) Execute(ctx context.Context, args []string) int {
	c.Out, c.Err = term.Filtered(c.Out), term.Filtered(c.Err) // pipes and files get all bytes unchanged
	defer c.ResetColours()
	root := c.root()
	root.SetArgs(args)
	cmd, err := root.ExecuteContextC(ctx)
	if c.API != nil {
		c.API.Close()
	}
	if err == nil {
		return console.ExitOK
	}
	if exit, ok := errors.AsType[*console.ExitError](err); ok {
		if exit.Err != nil {
			c.printError(cmd, exit.Err)
		}
		return exit.Code
	}
	return c.printError(cmd, err)
}

// printError prints the error of a command, and returns its exit code.
func (c *CLI) printError(cmd *cobra.Command, err error) int {
	fmt.Fprintf(c.Err, "pytasks: %s\n", term.PrintableLines(err.Error())) // the text may come from a task
	var refused *client.APIError
	var task *errorWithPage
	switch {
	case errors.As(err, new(*console.UsageError)):
		fmt.Fprintf(c.Err, "See `%s --help`.\n", cmd.CommandPath())
		return console.ExitUsage
	case errors.As(err, new(*client.UnreachableError)):
		return console.ExitUnreachable
	case errors.As(err, &refused) && refused.Code == wire.CodeTokenMissing:
		fmt.Fprintf(c.Err, "The first user of a cluster is %s. The password is in the file %s in the data directory "+
			"of the first leader.\n", local.FirstUser, local.PasswordFile)
	case errors.As(err, &task) && !c.JSON:
		fmt.Fprintf(c.Err, "See %s\n", c.PageHint(task.page))
	}
	return console.ExitFailed
}

// root returns the root command with all subcommands.
func (c *CLI) root() *cobra.Command {
	root := Group("pytasks", "Run typed functions on a cluster of identical nodes")
	for _, g := range []struct {
		title    string
		commands []*cobra.Command
	}{
		{"Start nodes", []*cobra.Command{
			c.ofNode("dev", "Start a development node, or run a Python program on one"),
			c.upCommand(), c.downCommand(),
			c.ofNode("start", "Start a node"),
			c.ofNode("doctor", "Check whether a node can work on this machine"),
			hidden(c.ofNode("host", "Commands that up runs on a machine")),
		}},
		{"Use a cluster", append(programs.Commands(&c.Console),
			c.dashboardCommand(), c.runCommand(), c.taskCommand(), c.workflowCommand(), c.scheduleCommand(),
			c.eventsCommand(), c.packCommand(), c.envCommand(), c.topCommand(),
		)},
		{"Operate a cluster", []*cobra.Command{
			c.clusterCommand(), c.nodeCommand(), c.inviteCommand(), c.limitCommand(),
			c.snapshotCommand(), c.webhookCommand(),
			c.debugCommand(), c.benchCommand(), c.managerCommand(),
		}},
		{"Access control", []*cobra.Command{
			c.loginCommand(), c.userCommand(), c.tokenCommand(), c.apiKeyCommand(), c.keysCommand(),
			c.secretCommand(),
			c.authorityCommand(), c.auditCommand(),
		}},
		{"Other commands", []*cobra.Command{c.versionCommand()}},
	} {
		root.AddGroup(&cobra.Group{ID: g.title, Title: g.title + ":"})
		for _, cmd := range g.commands {
			cmd.GroupID = g.title
			root.AddCommand(cmd)
		}
	}
	root.SetHelpCommandGroupID("Other commands")
	root.SetCompletionCommandGroupID("Other commands")
	root.Long = `Run Python functions, programs and shell commands on a cluster of identical nodes.
Make the cluster with "pytasks up", and put "pytasks spread" before a program that has a process pool.
You can also call tasks over REST, or with this program.

For coding agents, "pytasks help agents" prints all that they need on one page.

Exit codes:
  0  success
  1  the task failed, the node did not start, or the cluster refused the request
  2  the command line is wrong
  3  no node could be reached`
	root.Example = `  pytasks dev sim.py              try your program on this machine
  pytasks up ann@a ann@b ann@c    make a cluster of three machines
  pytasks spread python sim.py    run the program's process pools on the cluster
  pytasks submit python sim.py    run the whole program there, and walk away
  pytasks runs                    see how far it is`
	showVersion, help := root.Flags().Bool("version", false, "print the version"), root.RunE
	root.RunE = func(cmd *cobra.Command, args []string) error {
		if *showVersion && len(args) == 0 {
			return c.printVersion()
		}
		return help(cmd, args)
	}
	root.SilenceErrors, root.SilenceUsage = true, true
	root.SetFlagErrorFunc(flagError)
	root.SetIn(c.In)
	root.SetOut(c.Out)
	root.SetErr(c.Err)
	console.UseForms(root)
	c.addHelp(root)
	return root
}

// ofNode returns a command that needs the code of a node. Without that code, it says where the command works.
func (c *CLI) ofNode(path, short string) *cobra.Command {
	if c.NodeCommands != nil {
		cmd := c.NodeCommands[path]()
		cmd.Short = short
		return cmd
	}
	err := needsNode(path)
	return &cobra.Command{
		Use: path[strings.IndexByte(path, ' ')+1:], Short: short + " (in WSL)", Long: err.Error() + ".",
		DisableFlagParsing: true, RunE: func(*cobra.Command, []string) error { return err },
	}
}

func needsNode(what string) error {
	return fmt.Errorf("`pytasks %s` needs the code of a node, which does not run on Windows; install pytasks in WSL "+
		"and run it there, or make a cluster of Linux machines with `pytasks up`", what)
}

func hidden(cmd *cobra.Command) *cobra.Command {
	cmd.Hidden = true
	return cmd
}

// Group returns a command that only has subcommands. Called without a subcommand, it prints its help.
func Group(name, short string, commands ...*cobra.Command) *cobra.Command {
	cmd := &cobra.Command{Use: name, Short: short, Args: cobra.ArbitraryArgs}
	cmd.RunE = func(cmd *cobra.Command, args []string) error {
		if len(args) == 0 {
			return cmd.Help()
		}
		return unknownCommand(cmd, args[0])
	}
	cmd.AddCommand(commands...)
	return cmd
}

func unknownCommand(group *cobra.Command, word string) error {
	return console.Usagef("unknown command `%s %s`%s", group.CommandPath(), word, console.SuggestCommand(group, word))
}

// clientFunc does the work of a command that talks to a cluster.
type clientFunc = func(ctx context.Context, api *client.Client, args []string) error

// clientCommand completes a command that talks to a cluster. Unless cmd has Args, it takes exactly the arguments
// that its Use names. complete suggests the first of them, and may be nil.
func (c *CLI) clientCommand(cmd *cobra.Command, complete console.Completion, run clientFunc) *cobra.Command {
	if cmd.Args == nil {
		cmd.Args = console.Exactly(strings.Fields(cmd.Use)[1:]...)
	}
	if complete != nil {
		c.CompleteFirst(cmd, complete)
	}
	cmd.RunE = c.WithClient(run)
	return c.ClientFlags(cmd)
}

// removeCommand returns an rm command that takes one argument, has no flags of its own, and prints nothing.
func (c *CLI) removeCommand(
	arg, short string, remove func(*client.Client, context.Context, string) error, list console.Completion,
) *cobra.Command {
	cmd := &cobra.Command{Use: "rm " + arg, Short: short}
	return c.clientCommand(cmd, list, func(ctx context.Context, api *client.Client, args []string) error {
		return c.printDone(remove(api, ctx, args[0]), "removed", args[0])
	})
}

func (c *CLI) versionCommand() *cobra.Command {
	cmd := &cobra.Command{Use: "version", Short: "Print the version", Args: console.Exactly()}
	c.JSONFlag(cmd)
	cmd.RunE = func(*cobra.Command, []string) error { return c.printVersion() }
	return cmd
}

func (c *CLI) printVersion() error {
	platform := runtime.GOOS + "/" + runtime.GOARCH
	return c.PrintEither(map[string]string{"version": c.Version, "go": runtime.Version(), "platform": platform},
		"pytasks %s %s %s\n", c.Version, runtime.Version(), platform)
}

// flagError turns an error about flags into a usage error. For an unknown flag, it suggests a
// similar one.
func flagError(cmd *cobra.Command, err error) error {
	unknown, ok := errors.AsType[*pflag.NotExistError](err)
	if !ok {
		return &console.UsageError{Err: err}
	}
	if cmd.HasSubCommands() && cmd.Flags().NArg() > 0 {
		return unknownCommand(cmd, cmd.Flags().Arg(0)) // a group has none of the flags of its commands
	}
	word := unknown.GetSpecifiedName()
	meant := flagSynonyms[word]
	if cmd.Flags().Lookup(meant) == nil {
		var names []string
		cmd.Flags().VisitAll(func(f *pflag.Flag) { names = append(names, f.Name) })
		meant = typo.Closest(word, names)
	}
	if meant == "" {
		return &console.UsageError{Err: err}
	}
	return console.Usagef("%w; did you mean \"--%s\"?", err, meant)
}

// flagSynonyms maps the names of options in Celery and in our API to our flags.
var flagSynonyms = map[string]string{
	"countdown": "delay", "time-limit": "timeout",
	"retries": "max-attempts", "retry": "max-attempts", "max-retries": "max-attempts",
	"tags": "tag", "label": "where", "labels": "where", "task-id": "id",
}
