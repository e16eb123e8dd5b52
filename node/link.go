package node

import (
	"context"
	"encoding/binary"
	"errors"
	"math/rand/v2"
	"slices"
	"strconv"
	"sync"
	"time"

	"golang.org/x/sync/singleflight"

	"pytasks/cluster"
	"pytasks/cluster/blob"
	"pytasks/fsm"
	"pytasks/node/internal/backend"
	"pytasks/node/internal/confirmed"
	"pytasks/node/internal/light"
	"pytasks/node/internal/loops"
	"pytasks/scheduler"
)

const (
	// noticeTimeout bounds a notice of assigned tasks. The log brings the same news a little later.
	noticeTimeout = time.Second
	// visibleTimeout bounds how long an administrative change waits until all nodes show it.
	visibleTimeout = time.Second
	// ownVisibleTimeout bounds how long it then waits for the node that confirms it.
	ownVisibleTimeout = 5 * time.Second
)

// link is how the parts of a node reach the other nodes. It exists before the cluster does: the
// parts need a link, and the cluster needs the parts, because it applies log entries and answers
// calls as soon as it is open. Nothing may use the link before connect, or take
// a method value of its Cluster.
type link struct {
	*cluster.Cluster               // set by connect
	ready            chan struct{} // closed by connect
	state            *fsm.State
	self             string        // id of this node
	source           *light.Source // of updates for light nodes
	confirmed        confirmed.Writes
	direct           blob.Direct
	showing          singleflight.Group // of waitVisible, by log index

	mu       sync.Mutex
	watching time.Time            // when watchMembers began; guarded by mu
	loads    map[string]uint8     // load of each node's machine, by node id; guarded by mu
	failed   map[string]time.Time // when gossip found a node failed, by node id; guarded by mu
	cutOff   map[string]bool      // ids of the nodes that others cannot connect to; guarded by mu
}

func newLink(state *fsm.State, self string) *link {
	return &link{state: state, self: self, ready: make(chan struct{})}
}

// connect completes the link. Calls from other nodes wait for it.
func (l *link) connect(c *cluster.Cluster) {
	l.Cluster = c
	close(l.ready)
}

// whenReady makes handlers wait for connect, because calls may arrive before it.
func (l *link) whenReady(handlers map[string]cluster.Handler) map[string]cluster.Handler {
	waiting := make(map[string]cluster.Handler, len(handlers))
	for method, h := range handlers {
		waiting[method] = func(ctx context.Context, from string, body []byte) ([]byte, error) {
			if !loops.Wait(ctx, l.ready) {
				return nil, fsm.ErrNoLeader
			}
			return h(ctx, from, body)
		}
	}
	return waiting
}

// writeError translates the error of a failed write from package cluster. It returns
// fsm.ErrNoLeader if nothing was written, and fsm.ErrUnknown if the write may have succeeded.
func writeError(err error) error {
	for _, notWritten := range []error{
		cluster.ErrNoLeader, cluster.ErrNotLeader, cluster.ErrRefused, cluster.ErrUnreachable, fsm.ErrNoLeader,
	} {
		if errors.Is(err, notWritten) {
			return fsm.ErrNoLeader
		}
	}
	return fsm.ErrUnknown
}

// Propose writes an entry to the log; see scheduler.Cluster.
func (l *link) Propose(ctx context.Context, entry []byte) (any, uint64, error) {
	resp, index, err := l.Cluster.Propose(ctx, entry)
	if err != nil {
		return nil, 0, writeError(err)
	}
	return resp, index, nil
}

// Probe returns the number of the boot that a node is running; see scheduler.Cluster.
func (l *link) Probe(ctx context.Context, id string) (uint64, error) {
	boot, err := l.Cluster.Probe(ctx, id)
	if errors.Is(err, cluster.ErrRefused) || errors.Is(err, cluster.ErrStopped) {
		return 0, scheduler.ErrNotRunning
	}
	return boot, err
}

