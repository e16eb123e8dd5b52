package raftlog

import (
	"fmt"
	"io"
	"net"
	"strings"
	"sync"
	"time"

	"github.com/google/uuid"
	"github.com/hashicorp/raft"

	"pytasks/cluster/internal/wire"
	"pytasks/cluster/raftstore"
)

const (
	raftTimeout   = 10 * time.Second // timeout of one call between two nodes
	snapshotScale = 16 << 20         // bytes of a snapshot that may take one raftTimeout
)

// stream opens and accepts raft's connections, over the cluster port.
type stream struct {
	net.Listener
	l *Log
}

// ServerAddr returns "id@host:port", so that the connection can name the node it wants. Otherwise a new
// node at an old address could answer for the old node. It never fails, because raft would then use an
// address without an id.
func (s stream) ServerAddr(id raft.ServerID) (raft.ServerAddress, error) {
	addr, _ := s.l.Peers.Addr(string(id))
	if string(id) == s.l.Cfg.ID {
		addr = s.l.Self.Addr
	}
	return raft.ServerAddress(string(id) + "@" + addr), nil
}

// Dial connects to an address made by ServerAddr.
func (s stream) Dial(target raft.ServerAddress, _ time.Duration) (net.Conn, error) {
	id, addr, ok := strings.Cut(string(target), "@")
	switch {
	case !ok || addr == "":
		return nil, fmt.Errorf("%w: no address for %s", wire.ErrUnknownMember, target)
	case s.l.Self.ClusterID() == uuid.Nil:
		return nil, fmt.Errorf("%w: this node has no cluster yet", wire.ErrUnreachable)
	}
	return s.l.net.DialRaft(id, addr)
}

// Addr returns the advertised address.
func (s stream) Addr() net.Addr { return wire.Addr(s.l.Self.Addr) }

// raftTransport is raft's transport with three differences:
//
//   - A follower checks that the leader has its committed entries; see lostentries.go.
//   - A node that has lost log entries takes part in an election only if mayVoteFor allows it.
//   - A pipeline ends with the first refusal. Raft stops reading answers after a refusal but may still be
//     sending. With nothing reading the answers, that send blocks forever: the follower receives heartbeats
//     but no entries, and Shutdown waits for the sender.
type raftTransport struct {
	*raft.NetworkTransport
	l        *Log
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
				diverged = t.l.checkLeader(request.Command)
			}
			if diverged != nil {
				request.Respond(nil, raftstore.ErrDiverged)
				continue
			}
			if candidate, ok := candidateOf(request.Command); ok && t.l.lostEntries.Load() {
				t.l.Life.Go(func() { t.checkCandidate(request, candidate) }) // it waits for other nodes
				continue
			}
			t.pass(request)
		case <-t.l.Life.Done():
			return
		}
	}
}

func (t raftTransport) pass(request raft.RPC) {
	select {
	case t.requests <- request:
	case <-t.l.Life.Done():
	}
}

// checkCandidate passes a request for a vote to raft, or refuses it if mayVoteFor does not allow it.
func (t raftTransport) checkCandidate(request raft.RPC, candidate logEnd) {
	if t.l.mayVoteFor(candidate) {
		t.pass(request)
		return
	}
	header, term := raft.RPCHeader{ProtocolVersion: raft.ProtocolVersionMax}, t.l.Raft.CurrentTerm()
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
	if candidate, _ := candidateOf(request); !t.l.mayVoteFor(candidate) {
		return errLostEntries
	}
	return t.NetworkTransport.RequestVote(id, target, request, answer)
}

// RequestPreVote asks a voter whether it would elect this node.
func (t raftTransport) RequestPreVote(
	id raft.ServerID, target raft.ServerAddress, request *raft.RequestPreVoteRequest, answer *raft.RequestPreVoteResponse,
) error {
	if candidate, _ := candidateOf(request); !t.l.mayVoteFor(candidate) {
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

// AppendEntries sends entries or a heartbeat to a follower.
func (t raftTransport) AppendEntries(
	id raft.ServerID, target raft.ServerAddress, request *raft.AppendEntriesRequest, answer *raft.AppendEntriesResponse,
) error {
	if request.PrevLogEntry > 0 || len(request.Entries) > 0 {
		request.Leader = t.l.Store.History().Encode()
	}
	return t.NetworkTransport.AppendEntries(id, target, request, answer)
}

// AppendEntries sends entries without waiting for the answer. The first ones carry the history again, because
// a new leader may open the pipeline before it has written an entry of its own.
func (p *pipeline) AppendEntries(
	request *raft.AppendEntriesRequest, answer *raft.AppendEntriesResponse,
) (raft.AppendFuture, error) {
	if p.history != nil && len(request.Entries) > 0 {
		request.Leader, p.history = p.history().Encode(), nil
	}
	return p.AppendPipeline.AppendEntries(request, answer)
}

// InstallSnapshot sends a snapshot to a follower.
func (t raftTransport) InstallSnapshot(
	id raft.ServerID, target raft.ServerAddress, request *raft.InstallSnapshotRequest,
	answer *raft.InstallSnapshotResponse, data io.Reader,
) error {
	request.Leader = t.l.Store.History().Encode()
	return t.NetworkTransport.InstallSnapshot(id, target, request, answer, data)
}

//lint:file-ignore SA1019 the field Leader is deprecated, which is why it is free
