package programs

import (
	"fmt"

	"github.com/spf13/cobra"

	"pytasks/node/cli/internal/console"
	"pytasks/node/cli/internal/localfolder"
	"pytasks/node/cli/internal/term"
	"pytasks/node/cli/internal/userpython"
)

func (c commands) runsUndoCommand() *cobra.Command {
	cmd := c.ClientFlags(&cobra.Command{
		Use: "undo NAME", Short: "Take back what a run has done to your folder", Args: console.Exactly("NAME"),
		Long: `Bring back the files that a run has replaced or deleted on this machine in the last 30 days, and remove
those that it has added. If you have changed one of them since, nothing is replaced: the old files go into
the folder NAME.before.

Each undo takes back one start of the run, from the last. To take back an undo, use the name NAME.undo. The
command needs no cluster.`,
		Example: `  pytasks runs undo study`,
		RunE: func(cmd *cobra.Command, args []string) error {
			folder, err := localfolder.Open(cmd.Context(), localfolder.Option{}, userpython.Config{
				Python: userpython.Find(".", c.Getenv),
				Say:    func(line string) { fmt.Fprintln(c.Err, term.Printable(line)) },
			})
			if err != nil {
				return err
			}
			defer folder.Close()
			return folder.Undo(cmd.Context(), args[0])
		},
	})
	_ = cmd.Flags().MarkHidden("json") // it exists, and has no effect
	return cmd
}