// NotifyAssigned tells a node which tasks it was assigned; see scheduler.Cluster.
func (l *link) NotifyAssigned(id string, n *fsm.AssignmentNotice) {
	if id == l.self {
		return // its executor observes its own state
	}
	if l.source.Subscription(id) != nil {
		return // a light node, whose updates have the tasks
	}
	n.EnvIndex = l.state.EnvIndex()
	go func() {
		body, err := n.MarshalVT()
		if err != nil {
			return
		}
		ctx, cancel := context.WithTimeout(context.Background(), noticeTimeout)
		defer cancel()
		_, _ = l.Call(ctx, id, methodNotice, body) // best effort
	}()
}

// FailedFor returns how long ago gossip found a node failed, 0 if it has not; see
// scheduler.Cluster. Gossip does not know nodes that were lost before this one started. They count as
// failed since this node started.
func (l *link) FailedFor(id string) time.Duration {
	l.mu.Lock()
	defer l.mu.Unlock()
	if since, ok := l.failed[id]; ok {
		return time.Since(since)
	}
	if _, known := l.loads[id]; !known && !l.watching.IsZero() {
		return time.Since(l.watching)
	}
	return 0
}

// Pressure returns the load of a node's machine, 0 to 255; see scheduler.Cluster.
func (l *link) Pressure(id string) uint8 {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.loads[id]
}

// IsUnreachable reports whether other nodes cannot connect to a node. The scheduler gives it no work then.
func (l *link) IsUnreachable(id string) bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.cutOff[id]
}

// noteHeartbeat records the load of a node. It returns the log index that the node must have applied to know
// which tasks it has.
func (l *link) noteHeartbeat(id string, h *fsm.Heartbeat) (index uint64) {
	l.mu.Lock()
	if _, known := l.loads[id]; known && h.Load != nil {
		l.loads[id] = uint8(h.GetLoad())
	}
	l.mu.Unlock()
	index = l.state.Applied()
	if sub := l.source.Subscription(id); sub != nil {
		return sub.Needed()
	}
	return index
}

// Direct returns the connections to other invited nodes; see blob.DirectOf.
func (l *link) Direct() *blob.Direct { return &l.direct }

// Term returns the current term of this node.
func (l *link) Term() uint64 { return l.Status().Term }

// Peers returns the ids of the other nodes that are up, voters first; see storage.Cluster.
func (l *link) Peers() []string {
	var voters, standbys, others []string
	for _, m := range l.Members() {
		switch {
		case m.ID == l.self || m.Status != cluster.Alive || m.Invited: // it must not learn which blobs exist
		case m.Role == cluster.Voter:
			voters = append(voters, m.ID)
		case m.Role == cluster.Nonvoter:
			standbys = append(standbys, m.ID)
		default:
			others = append(others, m.ID)
		}
	}
	if l.IsLight() { // or a hundred nodes would fetch a new pack from the same voter
		rand.Shuffle(len(voters), func(i, j int) { voters[i], voters[j] = voters[j], voters[i] })
	}
	if i := slices.Index(voters, l.Gateway()); i > 0 { // all others are a hop farther
		voters[0], voters[i] = voters[i], voters[0]
	}
	return slices.Concat(voters, standbys, others)
}

// spreaders returns the nodes to ask for a blob that all nodes need: a few random ones without a vote, which may have
// fetched it already, and then the voters in random order. An attached node asks its gateway, which carries the bytes
// anyway.
func (l *link) spreaders() []string {
	const maxOthers = 3
	peers, voters := l.Peers(), l.Voters()
	if l.Gateway() != "" {
		return peers
	}
	rand.Shuffle(len(peers), func(i, j int) { peers[i], peers[j] = peers[j], peers[i] })
	isVoter := func(id string) bool { return slices.Contains(voters, id) }
	others := slices.DeleteFunc(slices.Clone(peers), isVoter)
	others = others[:min(len(others), maxOthers)]
	return append(others, slices.DeleteFunc(peers, func(id string) bool { return !isVoter(id) })...)
}

