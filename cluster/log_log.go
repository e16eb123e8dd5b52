package cluster

import (
	"context"
	"encoding/binary"
	"math/rand/v2"
	"net"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/google/uuid"
	"github.com/hashicorp/raft"
	"github.com/prometheus/client_golang/prometheus"

	"pytasks/cluster/internal/loops"
	"pytasks/cluster/internal/membership"
	"pytasks/cluster/internal/wire"
)

// dormantTimeout replaces raft's timeouts on a light node, where each of them would only wake the process.
const dormantTimeout = time.Hour

// logNet is what the log needs of the connections between nodes.
type logNet interface {
	Call(ctx context.Context, id, name string, body []byte) ([]byte, error)
	CallShort(ctx context.Context, id, name string, body []byte) ([]byte, error)
	DialRaft(id, addr string) (net.Conn, error)
	RaftConns() net.Listener
}

// raftLog is this node's part in the replicated log. On a light node, raft rests, and the roster says who leads.
type raftLog struct {
	membership.Local
	Store *logStore
	Raft  *raft.Raft // nil until Start

	net          logNet
	transport    *raft.NetworkTransport
	reloading    sync.Mutex // held while raft's settings are changed
	transferring sync.Mutex // held during a transfer of leadership
	leadership   leadership
	reads        rounds
	gate         proposalGate

	lostEntries   atomic.Bool   // this node lost log entries and has not caught up yet; see lostentries.go
	recoveredUpTo atomic.Uint64 // this node lost entries up to this index, and has caught up since; 0 means none
	wakeRecovery  chan uint64   // capacity 1; receives the length that the log had before it lost entries

	proposeSeconds prometheus.Histogram
}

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
	over context.Context // ends with the epoch
	end  context.CancelFunc
}

// stillLeads reports whether raft is still in the term of e.
func (l *raftLog) stillLeads(e *epoch) bool {
	return e != nil && l.Raft.State() == raft.Leader && l.Raft.CurrentTerm() == e.term
}

// IsLeader reports whether this node is the leader, and ready to lead.
func (l *raftLog) IsLeader() bool { return l.stillLeads(l.leadership.ready.Load()) }

// Leader returns the id of the leader, if this node knows it. A new leader may not be ready yet.
func (l *raftLog) Leader() (id string, known bool) {
	if r := l.Self.Roster(); r != nil {
		return r.Leader, r.Leader != ""
	}
	_, leader := l.Raft.LeaderWithID()
	return string(leader), leader != ""
}

// LeaderChanged returns a channel that is closed when the result of Leader or IsLeader changes.
func (l *raftLog) LeaderChanged() <-chan struct{} { return l.leadership.changed.Wait() }

// Servers returns raft's newest configuration, committed or not.
func (l *raftLog) Servers() membership.Servers {
	if r := l.Self.Roster(); r != nil {
		return r.Servers
	}
	return l.Raft.GetConfiguration().Configuration().Servers
}

// Committed returns the highest index up to which this node's log is committed and on disk.
func (l *raftLog) Committed() uint64 {
	if l.Raft == nil { // gossip starts first
		return 0
	}
	return l.Raft.CommitIndex()
}

// LastIndex returns the index of the last entry in this node's log.
func (l *raftLog) LastIndex() uint64 { return l.Raft.LastIndex() }

// Applied returns the last index that this node has applied, also if the state machine never saw that entry.
func (l *raftLog) Applied() uint64 { return max(l.Cfg.Applied(), l.Raft.AppliedIndex()) }

// InOwnLog reports whether this node's own log says that it holds the log.
func (l *raftLog) InOwnLog() bool {
	return membership.Servers(l.Raft.GetConfiguration().Configuration().Servers).Has(l.Cfg.ID)
}

// Informants returns two random nodes that may know the leader.
func (l *raftLog) Informants() []string {
	var ids []string
	for _, n := range l.Peers.All() {
		if n.ID != l.Cfg.ID && n.Alive && !n.IsLight() && n.Cluster != uuid.Nil {
			ids = append(ids, n.ID)
		}
	}
	if len(ids) == 0 { // after a split, gossip takes seconds to find them again
		ids = slices.DeleteFunc(l.Servers().Voters(), func(id string) bool { return id == l.Cfg.ID })
	}
	rand.Shuffle(len(ids), func(i, j int) { ids[i], ids[j] = ids[j], ids[i] })
	return ids[:min(len(ids), 2)]
}

func (l *raftLog) raftTimeouts() (heartbeat, election time.Duration) {
	if l.Self.IsLight() {
		return dormantTimeout, dormantTimeout
	}
	return l.Cfg.Timing.Heartbeat, l.Cfg.Timing.Election
}

// reloadRaft changes settings of the running raft.
func (l *raftLog) reloadRaft(change func(*raft.ReloadableConfig)) error {
	l.reloading.Lock()
	defer l.reloading.Unlock()
	conf := l.Raft.ReloadableConfig()
	change(&conf)
	return l.Raft.ReloadConfig(conf)
}

// IsBehind reports whether the state machine has more than lag committed entries to apply.
func (l *raftLog) IsBehind(lag uint64) bool {
	committed := l.Raft.CommitIndex()
	if committed <= l.Cfg.Applied()+lag {
		return false
	}
	// Each linearizable read adds an entry that the state machine never sees.
	return committed > l.Raft.AppliedIndex()+lag || l.Raft.Stats()["fsm_pending"] != "0"
}

// LastIndexOf returns the last index in another node's log.
func (l *raftLog) LastIndexOf(ctx context.Context, id string) (uint64, error) {
	return wire.Index(l.net.CallShort(ctx, id, wire.MethodLastIndex, nil))
}

// HandleLastIndex returns the last index in this node's log.
func (l *raftLog) HandleLastIndex(context.Context, string, []byte) ([]byte, error) {
	return binary.BigEndian.AppendUint64(nil, l.Raft.LastIndex()), nil
}

// setTimeouts gives the running raft the timeouts for this node's role, made longer by extra.
func (l *raftLog) setTimeouts(extra time.Duration) error {
	return l.reloadRaft(func(conf *raft.ReloadableConfig) {
		heartbeat, election := l.raftTimeouts()
		conf.HeartbeatTimeout, conf.ElectionTimeout = heartbeat+extra, election+extra
	})
}
