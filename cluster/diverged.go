package cluster

import (
	"context"
	"io"
	"time"

	"github.com/hashicorp/raft"

	"pytasks/cluster/raftstore"
)

// If no running node knows that a disk went back (see lostentries.go), the cluster can elect a leader that
// lacks committed entries. Raft would let it overwrite the last copy of them. So a leader sends the history of
// its log with its first entries and with each snapshot, and a follower stops if its own committed entries do
// not fit.
//
// The history travels in the field Leader of raft's requests. Raft reads that field only if the header has no
// address, so earlier releases ignore it.

//lint:file-ignore SA1019 the field Leader is deprecated, which is why it is free

// saveCommittedEvery is how long it takes at most until the disk knows that an entry is committed.
const saveCommittedEvery = time.Second

// AppendEntries sends entries or a heartbeat to a follower.
func (t raftTransport) AppendEntries(
	id raft.ServerID, target raft.ServerAddress, request *raft.AppendEntriesRequest, answer *raft.AppendEntriesResponse,
) error {
	if request.PrevLogEntry > 0 || len(request.Entries) > 0 {
		request.Leader = t.c.store.History().Encode()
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
	request.Leader = t.c.store.History().Encode()
	return t.NetworkTransport.InstallSnapshot(id, target, request, answer, data)
}

// checkLeader returns an error, and stops the node, if a request comes from a leader that lacks committed entries.
func (c *Cluster) checkLeader(request any) error {
	switch r := request.(type) {
	case *raft.AppendEntriesRequest:
		return c.checkHistory(r.Term, raftstore.DecodeHistory(r.Leader))
	case *raft.InstallSnapshotRequest:
		history := raftstore.DecodeHistory(r.Leader)
		if history == nil { // an earlier release
			history = raftstore.History{{Term: r.LastLogTerm, First: r.LastLogIndex, Last: r.LastLogIndex}}
		}
		return c.checkHistory(r.Term, history)
	}
	return nil
}

// checkHistory is checkLeader for the history of the leader of a term. nil means that it has sent none.
func (c *Cluster) checkHistory(term uint64, history raftstore.History) error {
	if history == nil {
		return nil
	}
	// Read this before the term: a leader need not have what was committed after its term.
	committed := max(c.committed(), c.cfg.Applied(), c.store.Committed())
	if term < c.raft.CurrentTerm() {
		return nil // raft refuses the request
	}
	err := c.store.CheckLeader(history, committed)
	if err != nil {
		c.fatal(err)
	}
	return err
}

// saveCommitted writes to the disk how far the log is committed, until ctx ends.
func (c *Cluster) saveCommitted(ctx context.Context) {
	for {
		select {
		case <-time.After(saveCommittedEvery):
		case <-ctx.Done():
			return
		}
		committed := c.committed()
		if err := c.store.SaveCommitted(committed); err != nil {
			c.log.Debug("commit index not saved", "err", err) // if the disk has failed, the next append stops the node
		}
		c.whileLight(ctx)
		if committed < c.raft.LastIndex() {
			continue
		}
		select {
		case <-c.store.Appended():
		case <-ctx.Done():
			return
		}
	}
}
