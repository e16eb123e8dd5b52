package cli

import (
	"fmt"
	"io"
	"os"
	"strconv"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"pytasks/fsm"
	"pytasks/node/backup/format"
	"pytasks/node/cli/internal/console"
	"pytasks/node/cli/internal/term"
	"pytasks/node/config"
	"pytasks/node/datadir"
)

func (c *cli) snapshotInspectCommand() *cobra.Command {
	cmd := &cobra.Command{
		Use: "inspect FILE",
		Long: `Verify all checksums of a snapshot and show what it contains. Use - to read from
standard input.`,
		Example: `  pytasks snapshot inspect cluster.snapshot`,
		Args:    console.Exactly("FILE"),
	}
	c.JSONFlag(cmd)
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
		if c.JSON {
			return c.PrintJSON(contentsView(in))
		}
		return c.printContents(in)
	}
	return cmd
}

// openFile opens a file for reading. The name - means standard input.
func (c *cli) openFile(name string) (io.ReadCloser, error) {
	if name == "-" {
		return io.NopCloser(c.In), nil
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
	t := term.NewTable(c.Out)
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
	_, err := fmt.Fprintln(c.Out, "All checksums are correct.")
	return err
}

func (c *cli) snapshotRestoreCommand() *cobra.Command {
	var dir string
	cmd := &cobra.Command{
		Use: "restore FILE",
		Long: `Restore a snapshot into an empty data directory, which becomes the first node of a
new cluster. No node needs to be running. Use - to read from standard input.

Tasks that were running are queued again, which does not count as an attempt. Everything else is as
it was: finished tasks, packs, users, and Idempotency-Keys. The new cluster has its own id and its
own keys, so nodes and tokens of the old cluster do not work with it.`,
		Example: `  pytasks snapshot restore cluster.snapshot --data-dir /var/lib/pytasks
  pytasks start --data-dir /var/lib/pytasks`,
		Args: console.Exactly("FILE"),
	}
	dataDirFlag(cmd, &dir, "empty data directory")
	c.JSONFlag(cmd)
	cmd.RunE = func(_ *cobra.Command, args []string) error {
		f, err := c.openFile(args[0])
		if err != nil {
			return err
		}
		defer f.Close()
		out, err := datadir.Restore(f, c.DataDir(dir), c.Warnings())
		if err != nil {
			return fmt.Errorf("restore %s: %w", args[0], err)
		}
		byStatus, all := countTasks(out.State)
		if c.JSON {
			return c.PrintJSON(map[string]any{
				"data_dir": out.Dir, "cluster": out.Cluster, "node": out.Node,
				"former_cluster": out.Header.Cluster, "index": out.State.Index,
				"tasks": byStatus, "requeued": out.Changes.Requeued,
				"packs": len(out.State.Packs), "users": len(out.State.Users),
				"blobs": out.Blobs, "missing_blobs": out.MissingBlobs,
			})
		}
		fmt.Fprintf(c.Out, `Restored a snapshot of cluster %s from %s:
  %s, %d of them queued again because they were running
  %s, %s
`, out.Header.Cluster, out.Time.Format(time.RFC3339), console.Plural(all, "task"), out.Changes.Requeued,
			console.Plural(len(out.State.Packs), "pack"), console.Plural(len(out.State.Users), "user"))
		if out.MissingBlobs > 0 {
			fmt.Fprintf(c.Out, "The snapshot lacks %s that no node had when it was saved.\n",
				console.Plural(out.MissingBlobs, "large file"))
		}
		_, err = fmt.Fprintf(c.Out, `
%s is now the first node of the new cluster %s. Next:
  1. Start it: pytasks start --data-dir %[1]s ...
     It deletes tasks that finished longer ago than --keep-finished (default 24h).
  2. Start the other nodes with empty data directories, and --join with this node's gossip address.
`, out.Dir, out.Cluster)
		return err
	}
	return cmd
}
