package cluster

import (
	"context"
	"net"
	"sync"
	"time"

	"github.com/google/uuid"
	"github.com/prometheus/client_golang/prometheus"

	"pytasks/cluster/internal/attach"
	"pytasks/cluster/internal/blobs"
	"pytasks/cluster/internal/bootstrap"
	"pytasks/cluster/internal/gossip"
	"pytasks/cluster/internal/membership"
	"pytasks/cluster/internal/raftlog"
	"pytasks/cluster/internal/roles"
	"pytasks/cluster/internal/settings"
	"pytasks/cluster/internal/transport"
)

// These types configure Open. "go doc -all ./cluster/internal/settings" describes their fields.
type (
	Config     = settings.Config
	Fault      = settings.Fault
	Handler    = settings.Handler
	Identity   = settings.Identity
	Invitation = settings.Invitation
	Levels     = settings.Levels
	Network    = settings.Network
	Timing     = settings.Timing
	Visitors   = settings.Visitors
)

// Cluster is this node's membership in the cluster. It forwards to its parts, each of which calls only
// those above it in this list. open.go connects them.
type Cluster struct {
	local      membership.Local
	transport  *transport.Transport
	log        *raftlog.Log
	gossip     *gossip.Gossip
	founder    *bootstrap.Founder
	gateway    *attach.Gateway
	client     *attach.Client
	reach      *attach.Reach
	blobs      *blobs.Copier
	reconciler *roles.Reconciler
	follower   *roles.Follower

	registered []prometheus.Collector
	closeOnce  sync.Once
	closeErr   error
}

// ID returns the id of the cluster, or "" if this node does not belong to one yet.
func (c *Cluster) ID() string {
	if id := c.local.Self.ClusterID(); id != uuid.Nil {
		return id.String()
	}
	return ""
}

// WaitingReason returns why this node is not in a cluster yet and what to do about it, or "" if it
// is in one.
func (c *Cluster) WaitingReason() string {
	if c.ID() == "" && c.IsAttached() {
		return "connecting to the cluster" + c.client.LastProblem()
	}
	return c.gossip.WaitingReason()
}

// Addrs returns the addresses that other nodes use: for gossip and for the cluster port.
func (c *Cluster) Addrs() (gossip, cluster string) { return c.local.Self.GossipAddr, c.local.Self.Addr }

// FoundAddress reports whether this node has found its address itself, so that NewAddress may return one.
func (c *Cluster) FoundAddress() bool { return c.gossip.FoundAddress() }

// NewAddress returns the IP address that this node should have instead of the one that it has found, or "" if
// it should keep that. A node keeps an address for as long as its machine has it, unless it was a guess. It
// also keeps it while the network is down.
func (c *Cluster) NewAddress() string { return c.gossip.NewAddress() }

// ForeignNode returns the name of a node that has the same secret but belongs to another cluster,
// if gossip met one in the last minute, else "".
func (c *Cluster) ForeignNode() string { return c.gossip.ForeignNode() }

// UntilBeat returns the time until the next multiple of period since Open. Loops that use it wake the process
// together.
func (c *Cluster) UntilBeat(period time.Duration) time.Duration {
	return c.local.Self.UntilBeat(period)
}

// SetLoad announces how busy this node is, from 0 to 255. It is sent at most twice a second.
// From Levels.Light on, it is not sent at all: the cost of gossip grows with the square of the nodes.
func (c *Cluster) SetLoad(load byte) { c.local.Self.SetLoad(load) }

// Load returns what SetLoad has set on this node.
func (c *Cluster) Load() byte { return c.local.Self.Load() }

// IsLight reports whether this node does not hold the log. After a promotion, it stays light until its log
// has nearly caught up.
func (c *Cluster) IsLight() bool { return c.local.Self.IsLight() }

// RoleChanged returns a channel that is closed when the result of IsLight changes.
func (c *Cluster) RoleChanged() <-chan struct{} { return c.local.Self.RoleChanged() }

