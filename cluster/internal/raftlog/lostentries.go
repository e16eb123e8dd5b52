package raftlog

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"strconv"
	"time"

	"github.com/hashicorp/raft"

	"pytasks/cluster/internal/loops"
	"pytasks/cluster/internal/wire"
	"pytasks/cluster/raftstore"
)

// A disk can go back to an older copy, for example when somebody restores a virtual machine. Then the node has
// lost log entries that it had acknowledged, and does not know it. If it voted, the cluster could elect a leader
// without these entries.
//
// So each node gossips how long its log is, and the others remember it. When two nodes connect, each tells the
// other how long the other's log was. If a node's log is shorter now, the node has lost entries. It does not vote
// until it has caught up with a leader; see mayVoteFor for the only exception.

const (
	catchUpPoll = 20 * time.Millisecond
	// electionCheck is how long mayVoteFor waits for the voters. It must be shorter than an election.
	electionCheck = 300 * time.Millisecond
)

// CheckForLostEntries compares this node's log with what another node knows about it.
func (l *Log) CheckForLostEntries(h wire.Hello) {
	last := l.Raft.LastIndex()
	if h.Cluster != l.Self.ClusterID() || h.Known <= max(last, l.recoveredUpTo.Load()) || l.lostEntries.Swap(true) {
		return
	}
	l.Logger.Warn("the disk of this node went back to an older copy; this node does not vote until it has fetched the "+
		"missing log entries", "last", last, "before", h.Known, "node", h.ID)
	l.wakeRecovery <- h.Known // does not block: recoverLostEntries has received the last one
}

// recoverLostEntries waits until a node that lost entries has caught up with a leader. Then the node may vote again.
func (l *Log) recoverLostEntries(ctx context.Context) {
	for {
		var known uint64
		select {
		case known = <-l.wakeRecovery:
		case <-ctx.Done():
			return
		}
		l.Self.WhileLight(ctx)
		index, err := l.ReadIndex(ctx) // later entries are new, so this node cannot have lost them
		for err != nil || l.Cfg.Applied() < index {
			if !loops.Sleep(ctx, catchUpPoll) {
				return
			}
			if err != nil {
				index, err = l.ReadIndex(ctx)
			}
		}
		l.Logger.Info("this node has caught up with the leader again")
		// If the log is still shorter than before, the whole cluster has lost these entries. Other nodes may go on
		// reporting the old length, so CheckForLostEntries has to ignore it from now on.
		l.recoveredUpTo.Store(known)
		l.lostEntries.Store(false)
	}
}

// LostEntries reports whether this node holds the log, has lost entries, and has not caught up yet.
func (l *Log) LostEntries() bool { return l.lostEntries.Load() && !l.Self.IsLight() }

// errLostEntries is why this node does not ask for votes.
var errLostEntries = errors.New("this node's disk went back to an older copy, and others may have newer log entries")

// logEnd is the end of a node's log.
type logEnd struct {
	node        string // its id
	term, index uint64 // of the last entry
}

// candidateOf returns the log of the candidate that asks for a vote. ok is false for other requests.
func candidateOf(request any) (candidate logEnd, ok bool) {
	switch r := request.(type) {
	case *raft.RequestVoteRequest:
		return logEnd{string(r.ID), r.LastLogTerm, r.LastLogIndex}, true
	case *raft.RequestPreVoteRequest:
		return logEnd{string(r.ID), r.LastLogTerm, r.LastLogIndex}, true
	}
	return logEnd{}, false
}

// mayVoteFor reports whether this node may vote for a candidate, which may be this node itself. If this node has
// lost log entries, all voters must answer, and none may have a newer log than the candidate. Then no voter has
// more entries than the candidate, so waiting for the lost ones would not help. This happens if the disks of all
// nodes are restored from copies of different age.
func (l *Log) mayVoteFor(candidate logEnd) bool {
	if !l.lostEntries.Load() {
		return true
	}
	ctx, cancel := context.WithTimeout(l.Life, electionCheck)
	defer cancel()
	voters := l.Servers().Voters()
	answers := make(chan bool, len(voters))
	for _, id := range voters {
		go func() { // ends with ctx
			end, err := l.logEndOf(ctx, id)
			answers <- err == nil && (end.term < candidate.term || end.term == candidate.term && end.index <= candidate.index)
		}()
	}
	for range voters {
		if !<-answers {
			return false
		}
	}
	return true
}

