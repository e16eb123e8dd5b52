package cli

import (
	"bytes"
	"cmp"
	"context"
	"fmt"
	"os"

	"github.com/spf13/cobra"

	"pytasks/httpapi"
	"pytasks/node/cli/internal/term"
	"pytasks/node/client"
	"pytasks/taskpacks/packdir"
)

// applicationFlags adds the flags that make a folder an application.
func applicationFlags(cmd *cobra.Command) *packdir.ApplicationOptions {
	o, flags := &packdir.ApplicationOptions{Local: true}, cmd.Flags()
	flags.BoolVar(&o.Application, "application", false, "treat the folder as an application, even if it has a main.py")
	flags.StringVar(&o.Celery, "celery", "", "the application's Celery app, such as shop.celery:app")
	flags.StringVar(&o.Django, "django", "", "Django's settings module, or false (default: from manage.py)")
	flags.IntVar(&o.Concurrency, "concurrency", 0, "how many calls of the application share a process")
	flags.StringSliceVar(&o.Extras, "extras", nil, "optional dependencies in pyproject.toml to install, too")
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