// IsAttached reports whether this node reaches the cluster, and is reached, only through one outgoing connection.
func (c *Cluster) IsAttached() bool { return c.local.Self.IsAttached() }

// Unreachable returns why the other nodes cannot connect to this one, or "" if they can.
func (c *Cluster) Unreachable() string { return c.local.Self.Unreachable() }

// Gateway returns the id of the node to which this one is attached now, or "".
func (c *Cluster) Gateway() string { return c.client.Gateway() }

// Call runs a method on a node and returns its answer. If id is this node, it calls the handler
// directly. ErrUnreachable and ErrRefused are definite; ErrUnknown means that the method may have
// run. An error from a handler on another node keeps its code and its message, so errors.Is works.
// The caller may reuse body afterwards.
func (c *Cluster) Call(ctx context.Context, id, name string, body []byte) ([]byte, error) {
	return c.transport.Call(ctx, id, name, body)
}

// CallLeader calls a method on the current leader. It returns ErrNoLeader at once if no leader is
// known. The called node may have just lost the leadership, so its handler must check.
func (c *Cluster) CallLeader(ctx context.Context, name string, body []byte) ([]byte, error) {
	return c.log.CallLeader(ctx, name, body)
}

// Methods returns the names of all methods that this node serves, sorted.
func (c *Cluster) Methods() []string { return c.transport.Methods() }

// OwnInvitedMethods returns the methods of this package that invited nodes may call.
func (c *Cluster) OwnInvitedMethods() []string { return transport.InvitedMethods() }

// Probe opens a new connection to the node and returns the boot number of the process that answers.
// A new boot number proves that the node restarted. ErrRefused means that the node's process has
// stopped. ErrReplaced means that another node listens at its address; the boot
// number is then that node's. It comes with ErrStopped if the old process has stopped.
func (c *Cluster) Probe(ctx context.Context, id string) (boot uint64, err error) {
	return c.gossip.Probe(ctx, id)
}

// DialTunnel opens a connection to the listener that Tunnels returns on another node. It goes through the
// cluster port, and is protected like calls. Its errors are definite.
func (c *Cluster) DialTunnel(ctx context.Context, id string) (net.Conn, error) {
	return c.transport.DialTunnel(ctx, id)
}

// Tunnels returns the listener for the connections that other nodes open with DialTunnel.
func (c *Cluster) Tunnels() net.Listener { return c.transport.Tunnels() }

// Propose appends an entry to the log. It returns the entry's index and what FSM.Apply returned for
// it on this node. Call it on the leader.
//
// ErrUnknown is ambiguous: ctx ended, the leadership was lost or the node is closing, and the entry
// may be applied now, later or never. Every other error, such as ErrNotLeader, is definite: the
// entry will never be applied.
//
// The caller must not change entry afterwards. Entries above 512 KiB delay raft's heartbeats.
func (c *Cluster) Propose(ctx context.Context, entry []byte) (response any, index uint64, err error) {
	return c.log.Propose(ctx, entry)
}

// ReadIndex returns an index for a linearizable read: a state that has applied it (see
// Config.Applied) contains every entry committed before the call. It works on any node. The leader
// confirms that it is still the leader before it answers.
func (c *Cluster) ReadIndex(ctx context.Context) (uint64, error) { return c.log.ReadIndex(ctx) }

// IsBehind reports whether the state machine has more than lag committed entries to apply.
func (c *Cluster) IsBehind(lag uint64) bool { return c.log.IsBehind(lag) }

// LostEntries reports whether this node's disk went back to an older copy, and the node has not caught up yet.
func (c *Cluster) LostEntries() bool { return c.log.LostEntries() }

// IsLeader reports whether this node is the leader and has applied everything that earlier leaders
// committed.
func (c *Cluster) IsLeader() bool { return c.log.IsLeader() }

