package cli

import (
	"bytes"
	"cmp"
	"context"
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"github.com/spf13/cobra"

	"pytasks/httpapi"
	"pytasks/node/cli/internal/term"
	"pytasks/node/client"
	"pytasks/taskpacks"
	"pytasks/taskpacks/archive"
	"pytasks/taskpacks/packdir"
)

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
	return api.InstallArchive(ctx, body.Bytes(), archiveType(body.Bytes()), query, b.Upload(source, body.Len()))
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