// CatchUp waits until the state on this node has applied everything committed so far. While there
// is no leader it waits for one.
func (l *link) CatchUp(ctx context.Context) error {
	for {
		changed := l.LeaderChanged()
		if index, err := l.ReadIndex(ctx); err == nil {
			return l.state.WaitApplied(ctx, index)
		}
		if !loops.WaitEither(ctx, changed, time.After(backend.RetryLeader)) {
			return fsm.ErrNoLeader
		}
	}
}

// catchUpEnv waits until this node has every change of a variable that was committed so far. CatchUp
// would wait for all other changes, too, which takes up to 200 ms on a follower.
func (l *link) catchUpEnv(ctx context.Context) error {
	if !l.IsLeader() {
		if answer, err := l.CallLeader(ctx, methodEnvIndex, nil); err == nil && len(answer) == 8 {
			return l.state.WaitApplied(ctx, binary.BigEndian.Uint64(answer))
		}
	}
	return l.CatchUp(ctx) // a leader of an older release does not know the method
}

// watchMembers records the load of all nodes, and calls suspect for each node that gossip finds
// failed, until ctx ends.
func (l *link) watchMembers(ctx context.Context, suspect func(id string)) error {
	l.mu.Lock()
	l.watching = time.Now()
	l.mu.Unlock()
	for {
		changed := l.MembersChanged()
		loads, failed, cutOff := map[string]uint8{}, map[string]time.Time{}, map[string]bool{}
		for _, m := range l.Members() {
			loads[m.ID], cutOff[m.ID] = m.Load, m.Unreachable
			if m.Status == cluster.Failed && !m.Since.IsZero() {
				failed[m.ID] = m.Since
			}
			if m.Status != cluster.Alive {
				suspect(m.ID)
			}
		}
		l.mu.Lock()
		if l.state.Level() >= fsm.Level3 { // heartbeats bring the load
			for id := range loads {
				loads[id] = l.loads[id]
			}
		}
		l.loads, l.failed, l.cutOff = loads, failed, cutOff
		l.mu.Unlock()
		if !loops.Wait(ctx, changed) {
			return nil
		}
	}
}

// waitVisible waits until all nodes show what was committed before. It does not wait for other nodes that
// cannot be reached or take longer than visibleTimeout: they catch up by themselves.
func (l *link) waitVisible(ctx context.Context) {
	own := l.confirmed.For(context.Background()).All
	others, cancel := context.WithTimeout(context.WithoutCancel(ctx), visibleTimeout)
	defer cancel()
	if index, err := l.ReadIndex(others); err == nil {
		// A request may delete a thousand tasks at once.
		_, _, _ = l.showing.Do(strconv.FormatUint(index, 10), func() (any, error) {
			var wg sync.WaitGroup
			for _, m := range l.Members() {
				if m.ID != l.self && m.Status == cluster.Alive && !m.Invited { // it answers no request itself
					wg.Go(func() {
						_, _ = l.Call(others, m.ID, methodWaitApplied, binary.BigEndian.AppendUint64(nil, index))
					})
				}
			}
			wg.Wait()
			return nil, nil
		})
	}
	ctx, stop := context.WithTimeout(ctx, ownVisibleTimeout)
	defer stop()
	_ = l.state.WaitApplied(ctx, own)
}

// acceptsTasks reports whether a node is up and not drained.
func (l *link) acceptsTasks(id string) bool {
	n := l.state.NodeByID(id)
	return n != nil && n.AcceptsTasks()
}

// StepDown transfers leadership to another node and returns its id. It prefers a node that accepts
// tasks.
func (l *link) StepDown(ctx context.Context) (string, error) {
	id, err := l.TransferLeadership(ctx, l.acceptsTasks)
	if errors.Is(err, cluster.ErrNoSuccessor) {
		id, err = l.TransferLeadership(ctx, nil)
	}
	return id, err
}
