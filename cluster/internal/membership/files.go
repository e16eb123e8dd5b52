package membership

import (
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"

	"github.com/google/uuid"

	"pytasks/cluster/disk"
	"pytasks/cluster/internal/settings"
	"pytasks/cluster/raftstore"
)

const (
	IdentityFile = "cluster.json"
	PeersFile    = "peers.json"
	RaftDir      = "raft" // holds the log and the snapshots
)

// Identity is the content of cluster.json: which cluster this node belongs to.
type Identity struct {
	Cluster uuid.UUID `json:"cluster"` // uuid.Nil means none yet
	// The node was removed from the cluster; its data must not be used again.
	Removed bool `json:"removed,omitempty"`
	// The node does not hold the log. If it once did, its copy is out of date.
	Light bool `json:"light,omitempty"`
	// Clusters that this one was recovered or restored from, the newest last.
	Former []uuid.UUID `json:"former,omitempty"`
}

// maxFormer is how many former clusters a node remembers.
const maxFormer = 16

// Successor returns the identity of a new cluster that replaces this one.
func (own Identity) Successor() Identity {
	former := append(slices.Clone(own.Former), own.Cluster)
	return Identity{Cluster: uuid.New(), Former: former[max(0, len(former)-maxFormer):]}
}

// SavedPeer is one entry of peers.json: where to find the other nodes after a restart.
type SavedPeer struct {
	ID        string `json:"id"`
	Name      string `json:"name"`
	Gossip    string `json:"gossip"`
	Addr      string `json:"addr"`
	Committed uint64 `json:"stored,omitempty"` // its log was committed up to this index
	Light     bool   `json:"light,omitempty"`
}

// LoadJSON reads a file written by SaveJSON. If the file does not exist, v stays unchanged.
func LoadJSON(dir, name string, v any) error {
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

// SaveJSON replaces a file in cfg.Dir. After a crash there is either the old file or the new one. It
// returns when the new one is on disk.
func SaveJSON(cfg *settings.Config, name string, v any) error {
	raw, err := json.MarshalIndent(v, "", "  ")
	if err != nil {
		return err
	}
	failpoint := func() error { return cfg.Fault.At("cluster.save.middle") }
	return disk.Replace(filepath.Join(cfg.Dir, name), append(raw, '\n'), failpoint)
}
