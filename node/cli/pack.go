package cli

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"net/http"
	"net/url"
	"os"
	"path/filepath"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"pytasks/httpapi"
	"pytasks/node/cli/internal/term"
	"pytasks/node/client"
	"pytasks/taskpacks"
	"pytasks/taskpacks/archive"
	"pytasks/taskpacks/packdir"
	"pytasks/taskpacks/scaffold"
)

// scriptPackVersion is the version of packs that consist of a script.
const scriptPackVersion = "0"

// installPause is how often `pack install` checks which nodes are ready.
const installPause = 200 * time.Millisecond

func (c *cli) packCommand() *cobra.Command {
	return group("pack", "Create, test, install and remove packs of tasks",
		c.packInitCommand(), c.packTestCommand(), c.packInstallCommand(), c.packListCommand(), c.packShowCommand(),
		c.packRollbackCommand(), c.packRemoveCommand())
}

func (c *cli) packInitCommand() *cobra.Command {
	kind := taskpacks.PackPython
	cmd := &cobra.Command{
		Use:   "init NAME",
		Short: "Create a new pack with example tasks",
		Example: `  pytasks pack init hello
  pytasks pack test hello
  pytasks pack install hello`,
		Args: exactly("NAME"),
	}
	cmd.Flags().StringVar(&kind, "kind", kind, "how the tasks run: python, command or wasm")
	cmd.RunE = func(_ *cobra.Command, args []string) error {
		dir := args[0]
		name := folderName(dir)
		if err := scaffold.Write(dir, name, kind); err != nil {
			return err
		}
		build := ""
		if kind == taskpacks.PackWASM {
			build = fmt.Sprintf("  (cd %s && GOOS=wasip1 GOARCH=wasm go build -o main.wasm .)\n", dir)
		}
		_, err := fmt.Fprintf(c.out, `Created the %[2]s pack %[1]s. Next:

%[3]s  pytasks pack test %[1]s
  pytasks pack install %[1]s
  pytasks run %[4]s.main.greet name=Ada --wait
`, dir, kind, build, name)
		return err
	}
	return cmd
}

func (c *cli) packInstallCommand() *cobra.Command {
	var sum, name string
	cmd := c.clientFlags(&cobra.Command{
		Use:   "install DIR|FILE.py|ZIP|TAR.GZ|URL|NAME",
		Short: "Install a pack on all nodes",
		Long: `Install a pack on all nodes, and wait until they are ready. The pack can be a
folder, a Python script, an archive, a URL, or a name from an index (see --index of "pytasks start"). If a
script imports modules from its own folder, they are installed with it. To leave files out of a folder, such as
.env, list them in a file .pytasksignore in it.

If the pack is already installed, new tasks use the new release. Unfinished tasks stay on the
release that they were queued for.

Once a node has the pack, it finishes the installation even if this command ends, unless another
release becomes current first.`,
		Example: `  pytasks pack install ./hello
  pytasks pack install nightly.py
  pytasks pack install https://example.com/hello.zip --sha256 5891b5b5...`,
		Args: exactly("DIR, FILE.py, ZIP, TAR.GZ, URL or NAME"),
	})
	cmd.Flags().StringVar(&sum, "sha256", "", "install only if the archive has this SHA-256")
	cmd.Flags().StringVar(&name, "name", "", "install the pack under this name")
	cmd.RunE = c.withClient(func(ctx context.Context, api *client.Client, args []string) error {
		api.RetryFor = max(api.RetryFor, 30*time.Second)
		b := c.progressBar("installing " + client.Redact(args[0]))
		defer b.Close()
		p, err := c.install(ctx, api, args[0], name, sum, b)
		b.Close()
		if err != nil && ctx.Err() != nil {
			c.warn("if the pack has reached the node, its installation continues; `pytasks pack ls` shows it once it is done")
		}
		if err != nil {
			return err
		}
		if c.json {
			return c.printJSON(p)
		}
		text := fmt.Sprintf("installed %s, release %s\n", p.Name, p.Release)
		for _, t := range p.Tasks {
			text += "  task " + t.Type + "\n"
		}
		if _, err := fmt.Fprint(c.out, text); err != nil {
			return err
		}
		defer c.warnAboutSecrets(ctx, api, p)
		defer c.printWarnings(p.Warnings)
		return c.awaitNodes(ctx, api, p, c.out)
	})
	return cmd
}

