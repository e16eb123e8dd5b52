package cluster

import (
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"

	"github.com/google/uuid"

	"pytasks/cluster/disk"
	"pytasks/cluster/raftstore"
)

const (
	identityFile = "cluster.json"
	peersFile    = "peers.json"
	raftDir      = "raft" // holds the log and the snapshots
)

// identity is the content of cluster.json: which cluster this node belongs to.
type identity struct {
	Cluster uuid.UUID `json:"cluster"` // uuid.Nil means none yet
	// The node was removed from the cluster; its data must not be used again.
	Removed bool `json:"removed,omitempty"`
	// The node does not hold the log. If it once did, its copy is out of date.
	Light bool `json:"light,omitempty"`
	// Clusters that this one was recovered or restored from, the newest last.
	Former []uuid.UUID `json:"former,omitempty"`
}

// savedPeer is one entry of peers.json: where to find the other nodes after a restart.
type savedPeer struct {
	ID        string `json:"id"`
	Name      string `json:"name"`
	Gossip    string `json:"gossip"`
	Addr      string `json:"addr"`
	Committed uint64 `json:"stored,omitempty"` // its log was committed up to this index
	Light     bool   `json:"light,omitempty"`
}

// loadJSON reads a file written by saveJSON. If the file does not exist, v stays unchanged.
func loadJSON(dir, name string, v any) error {
	raw, err := os.ReadFile(filepath.Join(dir, name))
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	if err != nil {
		return fmt.Errorf("read %s: %w", name, err)
	}
	if err := json.Unmarshal(raw, v); err != nil {
		return fmt.Errorf("%s is damaged: %w: restore it from a copy, or %s", filepath.Join(dir, name), err, raftstore.Advice)
	}
	return nil
}

// saveJSON replaces a file in cfg.Dir. After a crash there is either the old file or the new one. It
// returns when the new one is on disk.
func (cfg *Config) saveJSON(name string, v any) error {
	raw, err := json.MarshalIndent(v, "", "  ")
	if err != nil {
		return err
	}
	tmp := filepath.Join(cfg.Dir, name+".tmp")
	if err := disk.WriteSynced(tmp, append(raw, '\n')); err != nil {
		return fmt.Errorf("write %s: %w", tmp, err)
	}
	if err := cfg.Fault.At("cluster.save.middle"); err != nil {
		return err
	}
	if err := os.Rename(tmp, filepath.Join(cfg.Dir, name)); err != nil {
		return err
	}
	return disk.SyncDir(cfg.Dir)
}
