package commands

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"runtime"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"pytasks/httpapi/wire"
	"pytasks/node/cli/internal/term"
	"pytasks/node/client"
	"pytasks/node/internal/local"
	"pytasks/node/internal/options"
	"pytasks/taskpacks/textfile"
	"pytasks/taskpacks/typo"
)

// The exit codes of the command line.
const (
	ExitOK          = 0
	ExitFailed      = 1 // the task failed, the node did not start, or the cluster refused the request
	ExitUsage       = 2 // the command line is wrong
	ExitUnreachable = 3 // no node could be reached
)

// CLI is one run of the command line.
type CLI struct {
	In      io.Reader
	Out     io.Writer
	Err     io.Writer
	Getenv  func(string) string
	Version string
	JSON    bool // --json

	// NodeCommands make the commands that need the code of a node, by their path, such as "pack test". StartLocal
	// starts the nodes of `bench --local`. Both are nil in a program that is only a client.
	NodeCommands map[string]func() *cobra.Command
	StartLocal   func(ctx context.Context, nodes, cpus int) (addrs []string, stop func(), err error)

	addr  string // --addr
	token string // --token
	ca    string // --ca

	environment string // --environment

	refresh time.Duration  // how often live output is updated; 0 means watchInterval
	api     *client.Client // set by the first call of client
	browser string         // the program that opens a file or a URL; empty means the system's default
}

// New returns the command line of this process.
func New(version string) *CLI {
	return &CLI{In: os.Stdin, Out: os.Stdout, Err: os.Stderr, Getenv: getenv, Version: version}
}

// errorWithPage is an error about a task, with the address of the task's page on the dashboard.
type errorWithPage struct {
	error
	page string
}

func (e *errorWithPage) Unwrap() error { return e.error }

// UsageError is an error in the command line itself. The exit code is ExitUsage.
type UsageError struct{ Err error }

func (e *UsageError) Error() string { return e.Err.Error() }
func (e *UsageError) Unwrap() error { return e.Err }

// ExitError sets the exit code. If Err is nil, nothing is printed.
type ExitError struct {
	Code int
	Err  error
}

func (e *ExitError) Error() string { return fmt.Sprintf("exit code %d: %v", e.Code, e.Err) }

// Usagef returns a UsageError.
func Usagef(format string, args ...any) error {
	return &UsageError{fmt.Errorf(format, args...)}
}

