package membership

import (
	"fmt"
	"slices"
	"strings"
	"sync"
	"time"

	"pytasks/cluster/internal/loops"
	"pytasks/cluster/internal/wire"
)

// Status is a member's state as seen by gossip.
type Status string

// These are the values of Status.
const (
	Alive  Status = "alive"  // answers gossip, or has only just stopped
	Failed Status = "failed" // stopped answering, or was not heard from since this node started
	Left   Status = "left"   // announced its shutdown
)

// Peers holds what this node knows about every node it has ever met, alive or not. memberlist
// forgets a dead node after half a minute; this list does not. No method calls anything else while
// it holds the lock, so memberlist's delegates may use the list although they run under
// memberlist's own lock.
type Peers struct {
	self    string
	dirty   chan struct{} // capacity 1: the list has changed; Watch then signals changed
	changed loops.Signal

	mu    sync.RWMutex
	peers map[string]*Peer // guarded by mu; by node id
}

// Peer is what gossip last reported about a node.
type Peer struct {
	ID     string
	Gossip string // address
	wire.Meta
	Alive        bool
	Since        time.Time // when alive last changed
	Refused      bool      // its process has stopped, so it is not alive; gossip has yet to notice
	Seen         bool      // gossip has reported it since this node started; false means known from peers.json only
	RemovedBoot  uint64    // the boot that was removed from the cluster; 0 means none
	admittedBoot uint64    // the boot that this node, as the leader, has accepted as a light node; 0 means none

	Gateway   string    // id of the node to which this boot is attached, or last was; "" means that it gossips
	Turn      uint64    // see NodeEntry.Turn
	announced time.Time // when its gateway last listed it
}

// IsInvited and the next methods report the flags in the metadata.
func (p Peer) IsInvited() bool     { return p.Flags&wire.FlagInvited != 0 }
func (p Peer) IsUnreachable() bool { return p.Flags&wire.FlagUnreachable != 0 }
func (p Peer) IsLight() bool       { return p.Flags&wire.FlagLight != 0 }
func (p Peer) IsTemporary() bool   { return p.Flags&wire.FlagTemporary != 0 }
func (p Peer) NeedsLog() bool      { return p.Flags&wire.FlagNeedsLog != 0 }

// Version returns the version of an attached node's last connection.
func (p Peer) Version() wire.Version { return wire.Version{Boot: p.Boot, Turn: p.Turn} }

// IsAdmitted reports whether this node has accepted the current boot as a light node.
func (p Peer) IsAdmitted() bool { return p.admittedBoot != 0 && p.admittedBoot == p.Boot }

// IsRemoved reports whether the node was removed, and has not restarted since.
func (p Peer) IsRemoved() bool { return p.RemovedBoot != 0 && p.RemovedBoot >= p.Boot }

// Status returns whether the node is alive, has failed or has left.
func (p Peer) Status() Status {
	switch {
	case p.Alive && p.Flags&wire.FlagLeaving == 0:
		return Alive
	case p.Flags&wire.FlagLeaving != 0:
		return Left
	}
	return Failed
}

// NewPeers returns an empty list for the node with the id self.
func NewPeers(self string) *Peers {
	return &Peers{self: self, dirty: make(chan struct{}, 1), peers: make(map[string]*Peer)}
}

// Changed returns a channel that is closed when the members may have changed.
func (l *Peers) Changed() <-chan struct{} { return l.changed.Wait() }

// Broadcast signals Changed, because the roles of the members have changed.
func (l *Peers) Broadcast() { l.changed.Broadcast() }

// setAlive changes whether a peer is alive. The caller holds mu.
func (l *Peers) setAlive(p *Peer, alive bool) {
	if p.Alive != alive {
		p.Alive, p.Since = alive, time.Now()
	}
	loops.Notify(l.dirty)
}