// install installs a pack from a folder, an archive, a URL, or by its name in an index. sum and
// name can be empty.
func (c *cli) install(
	ctx context.Context, api *client.Client, source, name, sum string, b *term.Bar,
) (*httpapi.PackView, error) {
	info, err := os.Stat(source)
	switch {
	case strings.Contains(source, "://"):
		return api.InstallFrom(ctx, client.PackSource{URL: source, Name: name, SHA256: sum})
	case errors.Is(err, fs.ErrNotExist) && !strings.ContainsAny(source, `/\.`):
		if name != "" {
			return nil, usagef("--name cannot rename a pack from an index")
		}
		p, err := api.InstallFrom(ctx, client.PackSource{Name: source, SHA256: sum})
		if refused := (*client.APIError)(nil); errors.As(err, &refused) && refused.Status == http.StatusUnprocessableEntity {
			err = fmt.Errorf("there is no folder %s, and no pack with this name in an index: %w", source, err)
		}
		return p, err
	case errors.Is(err, fs.ErrNotExist):
		return nil, fmt.Errorf("%s does not exist; pass a folder, an archive, a URL, or the name of a pack in an index",
			source)
	case err != nil:
		return nil, err
	}
	query := url.Values{}
	for key, value := range map[string]string{"name": name, "sha256": sum} {
		if value != "" {
			query.Set(key, value)
		}
	}
	// main.py is not a script but part of a pack, which may need more files than main.py imports.
	if _, _, ok := scriptFile(source); ok && !info.IsDir() && filepath.Base(source) != "main.py" {
		s, err := readScript(ctx, source, scriptPackVersion)
		if err != nil {
			return nil, err
		}
		query.Set("name", cmp.Or(name, s.Name))
		return api.InstallArchive(ctx, s.archive, archiveType(s.archive), query, b.Upload(source, len(s.archive)))
	}
	if !info.IsDir() {
		body, err := os.ReadFile(source)
		if err != nil {
			return nil, err
		}
		if archiveType(body) == "" {
			return nil, fmt.Errorf("%s is neither a zip nor a tar.gz file; to install the folder it is in, pass %s",
				source, filepath.Dir(source))
		}
		return api.InstallArchive(ctx, body, archiveType(body), query, b.Upload(source, len(body)))
	}
	m, err := taskpacks.ReadManifest(source, name, packdir.NameOf(folderName(source)))
	if err != nil {
		return nil, err
	}
	query.Set("name", m.Name) // it may come from the name of the folder, which is not in the archive
	var body bytes.Buffer
	if err := archive.PackWithout(&body, source); err != nil {
		return nil, err
	}
	return api.InstallArchive(ctx, body.Bytes(), archiveType(body.Bytes()), query, b.Upload(source, body.Len()))
}

func folderName(path string) string {
	if full, err := filepath.Abs(path); err == nil {
		path = full
	}
	return filepath.Base(path)
}

// archiveType returns the content type of an archive, or "" if it is neither a zip nor a tar.gz
// file.
func archiveType(body []byte) string {
	switch {
	case bytes.HasPrefix(body, []byte("PK")):
		return "application/zip"
	case bytes.HasPrefix(body, []byte("\x1f\x8b")):
		return "application/gzip"
	}
	return ""
}

// awaitNodes waits until all nodes can run a pack, or have failed. It writes a line to w for each
// of them.
func (c *cli) awaitNodes(ctx context.Context, api *client.Client, installed *httpapi.PackView, w io.Writer) error {
	b := c.progressBar("waiting for the nodes")
	defer b.Close()
	w = b.Above(w)
	printed := map[string]bool{}
	for {
		p, _, err := api.Pack(ctx, installed.Name)
		if err != nil {
			return err
		}
		if p.Release != installed.Release {
			return nil // somebody installed another release
		}
		var waiting []string
		for _, n := range p.Nodes {
			if n.Status == httpapi.PackPreparing {
				waiting = append(waiting, n.Name)
				continue
			}
			if line := n.Name + " " + n.Status; !printed[line] {
				printed[line] = true
				if n.Error != "" {
					line += ": " + n.Error
				}
				if _, err := fmt.Fprintf(w, "  node %s\n", line); err != nil {
					return err
				}
			}
		}
		if len(waiting) == 0 {
			return nil
		}
		b.Update(1-float64(len(waiting))/float64(len(p.Nodes)), "waiting for "+strings.Join(waiting, ", "))
		if err := client.Pause(ctx, installPause); err != nil {
			return err
		}
	}
}

