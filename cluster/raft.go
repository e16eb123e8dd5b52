package cluster

import (
	"context"
	"fmt"
	"math"
	"net"
	"strings"
	"sync"
	"time"

	"github.com/google/uuid"
	"github.com/hashicorp/raft"

	"pytasks/cluster/internal/membership"
	"pytasks/cluster/internal/wire"
	"pytasks/cluster/raftstore"
	"pytasks/cluster/telemetry"
)

const (
	raftTimeout   = 10 * time.Second // timeout of one call between two nodes
	snapshotScale = 16 << 20         // bytes of a snapshot that may take one raftTimeout
)

// openRaft starts raft with its existing data, as a new cluster of one node, or empty until another
// node adds it.
func (c *Cluster) openRaft() (err error) {
	defer func() {
		if p := recover(); p != nil { // raft panics if it cannot read an entry
			err = fmt.Errorf("open raft in %s: %v", c.cfg.Dir, p)
			if text := fmt.Sprint(p); !strings.Contains(text, raftstore.Advice) {
				err = fmt.Errorf("%w: %s", err, raftstore.Advice)
			}
		}
	}()
	c.transport = raft.NewNetworkTransportWithConfig(&raft.NetworkTransportConfig{
		ServerAddressProvider: resolver{c},
		Logger:                telemetry.RaftLogger(c.log),
		Stream:                stream{c},
		MaxPool:               3,
		Timeout:               raftTimeout,
	})
	c.transport.TimeoutScale = snapshotScale

	t := c.cfg.Timing
	conf := raft.DefaultConfig()
	conf.LocalID = raft.ServerID(c.cfg.ID)
	conf.HeartbeatTimeout, conf.ElectionTimeout = c.raftTimeouts()
	conf.LeaderLeaseTimeout = t.Lease
	conf.CommitTimeout = t.Commit
	conf.MaxAppendEntries = 64
	conf.TrailingLogs = c.cfg.TrailingLogs
	conf.SnapshotThreshold = math.MaxUint64 // never: runSnapshots takes the snapshots, based on bytes
	conf.SnapshotInterval = time.Hour
	conf.NoLegacyTelemetry = true
	conf.Logger = telemetry.RaftLogger(c.log)

	s := c.store
	if err := c.claimStore(); err != nil {
		return err
	}
	exists, err := c.hasRaftData()
	if err != nil {
		return fmt.Errorf("check for raft data: %w", err)
	}
	switch {
	case exists:
		if err := c.checkData(conf); err != nil {
			return err
		}
	case len(c.cfg.Join) == 0 && c.cfg.BootstrapExpect <= 1 && !c.IsLight():
		if err := c.bootstrapAlone(*conf, c.transport); err != nil {
			return err
		}
	}
	if err := s.LoadHistory(); err != nil {
		return err
	}
	s.RaftStarts()
	transport := raftTransport{NetworkTransport: c.transport, c: c, requests: make(chan raft.RPC), history: s.History}
	if c.raft, err = raft.NewRaft(conf, c.cfg.FSM, s.Log, s.Stable, s.Snapshots, transport); err != nil {
		return fmt.Errorf("open raft in %s: %w", c.cfg.Dir, err)
	}
	c.wg.Go(transport.receive)
	c.wg.Go(func() { c.saveCommitted(c.life) })
	c.addServersToPeers()
	return nil
}

// claimStore checks that the log belongs to this node and was not lost.
func (c *Cluster) claimStore() error {
	return c.store.Claim(c.cfg.ID, c.clusterID() != uuid.Nil || c.cfg.Applied() > 0)
}

// hasRaftData reports whether raft has data from an earlier start. To bootstrap a cluster, raft first
// saves its term, and then the members. If the node was killed in between, hasRaftData deletes the term,
// because raft would refuse to bootstrap the cluster again. That is safe: a node without a cluster id
// has not voted.
func (c *Cluster) hasRaftData() (bool, error) {
	s := c.store
	exists, err := raft.HasExistingState(s.Log, s.Stable, s.Snapshots)
	if err != nil || !exists || c.clusterID() != uuid.Nil || c.cfg.Applied() > 0 {
		return exists, err
	}
	_, last, err := s.Span()
	if err != nil || last > 0 {
		return true, err
	}
	if snapshot, err := s.NewestSnapshot(); err != nil || snapshot > 0 {
		return true, err
	}
	return false, s.Stable.SetUint64([]byte("CurrentTerm"), 0)
}