// Leader returns the id of the leader, if this node knows it. A new leader may not be ready yet.
func (c *Cluster) Leader() (id string, known bool) { return c.log.Leader() }

// LeaderChanged returns a channel that is closed when the known leader, or whether this node is
// ready to lead, changes. Get the channel before you read the state, and get a new one after each
// change.
func (c *Cluster) LeaderChanged() <-chan struct{} { return c.log.LeaderChanged() }

// Lead runs fn each time this node becomes the leader and is ready, until ctx ends. The context of
// fn ends when the node loses the leadership, even if it regains it at once. Lead waits for fn to
// return before it runs fn again. If fn returns an error while the node is the leader, Lead returns
// it.
func (c *Cluster) Lead(ctx context.Context, fn func(ctx context.Context, term uint64) error) error {
	return c.log.Lead(ctx, fn)
}

// TransferLeadership makes another voter the leader and returns its id. It considers the voters for
// which accept returns true, or all if accept is nil, and tries the one with the longest log first.
// It returns ErrNoSuccessor if none of them has most of the log. This node stays a voter, and stays
// the leader if the transfer fails.
func (c *Cluster) TransferLeadership(ctx context.Context, accept func(id string) bool) (leader string, err error) {
	return c.log.TransferLeadership(ctx, accept)
}

// DoubtLeader makes a light node check who leads. Call it when the leader does not answer in time. On other
// nodes it does nothing, because raft notices that by itself.
func (c *Cluster) DoubtLeader() { c.follower.DoubtLeader() }

// AwaitsVote reports whether this node is still waiting for its vote. Once that is over, it returns
// false until the node restarts.
func (c *Cluster) AwaitsVote() bool { return c.follower.AwaitsVote() }

// Remove removes a member from the cluster. If the node is alive, it is told to stop, and its data
// cannot join the cluster again. A dead node joins again if it is started. Remove works on any node. It
// returns ErrUnsafe if the remaining voters would have no reachable majority.
func (c *Cluster) Remove(ctx context.Context, id string) error { return c.reconciler.Remove(ctx, id) }

// UpgradeStatus tells the current and the next level of the log, and what the cluster is waiting for.
type UpgradeStatus = roles.UpgradeStatus

// UpgradeStatus returns the state of a cluster upgrade, as this node sees it.
func (c *Cluster) UpgradeStatus() UpgradeStatus { return c.reconciler.UpgradeStatus() }

// InvitedCaller returns the id of the node that has opened a connection of Tunnels, if that is an invited node.
func InvitedCaller(conn net.Conn) (id string, ok bool) { return transport.InvitedCaller(conn) }

// SavedAddrs returns the gossip addresses of the nodes that the node with this Config.Dir has met.
func SavedAddrs(dir string) (addrs []string) {
	var peers []membership.SavedPeer
	_ = membership.LoadJSON(dir, membership.PeersFile, &peers) // Open reports it
	for _, p := range peers {
		if p.Gossip != "" {
			addrs = append(addrs, p.Gossip)
		}
	}
	return addrs
}

// WithDefaults returns a network that uses TCP for what n leaves out.
func WithDefaults(n Network) Network { return settings.WithDefaults(n) }

// Route says how this machine reaches some nodes.
type Route = gossip.Route

// FindRoute asks the kernel for the route to addrs, which are host:port. It sends nothing to them.
func FindRoute(addrs []string) (r Route) { return gossip.FindRoute(addrs) }

// Redeem passes a request to Visitors.Redeem on the first of addrs that answers, and returns its answer. It
// sends the request only to a node with a certificate of the authority. The error is ErrUnreachable if there was
// none, together with ErrWrongAuthority if another cluster answered. After ErrUnknown, the request may have run.
func Redeem(ctx context.Context, network Network, addrs []string, authority [32]byte, request []byte) ([]byte, error) {
	return attach.Redeem(ctx, settings.WithDefaults(network), addrs, authority, request)
}
