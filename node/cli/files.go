package cli

import (
	"context"
	"fmt"
	"os"
	"slices"
	"strings"

	"github.com/spf13/cobra"

	"pytasks/node/cli/internal/term"
	"pytasks/node/client"
	"pytasks/node/config"
)

// uploadFiles uploads the file of each NAME=@FILE argument whose parameter takes a file. It returns the
// arguments with references to the uploaded files.
func uploadFiles(ctx context.Context, api *client.Client, schema *paramSchema, texts []string) ([]string, error) {
	texts = slices.Clone(texts)
	for i, text := range texts {
		name, value, _ := strings.Cut(text, "=")
		param := schema.Properties[name]
		path, named := strings.CutPrefix(value, "@")
		if !named || param == nil || !slices.ContainsFunc(param.alternatives(), (*paramSchema).isFile) {
			continue
		}
		ref, err := api.Upload(ctx, path)
		if err != nil {
			return nil, fmt.Errorf("%s: %w", text, err)
		}
		texts[i] = name + "=" + string(ref)
	}
	return texts, nil
}

// isFile reports whether the schema describes a taskpacks.File.
func (s *paramSchema) isFile() bool { return s.Properties["$file"] != nil }

func (c *cli) taskFilesCommand() *cobra.Command {
	var dir string
	cmd := c.clientFlags(&cobra.Command{
		Use:   "files ID",
		Short: "List the files of a task, or save those that it returned",
		Example: `  pytasks task files 01a282cb
  pytasks task files 01a282cb --save plots`,
		Args: exactly("ID"),
	})
	cmd.Flags().StringVar(&dir, "save", "", "write the files of the result to this folder")
	cmd.RunE = c.withClient(func(ctx context.Context, api *client.Client, args []string) error {
		id, err := findTask(ctx, api, args[0])
		if err != nil {
			return err
		}
		files, raw, err := api.Files(ctx, id)
		if err != nil {
			return err
		}
		if dir == "" && c.json {
			return c.printJSON(raw)
		}
		if dir != "" {
			if err := os.MkdirAll(dir, 0o755); err != nil {
				return err
			}
		}
		saved := map[string]bool{}
		for _, f := range files {
			switch {
			case dir == "":
				fmt.Fprintf(c.out, "%s  %s  %s  (%s)\n", term.Printable(f.Name), config.RoundSize(f.Size), term.Printable(f.Type), f.In)
			case f.In == "result":
				if saved[f.Name] { // files from different folders of the task can have the same name
					f.Name = f.Digest[:8] + "-" + f.Name
				}
				saved[f.Name] = true
				path, err := api.Download(ctx, f, dir)
				if err != nil {
					return err
				}
				fmt.Fprintln(c.out, term.Printable(path))
			}
		}
		return nil
	})
	return c.completeFirst(cmd, completeIDs)
}