// checkData checks that the identity, log, snapshots and state belong together. It also decides
// whether raft restores its newest snapshot, or whether the state machine's own store is recent
// enough.
func (c *Cluster) checkData(conf *raft.Config) error {
	if c.clusterID() == uuid.Nil {
		_, last, err := c.store.Span()
		if err != nil {
			return err
		}
		snapshot, err := c.store.NewestSnapshot()
		if err != nil {
			return err
		}
		if last > 1 || snapshot > 0 {
			return fmt.Errorf("%s is missing in %s, but raft data exist: restore it, or give the node an empty data "+
				"directory", membership.IdentityFile, c.cfg.Dir)
		}
		// The node stopped after it bootstrapped its cluster and before it saved an id. No other
		// node has seen that cluster yet.
		if err := c.adopt(uuid.New()); err != nil {
			return err
		}
	}
	applied := c.cfg.Applied()
	snapshot, err := c.store.Check(applied)
	if err != nil {
		return err
	}
	conf.NoSnapshotRestoreOnStart = applied >= snapshot
	return nil
}

// resolver finds the address of a raft member by its id. It puts the id in front of the address, so
// that the connection can name the node it wants. Otherwise a new node at an old address could
// answer for the old node.
type resolver struct{ c *Cluster }

// ServerAddr returns "id@host:port". It never fails, because raft would then use an address without
// an id.
func (r resolver) ServerAddr(id raft.ServerID) (raft.ServerAddress, error) {
	addr, _ := r.c.peers.Addr(string(id))
	if string(id) == r.c.cfg.ID {
		addr = r.c.addr
	}
	return raft.ServerAddress(string(id) + "@" + addr), nil
}

// stream opens and accepts raft's connections, over the cluster port and with a hello.
type stream struct{ c *Cluster }

// Accept returns the next connection for raft.
func (s stream) Accept() (net.Conn, error) {
	select {
	case conn := <-s.c.mux.raft:
		return conn, nil
	case <-s.c.life.Done():
		return nil, net.ErrClosed
	}
}

// Dial connects to an address made by resolver.
func (s stream) Dial(target raft.ServerAddress, timeout time.Duration) (net.Conn, error) {
	id, addr, ok := strings.Cut(string(target), "@")
	switch {
	case !ok || addr == "":
		return nil, fmt.Errorf("%w: no address for %s", wire.ErrUnknownMember, target)
	case s.c.clusterID() == uuid.Nil:
		return nil, fmt.Errorf("%w: this node has no cluster yet", wire.ErrUnreachable)
	}
	ctx, cancel := context.WithTimeout(s.c.life, min(timeout, dialTimeout))
	defer cancel()
	conn, r, _, err := s.c.dialNode(ctx, wire.ProtoRaft, id, addr)
	if err != nil {
		return nil, err
	}
	return &bufferedConn{Conn: conn, r: r}, nil
}

// Close does nothing: the mux owns the listener.
func (stream) Close() error { return nil }

// Addr returns the advertised address.
func (s stream) Addr() net.Addr { return addr(s.c.addr) }

type addr string

// Network returns "tcp".
func (addr) Network() string { return "tcp" }

// String returns host:port.
func (a addr) String() string { return string(a) }

// raftTransport is raft's transport with three differences:
//
//   - A follower checks that the leader has its committed entries; see lostentries.go.
//   - A node that has lost log entries takes part in an election only if mayVoteFor allows it.
//   - A pipeline ends with the first refusal. Raft stops reading answers after a refusal but may still be
//     sending. With nothing reading the answers, that send blocks forever: the follower receives heartbeats
//     but no entries, and Shutdown waits for the sender.
type raftTransport struct {
	*raft.NetworkTransport
	c        *Cluster
	requests chan raft.RPC
	history  func() raftstore.History // see lostentries.go; nil means that pipelines send none
}

