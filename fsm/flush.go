package fsm

import (
	"errors"
	"fmt"
	"syscall"
	"time"

	"pytasks/cluster/disk"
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
		wait := flushAge - time.Since(s.mem.dirtySince)
		if s.mem.full(1) {
			wait = 0
		}
		s.mu.RUnlock()
		if wait > 0 {
			t := time.NewTimer(wait)
			select {
			case <-s.stop:
				t.Stop()
				return
			case <-t.C:
			case <-s.wake: // the memtable is large enough now
				t.Stop()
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
	if s.mem.dirtySince.IsZero() {
		s.mem.dirtySince = time.Now() // only for the flusher; not part of the state
		s.wakeFlusher()
	} else if s.mem.full(1) {
		s.wakeFlusher()
	}
}

func (s *State) wakeFlusher() {
	select {
	case s.wake <- struct{}{}:
	default:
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
	if s.crashed || m.size() == 0 && s.applied == s.storedIndex {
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
	s.storedIndex = m.flushing.applied
	m.written()
	return nil
}

// awaitFlush waits until nothing is being written to the store. mu is held, but released while it
// waits.
func (s *State) awaitFlush() {
	for s.mem.flushing != nil && s.broken.Load() == nil {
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
	if err := s.mark.markDamaged(); err != nil {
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
	for k, c := range s.mem.tasks.active {
		if k.Compare(s.newestKey) > 0 {
			s.newestKey = k
		}
		if l := s.index.tasks[k]; l != nil && c.Task != nil {
			l.inStore = true
		}
	}
	s.mem.swap(meta{
		applied: s.applied, lastOrder: s.lastOrder, now: s.now, clockOffset: s.clockOffset,
		level: s.level.Load(), eventsGone: s.events.gone,
	})
	s.flushDone = make(chan struct{})
}
