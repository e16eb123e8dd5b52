package cli

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"pytasks/fsm"
	"pytasks/node/backup/format"
	"pytasks/node/cli/internal/term"
	"pytasks/node/client"
	"pytasks/node/config"
	"pytasks/node/datadir"
)

func (c *cli) snapshotCommand() *cobra.Command {
	return group("snapshot", "Save, inspect and restore snapshots of the cluster",
		c.snapshotSaveCommand(), c.snapshotInspectCommand(), c.snapshotRestoreCommand())
}

func (c *cli) snapshotSaveCommand() *cobra.Command {
	var force bool
	cmd := c.clientFlags(&cobra.Command{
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
		Args: exactly("FILE"),
	})
	cmd.Flags().BoolVar(&force, "force", false, "overwrite FILE if it exists")
	cmd.RunE = c.withClient(func(ctx context.Context, api *client.Client, args []string) error {
		file, out := args[0], c.out
		part := file + ".part"
		if file != "-" {
			if _, err := os.Lstat(file); err == nil && !force {
				return fmt.Errorf("%s already exists; choose another name, or pass --force to overwrite it", file)
			}
			f, err := os.OpenFile(part, os.O_CREATE|os.O_WRONLY|os.O_TRUNC, 0o600)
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
			err := errors.Join(f.Chmod(0o600), f.Sync(), f.Close(), os.Rename(part, file), datadir.SyncDir(filepath.Dir(file)))
			if err != nil {
				return err
			}
		}
		return c.printSaved(file, &head, size)
	})
	return cmd
}

// printSaved prints what was saved, unless the snapshot itself went to standard output.
func (c *cli) printSaved(file string, head *format.Header, size int64) error {
	if head.MissingBlobs > 0 {
		fmt.Fprintf(c.err, "warning: the snapshot is incomplete: no node sent %s of arguments, results or packs. "+
			"After a restore, tasks that need them cannot run, and their results cannot be read\n",
			plural(head.MissingBlobs, "large file"))
	}
	if file == "-" {
		return nil
	}
	if c.json {
		return c.printJSON(struct {
			File string `json:"file"`
			Size int64  `json:"size"`
			format.Header
		}{file, size, *head})
	}
	_, err := fmt.Fprintf(c.out, "saved the cluster to %s (log index %d, %s)\n", file, head.Index, config.RoundSize(size))
	return err
}

