package cluster

import (
	"cmp"
	"slices"
	"time"

	"github.com/hashicorp/raft"
	"github.com/prometheus/client_golang/prometheus"

	"pytasks/cluster/internal/membership"
)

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
	roles := map[string]Role{}
	for _, s := range c.log.Servers() {
		roles[string(s.ID)] = Nonvoter
		if s.Suffrage == raft.Voter {
			roles[string(s.ID)] = Voter
		}
	}
	leader, _ := c.Leader()
	var members []Member
	for _, n := range c.local.Peers.All() {
		role, ok := roles[n.ID]
		switch {
		case ok:
		case c.local.IsLightMember(n):
			role = Light
		case n.IsLight() && n.Status() != Alive:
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
			Attached: n.Gateway != "" || n.ID == c.local.Cfg.ID && c.IsAttached()})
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
func (c *Cluster) MembersChanged() <-chan struct{} { return c.local.Peers.Changed() }

// IsVoter reports whether the node with the given id is a voter.
func (c *Cluster) IsVoter(id string) bool { return slices.Contains(c.Voters(), id) }

// IsMember reports whether the node with the given id is a member, in any role.
func (c *Cluster) IsMember(id string) bool { return c.local.IsMember(c.log.Servers(), id) }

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
	own := c.log.Raft
	s := Status{ClusterID: c.ID(), Term: own.CurrentTerm(), CommitIndex: own.CommitIndex(), LastIndex: own.LastIndex(),
		Applied: c.local.Cfg.Applied()}
	if r := c.local.Self.Roster(); r != nil {
		s = Status{ClusterID: s.ClusterID, Term: r.Term}
	}
	s.Leader, _ = c.Leader()
	s.SnapshotIndex, _ = c.log.Store.NewestSnapshot()
	servers := c.log.Servers()
	s.Voters, s.Nonvoters = servers.Voters(), servers.Nonvoters()
	return s
}

// Voters returns the node ids of the voters. Unlike Status it does not read the disk.
func (c *Cluster) Voters() []string { return c.log.Servers().Voters() }

// Gateways returns the addresses at which a node can attach or redeem an invitation, those of live nodes first.
func (c *Cluster) Gateways() []string {
	var alive, down []string
	for _, server := range c.log.Servers() {
		switch n := c.local.Peers.Get(string(server.ID)); {
		case n.Addr == "":
		case n.Status() == Alive:
			alive = append(alive, n.Addr)
		default:
			down = append(down, n.Addr)
		}
	}
	return append(alive, down...)
}

// memberGauges returns the metrics that count the members.
func (c *Cluster) memberGauges() (all []prometheus.Collector) {
	gauge := func(name, help string, labels prometheus.Labels, counts func(Member) bool) {
		opts := prometheus.GaugeOpts{Name: name, Help: help, ConstLabels: labels}
		all = append(all, prometheus.NewGaugeFunc(opts, func() float64 {
			return float64(len(slices.DeleteFunc(c.Members(), func(m Member) bool { return !counts(m) })))
		}))
	}
	for _, status := range []MemberStatus{Alive, Failed, Left} {
		gauge("pytasks_cluster_members",
			"Members that this node knows, by status. Temporary nodes count only while they are alive.",
			prometheus.Labels{"status": string(status)},
			func(m Member) bool { return m.Status == status && (status == Alive || !m.Temporary) })
	}
	gauge("pytasks_cluster_voters",
		"Voting members, as this node sees it. The cluster works while more than half of them are alive.", nil,
		func(m Member) bool { return m.Role == Voter })
	gauge("pytasks_cluster_voters_alive", "Voting members that are alive, as this node sees it.", nil,
		func(m Member) bool { return m.Role == Voter && m.Status == Alive })
	return all
}
