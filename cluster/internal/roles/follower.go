package roles

import (
	"context"
	"encoding/binary"
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"sync"
	"sync/atomic"
	"time"

	"github.com/google/uuid"

	"pytasks/cluster/internal/loops"
	"pytasks/cluster/internal/membership"
	"pytasks/cluster/internal/wire"
	"pytasks/cluster/rpc"
)

// votePause is how long a node waits at most before it asks for its vote again.
const votePause = 100 * time.Millisecond

const (
	// The pause between two attempts to find the leader grows from the first to the second.
	minSearchPause, maxSearchPause = 20 * time.Millisecond, 250 * time.Millisecond
	// promotionPoll is how often a light node that receives the log checks whether it has caught up.
	promotionPoll = 250 * time.Millisecond
	// searchTimeout limits one attempt to find the leader, and maxHints how many hints it follows.
	searchTimeout, maxHints = 3 * time.Second, 3
)

// FollowerLog is what a follower needs of the log.
type FollowerLog interface {
	Leader() (id string, known bool)
	LeaderChanged() <-chan struct{}
	CallLeader(ctx context.Context, name string, body []byte) ([]byte, error)
	Informants() []string
	InOwnLog() bool
	LastIndex() uint64
	Applied() uint64
	TakeRoster(r, last *membership.Roster) error
	ForgetLeader()
}

// Reach is what a follower needs of the check that others can connect to this node.
type Reach interface {
	Checked() <-chan struct{}
	Doubt()
}

// Follower is every node's side: it asks the leader for its role, and obeys.
type Follower struct {
	membership.Local
	net   Transport
	log   FollowerLog
	reach Reach

	doubt         chan struct{} // capacity 1: the leader or the role may have changed
	noVoteAwaited atomic.Bool
}

// NewFollower returns a follower that awaits its vote.
func NewFollower(local membership.Local, net Transport, log FollowerLog, reach Reach) *Follower {
	return &Follower{Local: local, net: net, log: log, reach: reach, doubt: make(chan struct{}, 1)}
}

// AwaitsVote reports whether AwaitVote has yet to get a no.
func (f *Follower) AwaitsVote() bool { return !f.noVoteAwaited.Load() }

// AwaitVote asks the leader whether this node has to wait for its vote, until the answer is no. The
// node's own log cannot tell, because the node may have lost its vote while it was down. A node asks
// as soon as it starts: right after a leader has died, no other node could answer.
func (f *Follower) AwaitVote(ctx context.Context) {
	for {
		answer, err := f.log.CallLeader(ctx, wire.MethodVote, nil)
		oldLeader := errors.Is(err, wire.ErrNoMethod) // its release cannot tell
		if oldLeader || f.Self.IsLight() || err == nil && !slices.Equal(answer, []byte{1}) {
			f.noVoteAwaited.Store(true)
			return
		}
		if !loops.Sleep(ctx, loops.PollPause(f.Self.Opened, votePause)) {
			return
		}
	}
}

// HandleApplied returns the index that this node has applied, or ErrRemoved if the node is stopping
// because it was removed.
func (f *Follower) HandleApplied(context.Context, string, []byte) ([]byte, error) {
	if f.Self.IsRemoved() {
		return nil, wire.ErrRemoved
	}
	if f.Cfg.Temporary {
		return nil, errTooEarly // only a leader of an older release asks, in order to add this node
	}
	return binary.BigEndian.AppendUint64(nil, f.log.Applied()), nil
}

// HandleStop stops this node: it was removed, or was not added because its name is taken.
func (f *Follower) HandleStop(_ context.Context, from string, body []byte) ([]byte, error) {
	if leader, known := f.log.Leader(); known && leader != from {
		return nil, fmt.Errorf("node %s is not the leader here: %w", from, wire.ErrNotLeader)
	}
	if string(body) == wire.ErrNameTaken.Code() {
		f.Self.Fatal(fmt.Errorf("name %q is %w; choose another --name", f.Cfg.Name, wire.ErrNameTaken))
		return nil, nil
	}
	// The previous release sends no boot number.
	if boot, err := strconv.ParseUint(string(body), 10, 64); err == nil && boot != f.Cfg.Boot {
		return nil, nil // an earlier boot was removed; this one joins again
	}
	f.Self.StopRemoved()
	return nil, nil
}

// FollowRole asks the leader for this node's role whenever raft does not show that it holds the log.
func (f *Follower) FollowRole(ctx context.Context) {
	if f.Cfg.Levels.Attach > 0 && f.Cfg.Invitation == nil { // a node must not get work before it can deliver it
		loops.Wait(ctx, f.reach.Checked())
	}
	var last *membership.Roster // the answer to the last request; nil if it failed
	for pause := minSearchPause; ctx.Err() == nil; {
		if f.awaitDoubt(ctx); ctx.Err() != nil {
			return
		}
		r, err := f.askRoster(ctx, last)
		if err == nil {
			err = f.log.TakeRoster(r, last)
		}
		switch {
		case errors.Is(err, errTooEarly):
			f.Self.Fatal(errTooEarly)
			return
		case err != nil:
			last = nil
			f.reach.Doubt()
			loops.Sleep(ctx, pause)
			pause = min(2*pause, maxSearchPause)
		case r.Servers.Has(f.Cfg.ID):
			last, pause = r, minSearchPause
			loops.Sleep(ctx, promotionPoll)
		default:
			last, pause = r, minSearchPause
		}
	}
}

