package cluster

import (
	"context"
	"encoding/binary"
	"fmt"
	"math/rand/v2"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/google/uuid"
	"github.com/hashicorp/raft"

	"pytasks/cluster/internal/loops"
	"pytasks/cluster/internal/wire"
)

// leadership tracks when this node is the leader.
type leadership struct {
	changed loops.Signal          // signals that the known leader, or whether this node is ready to lead, has changed
	ready   atomic.Pointer[epoch] // nil means not the leader, or not ready yet
	current *epoch                // used only by watchRaft; also set before the node is ready
	won     atomic.Int64          // how many times this node became the leader
}

// epoch is one uninterrupted period in which this node is the leader.
type epoch struct {
	term uint64
	over chan struct{} // closed when the epoch ends
	once sync.Once
}

func (e *epoch) end() { e.once.Do(func() { close(e.over) }) }

// stillLeads reports whether raft is still in the term of e.
func (c *Cluster) stillLeads(e *epoch) bool {
	return e != nil && c.raft.State() == raft.Leader && c.raft.CurrentTerm() == e.term
}

// IsLeader reports whether this node is the leader and has applied everything that earlier leaders
// committed.
func (c *Cluster) IsLeader() bool { return c.stillLeads(c.leadership.ready.Load()) }

// Leader returns the id of the leader, if this node knows it. A new leader may not be ready yet.
func (c *Cluster) Leader() (id string, known bool) {
	if r := c.role.roster.Load(); r != nil {
		return r.Leader, r.Leader != ""
	}
	_, leader := c.raft.LeaderWithID()
	return string(leader), leader != ""
}

// LeaderChanged returns a channel that is closed when the known leader, or whether this node is
// ready to lead, changes. Get the channel before you read the state, and get a new one after each
// change.
func (c *Cluster) LeaderChanged() <-chan struct{} { return c.leadership.changed.Wait() }

// servers returns raft's newest configuration, committed or not.
func (c *Cluster) servers() []raft.Server {
	if r := c.role.roster.Load(); r != nil {
		return r.Servers
	}
	return c.raft.GetConfiguration().Configuration().Servers
}

// committed returns the highest index up to which this node's log is committed and on disk.
func (c *Cluster) committed() uint64 {
	if c.raft == nil { // gossip starts first
		return 0
	}
	return c.raft.CommitIndex()
}

// inOwnLog reports whether this node's own log says that it holds the log.
func (c *Cluster) inOwnLog() bool {
	return hasServer(c.raft.GetConfiguration().Configuration().Servers, c.cfg.ID)
}

// informants returns two random nodes that may know the leader.
func (c *Cluster) informants() []string {
	var ids []string
	for _, n := range c.peers.All() {
		if n.ID != c.cfg.ID && n.Alive && !n.IsLight() && n.Cluster != uuid.Nil {
			ids = append(ids, n.ID)
		}
	}
	if len(ids) == 0 { // after a split, gossip takes seconds to find them again
		ids = slices.DeleteFunc(c.Voters(), func(id string) bool { return id == c.cfg.ID })
	}
	rand.Shuffle(len(ids), func(i, j int) { ids[i], ids[j] = ids[j], ids[i] })
	return ids[:min(len(ids), 2)]
}

func (c *Cluster) raftTimeouts() (heartbeat, election time.Duration) {
	if c.IsLight() {
		return dormantTimeout, dormantTimeout
	}
	return c.cfg.Timing.Heartbeat, c.cfg.Timing.Election
}

// reloadRaft changes settings of the running raft.
func (c *Cluster) reloadRaft(change func(*raft.ReloadableConfig)) error {
	c.role.reload.Lock()
	defer c.role.reload.Unlock()
	conf := c.raft.ReloadableConfig()
	change(&conf)
	return c.raft.ReloadConfig(conf)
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

// lastIndexOf returns the last index in another node's log.
func (c *Cluster) lastIndexOf(ctx context.Context, id string) (uint64, error) {
	answer, err := c.callShort(ctx, id, wire.MethodLastIndex, nil)
	if err != nil {
		return 0, err
	}
	if len(answer) != 8 {
		return 0, fmt.Errorf("answer of %d bytes", len(answer))
	}
	return binary.BigEndian.Uint64(answer), nil
}

// handleLastIndex returns the last index in this node's log.
func (c *Cluster) handleLastIndex(context.Context, string, []byte) ([]byte, error) {
	return binary.BigEndian.AppendUint64(nil, c.raft.LastIndex()), nil
}