// Update records what gossip reports about a node. It ignores late news about an earlier boot.
func (l *Peers) Update(id, gossip string, m wire.Meta, alive bool) {
	l.mu.Lock()
	defer l.mu.Unlock()
	p := l.peers[id]
	if p == nil {
		p = &Peer{ID: id}
		l.peers[id] = p
	}
	if m.Boot < p.Boot || m.Boot == p.Boot && p.Gateway != "" {
		return
	}
	p.Gateway, p.Turn = "", 0
	if !p.Seen || p.Alive != alive || p.Boot != m.Boot {
		p.Since = time.Now()
	}
	m.Committed = max(m.Committed, p.Committed) // it reports less if it has lost entries
	p.Gossip, p.Meta, p.Alive, p.Seen, p.Refused = gossip, m, alive, true, false
	loops.Notify(l.dirty)
}

// RecordLevel records the level from a node's hello. Gossip may still report the level of the build
// that ran there before.
func (l *Peers) RecordLevel(h wire.Hello) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if p := l.peers[h.ID]; p != nil && h.Boot >= p.Boot {
		p.Max = h.Max
	}
}

// RecordCommitted records up to which index a node's log is committed.
func (l *Peers) RecordCommitted(id string, index uint64) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if p := l.peers[id]; p != nil && index > p.Committed {
		p.Committed = index
		loops.Notify(l.dirty)
	}
}

// MarkGone records that gossip lost contact with one boot of a node, or that the node left.
func (l *Peers) MarkGone(id string, boot uint64) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if p := l.peers[id]; p != nil && p.Boot == boot && p.Gateway == "" {
		l.setAlive(p, false)
		p.Refused = false
	}
}

// MarkRefused records that one boot of a node has stopped, which gossip takes seconds to notice: its
// address refuses connections, and nothing shows that its process still runs.
func (l *Peers) MarkRefused(id string, boot uint64) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if p := l.peers[id]; p != nil && p.Alive && p.Boot == boot && id != l.self && p.Gateway == "" {
		p.Refused = true
		l.setAlive(p, false)
	}
}

// MarkAnswered reverts MarkRefused because the node with that id or gossip address did answer: a
// firewall may have rejected everything for a while.
func (l *Peers) MarkAnswered(id, gossip string) {
	l.mu.Lock()
	defer l.mu.Unlock()
	for _, p := range l.peers {
		if p.Refused && (p.ID == id || p.Gossip == gossip) {
			p.Refused = false
			l.setAlive(p, true)
		}
	}
}

// AddKnown adds a member from peers.json or from raft's configuration, unless it is in the list.
func (l *Peers) AddKnown(s SavedPeer) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.peers[s.ID] == nil && s.ID != l.self {
		m := wire.Meta{Name: s.Name, Addr: s.Addr, Committed: s.Committed}
		if s.Light {
			m.Flags = wire.FlagLight
		}
		l.peers[s.ID] = &Peer{ID: s.ID, Gossip: s.Gossip, Meta: m, Since: time.Now()}
	}
}

// AddServers adds raft's members to the list, unless they are in it. For a member that
// gossip has never reported, the time it has been gone counts from now. Its address in raft's
// configuration may be a placeholder, which equals the id; see roles.planAddress.
func (l *Peers) AddServers(servers Servers) {
	for _, server := range servers {
		id := string(server.ID)
		l.AddKnown(SavedPeer{ID: id, Name: id, Addr: strings.TrimPrefix(string(server.Address), id)})
	}
}

// MarkRemoved records whether the current boot of a node was removed from the cluster. Gossip may
// report it as alive for some time.
func (l *Peers) MarkRemoved(id string, removed bool) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if p := l.peers[id]; p != nil {
		p.RemovedBoot = 0
		if removed {
			p.RemovedBoot = p.Boot
		}
	}
}

// MarkAdmitted records that this node, as the leader, has accepted one boot of a node as a light node.
func (l *Peers) MarkAdmitted(id string, boot uint64) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if p := l.peers[id]; p != nil {
		p.admittedBoot = boot
	}
}

