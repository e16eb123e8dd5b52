package storage

import (
	"context"
	"errors"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"pytasks/cluster/blob"
	"pytasks/fsm"
)

// oneItem is a store that needs one item.
type oneItem struct {
	failure atomic.Pointer[error] // of Keep
	isKept  atomic.Bool
}

func (*oneItem) List() ([]fsm.Stored, error) { return []fsm.Stored{{}}, nil }

func (s *oneItem) Keep(context.Context, fsm.Stored) error {
	if err := s.failure.Load(); err != nil {
		return *err
	}
	s.isKept.Store(true)
	return nil
}

func TestFetchAllOfRegisteredStore(t *testing.T) {
	for failure, want := range map[error]error{nil: nil, blob.ErrMissing: nil, fsm.ErrDiskFull: fsm.ErrDiskFull} {
		b, store := newTestCluster(t).nodes["a"], new(oneItem)
		if b.Register(store); failure != nil {
			store.failure.Store(&failure)
		}
		if err := b.FetchAll(t.Context()); !errors.Is(err, want) || store.isKept.Load() != (failure == nil) {
			t.Errorf("with the failure %v: got %v and kept %v, want %v", failure, err, store.isKept.Load(), want)
		}
	}
}

func TestRepairOfRegisteredStore(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c, store := newTestCluster(t), new(oneItem)
		c.voters = []string{"b"}
		a := c.nodes["a"]
		a.Register(store)
		ctx, cancel := context.WithCancel(t.Context())
		var done sync.WaitGroup
		done.Go(func() { _ = a.Run(ctx) })
		defer done.Wait()
		defer cancel()
		wantKept := func(what string, want bool) {
			t.Helper()
			time.Sleep(checkBlobsEvery)
			synctest.Wait()
			if got := store.isKept.Swap(false); got != want {
				t.Errorf("%s: got a repair %v, want %v", what, got, want)
			}
		}
		newTask := fsm.Changes{Tasks: []fsm.Change{{New: &fsm.Task{Folder: make([]byte, 32)}}}}
		a.Observe(newTask)
		wantKept("without a vote", false)
		c.change(func() { c.voters = []string{"a", "b"} })
		wantKept("new voter", true)
		wantKept("no change", false)
		a.Observe(fsm.Changes{Reset: true})
		wantKept("new state", true)
		store.failure.Store(&blob.ErrMissing)
		a.Observe(newTask)
		wantKept("its only node is down", false)
		store.failure.Store(nil)
		wantKept("that node is back", true)
	})
}
