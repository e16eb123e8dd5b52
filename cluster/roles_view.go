package cluster

import (
	"context"
	"sync/atomic"
	"time"

	"github.com/hashicorp/raft"

	"pytasks/cluster/internal/blobs"
	"pytasks/cluster/internal/loops"
	"pytasks/cluster/internal/membership"
)

const changeTimeout = 10 * time.Second // for one change of the configuration or of the level

// leaderLog is what a reconciler needs of the log.
type leaderLog interface {
	IsLeader() bool
	Leader() (id string, known bool)
	LeaderChanged() <-chan struct{}
	CallLeader(ctx context.Context, name string, body []byte) ([]byte, error)
	Servers() membership.Servers
	Roster() *membership.Roster
	History() []byte
	LastIndex() uint64
	LastIndexOf(ctx context.Context, id string) (uint64, error)
	ReadIndex(ctx context.Context) (uint64, error)
	Propose(ctx context.Context, entry []byte) (response any, index uint64, err error)
	Change(ctx context.Context, change raft.ConfigurationChangeCommand, id, addr string) (uint64, error)
}

// rolesGossip is what a reconciler needs of gossip.
type rolesGossip interface {
	Join(addr string) error
}

// reconciler is the leader's side: it gives the nodes their roles, and raises the level of the log.
type reconciler struct {
	membership.Local
	net     rolesNet
	log     leaderLog
	gossip  rolesGossip
	blobs   *blobs.Copier
	changes memberChanges
}

// memberChanges tracks configuration changes, because raft does not report their indexes.
type memberChanges struct {
	busy  chan struct{} // capacity 1; taken while a change is being made
	index atomic.Uint64 // leader only: log index of the newest change, or of a later entry
	made  loops.Signal  // a change was made
}

// newReconciler returns a reconciler. Call Run whenever this node leads.
func newReconciler(local membership.Local, net rolesNet, log leaderLog, gossip rolesGossip, blobs *blobs.Copier) *reconciler {
	rc := &reconciler{Local: local, net: net, log: log, gossip: gossip, blobs: blobs}
	rc.changes.busy = make(chan struct{}, 1)
	return rc
}

// clusterView collects the input of plan.
func (rc *reconciler) clusterView() clusterView {
	s := clusterView{
		self: rc.Cfg.ID, servers: rc.log.Servers(), peers: make(map[string]membership.Peer), now: time.Now(),
		max: rc.Cfg.MaxVoters, dead: rc.Cfg.Timing.Dead, forget: rc.Cfg.Timing.Forget, level: uint32(rc.Self.Levels().Current),
	}
	if rc.Self.AllowsLight() {
		s.holders = rc.Cfg.Holders
	}
	rc.Peers.AddServers(s.servers)
	for _, n := range rc.Peers.All() {
		s.peers[n.ID] = n
	}
	return s
}