// Execute runs a command line and returns the exit code of the process.
func (c *CLI) Execute(ctx context.Context, args []string) int {
	c.Out, c.Err = term.Filtered(c.Out), term.Filtered(c.Err) // pipes and files get all bytes unchanged
	defer c.resetColours()
	root := c.root()
	root.SetArgs(args)
	cmd, err := root.ExecuteContextC(ctx)
	if c.api != nil {
		c.api.Close()
	}
	if err == nil {
		return ExitOK
	}
	if exit, ok := errors.AsType[*ExitError](err); ok {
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
	var usage *UsageError
	var unreachable *client.UnreachableError
	var refused *client.APIError
	var task *errorWithPage
	switch {
	case errors.As(err, &usage):
		fmt.Fprintf(c.Err, "See `%s --help`.\n", cmd.CommandPath())
		return ExitUsage
	case errors.As(err, &unreachable):
		return ExitUnreachable
	case errors.As(err, &refused) && refused.Code == wire.CodeTokenMissing:
		fmt.Fprintf(c.Err, "The first user of a cluster is %s. The password is in the file %s in the data directory "+
			"of the first leader.\n", local.FirstUser, local.PasswordFile)
	case errors.As(err, &task) && !c.JSON:
		fmt.Fprintf(c.Err, "See %s\n", c.pageHint(task.page))
	}
	return ExitFailed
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
		{"Use a cluster", []*cobra.Command{
			c.dashboardCommand(), c.runCommand(), c.spreadCommand(), c.submitCommand(), c.execCommand(), c.runsCommand(),
			c.taskCommand(), c.workflowCommand(), c.scheduleCommand(), c.eventsCommand(), c.packCommand(), c.envCommand(),
			c.topCommand(),
		}},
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
	useForms(root)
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
	return Usagef("unknown command `%s %s`%s", group.CommandPath(), word, suggestCommand(group, word))
}

// Exactly requires one argument for each name. The error message contains the names.
func Exactly(names ...string) cobra.PositionalArgs {
	return func(cmd *cobra.Command, args []string) error {
		switch {
		case len(args) == len(names):
			return nil
		case len(names) == 0:
			return Usagef("%s takes no arguments, got %q", cmd.CommandPath(), args[0])
		case len(args) < len(names):
			return Usagef("%s needs %s", cmd.CommandPath(), strings.Join(names[len(args):], " and "))
		}
		return Usagef("%s takes only %s, got %q as well", cmd.CommandPath(), strings.Join(names, " and "), args[len(names)])
	}
}

// ClientFlags adds the flags that all commands for a running cluster have.
func (c *CLI) ClientFlags(cmd *cobra.Command) *cobra.Command {
	cmd.Flags().StringVar(&c.addr, "addr", "",
		"node URLs, separated by commas; uses the first that responds; replaces a remembered cluster [$PYTASKS_ADDR] "+
			"(default "+client.DefaultAddr+")")
	cmd.Flags().StringVar(&c.token, "token", "",
		"API token, or @FILE to read it from a file [$PYTASKS_TOKEN] (default: this machine's key or token)")
	cmd.Flags().StringVar(&c.ca, "ca", "", "CA certificate file for https URLs [$PYTASKS_CA] (default: the system's)")
	c.JSONFlag(cmd)
	return cmd
}

// JSONFlag adds --json.
func (c *CLI) JSONFlag(cmd *cobra.Command) { cmd.Flags().BoolVar(&c.JSON, "json", false, "print JSON") }

// addrs returns the addresses from --addr or the environment. None means the current cluster.
func (c *CLI) addrs() []string {
	text := textfile.Trim(cmp.Or(c.addr, c.Getenv("PYTASKS_ADDR")))
	return strings.FieldsFunc(text, func(r rune) bool { return r == ',' || r == ' ' })
}

// client returns the client for the nodes of --addr. Every call returns the same one.
func (c *CLI) client() (api *client.Client, err error) {
	if c.api == nil {
		if c.api, err = c.clientFor(c.addrs()); err != nil {
			return nil, err
		}
		c.announce(c.api)
		var once sync.Once // --watch sends many requests
		c.api.OnStale = func(addr string) {
			once.Do(func() {
				fmt.Fprintf(c.Err, "warning: %s cannot reach a majority of the cluster; this output may be out of date\n", addr)
			})
		}
	}
	return c.api, nil
}

// runFunc is the RunE of a command.
type runFunc = func(cmd *cobra.Command, args []string) error

// withClient returns the RunE of a command that calls the nodes of --addr.
func (c *CLI) withClient(run func(ctx context.Context, api *client.Client, args []string) error) runFunc {
	return func(cmd *cobra.Command, args []string) error {
		api, err := c.client()
		if err != nil {
			return err
		}
		return run(cmd.Context(), api, args)
	}
}

// clientFor returns a client for the nodes at these addresses.
func (c *CLI) clientFor(addrs []string) (*client.Client, error) {
	if c.api != nil && c.api.Remembered() != nil && len(addrs) == 1 { // a node that the cluster has named
		return c.api.Node(addrs[0])
	}
	token, err := c.readToken()
	if err != nil {
		return nil, err
	}
	api, err := client.New(client.Options{
		Addrs: addrs, CA: cmp.Or(c.ca, c.Getenv("PYTASKS_CA")),
		Token: token, TokenDir: client.LocalTokenDir(c.Getenv), DataDir: c.DataDir(""),
		Getenv: c.Getenv,
	})
	if err != nil {
		return nil, &UsageError{err}
	}
	return api, nil
}

// readToken returns the token from --token or the environment, or "".
func (c *CLI) readToken() (string, error) {
	token := cmp.Or(c.token, c.Getenv("PYTASKS_TOKEN"))
	if file, ok := strings.CutPrefix(token, "@"); ok {
		text, err := textfile.Read(file)
		if err != nil {
			return "", &UsageError{fmt.Errorf("--token: %w", err)}
		}
		if token = string(text); textfile.Trim(token) == "" {
			c.Warn("the token file " + file + " is empty")
		}
	}
	return textfile.Trim(token), nil
}

// DataDir returns the data directory from the flag, the environment, or else the default one.
func (c *CLI) DataDir(flag string) string {
	if dir := cmp.Or(flag, c.Getenv("PYTASKS_DATA_DIR")); dir != "" {
		return dir
	}
	return options.DefaultDataDir(os.Geteuid(), c.Getenv)
}

// removeCommand returns an rm command that takes one argument, has no flags of its own, and prints nothing.
func (c *CLI) removeCommand(
	arg, short string, remove func(*client.Client, context.Context, string) error, list completion,
) *cobra.Command {
	cmd := c.ClientFlags(&cobra.Command{Use: "rm " + arg, Short: short, Args: Exactly(arg)})
	cmd.RunE = c.withClient(func(ctx context.Context, api *client.Client, args []string) error {
		return remove(api, ctx, args[0])
	})
	return c.CompleteFirst(cmd, list)
}

func (c *CLI) versionCommand() *cobra.Command {
	cmd := &cobra.Command{Use: "version", Short: "Print the version", Args: Exactly()}
	c.JSONFlag(cmd)
	cmd.RunE = func(*cobra.Command, []string) error { return c.printVersion() }
	return cmd
}

func (c *CLI) printVersion() error {
	platform := runtime.GOOS + "/" + runtime.GOARCH
	return c.PrintEither(map[string]string{"version": c.Version, "go": runtime.Version(), "platform": platform},
		"pytasks %s %s %s\n", c.Version, runtime.Version(), platform)
}

// suggestCommand returns the end of the error message for an unknown command. It suggests the first
// of these that exists:
//
//   - a command at the same level that has word in SuggestFor;
//   - commands with this name elsewhere, such as `pytasks cluster status` for `pytasks status`;
//   - a command at the same level with a similar name.
func suggestCommand(parent *cobra.Command, word string) string {
	for _, sub := range parent.Commands() {
		if slices.Contains(sub.SuggestFor, word) {
			return "; did you mean `" + sub.CommandPath() + "`?"
		}
	}
	var same, siblings []string
	var search func(*cobra.Command)
	search = func(cmd *cobra.Command) {
		for _, sub := range cmd.Commands() {
			if (sub.Name() == word || sub.HasAlias(word)) && !sub.Hidden {
				same = append(same, "`"+sub.CommandPath()+"`")
			}
			search(sub)
		}
	}
	search(parent.Root())
	if len(same) > 0 {
		return "; did you mean " + strings.Join(same, " or ") + "?"
	}
	for _, sub := range parent.Commands() {
		siblings = append(siblings, sub.Name())
	}
	return typo.Hint(word, siblings)
}

// flagError turns an error about flags into a usage error. For an unknown flag, it suggests a
// similar one.
func flagError(cmd *cobra.Command, err error) error {
	unknown, ok := errors.AsType[*pflag.NotExistError](err)
	if !ok {
		return &UsageError{err}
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
		return &UsageError{err}
	}
	return Usagef("%w; did you mean \"--%s\"?", err, meant)
}

// flagSynonyms maps the names of options in Celery and in our API to our flags.
var flagSynonyms = map[string]string{
	"countdown": "delay", "time-limit": "timeout",
	"retries": "max-attempts", "retry": "max-attempts", "max-retries": "max-attempts",
	"tags": "tag", "label": "where", "labels": "where", "task-id": "id",
}
