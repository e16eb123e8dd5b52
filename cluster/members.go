package cluster

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/hashicorp/raft"

	"pytasks/cluster/internal/loops"
	"pytasks/cluster/internal/wire"
)

// votePause is how long a node waits at most before it asks for its vote again.
const votePause = 100 * time.Millisecond

// MemberStatus is a member's state as seen by gossip.
type MemberStatus string

// Role is a member's part in keeping the log.
type Role string

const (
	Alive  MemberStatus = "alive"  // answers gossip, or has only just stopped
	Failed MemberStatus = "failed" // stopped answering, or was not heard from since this node started
	Left   MemberStatus = "left"   // announced its shutdown

	Voter    Role = "voter"    // counts for the majority
	Nonvoter Role = "nonvoter" // receives the log but does not vote
	Light    Role = "light"    // a member that does not receive the log
	None     Role = "none"     // not a member
)

// Member describes a node as this node sees it.
type Member struct {
	ID         string
	Name       string
	GossipAddr string
	Addr       string // address of its cluster port
	Info       []byte // Config.Info of that node
	Boot       uint64 // its boot number; 0 means not heard from since this node started
	Load       byte   // as set by SetLoad
	Status     MemberStatus
	Since      time.Time // when Status last changed, by this node's clock
	Role       Role
	Leader     bool
	Temporary  bool // see Config.Temporary
	// Attached means that the node has no addresses, and is reached through its own connection to another node.
	// Only the nodes with the log know attached nodes.
	Attached    bool
	Invited     bool // see Config.Invitation
	Unreachable bool // other nodes cannot connect to it; see Cluster.Unreachable
}

// Members returns every node that gossip or raft knows, sorted by name.
func (c *Cluster) Members() []Member {
	roles := c.roles()
	leader, _ := c.Leader()
	var members []Member
	for _, n := range c.peers.all() {
		role, ok := roles[n.id]
		switch {
		case ok:
		case c.isLightMember(n):
			role = Light
		case n.isLight() && n.status() != Alive:
			continue // removed or forgotten
		default:
			role = None
		}
		delete(roles, n.id)
		if role == None && !n.seen {
			continue // only known from peers.json, and not a member any more
		}
		members = append(members, Member{ID: n.id, Name: n.Name, GossipAddr: n.gossip, Addr: n.Addr,
			Info: slices.Clone(n.Info), Boot: n.Boot, Load: n.Load, Status: n.status(), Since: n.since, Role: role,
			Leader: n.id == leader, Temporary: n.isTemporary(), Invited: n.isInvited(), Unreachable: n.isUnreachable(),
			Attached: n.gateway != "" || n.id == c.cfg.ID && c.IsAttached()})
	}
	for id, role := range roles { // in raft's configuration, but never heard from, so the name is unknown
		members = append(members, Member{ID: id, Name: id, Status: Failed, Role: role, Leader: id == leader})
	}
	slices.SortFunc(members, func(a, b Member) int {
		return cmp.Or(cmp.Compare(a.Name, b.Name), cmp.Compare(a.ID, b.ID))
	})
	return members
}

// MembersChanged returns a channel that is closed when the result of Members may have changed. Get
// the channel before you call Members, and get a new one after each change.
func (c *Cluster) MembersChanged() <-chan struct{} { return c.membersChanged.Wait() }

// SetLoad announces how busy this node is, from 0 to 255. It is sent at most twice a second.
// From Levels.Light on, it is not sent at all: the cost of gossip grows with the square of the nodes.
func (c *Cluster) SetLoad(load byte) {
	if byte(c.gossip.load.Swap(uint32(load))) != load && !c.allowsLight() && !c.IsLight() {
		loops.Notify(c.gossip.loadChanged)
	}
}

// Load returns what SetLoad has set on this node.
func (c *Cluster) Load() byte { return byte(c.gossip.load.Load()) }

// roles returns the role of every member of raft's configuration, by node id.
func (c *Cluster) roles() map[string]Role {
	roles := make(map[string]Role)
	if c.raft == nil {
		return roles
	}
	for _, s := range c.servers() {
		role := Nonvoter
		if s.Suffrage == raft.Voter {
			role = Voter
		}
		roles[string(s.ID)] = role
	}
	return roles
}

// IsVoter reports whether the node with the given id is a voter.
func (c *Cluster) IsVoter(id string) bool { return c.roles()[id] == Voter }

