package cluster

import (
	"slices"
	"strings"
	"sync"
	"time"
)

// peerList holds what this node knows about every node it has ever met, alive or not. memberlist
// forgets a dead node after half a minute; this list does not. No method calls anything else while
// it holds the lock, so memberlist's delegates may use the list although they run under
// memberlist's own lock.
type peerList struct {
	self string

	mu    sync.RWMutex
	peers map[string]*peer // guarded by mu; by node id
}

// peer is what gossip last reported about a node.
type peer struct {
	id     string
	gossip string // address
	meta
	alive        bool
	since        time.Time // when alive last changed
	refused      bool      // its process has stopped, so it is not alive; gossip has yet to notice
	seen         bool      // gossip has reported it since this node started; false means known from peers.json only
	removedBoot  uint64    // the boot that was removed from the cluster; 0 means none
	admittedBoot uint64    // the boot that this node, as the leader, has accepted as a light node; 0 means none
}

func (p peer) isLight() bool { return p.flags&flagLight != 0 }

func (p peer) isTemporary() bool { return p.flags&flagTemporary != 0 }

func (p peer) needsLog() bool { return p.flags&flagNeedsLog != 0 }

// isAdmitted reports whether this node has accepted the current boot as a light node.
func (p peer) isAdmitted() bool { return p.admittedBoot != 0 && p.admittedBoot == p.boot }

// isRemoved reports whether the node was removed, and has not restarted since.
func (p peer) isRemoved() bool { return p.removedBoot != 0 && p.removedBoot >= p.boot }

func (p peer) status() MemberStatus {
	switch {
	case p.alive && p.flags&flagLeaving == 0:
		return Alive
	case p.flags&flagLeaving != 0:
		return Left
	}
	return Failed
}

func newPeerList(self string) *peerList { return &peerList{self: self, peers: make(map[string]*peer)} }

// update records what gossip reports about a node. It ignores late news about an earlier boot.
func (l *peerList) update(id, gossip string, m meta, alive bool) {
	l.mu.Lock()
	defer l.mu.Unlock()
	p := l.peers[id]
	if p == nil {
		p = &peer{id: id}
		l.peers[id] = p
	}
	if m.boot < p.boot {
		return
	}
	if !p.seen || p.alive != alive || p.boot != m.boot {
		p.since = time.Now()
	}
	m.committed = max(m.committed, p.committed) // it reports less if it has lost entries
	p.gossip, p.meta, p.alive, p.seen, p.refused = gossip, m, alive, true, false
}

// recordLevel records the level from a node's hello. Gossip may still report the level of the build
// that ran there before.
func (l *peerList) recordLevel(h hello) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if p := l.peers[h.id]; p != nil && h.boot >= p.boot {
		p.max = h.max
	}
}

// recordCommitted records up to which index a node's log is committed. It reports whether that is news.
func (l *peerList) recordCommitted(id string, index uint64) (changed bool) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if p := l.peers[id]; p != nil && index > p.committed {
		p.committed, changed = index, true
	}
	return changed
}

// markGone records that gossip lost contact with one boot of a node, or that the node left.
func (l *peerList) markGone(id string, boot uint64) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if p := l.peers[id]; p != nil && p.boot == boot {
		if p.alive {
			p.alive, p.since = false, time.Now()
		}
		p.refused = false
	}
}

// markRefused records that one boot of a node has stopped, which gossip takes seconds to notice: its
// address refuses connections, and nothing shows that its process still runs. It reports whether the
// list changed.
func (l *peerList) markRefused(id string, boot uint64) (changed bool) {
	l.mu.Lock()
	defer l.mu.Unlock()
	p := l.peers[id]
	if p == nil || !p.alive || p.boot != boot || id == l.self {
		return false
	}
	p.alive, p.since, p.refused = false, time.Now(), true
	return true
}

// markAnswered reverts markRefused because the node with that id or gossip address did answer: a
// firewall may have rejected everything for a while. It reports whether the list changed.
func (l *peerList) markAnswered(id, gossip string) (changed bool) {
	l.mu.Lock()
	defer l.mu.Unlock()
	for _, p := range l.peers {
		if p.refused && (p.id == id || p.gossip == gossip) {
			p.alive, p.since, p.refused, changed = true, time.Now(), false, true
		}
	}
	return changed
}

// addKnown adds a member from peers.json or from raft's configuration, unless it is in the list.
func (l *peerList) addKnown(s savedPeer) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.peers[s.ID] == nil && s.ID != l.self {
		m := meta{name: s.Name, addr: s.Addr, committed: s.Committed}
		if s.Light {
			m.flags = flagLight
		}
		l.peers[s.ID] = &peer{id: s.ID, gossip: s.Gossip, meta: m, since: time.Now()}
	}
}

// markRemoved records whether the current boot of a node was removed from the cluster. Gossip may
// report it as alive for some time.
func (l *peerList) markRemoved(id string, removed bool) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if p := l.peers[id]; p != nil {
		p.removedBoot = 0
		if removed {
			p.removedBoot = p.boot
		}
	}
}

func (l *peerList) markAdmitted(id string, boot uint64) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if p := l.peers[id]; p != nil {
		p.admittedBoot = boot
	}
}

// get returns a copy of a peer, or the zero value if there is none.
func (l *peerList) get(id string) peer {
	l.mu.RLock()
	defer l.mu.RUnlock()
	if p := l.peers[id]; p != nil {
		return *p
	}
	return peer{}
}

func (l *peerList) remove(id string) {
	l.mu.Lock()
	defer l.mu.Unlock()
	delete(l.peers, id)
}

// addr returns the address of a node's cluster port.
func (l *peerList) addr(id string) (string, bool) {
	l.mu.RLock()
	defer l.mu.RUnlock()
	p := l.peers[id]
	if p == nil || p.addr == "" {
		return "", false
	}
	return p.addr, true
}

// committed returns the highest index up to which a node's log is known to be committed, or 0.
func (l *peerList) committed(id string) uint64 {
	l.mu.RLock()
	defer l.mu.RUnlock()
	if p := l.peers[id]; p != nil {
		return p.meta.committed
	}
	return 0
}

func (l *peerList) isAlive(id string) bool {
	l.mu.RLock()
	defer l.mu.RUnlock()
	p := l.peers[id]
	return p != nil && p.alive
}

// witnesses returns what the list knows about a node, and some other nodes that may reach it.
func (l *peerList) witnesses(id string) (about peer, others []string) {
	l.mu.RLock()
	defer l.mu.RUnlock()
	for _, p := range l.peers { // in random order
		switch {
		case p.id == id:
			about = *p
		case p.id != l.self && p.alive && !p.isLight() && len(others) < maxWitnesses:
			others = append(others, p.id)
		}
	}
	return about, others
}

// all returns copies of all peers, sorted by id.
func (l *peerList) all() []peer {
	l.mu.RLock()
	defer l.mu.RUnlock()
	peers := make([]peer, 0, len(l.peers))
	for _, p := range l.peers {
		peers = append(peers, *p)
	}
	slices.SortFunc(peers, func(a, b peer) int { return strings.Compare(a.id, b.id) })
	return peers
}
