package backend

import (
	"context"
	"encoding/binary"
	"errors"
	"time"

	"pytasks/fsm"
	"pytasks/httpapi"
)

// A read with httpapi.Default never comes from a state that lacks a write which this node has confirmed. The node
// asks the leader instead, or catches up. If it can do neither, the read fails with fsm.ErrNoLeader.

const (
	// electionTime is how long a read waits for a leader, after FreshTimeout.
	electionTime = 1500 * time.Millisecond
	// latestTimeout bounds the last read of a wait. It leaves time for both.
	latestTimeout = FreshTimeout + 2*time.Second
)

// ownState says how far a read may rely on the tasks in this node's state.
type ownState struct {
	leads  bool   // then the state has every write
	needs  uint64 // log index of the last confirmed write that may have changed a task
	behind bool   // the state lacks that write
}

// ownState must be called before reading the state, which may catch up at any moment.
func (t *Tasks) ownState(ctx context.Context) ownState {
	if t.Cluster.IsLeader() {
		return ownState{leads: true}
	}
	needs := t.Confirmed.For(ctx).Changes
	return ownState{needs: needs, behind: t.State.Applied() < needs}
}

// trusts reports whether a record still stands for its id. An id that a caller has chosen may have been freed and
// used again through other nodes. So may a generated one, but a deletion waits until all nodes show it.
func (s ownState) trusts(task *fsm.Task) bool { return s.leads || !s.behind && task.CustomId == "" }

// catchUpOrSettle catches up with the leader. If there is none for electionTime, it settles for a state that has
// applied index, so that results can be read without a majority.
func (t *Tasks) catchUpOrSettle(ctx context.Context, index uint64) error {
	election, cancel := context.WithTimeout(ctx, electionTime)
	defer cancel()
	err := t.Cluster.CatchUp(election)
	if err == nil || errors.Is(err, fsm.ErrNoLeader) && ctx.Err() == nil && t.State.Applied() >= index {
		return nil
	}
	return fsm.ErrNoLeader
}

// refresh waits until this node's state is fresh enough for c.
func (t *Tasks) refresh(ctx context.Context, c httpapi.Consistency) error {
	switch c {
	case httpapi.Linearizable:
		return t.Cluster.CatchUp(ctx)
	case httpapi.Default: // after a timeout, it is fine to lack the writes of other nodes
		if needs := t.Confirmed.For(ctx).All; t.followLeader(ctx) != nil && t.State.Applied() < needs {
			return t.catchUpOrSettle(ctx, needs)
		}
	}
	return nil
}

// refreshPage is refresh for a page of a list. New tasks are on the first page, so the others need only changes.
func (t *Tasks) refreshPage(ctx context.Context, c httpapi.Consistency, cursor string) error {
	if c == httpapi.Default && cursor != "" && !t.ownState(ctx).behind {
		return nil
	}
	return t.refresh(ctx, c)
}

// followLeader waits until this node has applied everything that the leader has applied, for at
// most FreshTimeout. Followers learn about commits up to 200 ms late. Unlike CatchUp, followLeader
// does not ask a majority, so the answer may come from a leader that has just been replaced and
// does not know it yet. The error is fsm.ErrNoLeader if no leader has answered.
func (t *Tasks) followLeader(ctx context.Context) error {
	if t.Cluster.IsLeader() {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, FreshTimeout)
	defer cancel()
	answer, err := t.Cluster.CallLeader(ctx, methodAppliedIndex, nil)
	if err != nil || len(answer) != 8 {
		return fsm.ErrNoLeader
	}
	return t.State.WaitApplied(ctx, binary.BigEndian.Uint64(answer))
}
