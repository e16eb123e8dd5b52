package commands

import (
	"cmp"
	"context"
	"fmt"
	"runtime"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"pytasks/httpapi/wire"
	"pytasks/node/cli/internal/console"
	"pytasks/node/cli/internal/term"
	"pytasks/node/client"
	"pytasks/taskpacks"
	"pytasks/taskpacks/forms"
	"pytasks/taskpacks/scaffold"
)

func (c *CLI) packCommand() *cobra.Command {
	return Group("pack", "Create, test, install and remove packs of tasks",
		c.packInitCommand(),
		c.ofNode("pack test", "Test a pack without a cluster"),
		c.packInstallCommand(), c.packListCommand(), c.packShowCommand(),
		c.packRollbackCommand(), c.packRemoveCommand())
}

func (c *CLI) packInitCommand() *cobra.Command {
	kind := taskpacks.PackPython
	cmd := &cobra.Command{
		Use:   "init NAME",
		Short: "Create a new pack with example tasks",
		Example: `  pytasks pack init hello
  pytasks pack test hello
  pytasks pack install hello`,
		Args: console.Exactly("NAME"),
	}
	cmd.Flags().StringVar(&kind, "kind", kind, "how the tasks run: python, command or wasm")
	cmd.RunE = func(_ *cobra.Command, args []string) error {
		dir := args[0]
		name := folderName(dir)
		if err := scaffold.Write(dir, name, kind); err != nil {
			return err
		}
		first := ""
		if kind == taskpacks.PackWASM && runtime.GOOS == "windows" { // this form works in PowerShell, too
			first = fmt.Sprintf("  cmd /c \"cd /d %s&& set GOOS=wasip1&& set GOARCH=wasm&& go build -o main.wasm .\"\n", dir)
		} else if kind == taskpacks.PackWASM {
			first = fmt.Sprintf("  (cd %s && GOOS=wasip1 GOARCH=wasm go build -o main.wasm .)\n", dir)
		}
		if c.NodeCommands != nil {
			first += "  pytasks pack test " + dir + "\n"
		}
		_, err := fmt.Fprintf(c.Out, `Created the %[2]s pack %[1]s. Next:

%[3]s  pytasks pack install %[1]s
  pytasks call %[4]s.main.greet name=Ada --wait
`, dir, kind, first, name)
		return err
	}
	return cmd
}

func (c *CLI) packListCommand() *cobra.Command {
	return c.Watchable(listCommand(c, "List the packs", (*client.Client).Packs,
		[]string{"NAME", "RELEASE", "KIND", "TASKS", "READY", "DESCRIPTION"},
		func(t *term.Table, p wire.Pack) {
			ready := 0
			for _, n := range p.Nodes {
				if n.Status == wire.PackReady {
					ready++
				}
			}
			release := cmp.Or(p.Release, p.Version)
			nodes := fmt.Sprintf("%d of %d nodes", ready, len(p.Nodes))
			kind := p.Kind
			if p.Script {
				if kind += " script"; len(p.Nodes) == 0 {
					nodes = "when needed"
				}
			}
			t.Row(p.Name, release, kind, fmt.Sprint(len(p.Tasks)), nodes, p.Description)
		}))
}

func (c *CLI) packShowCommand() *cobra.Command {
	cmd := &cobra.Command{
		Use:     "show NAME",
		Short:   "Show the tasks, releases and nodes of a pack",
		Example: `  pytasks pack show hello`,
	}
	return c.clientCommand(cmd, completePacks, showRun(c, (*client.Client).Pack, c.showPack))
}

func (c *CLI) showPack(p *wire.Pack) error {
	table := c.Table()
	table.Row("name", p.Name)
	table.Row("version", p.Version)
	if p.Application {
		table.Row("kind", p.Kind+" application")
	} else {
		table.Row("kind", p.Kind)
	}
	if p.Description != "" {
		table.Row("description", p.Description)
	}
	for _, t := range p.Tasks {
		table.Row("task", t.Type, t.Doc)
		for _, name := range t.Secrets {
			table.Row("secret", t.Type, name)
		}
	}
	if e := p.Environment; e != nil {
		table.Row("environment", "local", fmt.Sprintf("Python %s on %s, %s", e.Python, e.Platform, forms.RoundSize(e.Size)))
	}
	for _, name := range p.Packages {
		table.Row("package", name)
	}
	for _, n := range mergePackNodes(p.Nodes) {
		table.Row("node", n.Name, n.Status+" "+n.Error+n.Warning)
		table.Mark(2, console.StatusStyle(n.Status))
	}
	for _, r := range p.Releases {
		current := ""
		if r.Current {
			current = ", current"
		}
		table.Row("release", r.Release, fmt.Sprintf("installed %s, %s%s",
			r.InstalledAt.Local().Format(time.DateTime), console.Plural(r.Unfinished, "unfinished task"), current))
	}
	return table.Flush()
}

func (c *CLI) packRollbackCommand() *cobra.Command {
	var release string
	cmd := &cobra.Command{
		Use:   "rollback NAME",
		Short: "Go back to an earlier release of a pack",
		Long: `Go back to the previous release of a pack, or to the one from --release. This
affects new tasks. Unfinished tasks stay on the release that they were queued for.`,
		Example: `  pytasks pack rollback hello
  pytasks pack rollback hello --release 0.1+5891b5b5`,
	}
	cmd.Flags().StringVar(&release, "release", "", "release to go back to; \"pytasks pack show\" lists them")
	return c.clientCommand(cmd, completePacks, func(ctx context.Context, api *client.Client, args []string) error {
		p, err := api.UsePack(ctx, args[0], release)
		if err != nil {
			return err
		}
		return c.PrintEither(p, "new tasks of %s now run on release %s\n", p.Name, p.Release)
	})
}

func (c *CLI) packRemoveCommand() *cobra.Command {
	var release string
	var force bool
	cmd := &cobra.Command{
		Use:     "rm NAME",
		Short:   "Remove a pack from all nodes",
		Example: `  pytasks pack rm hello`,
	}
	cmd.Flags().StringVar(&release, "release", "", "remove only this release")
	cmd.Flags().BoolVar(&force, "force", false, "remove the pack even if it has unfinished tasks, which then fail")
	return c.clientCommand(cmd, completePacks, func(ctx context.Context, api *client.Client, args []string) error {
		if err := api.RemovePack(ctx, args[0], release, force); err != nil {
			return err
		}
		if rest, _, err := api.Pack(ctx, args[0]); err == nil && release == "" && len(rest.Releases) > 0 {
			c.PrintWarnings([]string{"kept " + console.Plural(len(rest.Releases), "release") + " that other users have sent or run"})
		}
		return c.PrintEither(map[string]string{"removed": args[0]},
			"removed %s\n", strings.TrimSpace(args[0]+" "+release))
	})
}
