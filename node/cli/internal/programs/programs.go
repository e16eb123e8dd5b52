// Package programs has the commands that run whole programs, and those for their runs. They read flags and print; the
// work is in packages execrun and spread.
package programs

import (
	"errors"
	"fmt"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"pytasks/node/cli/internal/console"
	"pytasks/node/cli/internal/execrun"
)

type commands struct{ *console.Console }

// Commands returns spread, submit, exec and runs.
func Commands(c *console.Console) []*cobra.Command {
	all := commands{c}
	return []*cobra.Command{all.spreadCommand(), all.submitCommand(), all.execCommand(), all.runsCommand()}
}

// passStatus is for a command that exits with the status of a program. Its own errors then get execrun.StatusError.
func passStatus(cmd *cobra.Command, run console.RunFunc) *cobra.Command {
	_ = cmd.Flags().MarkHidden("json") // it exists
	cmd.SetFlagErrorFunc(func(cmd *cobra.Command, err error) error {
		// Most unknown flags of exec are no mistakes, so it suggests none.
		if _, unknown := errors.AsType[*pflag.NotExistError](err); unknown && cmd.Name() == "exec" {
			err = fmt.Errorf("%w; pytasks exec has only some options of GNU parallel", err)
		}
		return &console.ExitError{Code: execrun.StatusError, Err: &console.UsageError{Err: err}}
	})
	cmd.RunE = func(cmd *cobra.Command, args []string) error {
		err := run(cmd, args)
		if _, hasStatus := errors.AsType[*console.ExitError](err); err != nil && !hasStatus {
			return &console.ExitError{Code: execrun.StatusError, Err: err}
		}
		return err
	}
	return cmd
}
