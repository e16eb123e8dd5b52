package scheduler

import (
	"testing"

	"pytasks/fsm"
)

// TestEmptyEntriesAreNotKept checks entries that are never proposed. They refer to the requests that they refused.
func TestEmptyEntriesAreNotKept(t *testing.T) {
	d, term := lead(t, Config{MaxQueued: 1}, 1)
	term.proposeNext(t.Context())
	r := asked(submit(d.task("p.f"), d.task("p.f")))
	term.newWork <- r
	term.proposeNext(t.Context())
	if got := r.outs[0].GetCode(); got != fsm.Code_QUEUE_FULL {
		t.Fatalf("got %v, want QUEUE_FULL", got)
	}
	if got := len(term.flight.entries); got != 0 {
		t.Errorf("got %d entries in flight, want 0", got)
	}
}
