package fsm

import (
	"cmp"
	"fmt"
	"maps"
	"math"
	"slices"

	"google.golang.org/protobuf/proto"
)

// newClusterGap is how many log indexes a new cluster skips after the snapshot. The old cluster may
// have written many more entries since then. If the new one used their indexes again, readers of
// events could not know that they have missed some.
const newClusterGap = 1_000_000_000

// NewClusterChanges counts what StartNewCluster changed.
type NewClusterChanges struct {
	Index    uint64 // index of the last log entry that the state includes now
	Requeued int    // tasks that were assigned to nodes
	Nodes    int    // nodes that were removed
}

// StartNewCluster turns a restored state into the first state of a new cluster:
//
//   - It removes all nodes for good. Their records stay because tasks refer to them, and their
//     numbers are not reused.
//   - It requeues the tasks that were assigned to them, at their old positions. This counts neither
//     as a failure nor as a lost node. Attempts keep their numbers, so that results from the old
//     cluster have no effect. Tasks that must not run twice fail.
//   - It deletes the events, because the old cluster may have written others since the snapshot.
//     Readers get ErrEventsGone.
//   - It deletes the signing keys and the rotation of the secret, because they are encrypted with
//     secrets of the old cluster. Tokens of the old cluster are not valid in the new one, which
//     creates its own keys.
//
// Everything else stays, including the clock. Environment variables for tasks stay, too: the new
// cluster can decrypt them if it has the old secret. The changes count as one log entry. Call
// StartNewCluster before the first log entry is applied.
func (s *State) StartNewCluster() (*NewClusterChanges, error) {
	s.mu.Lock()
	a := &applier{State: s, byHolder: s.Level() >= Level3, changes: Changes{
		Index: s.applied + newClusterGap, Nodes: true, SigningKeys: true, SecretRotation: true,
	}}
	out := &NewClusterChanges{Index: a.changes.Index}
	if err := a.startNewCluster(out); err != nil {
		s.mu.Unlock()
		return nil, fmt.Errorf("prepare the state for a new cluster: %w", err)
	}
	s.advance(a.changes.Index)
	s.mu.Unlock()
	s.publish(a.changes)
	return out, s.flush()
}

func (a *applier) startNewCluster(out *NewClusterChanges) error {
	if broken := a.broken.Load(); broken != nil {
		return broken
	}
	for _, number := range slices.Sorted(maps.Keys(a.nodes)) {
		for _, l := range a.index.assignedTo(number) {
			old, err := a.task(l.Key)
			if err != nil {
				return err
			}
			if !a.requeueTask(old, ReasonRestored).Status.Final() {
				out.Requeued++
			}
		}
		if n := a.nodes[number]; !n.Gone {
			n = n.clone()
			n.Down, n.Gone = true, true
			a.putNode(n)
			out.Nodes++
		}
	}
	err := a.continueWorkflows()
	a.queueHandlers()
	if err = cmp.Or(err, a.err); err != nil {
		return err
	}
	a.storeFinished()
	// Delete the events, and let webhooks continue with those of the new cluster.
	if a.Level() >= Level2 {
		a.events.gone, a.events.buf = EventID{Index: a.changes.Index, Position: math.MaxUint32}, nil
		for _, w := range a.auth.webhooks {
			next := proto.CloneOf(w)
			next.Progress.Index, next.Progress.Position, next.Progress.Retries = a.changes.Index+1, 0, nil
			if err := a.putWebhook(next); err != nil {
				return err
			}
		}
	}
	a.auth.keys, a.auth.secretRotation = nil, nil
	a.mem.auth.put(authKeys, nil)
	a.mem.auth.put(authRotation, nil)
	return nil
}
