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
	"sync"
	"time"

	"github.com/prometheus/client_golang/prometheus"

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
	cleanup := time.Tick(time.Minute)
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
		case <-cleanup:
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

// WarnEvery is how often the same warning is logged.
const WarnEvery = time.Minute

// Warnings limits how often warnings about other nodes are logged, and counts nodes that fail to
// authenticate.
type Warnings struct {
	log *slog.Logger

	mu         sync.Mutex
	last       map[string]time.Time // when each subject was last logged; guarded by mu
	suppressed map[string]int       // failures since then that were not logged; guarded by mu
	Failures   *prometheus.CounterVec
}

func newWarnings(log *slog.Logger) *Warnings {
	authFailures := prometheus.NewCounterVec(prometheus.CounterOpts{
		Name: "pytasks_cluster_strangers_total",
		Help: "Failures because one side has another secret or none: gossip and calls from others; dials and joins " +
			"by this node.",
	}, []string{"what"})
	for _, what := range []string{"gossip", "calls", "dials", "join"} {
		authFailures.WithLabelValues(what) // so that the series exists from the start
	}
	return &Warnings{
		log: log, last: map[string]time.Time{}, suppressed: map[string]int{}, Failures: authFailures,
	}
}

// Due reports whether it is time to log a warning about a subject again. If so, it resets the time.
func (w *Warnings) Due(what string) bool {
	w.mu.Lock()
	defer w.mu.Unlock()
	now := time.Now()
	due := now.Sub(w.last[what]) >= WarnEvery
	if due {
		w.last[what] = now
	}
	return due
}

// AuthFailed counts and logs a failed authentication. what is "gossip" or "calls" if another node
// tried to reach this one, "dials" if a node that this one dialled is not in its cluster, and
// "join" if another node did not let this one join.
func (w *Warnings) AuthFailed(what, text string) {
	w.Failures.WithLabelValues(what).Inc()
	due := w.Due(what)
	w.mu.Lock()
	skipped := w.suppressed[what]
	if due {
		w.suppressed[what] = 0
	} else {
		w.suppressed[what]++
	}
	w.mu.Unlock()
	if !due {
		w.log.Debug("authentication between nodes failed", "what", what, "err", text)
		return
	}
	message := "a node with another secret, or with none, tried to connect to this node"
	switch what {
	case "dials":
		message = "the node at a member's address has another secret, or none"
	case "join":
		message = "a node closed the connection when this one tried to join: check that --join uses its gossip port, " +
			"not its HTTP or cluster port, and that both nodes have the same --secret-file; without one, both must run as the " +
			"same user on the same machine"
	}
	w.log.Warn(message, "what", what, "err", text, "left_out", skipped)
}
