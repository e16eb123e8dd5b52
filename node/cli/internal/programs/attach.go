package programs

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"github.com/spf13/cobra"

	"pytasks/httpapi/wire"
	"pytasks/node/cli/internal/execrun"
	"pytasks/node/client"
)

func isSubmitted(r wire.Run) bool { return r.Program != "" }

func (c commands) runsAttachCommand() *cobra.Command {
	cmd := c.ClientFlags(&cobra.Command{
		Use: "attach NAME...", Short: "Get the output and the files of submitted programs",
		Long: `Print what the program of "pytasks submit" has printed so far, and follow it. When it has ended, bring back
the files that it has written, and exit with its status, or with 255 if pytasks fails. Ctrl-C leaves the
program running. You can attach from any machine, and as often as you like, but only to your own runs.

With several names or a pattern, each line begins with its run, and the first program that has failed
decides the status.

A folder gets the files once. If they conflict with it, or if it belongs to another project, they all go
into a new folder with the name of the run.`,
		Example: `  pytasks runs attach study
  pytasks runs attach --live live 'train-*'`,
	})
	cfg := execrun.Config{Getenv: c.Getenv}
	cmd.Flags().StringVar(&cfg.Folder.Path, "folder", "",
		"put the files into this folder (default: the one that was submitted if you are in it, or the working directory)")
	live := cmd.Flags().String("live", "", "meanwhile, keep a copy of each program's files up to date in `DIR`/NAME")
	attach := func(ctx context.Context, api *client.Client, runs []wire.Run) (err error) {
		if i := slices.IndexFunc(runs, func(r wire.Run) bool { return !isSubmitted(r) }); i >= 0 {
			return fmt.Errorf("the run %s was not made by `pytasks submit`; to get its results, start its program again",
				runs[i].Name)
		}
		if cfg.Dir, err = workingDir(); err != nil {
			return fmt.Errorf("find the working directory: %w", err)
		}
		cfg.API = api
		return c.runExec(ctx, cfg, func(ctx context.Context, cfg execrun.Config) (int, error) {
			return execrun.Attach(ctx, cfg, runs, *live)
		})
	}
	run := c.withRuns(cmd, new(string), isSubmitted, attach).RunE
	return passStatus(cmd, func(cmd *cobra.Command, args []string) error {
		err := run(cmd, args)
		if refused, ok := errors.AsType[*client.APIError](err); ok && refused.Code == wire.CodeNotFound {
			refused.Message += " Only its owner can attach to a run."
		}
		return err
	})
}
