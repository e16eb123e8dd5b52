// Package raftlog runs raft on a node: proposals, linearizable reads, leadership and snapshots. It
// keeps a node that has lost entries from voting, and from following a leader that has lost them.
// Package roles decides who the members are.
package raftlog

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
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

// Transport is what the log needs of the connections between nodes.
type Transport interface {
	Call(ctx context.Context, id, name string, body []byte) ([]byte, error)
	CallShort(ctx context.Context, id, name string, body []byte) ([]byte, error)
	DialRaft(id, addr string) (net.Conn, error)
	RaftConns() net.Listener
}

// Log is this node's part in the replicated log. On a light node, raft rests, and the roster says who leads.
type Log struct {
	membership.Local
	Store *Store
	Raft  *raft.Raft // nil until Start

	net          Transport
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
func (l *Log) stillLeads(e *epoch) bool {
	return e != nil && l.Raft.State() == raft.Leader && l.Raft.CurrentTerm() == e.term
}

// IsLeader reports whether this node is the leader, and ready to lead.
func (l *Log) IsLeader() bool { return l.stillLeads(l.leadership.ready.Load()) }

// Leader returns the id of the leader, if this node knows it. A new leader may not be ready yet.
func (l *Log) Leader() (id string, known bool) {
	if r := l.Self.Roster(); r != nil {
		return r.Leader, r.Leader != ""
	}
	_, leader := l.Raft.LeaderWithID()
	return string(leader), leader != ""
}

// LeaderChanged returns a channel that is closed when the result of Leader or IsLeader changes.
func (l *Log) LeaderChanged() <-chan struct{} { return l.leadership.changed.Wait() }

// Servers returns raft's newest configuration, committed or not.
func (l *Log) Servers() membership.Servers {
	if r := l.Self.Roster(); r != nil {
		return r.Servers
	}
	return l.Raft.GetConfiguration().Configuration().Servers
}

// Committed returns the highest index up to which this node's log is committed and on disk.
func (l *Log) Committed() uint64 {
	if l.Raft == nil { // gossip starts first
		return 0
	}
	return l.Raft.CommitIndex()
}

// LastIndex returns the index of the last entry in this node's log.
func (l *Log) LastIndex() uint64 { return l.Raft.LastIndex() }

// Applied returns the last index that this node has applied, also if the state machine never saw that entry.
func (l *Log) Applied() uint64 { return max(l.Cfg.Applied(), l.Raft.AppliedIndex()) }

// InOwnLog reports whether this node's own log says that it holds the log.
func (l *Log) InOwnLog() bool {
	return membership.Servers(l.Raft.GetConfiguration().Configuration().Servers).Has(l.Cfg.ID)
}

// Informants returns two random nodes that may know the leader.
func (l *Log) Informants() []string {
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

func (l *Log) raftTimeouts() (heartbeat, election time.Duration) {
	if l.Self.IsLight() {
		return dormantTimeout, dormantTimeout
	}
	return l.Cfg.Timing.Heartbeat, l.Cfg.Timing.Election
}

// reloadRaft changes settings of the running raft.
func (l *Log) reloadRaft(change func(*raft.ReloadableConfig)) error {
	l.reloading.Lock()
	defer l.reloading.Unlock()
	conf := l.Raft.ReloadableConfig()
	change(&conf)
	return l.Raft.ReloadConfig(conf)
}

// IsBehind reports whether the state machine has more than lag committed entries to apply.
func (l *Log) IsBehind(lag uint64) bool {
	committed := l.Raft.CommitIndex()
	if committed <= l.Cfg.Applied()+lag {
		return false
	}
	// Each linearizable read adds an entry that the state machine never sees.
	return committed > l.Raft.AppliedIndex()+lag || l.Raft.Stats()["fsm_pending"] != "0"
}

// LastIndexOf returns the last index in another node's log.
func (l *Log) LastIndexOf(ctx context.Context, id string) (uint64, error) {
	return wire.Index(l.net.CallShort(ctx, id, wire.MethodLastIndex, nil))
}

// HandleLastIndex returns the last index in this node's log.
func (l *Log) HandleLastIndex(context.Context, string, []byte) ([]byte, error) {
	return binary.BigEndian.AppendUint64(nil, l.Raft.LastIndex()), nil
}

// setTimeouts gives the running raft the timeouts for this node's role, made longer by extra.
func (l *Log) setTimeouts(extra time.Duration) error {
	return l.reloadRaft(func(conf *raft.ReloadableConfig) {
		heartbeat, election := l.raftTimeouts()
		conf.HeartbeatTimeout, conf.ElectionTimeout = heartbeat+extra, election+extra
	})
}

// proposalGate counts proposals in flight. It refuses new ones during a transfer of leadership and
// after Close.
type proposalGate struct {
	mu       sync.Mutex
	inFlight int           // guarded by mu
	paused   bool          // guarded by mu
	closed   bool          // guarded by mu
	idle     chan struct{} // closed when no proposal is in flight; nil if nothing waits for that; guarded by mu
}

// enter admits a proposal, which must call leave when it is done. It returns ErrNotLeader while the
// gate is paused, and ErrClosed after close.
func (g *proposalGate) enter() error {
	g.mu.Lock()
	defer g.mu.Unlock()
	switch {
	case g.closed:
		return wire.ErrClosed
	case g.paused:
		return wire.ErrNotLeader
	}
	g.inFlight++
	return nil
}

func (g *proposalGate) leave() {
	g.mu.Lock()
	defer g.mu.Unlock()
	if g.inFlight--; g.inFlight == 0 && g.idle != nil {
		close(g.idle)
		g.idle = nil
	}
}

// pause refuses new proposals until resume is called. The returned channel is closed when no
// proposal is in flight any more.
func (g *proposalGate) pause() <-chan struct{} {
	g.mu.Lock()
	defer g.mu.Unlock()
	g.paused = true
	return g.whenIdle()
}

func (g *proposalGate) resume() {
	g.mu.Lock()
	defer g.mu.Unlock()
	g.paused = false
}

// close refuses new proposals for good. It returns the same channel as pause.
func (g *proposalGate) close() <-chan struct{} {
	g.mu.Lock()
	defer g.mu.Unlock()
	g.closed = true
	return g.whenIdle()
}

// whenIdle returns a channel that is closed when no proposal is in flight. The caller holds mu.
func (g *proposalGate) whenIdle() <-chan struct{} {
	if g.idle == nil {
		g.idle = make(chan struct{})
	}
	idle := g.idle
	if g.inFlight == 0 {
		close(g.idle)
		g.idle = nil
	}
	return idle
}

const readTimeout = 5 * time.Second // for one round, independent of its callers' contexts

// rounds lets concurrent readers share one request to the leader. A reader only joins a round that
// has not started: the answer of a running round may be older than the read.
type rounds struct {
	life *loops.Group
	ask  func(context.Context) (uint64, error)

	mu      sync.Mutex
	next    *round // guarded by mu: the next round, which readers can still join; nil means none
	running bool   // guarded by mu
}

type round struct {
	done  chan struct{}
	index uint64
	err   error
}

// join returns the round that answers a reader, or nil if the node is closing.
func (rs *rounds) join() *round {
	rs.mu.Lock()
	defer rs.mu.Unlock()
	if rs.next == nil {
		rs.next = &round{done: make(chan struct{})}
	}
	if rs.running = rs.running || rs.life.TryGo(rs.run); !rs.running {
		return nil
	}
	return rs.next
}

func (rs *rounds) run() {
	for {
		rs.mu.Lock()
		r := rs.next
		rs.next = nil
		rs.running = r != nil
		rs.mu.Unlock()
		if r == nil {
			return
		}
		ctx, cancel := context.WithTimeout(rs.life, readTimeout)
		r.index, r.err = rs.ask(ctx)
		cancel()
		close(r.done)
	}
}

// enqueueTimeout is how long raft may take to accept a proposal, unless ctx ends earlier.
const enqueueTimeout = 5 * time.Second

// Propose appends an entry to the log. Only wire.ErrUnknown is ambiguous.
func (l *Log) Propose(ctx context.Context, entry []byte) (response any, index uint64, err error) {
	if err := l.gate.enter(); err != nil {
		return nil, 0, err
	}
	if !l.IsLeader() {
		l.gate.leave()
		return nil, 0, wire.ErrNotLeader
	}
	if err := ctx.Err(); err != nil {
		l.gate.leave()
		return nil, 0, fmt.Errorf("propose: %w", context.Cause(ctx))
	}
	timeout := enqueueTimeout
	if deadline, ok := ctx.Deadline(); ok {
		timeout = min(timeout, max(time.Until(deadline), time.Millisecond))
	}
	start := time.Now()
	var future raft.ApplyFuture
	done := make(chan error, 1)
	go func() { // raft's futures do not support contexts, so this goroutine waits until raft answers
		defer l.gate.leave()
		future = l.Raft.Apply(entry, timeout)
		done <- future.Error()
	}()
	select {
	case err = <-done:
	case <-ctx.Done():
		return nil, 0, wire.Unknown("propose", context.Cause(ctx))
	}
	if err = classify(err); err != nil {
		return nil, 0, err
	}
	l.proposeSeconds.Observe(time.Since(start).Seconds())
	return future.Response(), future.Index(), nil
}

// classify marks raft's errors as definite or ambiguous. Tests with forced losses of leadership
// showed that after "leadership lost", half of the entries had been committed. After the first
// three errors below, none had.
func classify(err error) error {
	switch {
	case err == nil:
		return nil
	case errors.Is(err, raft.ErrNotLeader), errors.Is(err, raft.ErrLeadershipTransferInProgress),
		errors.Is(err, raft.ErrEnqueueTimeout):
		return fmt.Errorf("propose: %w: %w", wire.ErrNotLeader, err)
	}
	return wire.Unknown("propose", err)
}

// ReadIndex returns an index for a linearizable read. It works on any node.
func (l *Log) ReadIndex(ctx context.Context) (uint64, error) {
	r := l.reads.join()
	if r == nil {
		return 0, wire.ErrClosed
	}
	if !loops.Wait(ctx, r.done) {
		return 0, fmt.Errorf("read index: %w", context.Cause(ctx))
	}
	return r.index, r.err
}

func (l *Log) askReadIndex(ctx context.Context) (uint64, error) {
	if l.IsLeader() {
		return l.verifiedIndex(ctx)
	}
	id, known := l.Leader()
	if !known {
		return 0, wire.ErrNoLeader
	}
	if id == l.Cfg.ID {
		return 0, fmt.Errorf("read index: %w: not ready yet", wire.ErrNotLeader)
	}
	index, err := wire.Index(l.net.Call(ctx, id, wire.MethodRead, nil))
	if err != nil {
		return 0, fmt.Errorf("read index: %w", err)
	}
	return index, nil
}

// HandleRead answers a follower. It uses this node's own rounds, so that requests of several
// followers share one, too.
func (l *Log) HandleRead(ctx context.Context, _ string, _ []byte) ([]byte, error) {
	if !l.IsLeader() {
		return nil, wire.ErrNotLeader // do not forward the request a second time
	}
	index, err := l.ReadIndex(ctx)
	if err != nil {
		return nil, err
	}
	return binary.BigEndian.AppendUint64(nil, index), nil
}

// verifiedIndex confirms that this node is the leader and that its state contains everything
// committed before the call. To do so, it sends an empty entry through the log. Then it returns the
// index that the state machine has applied.
//
// Raft's commit index would be wrong: it also counts entries that state machines never see, so a
// reader could wait for it forever. Raft's VerifyLeader is cheaper but not sufficient: it also
// counts the heartbeats of non-voters, and a test produced a stale read that way.
func (l *Log) verifiedIndex(ctx context.Context) (uint64, error) {
	e := l.leadership.ready.Load()
	if !l.stillLeads(e) {
		return 0, fmt.Errorf("read index: %w", wire.ErrNotLeader)
	}
	// During a transfer, the next leader must have the whole log, including this entry.
	if err := l.gate.enter(); err != nil {
		return 0, fmt.Errorf("read index: %w", err)
	}
	err := awaitFuture(ctx, func() error {
		defer l.gate.leave()
		return l.Raft.Barrier(enqueueTimeout).Error()
	})
	if err != nil {
		return 0, readError(err)
	}
	index := l.Cfg.Applied()
	if !l.stillLeads(e) {
		return 0, fmt.Errorf("read index: %w", wire.ErrNotLeader)
	}
	return index, nil
}

// readError marks raft's errors as ErrNotLeader. A failed read is never ambiguous.
func readError(err error) error {
	if errors.Is(err, context.DeadlineExceeded) || errors.Is(err, context.Canceled) {
		return fmt.Errorf("read index: %w", err)
	}
	return fmt.Errorf("read index: %w: %w", wire.ErrNotLeader, err)
}

// CallLeader calls a method on the leader that this node knows.
func (l *Log) CallLeader(ctx context.Context, name string, body []byte) ([]byte, error) {
	id, known := l.Leader()
	if !known {
		return nil, wire.ErrNoLeader
	}
	return l.net.Call(ctx, id, name, body)
}