func (c *cli) packListCommand() *cobra.Command {
	cmd := c.clientFlags(&cobra.Command{Use: "ls", Short: "List the packs", Args: exactly()})
	cmd.RunE = c.withClient(func(ctx context.Context, api *client.Client, _ []string) error {
		packs, raw, err := api.Packs(ctx)
		if err != nil {
			return err
		}
		if c.json {
			return c.printJSON(raw)
		}
		table := c.table("NAME", "RELEASE", "KIND", "TASKS", "READY", "DESCRIPTION")
		for _, p := range packs {
			ready := 0
			for _, n := range p.Nodes {
				if n.Status == httpapi.PackReady {
					ready++
				}
			}
			release := cmp.Or(p.Release, p.Version)
			nodes := fmt.Sprintf("%d of %d nodes", ready, len(p.Nodes))
			kind := p.Kind
			if p.Script {
				kind += " script"
			}
			table.Row(p.Name, release, kind, fmt.Sprint(len(p.Tasks)), nodes, p.Description)
		}
		return table.Flush()
	})
	return c.watchable(cmd)
}

func (c *cli) packShowCommand() *cobra.Command {
	cmd := c.clientFlags(&cobra.Command{
		Use:     "show NAME",
		Short:   "Show the tasks, releases and nodes of a pack",
		Example: `  pytasks pack show hello`,
		Args:    exactly("NAME"),
	})
	cmd.RunE = c.withClient(func(ctx context.Context, api *client.Client, args []string) error {
		p, raw, err := api.Pack(ctx, args[0])
		if err != nil {
			return err
		}
		if c.json {
			return c.printJSON(raw)
		}
		return c.showPack(p)
	})
	return c.completeFirst(cmd, completePacks)
}

func (c *cli) showPack(p *httpapi.PackView) error {
	table := c.table()
	table.Row("name", p.Name)
	table.Row("version", p.Version)
	table.Row("kind", p.Kind)
	if p.Description != "" {
		table.Row("description", p.Description)
	}
	for _, t := range p.Tasks {
		table.Row("task", t.Type, t.Doc)
		for _, name := range t.Secrets {
			table.Row("secret", t.Type, name)
		}
	}
	for _, name := range p.Packages {
		table.Row("package", name)
	}
	for _, n := range p.Nodes {
		table.Row("node", n.Name, n.Status+" "+n.Error)
		table.Mark(2, statusStyle(n.Status))
	}
	for _, r := range p.Releases {
		current := ""
		if r.Current {
			current = ", current"
		}
		table.Row("release", r.Release, fmt.Sprintf("installed %s, %s%s",
			r.InstalledAt.Local().Format(time.DateTime), plural(r.Unfinished, "unfinished task"), current))
	}
	return table.Flush()
}

func (c *cli) packRollbackCommand() *cobra.Command {
	var release string
	cmd := c.clientFlags(&cobra.Command{
		Use:   "rollback NAME",
		Short: "Go back to an earlier release of a pack",
		Long: `Go back to the previous release of a pack, or to the one from --release. This
affects new tasks. Unfinished tasks stay on the release that they were queued for.`,
		Example: `  pytasks pack rollback hello
  pytasks pack rollback hello --release 0.1+5891b5b5`,
		Args: exactly("NAME"),
	})
	cmd.Flags().StringVar(&release, "release", "", "release to go back to; \"pytasks pack show\" lists them")
	cmd.RunE = c.withClient(func(ctx context.Context, api *client.Client, args []string) error {
		p, err := api.UsePack(ctx, args[0], release)
		if err != nil {
			return err
		}
		return c.printEither(p, "new tasks of %s now run on release %s\n", p.Name, p.Release)
	})
	return c.completeFirst(cmd, completePacks)
}

func (c *cli) packRemoveCommand() *cobra.Command {
	var release string
	var force bool
	cmd := c.clientFlags(&cobra.Command{
		Use:     "rm NAME",
		Short:   "Remove a pack from all nodes",
		Example: `  pytasks pack rm hello`,
		Args:    exactly("NAME"),
	})
	cmd.Flags().StringVar(&release, "release", "", "remove only this release")
	cmd.Flags().BoolVar(&force, "force", false, "remove the pack even if it has unfinished tasks, which then fail")
	cmd.RunE = c.withClient(func(ctx context.Context, api *client.Client, args []string) error {
		if err := api.RemovePack(ctx, args[0], release, force); err != nil {
			return err
		}
		return c.printEither(map[string]string{"removed": args[0]},
			"removed %s\n", strings.TrimSpace(args[0]+" "+release))
	})
	return c.completeFirst(cmd, completePacks)
}