// IsMember reports whether the node with the given id is a member, in any role.
func (c *Cluster) IsMember(id string) bool {
	return hasServer(c.servers(), id) || c.isLightMember(c.peers.get(id))
}

// AwaitsVote reports whether this node is still waiting for its vote. Once that is over, it returns
// false until the node restarts.
func (c *Cluster) AwaitsVote() bool { return !c.noVoteAwaited.Load() }

// awaitVote asks the leader whether this node has to wait for its vote, until the answer is no. The
// node's own log cannot tell, because the node may have lost its vote while it was down. A node asks
// as soon as it starts: right after a leader has died, no other node could answer.
func (c *Cluster) awaitVote(ctx context.Context) {
	for {
		answer, err := c.CallLeader(ctx, wire.MethodVote, nil)
		oldLeader := errors.Is(err, wire.ErrNoMethod) // its release cannot tell
		if oldLeader || c.IsLight() || err == nil && !slices.Equal(answer, []byte{1}) {
			c.noVoteAwaited.Store(true)
			return
		}
		select {
		case <-ctx.Done():
			return
		case <-time.After(loops.PollPause(c.opened, votePause)):
		}
	}
}

// handleVote answers 0 when the caller is a voter, or if there are enough voters without it.
// Otherwise it answers 1: wait. All live voters must know that the caller is a voter before it gets
// a 0. If the leader died earlier, they would refuse to elect the caller, and the cluster might
// need it as its leader.
func (c *Cluster) handleVote(ctx context.Context, from string, _ []byte) ([]byte, error) {
	if !c.IsLeader() {
		return nil, wire.ErrNotLeader
	}
	s := c.clusterView()
	voters, _ := s.voters()
	if !slices.Contains(voters, from) {
		if !s.configured(from) || s.needsVoters() {
			return []byte{1}, nil
		}
		return []byte{0}, nil
	}
	for _, id := range voters {
		if id == c.cfg.ID || s.peers[id].status() != Alive {
			continue
		}
		if last, err := c.lastIndexOf(ctx, id); err != nil || last < c.changes.index.Load() {
			return []byte{1}, nil
		}
	}
	return []byte{0}, nil
}

// Status describes the log and raft as this node sees them.
type Status struct {
	ClusterID     string // "" means not in a cluster yet
	Leader        string // node id; "" means unknown
	Term          uint64
	CommitIndex   uint64
	LastIndex     uint64
	Applied       uint64 // last index applied by the state machine
	SnapshotIndex uint64
	Voters        []string // node ids
	Nonvoters     []string
}

// Status returns the current status.
func (c *Cluster) Status() Status {
	s := Status{Term: c.raft.CurrentTerm(), CommitIndex: c.raft.CommitIndex(), LastIndex: c.raft.LastIndex(),
		Applied: c.cfg.Applied()}
	if c.cluster.Load() != nil {
		s.ClusterID = c.clusterID().String()
	}
	if r := c.role.roster.Load(); r != nil {
		s = Status{ClusterID: s.ClusterID, Term: r.Term}
	}
	s.Leader, _ = c.Leader()
	s.SnapshotIndex, _ = c.store.NewestSnapshot()
	s.Voters, s.Nonvoters = c.membersByVote()
	return s
}

// IsBehind reports whether the state machine has more than lag committed entries to apply.
func (c *Cluster) IsBehind(lag uint64) bool {
	committed := c.raft.CommitIndex()
	if committed <= c.cfg.Applied()+lag {
		return false
	}
	// Each linearizable read adds an entry that the state machine never sees.
	return committed > c.raft.AppliedIndex()+lag || c.raft.Stats()["fsm_pending"] != "0"
}

// Voters returns the node ids of the voters. Unlike Status it does not read the disk.
func (c *Cluster) Voters() []string {
	voters, _ := c.membersByVote()
	return voters
}

// membersByVote returns the node ids of the voters and of the other members.
func (c *Cluster) membersByVote() (voters, nonvoters []string) {
	for _, server := range c.servers() {
		if server.Suffrage == raft.Voter {
			voters = append(voters, string(server.ID))
		} else {
			nonvoters = append(nonvoters, string(server.ID))
		}
	}
	return voters, nonvoters
}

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
	wire.Meta
	alive        bool
	since        time.Time // when alive last changed
	refused      bool      // its process has stopped, so it is not alive; gossip has yet to notice
	seen         bool      // gossip has reported it since this node started; false means known from peers.json only
	removedBoot  uint64    // the boot that was removed from the cluster; 0 means none
	admittedBoot uint64    // the boot that this node, as the leader, has accepted as a light node; 0 means none

	gateway   string    // id of the node to which this boot is attached, or last was; "" means that it gossips
	turn      uint64    // see NodeEntry.Turn
	announced time.Time // when its gateway last listed it
}

