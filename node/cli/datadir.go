package cli

import (
	"bufio"
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"

	"github.com/spf13/cobra"

	"pytasks/cluster"
	"pytasks/cluster/secret"
	"pytasks/node/cli/internal/console"
	"pytasks/node/cli/internal/term"
	"pytasks/node/datadir"
)

func (c *cli) clusterRecoverCommand() *cobra.Command {
	var dir string
	var yes bool
	cmd := &cobra.Command{
		Use: "recover",
		Long: `Turn the data of one node into a new cluster. Do this only if you have permanently lost
so many voting nodes that the others can no longer elect a leader. If "pytasks up" has made
the cluster, run that instead: it takes these steps for you.

  1. Stop all nodes.
  2. Run this command on every remaining node, without --yes. It changes
     nothing, and prints the last entry in the node's log.
  3. Choose the node whose last entry has the highest term or, if the terms are
     equal, the highest index. This node has the most data.
  4. Run the command there with --yes, and start the node.
  5. Start all other nodes with empty data directories and --join.`,
		Example: `  pytasks cluster recover --data-dir /var/lib/pytasks
  pytasks cluster recover --data-dir /var/lib/pytasks --yes`,
		Args: console.Exactly(),
	}
	dataDirFlag(cmd, &dir, "data directory of the node")
	cmd.Flags().BoolVar(&yes, "yes", false, "recover without asking for confirmation")
	c.JSONFlag(cmd)
	cmd.RunE = func(*cobra.Command, []string) (err error) {
		r, err := datadir.OpenRecovery(c.DataDir(dir), c.Warnings())
		if err != nil {
			return err
		}
		defer func() { err = cmp.Or(err, r.Close()) }()
		found, err := r.Files.State()
		if err != nil {
			return err
		}
		if len(found.Voters) == 1 && found.Voters[0].ID == r.Dir.ID {
			return fmt.Errorf("the node in %s is already the only voting node; there is nothing to recover, just start it",
				r.Dir.Path)
		}
		if !c.JSON {
			c.explainRecovery(r, found)
		}
		if !yes && !c.confirmed(found.Cluster) {
			return c.PrintEither(recoveryView(r, found, ""), "\nNothing was changed. To recover, pass --yes.\n")
		}
		id, err := r.Run()
		if err != nil {
			return err
		}
		return c.PrintEither(recoveryView(r, found, id), `
This node is now the only node of the new cluster %s. Next:
  1. Start it as before: pytasks start --data-dir %s ...
  2. Start the other nodes with EMPTY data directories, and --join with this node's gossip address.
`, id, r.Dir.Path)
	}
	return cmd
}

// explainRecovery prints the state of the node, what recovering does, and what may be lost.
func (c *cli) explainRecovery(r *datadir.Recovery, f *cluster.OfflineState) {
	t := term.NewTable(c.Out)
	t.Row("cluster", f.Cluster)
	t.Row("this node", r.Dir.ID)
	t.Row("last entry", fmt.Sprintf("index %d of term %d", f.LastIndex, f.LastTerm))
	t.Row("snapshot", fmt.Sprintf("index %d", f.SnapshotIndex))
	for _, p := range f.Voters {
		t.Row("voter", describePeer(p, r.Dir.ID))
	}
	for _, p := range f.Nonvoters {
		t.Row("non-voter", describePeer(p, r.Dir.ID))
	}
	_ = t.Flush()
	n := len(f.Voters)
	fmt.Fprintf(c.Out, `
Recovering turns this node into the only node of a NEW cluster, with all data from its log.

Do this only if you have permanently lost %d of the %d voting nodes. Nodes whose disks went back
to an older copy count as lost. If you can still start a majority of the others, do that instead, and you
lose nothing. Stop all nodes of the old cluster first.

You may lose:
  - The latest changes, if a majority acknowledged them before they reached this node. To lose as little
    as possible, run this command on all remaining nodes, and recover the one whose last entry has the
    highest term or, if the terms are equal, the highest index.
  - Arguments and results above 64 KiB that were only on the disks of lost nodes.

What changes:
  - The cluster has a new id. Nodes of the old cluster cannot join until you empty their data directories.
  - All tokens become invalid. Users and passwords stay.
  - Tasks that were running on lost nodes run again, about 15 s after the start.
`, n-n/2, n)
}

func describePeer(p cluster.Peer, self string) string {
	if p.ID == self {
		return "this node"
	}
	if p.Addr == "" || p.Addr == p.ID {
		return p.Name
	}
	return fmt.Sprintf("%s (%s)", p.Name, p.Addr)
}

// confirmed asks the user to type the beginning of the cluster id. Without a terminal, it returns
// false.
func (c *cli) confirmed(cluster string) bool {
	terminal := term.Of(c.In)
	if c.JSON || terminal == nil {
		return false
	}
	fmt.Fprintf(c.Out, "\nTo recover, type the first 8 characters of the cluster id (%.8s): ", cluster)
	line, _ := bufio.NewReader(terminal).ReadString('\n')
	return len(cluster) >= 8 && strings.TrimSpace(line) == cluster[:8]
}

// recoveryView returns what --json prints. newCluster is "" if nothing was changed.
func recoveryView(r *datadir.Recovery, f *cluster.OfflineState, newCluster string) any {
	peers := func(list []cluster.Peer) []map[string]string {
		out := []map[string]string{}
		for _, p := range list {
			out = append(out, map[string]string{"id": p.ID, "name": p.Name, "address": p.Addr})
		}
		return out
	}
	return map[string]any{
		"cluster": f.Cluster, "node": r.Dir.ID,
		"last_index": f.LastIndex, "last_term": f.LastTerm, "snapshot_index": f.SnapshotIndex,
		"voters": peers(f.Voters), "nonvoters": peers(f.Nonvoters), "recovered": newCluster != "", "new_cluster": newCluster,
	}
}

func (c *cli) secretShowCommand() *cobra.Command {
	var dir string
	cmd := &cobra.Command{
		Use:  "show",
		Args: console.Exactly(),
	}
	dataDirFlag(cmd, &dir, "data directory of the node")
	cmd.RunE = func(*cobra.Command, []string) error {
		dir := c.DataDir(dir)
		text, err := os.ReadFile(filepath.Join(dir, secret.RingFile))
		if errors.Is(err, os.ErrNotExist) {
			return fmt.Errorf("the node in %s has never been part of a cluster with a secret", dir)
		}
		var saved secret.SavedRing
		if err == nil {
			err = json.Unmarshal(text, &saved)
		}
		if err == nil && len(saved.Secrets) == 0 {
			err = errors.New("the file is empty")
		}
		if err != nil {
			return fmt.Errorf("read the secret in %s: %w", dir, err)
		}
		_, err = fmt.Fprintln(c.Out, saved.Secrets[0])
		return err
	}
	return cmd
}

// dataDirFlag adds --data-dir. Pass its value to dataDir.
func dataDirFlag(cmd *cobra.Command, dir *string, usage string) {
	cmd.Flags().StringVar(dir, "data-dir", "", usage+" [$PYTASKS_DATA_DIR]")
}