// Get returns a copy of a peer, or the zero value if there is none.
func (l *Peers) Get(id string) Peer {
	l.mu.RLock()
	defer l.mu.RUnlock()
	if p := l.peers[id]; p != nil {
		return *p
	}
	return Peer{}
}

// Remove forgets a node.
func (l *Peers) Remove(id string) {
	l.mu.Lock()
	defer l.mu.Unlock()
	delete(l.peers, id)
	loops.Notify(l.dirty)
}

// Addr returns the address of a node's cluster port. For an attached node, it returns a text that changes with
// its connection.
func (l *Peers) Addr(id string) (string, bool) {
	l.mu.RLock()
	defer l.mu.RUnlock()
	p := l.peers[id]
	if p != nil && p.Gateway != "" {
		return fmt.Sprintf("%s/%d.%d", p.Gateway, p.Boot, p.Turn), true
	}
	if p == nil || p.Addr == "" {
		return "", false
	}
	return p.Addr, true
}

// Witnesses returns what the list knows about a node, and some other nodes that may reach it.
func (l *Peers) Witnesses(id string, most int) (about Peer, others []string) {
	l.mu.RLock()
	defer l.mu.RUnlock()
	for _, p := range l.peers { // in random order
		switch {
		case p.ID == id:
			about = *p
		case p.ID != l.self && p.Alive && !p.IsLight() && len(others) < most:
			others = append(others, p.ID)
		}
	}
	return about, others
}

// All returns copies of all peers, sorted by id.
func (l *Peers) All() []Peer {
	l.mu.RLock()
	defer l.mu.RUnlock()
	peers := make([]Peer, 0, len(l.peers))
	for _, p := range l.peers {
		peers = append(peers, *p)
	}
	slices.SortFunc(peers, func(a, b Peer) int { return strings.Compare(a.ID, b.ID) })
	return peers
}

// SetAttached records which nodes are attached to a gateway. It reports whether that is news.
func (l *Peers) SetAttached(gateway string, nodes []wire.NodeEntry) (changed bool) {
	l.mu.Lock()
	defer l.mu.Unlock()
	listed := map[string]bool{}
	for _, n := range nodes {
		m, err := wire.DecodeMeta(n.Meta)
		p := l.peers[n.ID]
		if err != nil || p != nil && (wire.Version{Boot: m.Boot, Turn: n.Turn}).Before(p.Version()) {
			continue
		}
		if p == nil {
			p = &Peer{ID: n.ID}
			l.peers[n.ID] = p
		}
		if !p.Alive || p.Boot != m.Boot {
			p.Since = time.Now()
		}
		changed = changed || !p.Alive || p.Gateway != gateway ||
			p.Boot != m.Boot || p.Turn != n.Turn || p.Flags != m.Flags
		p.Meta, p.Gossip, p.Alive, p.Seen, p.Refused = m, "", true, true, false
		p.Gateway, p.Turn, p.announced, listed[n.ID] = gateway, n.Turn, time.Now(), true
	}
	for _, p := range l.peers {
		if p.Gateway == gateway && p.Alive && !listed[p.ID] {
			p.Alive, p.Since, changed = false, time.Now(), true
		}
	}
	if changed {
		loops.Notify(l.dirty)
	}
	return changed
}

// ExpireAttached marks the nodes as failed whose gateway has been silent for longer than limit. It reports whether
// nodes of other gateways are left.
func (l *Peers) ExpireAttached(limit time.Duration) (left bool) {
	l.mu.Lock()
	defer l.mu.Unlock()
	for _, p := range l.peers {
		switch {
		case p.Gateway == "" || p.Gateway == l.self || !p.Alive:
		case time.Since(p.announced) > limit:
			l.setAlive(p, false)
		default:
			left = true
		}
	}
	return left
}
