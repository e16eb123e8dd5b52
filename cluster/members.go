package cluster

import (
	"cmp"
	"context"
	"errors"
	"slices"
	"time"

	"github.com/hashicorp/raft"

	"pytasks/cluster/internal/loops"
	"pytasks/cluster/internal/membership"
	"pytasks/cluster/internal/wire"
)

// votePause is how long a node waits at most before it asks for its vote again.
const votePause = 100 * time.Millisecond

// MemberStatus is a member's state as seen by gossip.
type MemberStatus = membership.Status

// Role is a member's part in keeping the log.
type Role string

const (
	Alive  = membership.Alive  // answers gossip, or has only just stopped
	Failed = membership.Failed // stopped answering, or was not heard from since this node started
	Left   = membership.Left   // announced its shutdown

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
	for _, n := range c.peers.All() {
		role, ok := roles[n.ID]
		switch {
		case ok:
		case c.isLightMember(n):
			role = Light
		case n.IsLight() && n.Status() != membership.Alive:
			continue // removed or forgotten
		default:
			role = None
		}
		delete(roles, n.ID)
		if role == None && !n.Seen {
			continue // only known from peers.json, and not a member any more
		}
		members = append(members, Member{ID: n.ID, Name: n.Name, GossipAddr: n.Gossip, Addr: n.Addr,
			Info: slices.Clone(n.Info), Boot: n.Boot, Load: n.Load, Status: n.Status(), Since: n.Since, Role: role,
			Leader: n.ID == leader, Temporary: n.IsTemporary(), Invited: n.IsInvited(), Unreachable: n.IsUnreachable(),
			Attached: n.Gateway != "" || n.ID == c.cfg.ID && c.IsAttached()})
	}
	for id, role := range roles { // in raft's configuration, but never heard from, so the name is unknown
		members = append(members, Member{ID: id, Name: id, Status: membership.Failed, Role: role, Leader: id == leader})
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
	return hasServer(c.servers(), id) || c.isLightMember(c.peers.Get(id))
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
		if id == c.cfg.ID || s.peers[id].Status() != membership.Alive {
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
