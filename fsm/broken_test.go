package fsm

import (
	"errors"
	"os"
	"strings"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"pytasks/fsm/internal/tables"
	"pytasks/fsm/store"
)

// TestFailedWriteLosesNothing fills the disk for a moment. Later writes must not skip the changes
// that could not be written. At the next start, the store ends before them, and the log brings the
// rest.
func TestFailedWriteLosesNothing(t *testing.T) {
	dir := t.TempDir()
	m := openMachine(t, dir)
	still(m.State)
	var fatal []error
	m.cfg.Fatal = func(err error) { fatal = append(fatal, err) }
	m.ok(submit(task(1)))
	m.mustFlush()

	full := &os.PathError{Op: "write", Path: "state.db", Err: syscall.ENOSPC}
	m.write = func(*tables.Memtable, *store.DB) error { return full }
	m.ok(submit(task(2)))
	if err := m.flush(); !errors.Is(err, full) || !strings.Contains(err.Error(), "free some and start the node again") {
		t.Fatalf("flush on a full disk: got %v, want %v with what to do", err, full)
	}
	if len(fatal) != 1 || !errors.Is(fatal[0], full) {
		t.Errorf("fatal errors are %v, want one", fatal)
	}
	m.is(Status_PENDING, 0, k(1), k(2)) // both are still readable

	m.write = (*tables.Memtable).Write // there is space again, and the node is about to stop
	if outs := m.FSM().Apply(encoded(t, 3, m.clock, submit(task(3)))).([]*Outcome); len(outs) != 0 {
		t.Errorf("applied after a failed write: %v", outs)
	}
	if snap, err := m.FSM().Snapshot(); !errors.Is(err, full) {
		defer snap.Release()
		t.Fatalf("a snapshot of it: got %v, want %v", err, full)
	}
	if err := m.Close(); !errors.Is(err, full) {
		t.Errorf("Close: got %v, want %v", err, full)
	}

	m = openMachine(t, dir)
	defer m.Close()
	if got := m.Applied(); got != 1 {
		t.Fatalf("the store has applied %d, want 1: task 2 is not in it", got)
	}
	m.ok(submit(task(2)), submit(task(3))) // raft applies them again
	m.is(Status_PENDING, 0, k(1), k(2), k(3))
}

// TestFailedWriteWhileBehind checks that an entry is not applied if it waits for a write that
// fails. The next start applies it and all later ones.
func TestFailedWriteWhileBehind(t *testing.T) {
	m := openMachine(t, t.TempDir())
	still(m.State)
	fatal := 0
	m.cfg.Fatal = func(error) { fatal++ }
	m.ok(submit(task(1)))
	m.write = func(*tables.Memtable, *store.DB) error { return syscall.EIO }
	for i, c := range []*Command{purge(&Purge{}), submit(task(2)), purge(&Purge{})} {
		index := uint64(i) + 2
		if outs := m.FSM().Apply(encoded(t, index, m.clock, c)).([]*Outcome); len(outs) != 0 {
			t.Errorf("entry %d was applied: %v", index, outs)
		}
	}
	m.skip(5)
	if m.Applied() != 1 || fatal != 1 {
		t.Errorf("applied up to %d with %d fatal errors, want 1 and 1", m.Applied(), fatal)
	}
	if err := m.Close(); !errors.Is(err, syscall.EIO) {
		t.Errorf("Close: got %v, want %v", err, syscall.EIO)
	}
}

// TestHungWriteIsFatal checks that a write that hangs stops the node. Otherwise raft would
// continue, while the node's state never changes again.
func TestHungWriteIsFatal(t *testing.T) {
	dir := t.TempDir()
	synctest.Test(t, func(t *testing.T) {
		m := openMachine(t, dir)
		defer m.Close()
		fatal, release := make(chan error, 1), make(chan struct{})
		m.mu.Lock()
		m.cfg.Fatal = func(err error) { fatal <- err }
		m.write = func(mem *tables.Memtable, db *store.DB) error {
			<-release
			return mem.Write(db)
		}
		m.mu.Unlock()
		start := time.Now()
		m.ok(submit(task(1)))
		err := <-fatal
		if took := time.Since(start); took != flushAge+flushHang || !strings.Contains(err.Error(), "hangs") {
			t.Errorf("got %v after %v, want a disk that hangs after %v", err, took, flushAge+flushHang)
		}
		close(release)
	})
}
