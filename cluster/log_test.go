package cluster

import (
	"context"
	"errors"
	"testing"

	"pytasks/cluster/internal/loops"
	"pytasks/cluster/internal/settings"
	"pytasks/cluster/internal/wire"
)

// TestProposalGate: a paused gate lets running proposals finish and refuses new ones until it
// resumes. A closed gate stays closed.
func TestProposalGate(t *testing.T) {
	var g proposalGate
	if err := g.enter(); err != nil {
		t.Fatal(err)
	}
	idle := g.pause()
	select {
	case <-idle:
		t.Error("idle although a proposal is in flight")
	default:
	}
	if err := g.enter(); !errors.Is(err, wire.ErrNotLeader) {
		t.Errorf("got %v, want %v", err, wire.ErrNotLeader)
	}
	g.leave()
	<-idle
	<-g.pause()
	g.resume()
	if err := g.enter(); err != nil {
		t.Error(err)
	}
	g.leave()
	<-g.close()
	g.resume()
	if err := g.enter(); !errors.Is(err, wire.ErrClosed) {
		t.Errorf("got %v, want %v", err, wire.ErrClosed)
	}
}

// TestRoundsAreShared: readers that arrive during a round share the next one.
func TestRoundsAreShared(t *testing.T) {
	asked, answers := make(chan bool), make(chan uint64)
	rs := rounds{life: loops.NewGroup(), ask: func(context.Context) (uint64, error) {
		asked <- true
		return <-answers, nil
	}}
	running := rs.join()
	<-asked
	first, second := rs.join(), rs.join()
	if first != second || first == running {
		t.Error("two readers that arrived during one round do not share the next")
	}
	answers <- 1
	<-asked
	answers <- 2
	if <-first.done; running.index != 1 || first.index != 2 {
		t.Errorf("got the indexes %d and %d, want 1 and 2", running.index, first.index)
	}
	rs.life.Stop()
	rs.life.Wait()
	if rs.join() != nil {
		t.Error("a reader joined a round after the end")
	}
}

func TestLargeStatesGetFewerSnapshots(t *testing.T) {
	for size, factor := range map[int64]int64{0: 1, 4000: 1, 40_000: 10} {
		cfg := settings.Config{SnapshotBytes: 1000, SnapshotEntries: 20, StateSize: func() int64 { return size }}
		if bytes, entries := snapshotAfter(&cfg); bytes != 1000*factor || entries != 20*factor {
			t.Errorf("a state of %d bytes: after %d bytes or %d entries, want %d or %d",
				size, bytes, entries, 1000*factor, 20*factor)
		}
	}
}

func TestTrailing(t *testing.T) {
	for _, test := range []struct {
		name           string
		bytes, entries int64
		want           uint64
	}{
		{"nothing appended", 0, 0, 10_240},
		{"small entries", 64 << 20, 200_000, 10_240},
		{"large entries", 72 << 20, 3, 2},
		{"one entry above the limit", 80 << 20, 1, 1},
	} {
		if got := trailingLogs(10_240, 64<<20, test.bytes, test.entries); got != test.want {
			t.Errorf("%s: %d entries stay, want %d", test.name, got, test.want)
		}
	}
}