// verify reads and verifies a whole snapshot. It shows a progress bar.
func (c *cli) verify(r io.Reader) (head format.Header, size int64, err error) {
	in, err := format.NewReader(r)
	if err != nil {
		return head, 0, err
	}
	head = in.Header()
	b := c.progressBar("saving the cluster")
	defer b.Close()
	buf := make([]byte, 256<<10)
	for {
		if _, err = in.Next(); err != nil {
			break
		}
		for err == nil {
			_, err = in.Read(buf)
			total := max(head.Total(), in.Offset())
			b.Update(float64(in.Offset())/float64(total), "saving "+config.RoundSize(in.Offset())+" of "+config.RoundSize(total))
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

func (c *cli) snapshotInspectCommand() *cobra.Command {
	cmd := &cobra.Command{
		Use:   "inspect FILE",
		Short: "Verify a snapshot and show what it contains",
		Long: `Verify all checksums of a snapshot and show what it contains. Use - to read from
standard input.`,
		Example: `  pytasks snapshot inspect cluster.snapshot`,
		Args:    exactly("FILE"),
	}
	c.jsonFlag(cmd)
	cmd.RunE = func(_ *cobra.Command, args []string) error {
		f, err := c.openFile(args[0])
		if err != nil {
			return err
		}
		defer f.Close()
		in, err := datadir.Inspect(f)
		if err != nil {
			return fmt.Errorf("%s: %w", args[0], err)
		}
		if c.json {
			return c.printJSON(contentsView(in))
		}
		return c.printContents(in)
	}
	return cmd
}

// openFile opens a file for reading. The name - means standard input.
func (c *cli) openFile(name string) (io.ReadCloser, error) {
	if name == "-" {
		return io.NopCloser(c.in), nil
	}
	return os.Open(name)
}

// countTasks returns the number of tasks by status, and of all tasks.
func countTasks(s *fsm.Summary) (byStatus map[string]int, all int) {
	byStatus = map[string]int{}
	for status, n := range s.Tasks {
		if n > 0 {
			byStatus[fsm.Status(status).String()] = n
		}
		all += n
	}
	return byStatus, all
}

// contentsView returns what `snapshot inspect --json` prints.
func contentsView(in *datadir.Contents) any {
	byStatus, _ := countTasks(in.State)
	packs := map[string]string{}
	for _, p := range in.State.Packs {
		packs[p.Name] = p.Current
	}
	return struct {
		Format int   `json:"format"`
		Size   int64 `json:"size"`
		format.Header
		Level uint32            `json:"level"` // releases that support only lower levels cannot restore it
		Tasks map[string]int    `json:"tasks"`
		Packs map[string]string `json:"packs"` // current releases
		Users int               `json:"users"`
		Nodes int               `json:"nodes"`
		Keys  int               `json:"idempotency_keys"`
	}{
		format.Version, in.Size, in.Header, in.State.Level, byStatus, packs,
		len(in.State.Users), in.State.Nodes, in.State.Keys,
	}
}

func (c *cli) printContents(in *datadir.Contents) error {
	t := term.NewTable(c.out)
	t.Row("format", strconv.Itoa(format.Version))
	t.Row("written", fmt.Sprintf("%s by node %s, pytasks %s", in.Time.Format(time.RFC3339), in.Node, in.Release))
	t.Row("cluster", in.Cluster)
	t.Row("log", fmt.Sprintf("index %d, term %d", in.Index, in.Term))
	t.Row("level", strconv.Itoa(int(in.State.Level)))
	t.Row("size", fmt.Sprintf("%s, of which %s is state", config.RoundSize(in.Size), config.RoundSize(in.StateBytes)))
	byStatus, all := countTasks(in.State)
	var parts []string
	for s := fsm.Status_SCHEDULED; s <= fsm.Status_REVOKED; s++ {
		if n := byStatus[s.String()]; n > 0 {
			parts = append(parts, fmt.Sprintf("%d %s", n, s))
		}
	}
	t.Row("tasks", strings.TrimSuffix(fmt.Sprintf("%d: %s", all, strings.Join(parts, ", ")), ": "))
	parts = nil
	for _, p := range in.State.Packs {
		parts = append(parts, p.Name+" "+p.Current)
	}
	t.Row("packs", strings.Join(parts, ", "))
	t.Row("users", strconv.Itoa(len(in.State.Users)))
	t.Row("nodes", strconv.Itoa(in.State.Nodes))
	blobs := fmt.Sprintf("%d, %s", in.Blobs, config.RoundSize(in.BlobBytes))
	if in.MissingBlobs > 0 {
		blobs += fmt.Sprintf("; %d more are missing, because no node had them", in.MissingBlobs)
	}
	t.Row("blobs", blobs)
	if err := t.Flush(); err != nil {
		return err
	}
	_, err := fmt.Fprintln(c.out, "All checksums are correct.")
	return err
}

func (c *cli) snapshotRestoreCommand() *cobra.Command {
	var dir string
	cmd := &cobra.Command{
		Use:   "restore FILE",
		Short: "Restore a snapshot into a new cluster",
		Long: `Restore a snapshot into an empty data directory, which becomes the first node of a
new cluster. No node needs to be running. Use - to read from standard input.

Tasks that were running are queued again, which does not count as an attempt. Everything else is as
it was: finished tasks, packs, users, and Idempotency-Keys. The new cluster has its own id and its
own keys, so nodes and tokens of the old cluster do not work with it.`,
		Example: `  pytasks snapshot restore cluster.snapshot --data-dir /var/lib/pytasks
  pytasks start --data-dir /var/lib/pytasks`,
		Args: exactly("FILE"),
	}
	dataDirFlag(cmd, &dir, "empty data directory")
	c.jsonFlag(cmd)
	cmd.RunE = func(_ *cobra.Command, args []string) error {
		f, err := c.openFile(args[0])
		if err != nil {
			return err
		}
		defer f.Close()
		out, err := datadir.Restore(f, c.dataDir(dir), c.warnings())
		if err != nil {
			return fmt.Errorf("restore %s: %w", args[0], err)
		}
		byStatus, all := countTasks(out.State)
		if c.json {
			return c.printJSON(map[string]any{
				"data_dir": out.Dir, "cluster": out.Cluster, "node": out.Node,
				"former_cluster": out.Header.Cluster, "index": out.State.Index,
				"tasks": byStatus, "requeued": out.Changes.Requeued,
				"packs": len(out.State.Packs), "users": len(out.State.Users),
				"blobs": out.Blobs, "missing_blobs": out.MissingBlobs,
			})
		}
		fmt.Fprintf(c.out, `Restored a snapshot of cluster %s from %s:
  %s, %d of them queued again because they were running
  %s, %s
`, out.Header.Cluster, out.Time.Format(time.RFC3339), plural(all, "task"), out.Changes.Requeued,
			plural(len(out.State.Packs), "pack"), plural(len(out.State.Users), "user"))
		if out.MissingBlobs > 0 {
			fmt.Fprintf(c.out, "The snapshot lacks %s that no node had when it was saved.\n",
				plural(out.MissingBlobs, "large file"))
		}
		_, err = fmt.Fprintf(c.out, `
%s is now the first node of the new cluster %s. Next:
  1. Start it: pytasks start --data-dir %[1]s ...
     It deletes tasks that finished longer ago than --keep-finished (default 24h).
  2. Start the other nodes with empty data directories, and --join with this node's gossip address.
`, out.Dir, out.Cluster)
		return err
	}
	return cmd
}
