package cli

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"maps"
	"net/http"
	"net/url"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"pytasks/httpapi"
	"pytasks/node/cli/internal/localenv"
	"pytasks/node/cli/internal/term"
	"pytasks/node/cli/internal/userpython"
	"pytasks/node/client"
	"pytasks/taskpacks"
	"pytasks/taskpacks/archive"
	"pytasks/taskpacks/fetch"
	"pytasks/taskpacks/packdir"
)

// scriptPackVersion is the version of packs that consist of a script.
const scriptPackVersion = "0"

// installPause is how often `pack install` checks which nodes are ready.
const installPause = 200 * time.Millisecond

func (c *cli) packInstallCommand() *cobra.Command {
	var sum, name string
	cmd := c.clientFlags(&cobra.Command{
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
		Args: exactly("DIR, FILE.py, ZIP, TAR.GZ, URL or NAME"),
	})
	cmd.Flags().StringVar(&sum, "sha256", "", "install only if the archive has this SHA-256")
	cmd.Flags().StringVar(&name, "name", "", "install the pack under this name")
	app := applicationFlags(cmd)
	c.environmentFlag(cmd)
	cmd.RunE = c.withClient(func(ctx context.Context, api *client.Client, args []string) error {
		api.RetryFor = max(api.RetryFor, 30*time.Second)
		b := c.progressBar("installing " + client.Redact(args[0]))
		defer b.Close()
		info, missing := os.Stat(args[0])
		if c.environment == localenv.Local && (missing != nil || !info.IsDir() && !isScript(args[0])) {
			return usagef("--environment local needs a folder or a script, and %s is neither", client.Redact(args[0]))
		}
		app.Environment = c.environment
		p, err := c.installApplication(ctx, api, args[0], name, sum, app, b)
		if p == nil && err == nil {
			p, err = c.install(ctx, api, args[0], name, sum, b)
		}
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
	query := queryOf(map[string]string{"name": name, "sha256": sum})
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
	m, err := taskpacks.ReadManifest(source, name, packdir.NameOf(folderName(source)))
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
		return nil, usagef("--environment local is for Python packs, and %s is a %s pack", source, m.Kind)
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
func (c *cli) environmentFlag(cmd *cobra.Command) {
	cmd.Flags().Var(localenv.Flag{To: &c.environment}, "environment", "whose Python packages the tasks get: local, those "+
		"of this machine, or nodes (default: local for a cluster from up or login, unless the code lists its dependencies)")
}

// addPackages returns the Python packages of this machine for the archive of a script or folder, or nil if it gets
// those of the nodes.
func (c *cli) addPackages(
	ctx context.Context, api *client.Client, source string, archive []byte, needsPython bool, b *term.Bar,
) (*localenv.Environment, error) {
	return localenv.Add(ctx, archive, localenv.Options{
		Source: source, Asked: c.environment, IsDefault: api.Remembered() != nil, NeedsPython: needsPython,
		Config: userpython.Config{
			WriteClient: writeClient, Forward: api.Forward, Bar: b,
			Say: func(line string) { fmt.Fprintln(b.Above(c.err), term.Printable(line)) },
		},
	})
}

// installWithPackages installs the archive of a script or folder, after the packages of this machine if it gets them.
func (c *cli) installWithPackages(
	ctx context.Context, api *client.Client, source string, archive []byte, query url.Values, b *term.Bar,
) (*httpapi.PackView, error) {
	install := func(packages *localenv.Environment) (*httpapi.PackView, error) {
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
// find that out before they install its packages.
func lacksPython(ctx context.Context, api *client.Client, p *httpapi.PackView, err error) bool {
	const patience, pause = 5 * time.Second, 50 * time.Millisecond
	says := func(text string) bool { return strings.Contains(text, "the project requires Python ") }
	for end := time.Now().Add(patience); err == nil; p, err = api.Release(ctx, p.Name, p.Release) {
		done, waiting := splitPreparing(p.Nodes, nil)
		if slices.ContainsFunc(p.Warnings, says) ||
			slices.ContainsFunc(done, func(n httpapi.PackNode) bool { return says(n.Error) }) {
			return true
		}
		if len(waiting) == 0 || time.Now().After(end) || client.Pause(ctx, pause) != nil {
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
func (c *cli) awaitNodes(ctx context.Context, api *client.Client, installed *httpapi.PackView, w io.Writer) error {
	b := c.progressBar("waiting for the nodes")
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
		if time.Since(checked) > 2*c.interval() {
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
func splitPreparing(nodes []httpapi.PackNode, silent map[string]bool) (done []httpapi.PackNode, waiting []string) {
	for _, n := range nodes {
		switch {
		case n.Status != httpapi.PackPreparing:
			done = append(done, n)
		case silent[n.Name]:
			done = append(done, httpapi.PackNode{Name: n.Name, Status: "not reachable", Error: "the pack follows later"})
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

func (c *cli) managerCommand() *cobra.Command {
	return &cobra.Command{
		Use:   "manager -i PACK... [-pl URL]",
		Short: "Install packs like the old Python manager.py (deprecated)",
		Long: `Deprecated: use "pytasks pack install".

This command takes the options of manager.py, which installs packs in the older Python implementation
of pytasks, so that existing scripts keep working. Set PYTASKS_ADDR to the address of the cluster.

  -i, --install PACK...      names of packs to install
  -pl, --packagelist URL     URL or file of an index (default: --index of the node)
  --api DIR, --handler DIR   ignored, because a pack is installed on all nodes

The variable ` + referencePacksEnv + ` can contain more names,
separated by commas. If it contains a *, the names of -i are ignored.`,
		Example:            `  pytasks manager -i physicsjs -pl https://example.com/packages.json`,
		DisableFlagParsing: true,
		RunE: func(cmd *cobra.Command, args []string) error {
			if slices.Contains(args, "--help") || slices.Contains(args, "-h") {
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
				return nil, usagef("%s needs the names of packs", flag)
			}
			o.packs = append(o.packs, flagValues...)
		case "-pl", "--packagelist":
			if len(flagValues) != 1 {
				return nil, usagef("%s needs the URL or file of an index", flag)
			}
			o.index = strings.TrimPrefix(flagValues[0], "file://")
		case "-api", "--api", "-handler", "--handler":
			if len(flagValues) != 1 {
				return nil, usagef("%s needs a folder", flag)
			}
			o.ignored = append(o.ignored, flag)
		default:
			return nil, usagef("unknown flag %q; use -i PACK... and -pl URL", flag)
		}
	}
	return o, nil
}

// installPacks installs one pack after the other. If one fails, it still installs the others.
func (c *cli) installPacks(ctx context.Context, o *managerOptions) error {
	packs := referencePacks(o.packs, c.getenv(referencePacksEnv))
	if len(packs) == 0 {
		return usagef("no packs to install; use -i PACK..., or set %s", referencePacksEnv)
	}
	api, err := c.client()
	if err != nil {
		return err
	}
	for _, flag := range o.ignored {
		fmt.Fprintf(c.err, "warning: ignoring %s: packs are installed on all nodes\n", flag)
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
		if _, err := fmt.Fprintf(c.out, "installed %s, release %s\n", p.Name, p.Release); err != nil {
			return err
		}
	}
	return errors.Join(errs...)
}

// applicationFlags adds the flags that make a folder an application.
func applicationFlags(cmd *cobra.Command) *packdir.ApplicationOptions {
	o, flags := &packdir.ApplicationOptions{Local: true}, cmd.Flags()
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
func (c *cli) installApplication(
	ctx context.Context, api *client.Client, source, name, sum string, o *packdir.ApplicationOptions, b *term.Bar,
) (*httpapi.PackView, error) {
	if info, err := os.Stat(source); err != nil || !info.IsDir() {
		if o.IsSet() {
			return nil, usagef("the flags for applications need a folder, and %s is none; an archive can have these "+
				"options under [tool.pytasks] in its pyproject.toml", client.Redact(source))
		}
		return nil, nil
	}
	if !o.IsSet() && staysPlain(ctx, api, source, name) {
		return nil, nil
	}
	var body bytes.Buffer
	packed, err := packdir.PackApplication(&body, source, *o)
	if packed == nil {
		return nil, err
	}
	for _, text := range packed.Warnings { // now, because they may explain why the import fails
		fmt.Fprintln(b.Above(c.err), "warning: "+term.Printable(text))
	}
	name = cmp.Or(name, packed.Name, packdir.NameOf(folderName(source)))
	query := queryOf(map[string]string{"name": name, "sha256": sum})
	return c.installWithPackages(ctx, api, source, body.Bytes(), query, b)
}

// staysPlain reports whether a folder only looks like an application, and is installed as a plain pack already. The
// node then keeps it one, and says so.
func staysPlain(ctx context.Context, api *client.Client, dir, name string) bool {
	if is, declared, err := packdir.IsApplication(dir); declared || !is && err == nil {
		return false
	}
	m, err := taskpacks.ReadManifest(dir, name, packdir.NameOf(folderName(dir)))
	if err != nil {
		return false
	}
	p, _, err := api.Pack(ctx, m.Name)
	return err == nil && p.Kind == taskpacks.PackPython && !p.Script && !p.Application
}

// stageApplication changes the source of an application to a copy in scratch with the files that nodes would get.
func (c *cli) stageApplication(source *packSource, scratch string, o *packdir.ApplicationOptions, envFile string) error {
	var body bytes.Buffer
	packed, err := packdir.PackApplication(&body, source.dir, *o)
	if packed == nil && err == nil && envFile != "" {
		return usagef("--env-file is for applications; other packs take their secrets from your environment")
	}
	if packed == nil {
		return err
	}
	c.printWarnings(packed.Warnings)
	source.name = cmp.Or(packed.Name, packdir.NameOf(filepath.Base(source.dir)))
	if source.variables, err = c.testVariables(envFile); err != nil {
		return err
	}
	if source.dir, err = os.MkdirTemp(scratch, "application-"); err != nil {
		return fmt.Errorf("create a temporary folder: %w", err)
	}
	limits := archive.Limits{Files: archive.MaxApplicationFiles}
	_, err = archive.Unpack(bytes.NewReader(body.Bytes()), int64(body.Len()), source.dir, limits)
	return err
}

// testVariables returns the variables of this process that tasks may have, and those in a .env file, which win.
func (c *cli) testVariables(envFile string) (env []string, err error) {
	values := map[string]string{}
	for _, entry := range os.Environ() {
		// Those that begin with an underscore belong to the shell and to the runner.
		if name, value, _ := strings.Cut(entry, "="); taskpacks.CheckEnvName(name) == nil && name[0] != '_' {
			values[name] = value
		}
	}
	if envFile != "" {
		variables, err := c.readDotenv(envFile)
		if err != nil {
			return nil, err
		}
		for _, v := range variables {
			values[v.name] = v.value
		}
	}
	for _, name := range slices.Sorted(maps.Keys(values)) {
		env = append(env, name+"="+values[name])
	}
	return env, nil
}
