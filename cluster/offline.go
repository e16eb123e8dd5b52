package cluster

import (
	"errors"
	"fmt"
	"io"
	"io/fs"
	"log/slog"
	"os"
	"path/filepath"

	"github.com/google/uuid"
	"github.com/hashicorp/raft"

	"pytasks/cluster/internal/membership"
	"pytasks/cluster/internal/raftlog"
	"pytasks/cluster/internal/settings"
	"pytasks/cluster/raftstore"
	"pytasks/cluster/telemetry"
)

// Offline gives access to the files of a node that is not running. The caller must hold the lock
// that keeps the node from starting.
type Offline struct {
	store    *raftlog.Store // nil after Close
	identity membership.Identity
	last     raft.Configuration
}

// OfflineState describes the files of a stopped node.
type OfflineState struct {
	Cluster       string // cluster id; "" means the node was in no cluster yet
	LastIndex     uint64 // index of the last entry on disk, committed or not
	LastTerm      uint64 // term of that entry
	SnapshotIndex uint64 // index of the newest snapshot; 0 means none
	Voters        []Peer
	Nonvoters     []Peer
}

// Peer is a member as recorded in the files of a node.
type Peer struct {
	ID   string
	Name string // the id if the name is unknown
	Addr string // "" means unknown
}

// OpenOffline opens the files of the node with the given id, without changing them. See Config.Dir
// for the directory.
func OpenOffline(dir, id string, log *slog.Logger) (*Offline, error) {
	if err := raftstore.CheckExists(filepath.Join(dir, membership.RaftDir)); err != nil {
		return nil, fmt.Errorf("no raft log: %w", err)
	}
	cfg := settings.Config{Dir: dir, ID: id, Logger: log}
	settings.SetDefaults(&cfg)
	o := &Offline{}
	if err := membership.LoadJSON(dir, membership.IdentityFile, &o.identity); err != nil {
		return nil, err
	}
	if o.identity.Light {
		return nil, errors.New("this is a light node, which does not hold the log: use the data directory of a voter")
	}
	local, err := membership.Open(&cfg)
	if err != nil {
		return nil, err
	}
	if o.store, err = raftlog.OpenStore(local); err != nil {
		return nil, err
	}
	if o.last, err = o.configuration(); err != nil {
		return nil, errors.Join(err, o.Close())
	}
	return o, nil
}

// Close closes the files. It is safe to call twice.
func (o *Offline) Close() error {
	if o.store == nil {
		return nil
	}
	err := o.store.Close()
	o.store = nil
	return err
}

// configuration returns the newest raft configuration on disk, committed or not. That is the one
// raft uses.
func (o *Offline) configuration() (conf raft.Configuration, err error) {
	from := uint64(1)
	list, err := o.store.Snapshots.List()
	if err != nil {
		return conf, fmt.Errorf("list snapshots: %w", err)
	}
	if len(list) > 0 {
		conf, from = list[0].Configuration, list[0].Index+1
	}
	first, last, err := o.store.Span()
	if err != nil {
		return conf, err
	}
	for index := max(first, from, 1); index <= last; index++ {
		var entry raft.Log
		if err := o.store.Log.GetLog(index, &entry); err != nil {
			return conf, fmt.Errorf("read entry %d of the raft log: %w", index, err)
		}
		if entry.Type == raft.LogConfiguration {
			conf = raft.DecodeConfiguration(entry.Data)
		}
	}
	return conf, nil
}

// State describes the files.
func (o *Offline) State() (*OfflineState, error) {
	f := &OfflineState{}
	if o.identity.Cluster != uuid.Nil {
		f.Cluster = o.identity.Cluster.String()
	}
	list, err := o.store.Snapshots.List()
	if err != nil {
		return nil, fmt.Errorf("list snapshots: %w", err)
	}
	if len(list) > 0 {
		f.SnapshotIndex, f.LastIndex, f.LastTerm = list[0].Index, list[0].Index, list[0].Term
	}
	_, last, err := o.store.Span()
	if err != nil {
		return nil, err
	}
	if last > f.LastIndex {
		var entry raft.Log
		if err := o.store.Log.GetLog(last, &entry); err != nil {
			return nil, fmt.Errorf("read entry %d of the raft log: %w", last, err)
		}
		f.LastIndex, f.LastTerm = last, entry.Term
	}
	for _, s := range o.last.Servers {
		id := string(s.ID)
		p := Peer{ID: id, Name: id, Addr: string(s.Address)}
		if n := o.store.Peers.Get(id); n.ID != "" {
			p.Name, p.Addr = n.Name, n.Addr
		}
		if s.Suffrage == raft.Voter {
			f.Voters = append(f.Voters, p)
		} else {
			f.Nonvoters = append(f.Nonvoters, p)
		}
	}
	return f, nil
}

// Recover turns the node into the only member of a new cluster. The new cluster keeps everything in
// the node's log, committed or not. It gets a new id, which Recover returns, and refuses nodes of
// the old cluster. fsm is the node's state machine; the caller must not use it afterwards.
//
// Recover saves the new id first. If it is interrupted, the node belongs to a cluster of which no
// other node is a member, cannot be elected without the old members, and can be recovered again.
func (o *Offline) Recover(fsm raft.FSM, applied func() uint64) (id string, err error) {
	defer func() {
		if p := recover(); p != nil { // fsm panics if it cannot read an entry
			err = fmt.Errorf("recover the cluster: %v", p)
		}
	}()
	if o.identity.Cluster == uuid.Nil {
		return "", errors.New("the node was in no cluster yet, so there is nothing to recover: start it, with --join if " +
			"other nodes run")
	}
	cfg := o.store.Cfg
	cfg.Applied = applied
	if err := o.store.CheckOwner(); err != nil {
		return "", err
	}
	if err := o.store.CheckData(raft.DefaultConfig()); err != nil {
		return "", err
	}
	next := o.identity.Successor()
	if err := membership.SaveJSON(cfg, membership.IdentityFile, next); err != nil {
		return "", fmt.Errorf("save the cluster's id: %w", err)
	}
	if err := os.Remove(filepath.Join(cfg.Dir, membership.PeersFile)); err != nil && !errors.Is(err, fs.ErrNotExist) {
		return "", fmt.Errorf("remove the addresses of the old members: %w", err)
	}
	if err := o.rebuild(fsm, applied); err != nil {
		return "", fmt.Errorf("recover the cluster: %w", err)
	}
	return next.Cluster.String(), nil
}

