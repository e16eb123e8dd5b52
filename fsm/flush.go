package fsm

import (
	"bytes"
	"errors"
	"fmt"
	"os"
	"syscall"
	"time"

	"pytasks/cluster/disk"
	"pytasks/fsm/internal/tables"
	"pytasks/fsm/store"
)

// flusher writes the memtable to the store when it is old or large enough.
func (s *State) flusher() {
	for {
		select {
		case <-s.stop:
			return
		case <-s.wake:
		}
		s.mu.RLock()
		wait := flushAge - time.Since(s.mem.DirtySince)
		if s.mem.Full(1) {
			wait = 0
		}
		s.mu.RUnlock()
		if wait > 0 {
			select {
			case <-s.stop:
				return
			case <-time.After(wait):
			case <-s.wake: // the memtable is large enough now
			}
		}
		if s.flush() != nil {
			return // the node stops
		}
	}
}

// scheduleFlush wakes the flusher after the first change since a flush, and when the memtable is
// full. mu is held.
func (s *State) scheduleFlush() {
	if s.mem.DirtySince.IsZero() {
		s.mem.DirtySince = time.Now() // only for the flusher; not part of the state
		signal(s.wake)
	} else if s.mem.Full(1) {
		signal(s.wake)
	}
}

// flush writes everything that was applied so far to the store. Several goroutines may call it at
// once.
func (s *State) flush() error {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.flushLocked()
}

// flushLocked is flush with mu held. It releases mu while it writes. If a write fails or hangs, it
// calls Fatal.
func (s *State) flushLocked() error {
	s.awaitFlush() // one write at a time
	if broken := s.broken.Load(); broken != nil {
		return broken
	}
	m := s.mem
	if s.crashed || m.Size() == 0 && s.applied == s.storedIndex {
		return nil
	}
	s.swapMemtable()
	db, done := s.db, s.flushDone
	s.mu.Unlock()
	written := disk.Watchdog{Timeout: flushHang, Load: s.cfg.MachineLoad}.Watch(func(err error) {
		s.cfg.Fatal(fmt.Errorf("writing the state to %s %w", s.cfg.Dir, err))
	})
	err := s.cfg.Fault.At("fsm.flush.before")
	if err == nil {
		err = s.write(m, db)
	}
	_ = s.cfg.Fault.At("fsm.flush.after")
	written()
	s.mu.Lock()
	defer close(done)
	if err != nil {
		return s.stopStore("write state", err)
	}
	s.storedIndex = m.Flushing.Applied
	m.Written()
	return nil
}

// awaitFlush waits until nothing is being written to the store. mu is held, but released while it
// waits.
func (s *State) awaitFlush() {
	for s.mem.Flushing != nil && s.broken.Load() == nil {
		done := s.flushDone
		s.mu.Unlock()
		<-done
		s.mu.Lock()
	}
}

// stopStore stops writing and applying after an error. Changes that could not be written remain
// readable in memory. The store has the index up to which it is complete, so the next start reads
// the rest from the log again. mu is held.
func (s *State) stopStore(what string, err error) error {
	if errors.Is(err, syscall.ENOSPC) || errors.Is(err, syscall.EDQUOT) {
		what += fmt.Sprintf(": no space is left in %s; free some and start the node again", s.cfg.Dir)
	}
	if errors.Is(err, store.ErrDamaged) {
		return s.reportDamage(err)
	}
	broken := &brokenError{fmt.Errorf("%s: %w", what, err)}
	s.broken.Store(broken)
	s.cfg.Fatal(broken)
	return broken
}

// reportDamage stops the node if err means that the store is damaged. The node then leaves the store
// alone, and rebuilds it at its next start. reportDamage always returns err.
func (s *State) reportDamage(err error) error {
	if !errors.Is(err, store.ErrDamaged) || !s.broken.CompareAndSwap(nil, &brokenError{err}) {
		return err
	}
	fatal := fmt.Errorf("read state %s: %w; start the node again, and it rebuilds the state "+
		"from its snapshot and the log; if this happens again, check the disk", s.path(), err)
	if err := s.mark.write([]byte(damageMark)); err != nil {
		fatal = fmt.Errorf("%w; but first remove the file, because it could not be marked as damaged: %w", fatal, err)
	}
	s.cfg.Fatal(fatal)
	return err
}

// brokenError is the reason why the state applies and writes nothing more.
type brokenError struct{ error }

func (e *brokenError) Unwrap() error { return e.error }

// swapMemtable hands the active changes to the flusher. mu is held.
func (s *State) swapMemtable() {
	for k, isUnfinished := range s.mem.Tasks.Active {
		if k.Compare(s.newestKey) > 0 {
			s.newestKey = k
		}
		if isUnfinished {
			s.index.tasks[k].inStore = true
		}
	}
	s.mem.Swap(tables.Meta{
		Applied: s.applied, LastOrder: s.lastOrder, Now: s.now, ClockOffset: s.clockOffset,
		Level: s.level.Load(), EventsGone: s.events.gone,
	})
	s.flushDone = make(chan struct{})
}

// storeMark is a small file that tells whether the store may have lost writes. The store is written
// without waiting for the disk. If the process is killed, nothing is lost, because the kernel keeps
// the pages. If the machine goes down, some writes may be lost. So the store is trusted if it was
// closed cleanly, or if the machine has been up since it was opened, unless damage was found since
// then.
type storeMark struct {
	path   string
	bootID func() []byte // returns an id of this start of the machine, nil if unknown
}

const (
	// bootIDPath is a file with an id that changes each time the machine starts.
	bootIDPath = "/proc/sys/kernel/random/boot_id"
	cleanMark  = "closed"
	damageMark = "damaged"
)

// errMachineDown means that the store may have lost writes.
var errMachineDown = errors.New("the machine went down while the state was open")

func bootID() []byte {
	id, err := os.ReadFile(bootIDPath)
	if err != nil {
		return nil // not Linux: only a store that was closed cleanly is trusted
	}
	return bytes.TrimSpace(id)
}

// check returns why the store cannot be trusted: errMachineDown or store.ErrDamaged. It returns nil if
// the store can be trusted, or does not exist yet.
func (m *storeMark) check() (reason, err error) {
	mark, err := os.ReadFile(m.path)
	if errors.Is(err, os.ErrNotExist) {
		return nil, nil
	}
	if err != nil {
		return nil, fmt.Errorf("read state mark: %w", err)
	}
	id := m.bootID()
	switch {
	case string(mark) == cleanMark || id != nil && bytes.Equal(mark, id):
		return nil, nil
	case string(mark) == damageMark:
		return store.Damaged("the damage was found while the node was running"), nil
	}
	return errMachineDown, nil
}

// write replaces the mark and waits for the disk: the mark must be on disk before any write to the
// store that depends on it.
func (m *storeMark) write(mark []byte) error {
	if err := disk.Replace(m.path, mark, nil); err != nil {
		return fmt.Errorf("write state mark: %w", err)
	}
	return nil
}

// discard removes the store if reason is that it cannot be trusted. Nothing gets lost, because the log
// and its snapshots have all the data. discard returns any other reason as its error.
func (s *State) discard(reason error) error {
	if !errors.Is(reason, store.ErrDamaged) && !errors.Is(reason, errMachineDown) {
		return reason
	}
	s.cfg.Logger.Warn("state discarded, rebuilding it from the log", "reason", reason)
	return removeStore(s.path())
}

func removeStore(path string) error {
	if err := os.Remove(path); err != nil && !errors.Is(err, os.ErrNotExist) {
		return fmt.Errorf("discard state: %w", err)
	}
	return nil
}