func (l *Log) logEndOf(ctx context.Context, id string) (logEnd, error) {
	answer, err := l.net.Call(ctx, id, wire.MethodLogEnd, nil)
	if err != nil {
		return logEnd{}, err
	}
	if len(answer) != 16 {
		return logEnd{}, fmt.Errorf("answer of %d bytes", len(answer))
	}
	return logEnd{id, binary.BigEndian.Uint64(answer), binary.BigEndian.Uint64(answer[8:])}, nil
}

// HandleLogEnd returns the term and the index of the last entry in this node's log.
func (l *Log) HandleLogEnd(context.Context, string, []byte) ([]byte, error) {
	stats := l.Raft.Stats()
	number := func(name string) uint64 {
		n, _ := strconv.ParseUint(stats[name], 10, 64) // raft has no other access to the term
		return n
	}
	term, index := number("last_log_term"), number("last_log_index")
	if snapshot := number("last_snapshot_index"); snapshot > index { // the log is empty or outdated
		term, index = number("last_snapshot_term"), snapshot
	}
	return binary.BigEndian.AppendUint64(binary.BigEndian.AppendUint64(nil, term), index), nil
}

// If no running node knows that a disk went back, the cluster can elect a leader that
// lacks committed entries. Raft would let it overwrite the last copy of them. So a leader sends the history of
// its log with its first entries and with each snapshot, and a follower stops if its own committed entries do
// not fit.
//
// The history travels in the field Leader of raft's requests. Raft reads that field only if the header has no
// address, so earlier releases ignore it.

//lint:file-ignore SA1019 the field Leader is deprecated, which is why it is free

// saveCommittedEvery is how long it takes at most until the disk knows that an entry is committed.
const saveCommittedEvery = time.Second

// checkLeader returns an error, and stops the node, if a request comes from a leader that lacks committed entries.
func (l *Log) checkLeader(request any) error {
	switch r := request.(type) {
	case *raft.AppendEntriesRequest:
		return l.checkHistory(r.Term, raftstore.DecodeHistory(r.Leader))
	case *raft.InstallSnapshotRequest:
		history := raftstore.DecodeHistory(r.Leader)
		if history == nil { // an earlier release
			history = raftstore.History{{Term: r.LastLogTerm, First: r.LastLogIndex, Last: r.LastLogIndex}}
		}
		return l.checkHistory(r.Term, history)
	}
	return nil
}

// checkHistory is checkLeader for the history of the leader of a term. nil means that it has sent none.
func (l *Log) checkHistory(term uint64, history raftstore.History) error {
	if history == nil {
		return nil
	}
	// Read this before the term: a leader need not have what was committed after its term.
	committed := max(l.Committed(), l.Cfg.Applied(), l.Store.Committed())
	if term < l.Raft.CurrentTerm() {
		return nil // raft refuses the request
	}
	err := l.Store.CheckLeader(history, committed)
	if err != nil {
		l.Self.Fatal(err)
	}
	return err
}

// saveCommitted writes to the disk how far the log is committed, until ctx ends.
func (l *Log) saveCommitted(ctx context.Context) {
	for loops.Sleep(ctx, saveCommittedEvery) {
		committed := l.Committed()
		if err := l.Store.SaveCommitted(committed); err != nil {
			l.Logger.Debug("commit index not saved", "err", err) // if the disk has failed, the next append stops the node
		}
		l.Self.WhileLight(ctx)
		if committed < l.Raft.LastIndex() {
			continue
		}
		if !loops.Wait(ctx, l.Store.Appended()) {
			return
		}
	}
}