// awaitDoubt waits for as long as this node gets the log from a leader.
func (f *Follower) awaitDoubt(ctx context.Context) {
	for {
		changed := f.log.LeaderChanged()
		if _, known := f.log.Leader(); !known || f.Self.IsLight() || !f.log.InOwnLog() {
			return
		}
		select {
		case <-changed:
		case <-f.doubt:
			return
		case <-ctx.Done():
			return
		}
	}
}

// askRoster returns the leader's roster. If last says that this node is light, the leader answers when the
// roster changes.
func (f *Follower) askRoster(ctx context.Context, last *membership.Roster) (*membership.Roster, error) {
	if f.Self.ClusterID() == uuid.Nil {
		return nil, wire.ErrNoLeader
	}
	if last == nil || last.Servers.Has(f.Cfg.ID) {
		r, err := f.findRoster(ctx)
		if err != nil {
			f.log.ForgetLeader()
		}
		return r, err
	}
	var watching sync.WaitGroup
	defer watching.Wait()
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	watching.Go(func() {
		if loops.Wait(ctx, f.doubt) { // the connection to a silent leader breaks only after seconds
			cancel()
		}
	})
	return f.callRoster(ctx, last.Leader, last.Version())
}

// findRoster asks the last leader and two other nodes at once, because any of them may be silent. Nodes that
// do not lead name the leader.
func (f *Follower) findRoster(ctx context.Context) (*membership.Roster, error) {
	ctx, cancel := context.WithTimeout(ctx, searchTimeout)
	defer cancel()
	type answer struct {
		from   string
		roster *membership.Roster
		err    error
	}
	answers, asking := make(chan answer), map[string]bool{}
	ask := func(ids ...string) {
		for _, id := range ids {
			if id == "" || asking[id] {
				continue
			}
			asking[id] = true
			f.Life.Go(func() {
				r, err := f.callRoster(ctx, id, "")
				select {
				case answers <- answer{id, r, err}:
				case <-ctx.Done():
				}
			})
		}
	}
	leader, _ := f.log.Leader()
	ask(append(f.log.Informants(), leader)...)
	again := time.Tick(maxSearchPause)
	for hints := 0; len(asking) > 0; {
		select {
		case a := <-answers:
			delete(asking, a.from)
			switch {
			case errors.Is(a.err, errTooEarly), errors.Is(a.err, wire.ErrNoMethod) && f.Cfg.Temporary:
				return nil, errTooEarly
			case a.err != nil:
			case a.roster.Leader == a.from:
				return a.roster, nil
			case hints < maxHints: // two nodes may name each other for a moment
				hints++
				ask(a.roster.Leader)
			}
		case <-again:
			hints = 0
			ask(f.log.Informants()...)
		case <-ctx.Done():
			return nil, wire.ErrNoLeader
		}
	}
	return nil, wire.ErrNoLeader
}

func (f *Follower) callRoster(ctx context.Context, id, known string) (*membership.Roster, error) {
	request, _ := json.Marshal(rosterRequest{ // cannot fail
		Boot: f.Cfg.Boot, Gossip: f.Self.GossipAddr, Known: known, HasLog: f.log.LastIndex() > 0,
		Unreachable: f.Self.Unreachable() != "",
	})
	answer, err := f.net.CallQuietly(ctx, id, wire.MethodRoster, request)
	if err != nil {
		return nil, err
	}
	r := new(membership.Roster)
	return r, json.Unmarshal(answer, r)
}

// DoubtLeader makes a light node check who leads.
func (f *Follower) DoubtLeader() {
	if f.Self.IsLight() {
		loops.Notify(f.doubt)
	}
}

// HandleRelieved makes this node ask for its role, because the leader no longer sends it the log.
func (f *Follower) HandleRelieved(context.Context, string, []byte) ([]byte, error) {
	loops.Notify(f.doubt)
	return nil, nil
}

var (
	errTooEarly = rpc.NewError("too_early", "--temporary works only once the upgrade of the cluster is complete; "+
		"`pytasks cluster status` shows what is missing")
	errNoRole = rpc.NewError("no_role", "the leader has not given this node a role yet")
)

type rosterRequest struct {
	Boot   uint64 `json:"boot"`
	Gossip string `json:"gossip"`  // address of the caller
	Known  string `json:"known"`   // version of the roster that the caller has; "" means none
	HasLog bool   `json:"has_log"` // the caller holds the log, or once did
	// Unreachable is set if others cannot connect to the caller. Gossip may take longer to say so.
	Unreachable bool `json:"unreachable,omitempty"`
}

// Transport is what this package needs of the connections between nodes.
type Transport interface {
	Call(ctx context.Context, id, name string, body []byte) ([]byte, error)
	CallShort(ctx context.Context, id, name string, body []byte) ([]byte, error)
	CallQuietly(ctx context.Context, id, name string, body []byte) ([]byte, error)
}
