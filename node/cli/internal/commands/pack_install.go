package commands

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
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"pytasks/httpapi/wire"
	"pytasks/node/cli/internal/console"
	"pytasks/node/cli/internal/localenv"
	"pytasks/node/cli/internal/term"
	"pytasks/node/cli/internal/userpython"
	"pytasks/node/client"
	"pytasks/taskpacks"
	"pytasks/taskpacks/application"
	"pytasks/taskpacks/archive"
	"pytasks/taskpacks/fetch"
)

// scriptPackVersion is the version of packs that consist of a script.
const scriptPackVersion = "0"

// installPause is how often `pack install` checks which nodes are ready.
const installPause = 200 * time.Millisecond

func (c *CLI) packInstallCommand() *cobra.Command {
	var sum, name string
	cmd := &cobra.Command{
		Use:   "install DIR|FILE.py|ZIP|TAR.GZ|URL|NAME",
		Short: "Install a pack on all nodes",
		Long: `Install a pack on all nodes, and wait until they are ready. The pack can be a
folder, a Python script, an archive, a URL, or a name from an index (see --index of "pytasks start"). If a
script imports modules from its own folder, they are installed with it. To leave files out of a folder, such as
.env, list them in a file .pytasksignore in it.

A project with a pyproject.toml or a manage.py, and without a main.py, is an application: it is installed as it is,
without what git ignores. The flags for applications win over the options under [tool.pytasks].

If the pack is already installed, new tasks use the new release. Unfinished tasks stay on the
release that they were queued for.

Once a node has the pack, it finishes the installation even if this command ends, unless another
release becomes current first.`,
		Example: `  pytasks pack install ./hello
  pytasks pack install nightly.py
  pytasks pack install . --celery shop.celery:app
  pytasks pack install https://example.com/hello.zip --sha256 5891b5b5...`,
		Args: console.Exactly("DIR, FILE.py, ZIP, TAR.GZ, URL or NAME"),
	}
	cmd.Flags().StringVar(&sum, "sha256", "", "install only if the archive has this SHA-256")
	cmd.Flags().StringVar(&name, "name", "", "install the pack under this name")
	app := ApplicationFlags(cmd)
	c.environmentFlag(cmd)
	return c.clientCommand(cmd, nil, func(ctx context.Context, api *client.Client, args []string) error {
		api.RetryFor = max(api.RetryFor, 30*time.Second)
		b := c.ProgressBar("installing " + client.Redact(args[0]))
		defer b.Close()
		info, missing := os.Stat(args[0])
		if c.environment == localenv.Local && (missing != nil || !info.IsDir() && !isScript(args[0])) {
			return console.Usagef("--environment local needs a folder or a script, and %s is neither", client.Redact(args[0]))
		}
		app.Environment = c.environment
		p, err := c.installApplication(ctx, api, args[0], name, sum, app, b)
		if p == nil && err == nil {
			p, err = c.install(ctx, api, args[0], name, sum, b)
		}
		b.Close()
		if err != nil && ctx.Err() != nil {
			c.Warn("if the pack has reached the node, its installation continues; `pytasks pack ls` shows it once it is done")
		}
		if err != nil {
			return err
		}
		if c.JSON {
			return c.PrintJSON(p)
		}
		text := fmt.Sprintf("installed %s, release %s\n", p.Name, p.Release)
		for _, t := range p.Tasks {
			text += "  task " + t.Type + "\n"
		}
		if _, err := fmt.Fprint(c.Out, text); err != nil {
			return err
		}
		defer c.warnAboutSecrets(ctx, api, p)
		defer c.PrintWarnings(p.Warnings)
		return c.awaitNodes(ctx, api, p, c.Out)
	})
}

