package cluster

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"sync/atomic"
	"testing"
	"time"
)

// TestTransferUnderLoad passes the leadership from node to node while every node proposes entries
// and reads through the log. No outcome is unknown, no entry is lost, and no caller waits for long.
func TestTransferUnderLoad(t *testing.T) {
	nodes := trioOf(t, patient)
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	var acknowledged sync.Map
	var done, longest atomic.Int64
	var load sync.WaitGroup
	for i := range 8 {
		load.Go(func() {
			for k := 0; ctx.Err() == nil; k++ {
				entry, start := fmt.Sprintf("%d.%d", i, k), time.Now()
				for {
					_, err := nodes[i%3].CallLeader(context.WithoutCancel(ctx), "propose", []byte(entry))
					if err == nil {
						acknowledged.Store(entry, true)
						done.Add(1)
						break
					}
					if errors.Is(err, ErrUnknown) {
						t.Errorf("entry %s: %v, want an outcome that is certain", entry, err)
						return
					}
					time.Sleep(time.Millisecond) // like a real caller
				}
				for took := int64(time.Since(start)); ; {
					if old := longest.Load(); took <= old || longest.CompareAndSwap(old, took) {
						break
					}
				}
			}
		})
	}
	for _, n := range nodes { // each read through the log adds an entry
		load.Go(func() {
			for ctx.Err() == nil {
				if _, err := n.ReadIndex(ctx); err != nil {
					time.Sleep(time.Millisecond)
				}
			}
		})
	}
	const transfers = 10
	for range transfers {
		before := done.Load()
		eventually(t, "entries", func() bool { return done.Load() > before+50 })
		old := leader(t, nodes)
		id, err := old.TransferLeadership(t.Context(), nil)
		if err != nil {
			t.Fatal(err)
		}
		if next := leader(t, nodes); next == old || next.cfg.ID != id {
			t.Errorf("%s leads, TransferLeadership said %s, from %s", next.cfg.Name, id, old.cfg.Name)
		}
	}
	cancel()
	load.Wait()
	t.Logf("%d entries during %d transfers, the slowest took %v", done.Load(), transfers, time.Duration(longest.Load()))
	index, err := leader(t, nodes).ReadIndex(t.Context())
	if err != nil {
		t.Fatal(err)
	}
	for _, n := range nodes {
		eventually(t, "the state of "+n.cfg.Name, func() bool { return n.Status().Applied >= index })
	}
	acknowledged.Range(func(entry, _ any) bool {
		for _, n := range nodes {
			if !n.fsm.has(entry.(string)) {
				t.Errorf("%s lacks the acknowledged entry %v", n.cfg.Name, entry)
			}
		}
		return true
	})
}

// TestTransferChooses: only acceptable voters get the leadership. If there is none, the leader
// stays and continues to accept entries.
func TestTransferChooses(t *testing.T) {
	nodes := trio(t)
	for range 3 {
		old := leader(t, nodes)
		for _, want := range followers(nodes, old) {
			old = leader(t, nodes)
			if old == want {
				continue
			}
			id, err := old.TransferLeadership(t.Context(), func(id string) bool { return id == want.cfg.ID })
			if err != nil || id != want.cfg.ID {
				t.Fatalf("got %s, %v; want %s", id, err, want.cfg.ID)
			}
			leader(t, nodes)
		}
	}
	lead := leader(t, nodes)
	if _, err := lead.TransferLeadership(t.Context(), func(string) bool { return false }); !errors.Is(err, ErrNoSuccessor) {
		t.Errorf("got %v, want %v", err, ErrNoSuccessor)
	}
	if _, err := followers(nodes, lead)[0].TransferLeadership(t.Context(), nil); !errors.Is(err, ErrNotLeader) {
		t.Errorf("at a follower: got %v, want %v", err, ErrNotLeader)
	}
	if !lead.IsLeader() {
		t.Error("the leader stepped down although there was no acceptable voter")
	}
	propose(t, lead, "after")
}

// TestTransferToTheDead: a transfer to a node that does not answer fails quickly, and the leader
// accepts entries afterwards.
func TestTransferToTheDead(t *testing.T) {
	nodes := trio(t)
	lead := leader(t, nodes)
	dead, other := followers(nodes, lead)[0], followers(nodes, lead)[1]
	dead.Close()
	if _, err := lead.TransferLeadership(t.Context(), func(id string) bool { return id == dead.cfg.ID }); !errors.Is(err, ErrNoSuccessor) {
		t.Errorf("got %v, want %v", err, ErrNoSuccessor)
	}
	propose(t, lead, "after")
	if id, err := lead.TransferLeadership(t.Context(), nil); err != nil || id != other.cfg.ID {
		t.Errorf("got %s, %v; want %s", id, err, other.cfg.ID)
	}
}
