package placement

import (
	"fmt"
	"slices"
	"testing"

	"pytasks/fsm"
)

// TestPackKeys checks that the cached keys are those of package fsm, and that their number is
// limited.
func TestPackKeys(t *testing.T) {
	p := packKeys{}
	for range 2 {
		for _, of := range [][2]string{{"p.f", ""}, {"p.f", "1"}, {"p.g", "1"}, {"p.f", "2"}, {"q.f", "1"}} {
			if got, want := p.key(of[0], of[1]), fsm.PackKey(of[0], of[1]); got != want {
				t.Errorf("key(%q, %q) = %q, want %q", of[0], of[1], got, want)
			}
		}
	}
	if len(p) != 3 {
		t.Errorf("%d keys are kept, want those of 3 releases", len(p))
	}
	if n := testing.AllocsPerRun(10, func() { p.key("p.f", "1") }); n != 0 {
		t.Errorf("a key that is known takes %v allocations", n)
	}
	for i := range 2 * maxPackKeys {
		p.key("p.f", fmt.Sprint(i))
	}
	if len(p) > maxPackKeys {
		t.Errorf("%d keys are kept, want %d at most", len(p), maxPackKeys)
	}
}

// emptyState has neither nodes nor tasks.
type emptyState struct{ loadedState }

func (emptyState) Node(uint32) *fsm.Node               { return nil }
func (emptyState) PendingCounts() map[fsm.QueueKey]int { return map[fsm.QueueKey]int{} }

// TestPlacerForgets checks that nothing is left of plans that were removed, of nodes that are gone, and of the
// users of an empty queue.
func TestPlacerForgets(t *testing.T) {
	p := New(Config{State: emptyState{}})
	nothing := slices.Values([]*fsm.Command{})
	r := p.Begin(&Roster{Count: 1, List: func() []Worker { return []Worker{*worker(2, 1, 0)} }}, Entry{Now: now}, nothing)
	if r.assign(plain, fsm.Assignment{Type: "p.f"}, wishes{}) == nil {
		t.Fatal("the task got no node")
	}
	r.Pending, r.slots = []fsm.PendingTask{{Line: &fsm.Line{Queue: plain}}}, []limitID{{key: "a"}}
	p.Add(r.Plan)
	p.Remove(r.Plan)
	if f := p.flight; len(f.assigning)+len(f.byQueue)+len(f.byNode)+len(f.slots) > 0 {
		t.Errorf("got %+v in flight, want nothing", f)
	}
	if p.Review(nil, now, 0); len(p.lastPicked) > 0 {
		t.Errorf("got the picks %v, want none", p.lastPicked)
	}
	p.turns.queues[plain] = &queueTurns{users: map[string]*lastTurn{}}
	p.turns.lastTurnOf("ann", p.turns.queues[plain])
	if p.Skip(); len(p.turns.users)+len(p.turns.queues) > 0 {
		t.Errorf("got the turns %+v, want none", p.turns)
	}
}
