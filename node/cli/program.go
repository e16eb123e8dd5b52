package cli

import (
	"context"
	"log/slog"
	"os"

	"github.com/spf13/cobra"

	"pytasks/node/cli/bench"
	"pytasks/node/cli/internal/commands"
	"pytasks/node/cli/internal/console"
	"pytasks/node/config"
	"pytasks/node/internal/remembered"
	"pytasks/node/internal/up/agent"
)

// The exit codes of the command line.
const (
	ExitOK          = console.ExitOK
	ExitFailed      = console.ExitFailed      // the task failed, the node did not start, or the cluster refused the request
	ExitUsage       = console.ExitUsage       // the command line is wrong
	ExitUnreachable = console.ExitUnreachable // no node could be reached
)

// Node is a node that runs in this process.
type Node interface {
	// Run runs the node until ctx ends, then stops it gracefully.
	Run(ctx context.Context) error
	// URL returns the base URL of the REST API.
	URL() string
	// Reload reloads the certificates.
	Reload()
	// SetLogLevel changes the log level to debug, info, warn or error.
	SetLogLevel(level string)
	// Log returns the node's logger.
	Log() *slog.Logger
}

// Program is what the command line needs from the program around it.
type Program struct {
	Version string
	Open    func(ctx context.Context, cfg config.Config) (Node, error) // opens a node in this process
}

// Execute runs a command line and returns the exit code of the process.
func (p Program) Execute(ctx context.Context, args []string) int {
	c := commands.New(p.Version)
	c.Getenv = agent.OnHost(c.Getenv)
	return withNode(c, Program{Open: p.openWithoutRemembered}).Execute(ctx, args)
}

// cli is a run of the command line that has the node's commands, too.
type cli struct {
	*commands.CLI
	Open func(ctx context.Context, cfg config.Config) (Node, error)
}

// withNode adds the node's commands to those of the client.
func withNode(client *commands.CLI, p Program) *cli {
	c := &cli{client, p.Open}
	c.NodeCommands = map[string]func() *cobra.Command{
		"dev": c.devCommand, "start": c.startCommand, "doctor": c.doctorCommand, "host": c.hostCommand,
		"cluster recover": c.clusterRecoverCommand, "secret show": c.secretShowCommand,
		"snapshot inspect": c.snapshotInspectCommand, "snapshot restore": c.snapshotRestoreCommand,
		"pack test": c.packTestCommand, "task debug": c.taskDebugCommand,
	}
	c.StartLocal = func(ctx context.Context, nodes, cpus int) ([]string, func(), error) {
		local, err := bench.StartLocal(ctx, bench.LocalOptions{Nodes: nodes, CPUs: cpus})
		if err != nil {
			return nil, nil, err
		}
		return local.Addrs, local.Stop, nil
	}
	return c
}

// openWithoutRemembered keeps Go tasks, which run in the process of their node, from the clusters of the node's user.
func (p Program) openWithoutRemembered(ctx context.Context, cfg config.Config) (Node, error) {
	if err := os.Setenv(remembered.Variable, remembered.None); err != nil {
		return nil, err
	}
	return p.Open(ctx, cfg)
}

// hostCommand has what up runs on the machines.
func (c *cli) hostCommand() *cobra.Command {
	return commands.Group("host", "", &cobra.Command{
		Use: "agent DIR", Short: "Answer the requests of up on standard input", Args: console.Exactly("DIR"), Hidden: true,
		RunE: func(cmd *cobra.Command, args []string) error {
			return agent.Serve(cmd.Context(), args[0], c.Version, c.In, c.Out)
		},
	}, &cobra.Command{
		Use: "run DIR", Short: "Keep the node in a folder running", Args: console.Exactly("DIR"), Hidden: true,
		RunE: func(cmd *cobra.Command, args []string) error { return agent.Supervise(cmd.Context(), args[0]) },
	})
}