// install installs a pack from a folder, an archive, a URL, or by its name in an index. sum and
// name can be empty.
func (c *CLI) install(
	ctx context.Context, api *client.Client, source, name, sum string, b *term.Bar,
) (*wire.Pack, error) {
	info, err := os.Stat(source)
	switch {
	case strings.Contains(source, "://"):
		return api.InstallFrom(ctx, client.PackSource{URL: source, Name: name, SHA256: sum})
	case errors.Is(err, fs.ErrNotExist) && !strings.ContainsAny(source, `/\.`):
		if name != "" {
			return nil, console.Usagef("--name cannot rename a pack from an index")
		}
		p, err := api.InstallFrom(ctx, client.PackSource{Name: source, SHA256: sum})
		if refused, ok := errors.AsType[*client.APIError](err); ok && refused.Status == http.StatusUnprocessableEntity {
			err = fmt.Errorf("there is no folder %s, and no pack with this name in an index: %w", source, err)
		}
		return p, err
	case errors.Is(err, fs.ErrNotExist):
		return nil, fmt.Errorf("%s does not exist; pass a folder, an archive, a URL, or the name of a pack in an index",
			source)
	case err != nil:
		return nil, err
	}
	query := console.QueryOf(map[string]string{"name": name, "sha256": sum})
	if isScript(source) && !info.IsDir() {
		s, err := readScript(ctx, source, scriptPackVersion)
		if err != nil {
			return nil, err
		}
		query.Set("name", cmp.Or(name, s.Name))
		return c.installWithPackages(ctx, api, source, s.archive, query, b)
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
	m, err := taskpacks.ReadManifest(source, name, taskpacks.NameOf(folderName(source)))
	if err != nil {
		return nil, err
	}
	query.Set("name", m.Name) // it may come from the name of the folder, which is not in the archive
	var body bytes.Buffer
	if err := archive.PackWithout(&body, source); err != nil {
		return nil, err
	}
	if m.Kind == taskpacks.PackPython {
		return c.installWithPackages(ctx, api, source, body.Bytes(), query, b)
	}
	if c.environment == localenv.Local {
		return nil, console.Usagef("--environment local is for Python packs, and %s is a %s pack", source, m.Kind)
	}
	return api.InstallArchive(ctx, body.Bytes(), archiveType(body.Bytes()), query, b.Upload(source, body.Len()))
}

// isScript reports whether `pack install` takes a file as a script. main.py is part of a pack, which may need more
// files than main.py imports.
func isScript(path string) bool {
	_, _, ok := scriptFile(path)
	return ok && filepath.Base(path) != "main.py"
}

// environmentFlag adds --environment.
func (c *CLI) environmentFlag(cmd *cobra.Command) {
	cmd.Flags().Var(localenv.Flag{To: &c.environment}, "environment", "whose Python packages the tasks get: local, those "+
		"of this machine, or nodes (default: local for a cluster from up or login, unless the code lists its dependencies)")
}

// addPackages returns the Python packages of this machine for the archive of a script or folder, or nil if it gets
// those of the nodes.
func (c *CLI) addPackages(
	ctx context.Context, api *client.Client, source string, archive []byte, needsPython bool, b *term.Bar,
) (*localenv.Environment, error) {
	return localenv.Add(ctx, archive, localenv.Options{
		Source: source, Asked: c.environment, IsDefault: api.Remembered() != nil, NeedsPython: needsPython,
		Config: userpython.Config{
			Forward: api.Forward, Bar: b,
			Say: func(line string) { fmt.Fprintln(b.Above(c.Err), term.Printable(line)) },
		},
	})
}

// installWithPackages installs the archive of a script or folder, after the packages of this machine if it gets them.
func (c *CLI) installWithPackages(
	ctx context.Context, api *client.Client, source string, archive []byte, query url.Values, b *term.Bar,
) (*wire.Pack, error) {
	install := func(packages *localenv.Environment) (*wire.Pack, error) {
		if packages != nil {
			defer packages.Close()
			if err := packages.Send(ctx); err != nil {
				return nil, err
			}
			archive = packages.Archive
		}
		return api.InstallArchive(ctx, archive, archiveType(archive), query, b.Upload(source, len(archive)))
	}
	packages, err := c.addPackages(ctx, api, source, archive, false, b)
	if err != nil {
		return nil, err
	}
	p, refused := install(packages)
	_, noProject := os.Stat(filepath.Join(source, "pyproject.toml"))
	if packages != nil || noProject != nil || query.Has("sha256") || !lacksPython(ctx, api, p, refused) {
		return p, refused
	}
	// Only now, because without the interpreter, a project has the same release on every machine.
	if packages, err = c.addPackages(ctx, api, source, archive, true, b); packages == nil {
		return p, cmp.Or(err, refused)
	}
	return install(packages)
}

// lacksPython reports whether a node has no Python for a project, given the outcome of its installation. Nodes
// find that out before they install its packages, but a busy one may take long.
func lacksPython(ctx context.Context, api *client.Client, p *wire.Pack, err error) bool {
	says := func(text string) bool { return strings.Contains(text, "the project requires Python ") }
	for ; err == nil; p, err = api.Release(ctx, p.Name, p.Release) {
		done, waiting := splitPreparing(p.Nodes, silentNodes(ctx, api))
		if slices.ContainsFunc(p.Warnings, says) ||
			slices.ContainsFunc(done, func(n wire.PackNode) bool { return says(n.Error) }) {
			return true
		}
		if len(waiting) == 0 || client.Pause(ctx, installPause) != nil {
			return false
		}
	}
	return err != nil && says(err.Error())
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
// of them, or for many with the same outcome.
func (c *CLI) awaitNodes(ctx context.Context, api *client.Client, installed *wire.Pack, w io.Writer) error {
	b := c.ProgressBar("waiting for the nodes")
	defer b.Close()
	w = b.Above(w)
	printed, silent, checked := map[string]bool{}, map[string]bool{}, time.Now()
	for {
		p, _, err := api.Pack(ctx, installed.Name)
		if err != nil {
			return err
		}
		if p.Release != installed.Release {
			return nil // somebody installed another release
		}
		if time.Since(checked) > 2*c.Interval() {
			silent, checked = silentNodes(ctx, api), time.Now()
		}
		done, waiting := splitPreparing(p.Nodes, silent)
		if isLarge(p.Nodes) && len(waiting) > 0 {
			done = nil // the bar shows the progress
		}
		for _, n := range mergePackNodes(done) {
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
		b.Update(1-float64(len(waiting))/float64(len(p.Nodes)), "waiting for "+someNames(waiting))
		if err := client.Pause(ctx, installPause); err != nil {
			return err
		}
	}
}

// silentNodes returns the names of the nodes that the others cannot reach. The cluster may wait for them for as
// long as the lost_after of their tasks. It returns none if the caller may not read the state of the cluster.
func silentNodes(ctx context.Context, api *client.Client) map[string]bool {
	view, err := api.Cluster(ctx)
	if err != nil {
		return nil
	}
	silent := map[string]bool{}
	for _, m := range view.Nodes {
		silent[m.Name] = m.Status != "alive"
	}
	return silent
}

// splitPreparing returns the nodes that nobody needs to wait for, and the names of the others.
func splitPreparing(nodes []wire.PackNode, silent map[string]bool) (done []wire.PackNode, waiting []string) {
	for _, n := range nodes {
		switch {
		case n.Status != wire.PackPreparing:
			done = append(done, n)
		case silent[n.Name]:
			done = append(done, wire.PackNode{Name: n.Name, Status: "not reachable", Error: "the pack follows later"})
		default:
			waiting = append(waiting, n.Name)
		}
	}
	return done, waiting
}

// managerOptions are the flags of manager.py, which belongs to the older Python implementation. cobra
// cannot parse them: it would read -pl as the two flags -p and -l.
type managerOptions struct {
	packs   []string // -i, --install
	index   string   // -pl, --packagelist
	ignored []string // --api and --handler, which name folders
}

func (c *CLI) managerCommand() *cobra.Command {
	return &cobra.Command{
		Use:   "manager -i PACK... [-pl URL]",
		Short: "Install packs like the old Python manager.py (deprecated)",
		Long: `Deprecated: use "pytasks pack install".

This command takes the options of manager.py, which installs packs in the older Python implementation
of pytasks, so that existing scripts keep working. Set PYTASKS_ADDR to the address of the cluster.

  -i, --install PACK...      names of packs to install
  -pl, --packagelist URL     URL or file of an index (default: --index of the node)
  --api DIR, --handler DIR   ignored, because a pack is installed on all nodes

The variable ` + ReferencePacksEnv + ` can contain more names,
separated by commas. If it contains a *, the names of -i are ignored.`,
		Example:            `  pytasks manager -i physicsjs -pl https://example.com/packages.json`,
		DisableFlagParsing: true,
		RunE: func(cmd *cobra.Command, args []string) error {
			if slices.Contains(args, "--help") || slices.Contains(args, "--help-all") || slices.Contains(args, "-h") {
				return cmd.Help()
			}
			o, err := parseManager(args)
			if err != nil {
				return err
			}
			return c.installPacks(cmd.Context(), o)
		},
	}
}

func parseManager(args []string) (*managerOptions, error) {
	o := &managerOptions{}
	for len(args) > 0 {
		flag := args[0]
		values := 1
		for values < len(args) && !strings.HasPrefix(args[values], "-") {
			values++
		}
		flagValues := args[1:values]
		args = args[values:]
		switch flag {
		case "-i", "--install":
			if len(flagValues) == 0 {
				return nil, console.Usagef("%s needs the names of packs", flag)
			}
			o.packs = append(o.packs, flagValues...)
		case "-pl", "--packagelist":
			if len(flagValues) != 1 {
				return nil, console.Usagef("%s needs the URL or file of an index", flag)
			}
			o.index = strings.TrimPrefix(flagValues[0], "file://")
		case "-api", "--api", "-handler", "--handler":
			if len(flagValues) != 1 {
				return nil, console.Usagef("%s needs a folder", flag)
			}
			o.ignored = append(o.ignored, flag)
		default:
			return nil, console.Usagef("unknown flag %q; use -i PACK... and -pl URL", flag)
		}
	}
	return o, nil
}

// installPacks installs one pack after the other. If one fails, it still installs the others.
func (c *CLI) installPacks(ctx context.Context, o *managerOptions) error {
	packs := ReferencePacks(o.packs, c.Getenv(ReferencePacksEnv))
	if len(packs) == 0 {
		return console.Usagef("no packs to install; use -i PACK..., or set %s", ReferencePacksEnv)
	}
	api, err := c.Client()
	if err != nil {
		return err
	}
	for _, flag := range o.ignored {
		fmt.Fprintf(c.Err, "warning: ignoring %s: packs are installed on all nodes\n", flag)
	}
	indexes := fetch.New(fetch.Config{AllowPrivate: true})
	var errs []error
	for _, name := range packs {
		from := client.PackSource{Name: name}
		if o.index != "" {
			e, err := indexes.Find(ctx, []string{o.index}, name)
			if err != nil {
				errs = append(errs, err)
				continue
			}
			from = client.PackSource{URL: e.Link, Name: name, SHA256: e.SHA256}
		}
		p, err := api.InstallFrom(ctx, from)
		if err != nil {
			errs = append(errs, fmt.Errorf("pack %s: %w", name, err))
			continue
		}
		if _, err := fmt.Fprintf(c.Out, "installed %s, release %s\n", p.Name, p.Release); err != nil {
			return err
		}
	}
	return errors.Join(errs...)
}

// ApplicationFlags adds the flags that make a folder an application.
func ApplicationFlags(cmd *cobra.Command) *application.Options {
	o, flags := &application.Options{Local: true}, cmd.Flags()
	flags.BoolVar(&o.Application, "application", false, "treat the folder as an application, even if it has a main.py")
	flags.StringVar(&o.Celery, "celery", "",
		"the application's Celery app, such as shop.celery:app (default: the one that imports pytasks.celery)")
	flags.StringVar(&o.Django, "django", "", "Django's settings module, or false (default: from manage.py)")
	flags.IntVar(&o.Concurrency, "concurrency", 0, "how many calls of the application share a process")
	flags.StringSliceVar(&o.Extras, "extras", nil, "optional dependencies in pyproject.toml to install, too")
	flags.StringSliceVar(&o.Groups, "groups", nil, "dependency groups in pyproject.toml to install, too")
	flags.StringSliceVar(&o.Requirements, "requirements", nil,
		"files with the application's requirements, or '' to use the packages of the nodes' Python")
	return o
}

// installApplication installs the folder of an application. It returns nil and no error for other sources.
func (c *CLI) installApplication(
	ctx context.Context, api *client.Client, source, name, sum string, o *application.Options, b *term.Bar,
) (*wire.Pack, error) {
	if info, err := os.Stat(source); err != nil || !info.IsDir() {
		if o.IsSet() {
			return nil, console.Usagef("the flags for applications need a folder, and %s is none; an archive can have these "+
				"options under [tool.pytasks] in its pyproject.toml", client.Redact(source))
		}
		return nil, nil
	}
	if !o.IsSet() && staysPlain(ctx, api, source, name) {
		return nil, nil
	}
	var body bytes.Buffer
	packed, err := application.Pack(&body, source, *o)
	if packed == nil {
		return nil, err
	}
	for _, text := range packed.Warnings { // now, because they may explain why the import fails
		fmt.Fprintln(b.Above(c.Err), "warning: "+term.Printable(text))
	}
	name = cmp.Or(name, packed.Name, taskpacks.NameOf(folderName(source)))
	query := console.QueryOf(map[string]string{"name": name, "sha256": sum})
	return c.installWithPackages(ctx, api, source, body.Bytes(), query, b)
}

// staysPlain reports whether a folder only looks like an application, and is installed as a plain pack already. The
// node then keeps it one, and says so.
func staysPlain(ctx context.Context, api *client.Client, dir, name string) bool {
	if is, declared, err := application.Is(dir); declared || !is && err == nil {
		return false
	}
	m, err := taskpacks.ReadManifest(dir, name, taskpacks.NameOf(folderName(dir)))
	if err != nil {
		return false
	}
	p, _, err := api.Pack(ctx, m.Name)
	return err == nil && p.Kind == taskpacks.PackPython && !p.Script && !p.Application
}

// ReferencePacksEnv is an environment variable of the Python implementation. It lists the packs
// to install in a container image.
const ReferencePacksEnv = "pytasks_taskpacks_manager_INSTALL_PACKAGES"

// ReferencePacks adds the comma-separated names in env, the value of ReferencePacksEnv, to packs.
// As in the Python implementation, a * in env means that its names replace packs.
func ReferencePacks(packs []string, env string) []string {
	if strings.Contains(env, "*") {
		packs = nil
	}
	for name := range strings.SplitSeq(strings.ReplaceAll(env, "*", ""), ",") {
		if name = strings.TrimSpace(name); name != "" && !slices.Contains(packs, name) {
			packs = append(packs, name)
		}
	}
	return packs
}