// rebuild applies the whole log and replaces it by a snapshot with the new configuration, so that
// configurations in the log no longer count. It does what raft.RecoverCluster does, but also
// supports a state machine that stores its own state and may not need the existing snapshot.
func (o *Offline) rebuild(fsm raft.FSM, applied func() uint64) error {
	s := o.store
	found, err := o.State()
	if err != nil {
		return err
	}
	if applied() < found.SnapshotIndex {
		list, err := s.Snapshots.List()
		if err != nil {
			return fmt.Errorf("list snapshots: %w", err)
		}
		_, data, err := s.Snapshots.Open(list[0].ID)
		if err != nil {
			return fmt.Errorf("open snapshot %s: %w", list[0].ID, err)
		}
		if err := fsm.Restore(data); err != nil {
			return fmt.Errorf("restore snapshot %s: %w", list[0].ID, err)
		}
	}
	first, last, err := s.Span()
	if err != nil {
		return err
	}
	for index := found.SnapshotIndex + 1; index <= last; index++ {
		var entry raft.Log
		if err := s.Log.GetLog(index, &entry); err != nil {
			return fmt.Errorf("read entry %d of the raft log: %w", index, err)
		}
		if entry.Type == raft.LogCommand {
			fsm.Apply(&entry)
		}
	}
	snap, err := fsm.Snapshot()
	if err != nil {
		return fmt.Errorf("take a snapshot: %w", err)
	}
	defer snap.Release()
	sink, err := s.Snapshots.Create(raft.SnapshotVersionMax, found.LastIndex, found.LastTerm,
		soleMember(o.store.Cfg.ID), found.LastIndex, noTransport())
	if err != nil {
		return fmt.Errorf("write the snapshot: %w", err)
	}
	if err := snap.Persist(sink); err != nil {
		return fmt.Errorf("write the snapshot: %w", err)
	}
	if last == 0 {
		return nil
	}
	return s.Log.DeleteRange(first, last)
}

// soleMember returns the configuration of a cluster of one node. The id serves as its address: the
// node does not need its own address, and the leader replaces it as soon as the node leads.
func soleMember(id string) raft.Configuration {
	return raft.Configuration{Servers: []raft.Server{{ID: raft.ServerID(id), Address: raft.ServerAddress(id)}}}
}

// noTransport returns a transport for creating snapshots, which encode the members a second time
// with it.
func noTransport() raft.Transport {
	_, t := raft.NewInmemTransport("")
	return t
}

// CreateFromSnapshot creates the files of a new node with the given id in an empty directory. The
// node is the only member of a new cluster, whose log starts after a snapshot of the given index
// and term. state writes the snapshot, and former is the id of the cluster that it was taken from.
// It returns the id of the new cluster.
func CreateFromSnapshot(dir, id, former string, index, term uint64, state func(io.Writer) error, log *slog.Logger) (
	cluster string, err error,
) {
	own := membership.Identity{}
	if own.Cluster, err = uuid.Parse(former); err != nil {
		return "", fmt.Errorf("invalid id %q of the old cluster: %w", former, err)
	}
	next := own.Successor()
	if index == 0 || term == 0 {
		return "", fmt.Errorf("snapshot with index %d and term %d: both must be at least 1", index, term)
	}
	cfg := settings.Config{Dir: dir, ID: id, Logger: log}
	settings.SetDefaults(&cfg)
	if err := os.MkdirAll(filepath.Join(dir, membership.RaftDir), 0o700); err != nil {
		return "", fmt.Errorf("cluster directory: %w", err)
	}
	s, err := raftstore.Open(raftstore.Config{
		Dir: filepath.Join(dir, membership.RaftDir), Logger: cfg.Logger, RaftLogger: telemetry.RaftLogger(cfg.Logger),
	})
	if err != nil {
		return "", err
	}
	defer func() { err = errors.Join(err, s.Close()) }()
	sink, err := s.Snapshots.Create(raft.SnapshotVersionMax, index, term, soleMember(id), index, noTransport())
	if err != nil {
		return "", fmt.Errorf("write the snapshot: %w", err)
	}
	if err := state(sink); err != nil {
		return "", errors.Join(err, sink.Cancel())
	}
	if err := sink.Close(); err != nil {
		return "", fmt.Errorf("write the snapshot: %w", err)
	}
	// raft ignores the terms of snapshots when it starts. In a lower term, this node would lead a
	// log whose terms go backwards.
	if err := s.Stable.SetUint64([]byte("CurrentTerm"), term); err != nil {
		return "", err
	}
	if err := s.SetOwner(id); err != nil {
		return "", err
	}
	if err := membership.SaveJSON(&cfg, membership.IdentityFile, next); err != nil {
		return "", fmt.Errorf("save the cluster's id: %w", err)
	}
	return next.Cluster.String(), nil
}
