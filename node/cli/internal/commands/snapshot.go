package commands

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"

	"github.com/spf13/cobra"

	"pytasks/node/backup/format"
	"pytasks/node/cli/internal/console"
	"pytasks/node/client"
	"pytasks/node/internal/local"
	"pytasks/taskpacks/forms"
)

func (c *CLI) snapshotCommand() *cobra.Command {
	return Group("snapshot", "Save, inspect and restore snapshots of the cluster",
		c.snapshotSaveCommand(),
		c.ofNode("snapshot inspect", "Verify a snapshot and show what it contains"),
		c.ofNode("snapshot restore", "Restore a snapshot into a new cluster"))
}

func (c *CLI) snapshotSaveCommand() *cobra.Command {
	var force bool
	cmd := &cobra.Command{
		Use:   "save FILE",
		Short: "Save a snapshot of the running cluster",
		Long: `Save all data of the cluster to a file: tasks with their arguments and results,
packs and users. The cluster keeps working, and the snapshot is consistent: it contains everything
that was acknowledged before the command started, except large values that a running program can
send or compute again. After a restore, the tasks that need those fail.

FILE appears only when it is complete and verified. Use - to write to standard output.

Keep the file private. It contains arguments and results of tasks, password hashes, and the keys
that sign tokens, encrypted with the cluster secret.`,
		Example: `  pytasks snapshot save cluster.snapshot
  pytasks snapshot save - | gpg -e -r ops > cluster.snapshot.gpg`,
	}
	cmd.Flags().BoolVar(&force, "force", false, "overwrite FILE if it exists")
	return c.clientCommand(cmd, nil, func(ctx context.Context, api *client.Client, args []string) error {
		file, out := args[0], c.Out
		part := file + ".part"
		if file != "-" {
			if _, err := os.Lstat(file); err == nil && !force {
				return fmt.Errorf("%s already exists; choose another name, or pass --force to overwrite it", file)
			}
			os.Remove(part) // of an earlier try
			f, err := local.CreatePrivate(part)
			if err != nil {
				return err
			}
			defer os.Remove(part)
			defer f.Close()
			out = f
		}
		started := false
		var head format.Header
		var size int64
		err := api.Snapshot(ctx, func(body io.Reader) (err error) {
			started = true
			head, size, err = c.verify(io.TeeReader(body, out))
			return err
		})
		switch {
		case err != nil && file == "-" && started:
			return fmt.Errorf("the output is not a valid snapshot: %w", err)
		case err != nil && started:
			return fmt.Errorf("%s was not written: %w", file, err)
		case err != nil:
			return err
		}
		if f, ok := out.(*os.File); ok && file != "-" {
			err := errors.Join(f.Sync(), f.Close(), os.Rename(part, file), syncDir(filepath.Dir(file)))
			if err != nil {
				return err
			}
		}
		return c.printSaved(file, &head, size)
	})
}

// printSaved prints what was saved, unless the snapshot itself went to standard output.
func (c *CLI) printSaved(file string, head *format.Header, size int64) error {
	if head.MissingBlobs > 0 {
		fmt.Fprintf(c.Err, "warning: the snapshot is incomplete: no node sent %s of arguments, results, folders or packs. "+
			"After a restore, tasks that need them cannot run, and their results cannot be read\n",
			console.Plural(head.MissingBlobs, "large file"))
	}
	if file == "-" {
		return nil
	}
	saved := struct {
		File string `json:"file"`
		Size int64  `json:"size"`
		format.Header
	}{file, size, *head}
	return c.PrintEither(saved, "saved the cluster to %s (log index %d, %s)\n", file, head.Index, forms.RoundSize(size))
}

// verify reads and verifies a whole snapshot. It shows a progress bar.
func (c *CLI) verify(r io.Reader) (head format.Header, size int64, err error) {
	in, err := format.NewReader(r)
	if err != nil {
		return head, 0, err
	}
	head = in.Header()
	b := c.ProgressBar("saving the cluster")
	defer b.Close()
	buf := make([]byte, 256<<10)
	for {
		if _, err = in.Next(); err != nil {
			break
		}
		for err == nil {
			_, err = in.Read(buf)
			total := max(head.Total(), in.Offset())
			b.Update(float64(in.Offset())/float64(total), "saving "+forms.RoundSize(in.Offset())+" of "+forms.RoundSize(total))
		}
		if !errors.Is(err, io.EOF) {
			break
		}
	}
	if errors.Is(err, io.EOF) {
		err = nil
	}
	return head, in.Offset(), err
}