func (p peer) isInvited() bool { return p.Flags&wire.FlagInvited != 0 }

func (p peer) isUnreachable() bool { return p.Flags&wire.FlagUnreachable != 0 }

func (p peer) isLight() bool { return p.Flags&wire.FlagLight != 0 }

func (p peer) isTemporary() bool { return p.Flags&wire.FlagTemporary != 0 }

func (p peer) needsLog() bool { return p.Flags&wire.FlagNeedsLog != 0 }

// isAdmitted reports whether this node has accepted the current boot as a light node.
func (p peer) isAdmitted() bool { return p.admittedBoot != 0 && p.admittedBoot == p.Boot }

// isRemoved reports whether the node was removed, and has not restarted since.
func (p peer) isRemoved() bool { return p.removedBoot != 0 && p.removedBoot >= p.Boot }

func (p peer) status() MemberStatus {
	switch {
	case p.alive && p.Flags&wire.FlagLeaving == 0:
		return Alive
	case p.Flags&wire.FlagLeaving != 0:
		return Left
	}
	return Failed
}

func newPeerList(self string) *peerList { return &peerList{self: self, peers: make(map[string]*peer)} }

// update records what gossip reports about a node. It ignores late news about an earlier boot.
func (l *peerList) update(id, gossip string, m wire.Meta, alive bool) {
	l.mu.Lock()
	defer l.mu.Unlock()
	p := l.peers[id]
	if p == nil {
		p = &peer{id: id}
		l.peers[id] = p
	}
	if m.Boot < p.Boot || m.Boot == p.Boot && p.gateway != "" {
		return
	}
	p.gateway, p.turn = "", 0
	if !p.seen || p.alive != alive || p.Boot != m.Boot {
		p.since = time.Now()
	}
	m.Committed = max(m.Committed, p.Committed) // it reports less if it has lost entries
	p.gossip, p.Meta, p.alive, p.seen, p.refused = gossip, m, alive, true, false
}

// recordLevel records the level from a node's hello. Gossip may still report the level of the build
// that ran there before.
func (l *peerList) recordLevel(h wire.Hello) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if p := l.peers[h.ID]; p != nil && h.Boot >= p.Boot {
		p.Max = h.Max
	}
}

// recordCommitted records up to which index a node's log is committed. It reports whether that is news.
func (l *peerList) recordCommitted(id string, index uint64) (changed bool) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if p := l.peers[id]; p != nil && index > p.Committed {
		p.Committed, changed = index, true
	}
	return changed
}

// markGone records that gossip lost contact with one boot of a node, or that the node left.
func (l *peerList) markGone(id string, boot uint64) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if p := l.peers[id]; p != nil && p.Boot == boot && p.gateway == "" {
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
	if p == nil || !p.alive || p.Boot != boot || id == l.self || p.gateway != "" {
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
		m := wire.Meta{Name: s.Name, Addr: s.Addr, Committed: s.Committed}
		if s.Light {
			m.Flags = wire.FlagLight
		}
		l.peers[s.ID] = &peer{id: s.ID, gossip: s.Gossip, Meta: m, since: time.Now()}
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
			p.removedBoot = p.Boot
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

// addr returns the address of a node's cluster port. For an attached node, it returns a text that changes with
// its connection.
func (l *peerList) addr(id string) (string, bool) {
	l.mu.RLock()
	defer l.mu.RUnlock()
	p := l.peers[id]
	if p != nil && p.gateway != "" {
		return fmt.Sprintf("%s/%d.%d", p.gateway, p.Boot, p.turn), true
	}
	if p == nil || p.Addr == "" {
		return "", false
	}
	return p.Addr, true
}

// committed returns the highest index up to which a node's log is known to be committed, or 0.
func (l *peerList) committed(id string) uint64 {
	l.mu.RLock()
	defer l.mu.RUnlock()
	if p := l.peers[id]; p != nil {
		return p.Meta.Committed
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