// Consumer returns the channel with the requests of other nodes.
func (t raftTransport) Consumer() <-chan raft.RPC { return t.requests }

// receive passes requests to raft until the node closes.
func (t raftTransport) receive() {
	var diverged error // once it is set, nothing may change the log
	for {
		select {
		case request := <-t.NetworkTransport.Consumer():
			if diverged == nil {
				diverged = t.c.checkLeader(request.Command)
			}
			if diverged != nil {
				request.Respond(nil, raftstore.ErrDiverged)
				continue
			}
			if candidate, ok := candidateOf(request.Command); ok && t.c.lostEntries.Load() {
				t.c.wg.Go(func() { t.checkCandidate(request, candidate) }) // it waits for other nodes
				continue
			}
			t.pass(request)
		case <-t.c.life.Done():
			return
		}
	}
}

func (t raftTransport) pass(request raft.RPC) {
	select {
	case t.requests <- request:
	case <-t.c.life.Done():
	}
}

// checkCandidate passes a request for a vote to raft, or refuses it if mayVoteFor does not allow it.
func (t raftTransport) checkCandidate(request raft.RPC, candidate logEnd) {
	if t.c.mayVoteFor(candidate) {
		t.pass(request)
		return
	}
	header, term := raft.RPCHeader{ProtocolVersion: raft.ProtocolVersionMax}, t.c.raft.CurrentTerm()
	if _, pre := request.Command.(*raft.RequestPreVoteRequest); pre {
		request.Respond(&raft.RequestPreVoteResponse{RPCHeader: header, Term: term}, nil)
		return
	}
	request.Respond(&raft.RequestVoteResponse{RPCHeader: header, Term: term}, nil)
}

// RequestVote asks a voter to elect this node.
func (t raftTransport) RequestVote(
	id raft.ServerID, target raft.ServerAddress, request *raft.RequestVoteRequest, answer *raft.RequestVoteResponse,
) error {
	if candidate, _ := candidateOf(request); !t.c.mayVoteFor(candidate) {
		return errLostEntries
	}
	return t.NetworkTransport.RequestVote(id, target, request, answer)
}

// RequestPreVote asks a voter whether it would elect this node.
func (t raftTransport) RequestPreVote(
	id raft.ServerID, target raft.ServerAddress, request *raft.RequestPreVoteRequest, answer *raft.RequestPreVoteResponse,
) error {
	if candidate, _ := candidateOf(request); !t.c.mayVoteFor(candidate) {
		return errLostEntries
	}
	return t.NetworkTransport.RequestPreVote(id, target, request, answer)
}

// AppendEntriesPipeline opens a pipeline to a follower.
func (t raftTransport) AppendEntriesPipeline(id raft.ServerID, target raft.ServerAddress) (raft.AppendPipeline, error) {
	inner, err := t.NetworkTransport.AppendEntriesPipeline(id, target)
	if err != nil {
		return nil, err
	}
	p := &pipeline{AppendPipeline: inner, answers: make(chan raft.AppendFuture), closed: make(chan struct{})}
	p.history = t.history
	go p.forward() // ends with Close, which raft calls for each pipeline
	return p, nil
}

// pipeline forwards the answers in order to notice a refusal.
type pipeline struct {
	raft.AppendPipeline
	answers chan raft.AppendFuture
	closed  chan struct{}
	once    sync.Once
	history func() raftstore.History // nil once it is sent
}

// Consumer returns the channel with the answers.
func (p *pipeline) Consumer() <-chan raft.AppendFuture { return p.answers }

// Close ends the pipeline. It is safe to call twice.
func (p *pipeline) Close() error {
	p.once.Do(func() { close(p.closed) })
	return p.AppendPipeline.Close()
}

func (p *pipeline) forward() {
	for {
		select {
		case answer := <-p.AppendPipeline.Consumer():
			refused := !answer.Response().Success // a later term and a failed exchange look the same
			select {
			case p.answers <- answer:
			case <-p.closed:
				return
			}
			if refused {
				p.AppendPipeline.Close() // the blocked sender returns with an error
				return
			}
		case <-p.closed:
			return
		}
	}
}
