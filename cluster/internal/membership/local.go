// Package membership holds what a node knows about the members of its cluster: [Self] for the node
// itself, and [Peers] for all that it has met. It saves both, and sends nothing; the other parts
// read them and record what they learn.
package membership

import (
	"context"
	"fmt"
	"log/slog"
	"os"
	"path/filepath"
	"slices"
	"time"

	"pytasks/cluster/internal/loops"
	"pytasks/cluster/internal/settings"
)

const (
	peersDebounce = 20 * time.Millisecond // peer changes within this time are handled together
	stalePeerAge  = time.Hour             // when a dead node that is not a member of raft is forgotten
	// staleTemporaryAge is the same for temporary nodes, of which thousands may come and go in an hour.
	staleTemporaryAge = time.Minute
	// savePeersEvery is how often a node saves what it knows about the logs of the others. It saves new
	// addresses at once.
	savePeersEvery = 10 * time.Second
)

// Local is what every part of a node starts from. The fields never change, so the parts embed copies.
type Local struct {
	Cfg      *settings.Config
	Logger   *slog.Logger
	Life     *loops.Group // ends when the node begins to close; independent of callers' contexts
	Warnings *Warnings
	Self     *Self
	Peers    *Peers
}

// Open reads the identity and the known peers that earlier runs have saved. cfg must have its defaults.
func Open(cfg *settings.Config) (l Local, err error) {
	if err := os.MkdirAll(filepath.Join(cfg.Dir, RaftDir), 0o700); err != nil {
		return l, fmt.Errorf("cluster directory: %w", err)
	}
	l = Local{Cfg: cfg, Logger: cfg.Logger, Life: loops.NewGroup(), Peers: NewPeers(cfg.ID)}
	l.Warnings = newWarnings(cfg.Logger)
	if l.Self, err = openSelf(cfg, l.Peers); err != nil {
		return l, err
	}
	var peers []SavedPeer
	if err := LoadJSON(cfg.Dir, PeersFile, &peers); err != nil {
		l.Logger.Warn("cannot read the saved addresses of other nodes; gossip will find them again", "err", err)
	}
	for _, p := range peers {
		l.Peers.AddKnown(p)
	}
	return l, nil
}

// IsMember reports whether the node with the given id is a member, in any role.
func (l *Local) IsMember(servers Servers, id string) bool {
	return servers.Has(id) || l.IsLightMember(l.Peers.Get(id))
}

// IsLightMember reports whether a node that does not hold the log is a member.
func (l *Local) IsLightMember(n Peer) bool {
	return (n.IsLight() || n.IsAdmitted()) && !n.IsRemoved() && (n.Status() == Alive || l.Cfg.Remembers(n.ID))
}

// Watch reacts to changes of the peers until ctx ends: it adopts the cluster id, saves addresses and
// signals Peers.Changed. It calls forget for each stale peer that it removes.
func (l *Local) Watch(ctx context.Context, servers func() Servers, forget func(id string)) {
	var saved []SavedPeer
	var savedAt time.Time
	save := func(peers []SavedPeer) {
		if err := SaveJSON(l.Cfg, PeersFile, peers); err != nil {
			// The next round tries again, in a minute at the latest.
			l.Logger.Warn("cannot save the addresses of other nodes", "err", err)
			return
		}
		saved, savedAt = peers, time.Now()
	}
	defer func() {
		if next := l.savedPeers(l.Peers.All()); !slices.Equal(next, saved) {
			save(next)
		}
	}()
	cleanup := time.NewTicker(time.Minute)
	defer cleanup.Stop()
	sameAddress := func(a, b SavedPeer) bool { a.Committed = b.Committed; return a == b }
	for {
		peers := l.Peers.All()
		l.Self.AdoptFrom(peers)
		next := l.savedPeers(peers)
		if !slices.EqualFunc(next, saved, sameAddress) ||
			time.Since(savedAt) > savePeersEvery && !slices.Equal(next, saved) {
			save(next)
		}
		l.Peers.Broadcast()
		if !loops.Sleep(ctx, peersDebounce) {
			return
		}
		select {
		case <-ctx.Done():
			return
		case <-l.Peers.dirty:
		case <-cleanup.C:
			l.removeStalePeers(servers(), forget)
		}
	}
}

// savedPeers returns the peers in the form of peers.json, without this node and temporary ones. A light
// node saves only what it needs to find the cluster, so that it seldom writes.
func (l *Local) savedPeers(peers []Peer) []SavedPeer {
	var saved []SavedPeer
	r := l.Self.Roster()
	for _, n := range peers {
		if n.ID == l.Cfg.ID || n.Addr == "" || n.IsTemporary() ||
			r != nil && len(r.Servers) > 0 && !r.Servers.Has(n.ID) {
			continue
		}
		p := SavedPeer{ID: n.ID, Name: n.Name, Gossip: n.Gossip, Addr: n.Addr, Light: n.IsLight()}
		if r == nil {
			p.Committed = n.Committed
		}
		saved = append(saved, p)
	}
	return saved
}

// removeStalePeers forgets nodes that have been gone for long and are not members of raft.
func (l *Local) removeStalePeers(servers Servers, forget func(id string)) {
	for _, n := range l.Peers.All() {
		keep := stalePeerAge
		if l.IsLightMember(n) {
			keep = l.Cfg.Timing.Forget
		} else if n.IsTemporary() {
			keep = staleTemporaryAge
		}
		if !servers.Has(n.ID) && n.ID != l.Cfg.ID && n.Status() != Alive && time.Since(n.Since) > keep {
			l.Peers.Remove(n.ID)
			forget(n.ID)
		}
	}
}
