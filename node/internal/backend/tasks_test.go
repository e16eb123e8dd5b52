package backend

import (
	"context"
	"encoding/binary"
	"errors"
	"testing"

	"golang.org/x/sync/semaphore"

	"pytasks/fsm"
	"pytasks/httpapi"
)

type fakeNodes map[uint32]*fsm.Node

func (f fakeNodes) Node(number uint32) *fsm.Node { return f[number] }

// TestNodeNamesFetch: the leader is asked once for each node that is missing in this node's state.
// If the leader does not answer, fetch returns an error, so that no record is shown with a missing
// name.
func TestNodeNamesFetch(t *testing.T) {
	asked := 0
	callLeader := func(_ context.Context, _ string, number []byte) ([]byte, error) {
		if asked++; binary.BigEndian.Uint32(number) != 2 {
			return nil, fsm.ErrNoLeader
		}
		return []byte("b"), nil
	}
	n := &nodeNames{state: fakeNodes{1: {Name: "a"}}, callLeader: callLeader}
	task := &fsm.Task{NodeBoot: &fsm.NodeBoot{Node: 2}, PastAttempts: []*fsm.PastAttempt{{Node: 1}, {Node: 2}}}
	for range 2 {
		if err := n.fetch(t.Context(), task); err != nil {
			t.Fatal(err)
		}
	}
	if n.get(1) != "a" || n.get(2) != "b" || n.get(3) != "" || asked != 1 {
		t.Errorf("got %q, %q and %q after %d calls, want a, b and nothing after 1", n.get(1), n.get(2), n.get(3), asked)
	}
	if err := n.fetch(t.Context(), &fsm.Task{NodeBoot: &fsm.NodeBoot{Node: 3}}); !errors.Is(err, fsm.ErrNoLeader) {
		t.Errorf("got %v, want %v", err, fsm.ErrNoLeader)
	}
	if err := n.fetch(t.Context(), &fsm.Task{}); err != nil {
		t.Errorf("record without nodes: got %v", err)
	}
}

// TestCountBusy: only a few requests can count tasks at the same time. Others wait until it is their
// turn or their client gives up.
func TestCountBusy(t *testing.T) {
	api := &Tasks{counts: semaphore.NewWeighted(maxCounts)}
	if !api.counts.TryAcquire(maxCounts) {
		t.Fatal("no request counts tasks yet")
	}
	ctx, cancel := context.WithCancel(t.Context())
	cancel()
	if _, err := api.Count(ctx, fsm.Filter{}, httpapi.Stale); !errors.Is(err, context.Canceled) {
		t.Errorf("got %v, want %v", err, context.Canceled)
	}
}

// TestEncodeTasks checks that tasks stay the same when one node sends them to another, and that a
// truncated response is an error.
func TestEncodeTasks(t *testing.T) {
	sent := []*fsm.Task{{CustomId: "a", Result: make([]byte, 300)}, {}, {CustomId: "b"}}
	b, err := encodeTasks(sent)
	if err != nil {
		t.Fatal(err)
	}
	got, err := decodeTasks(b)
	if err != nil || len(got) != 3 || got[0].ID() != "a" || len(got[0].Result) != 300 || got[2].ID() != "b" {
		t.Errorf("got %v, %v", got, err)
	}
	if got, err := decodeTasks(b[:200]); err == nil {
		t.Errorf("cut off: got %v, want an error", got)
	}
}
