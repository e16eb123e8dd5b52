package fsm

import (
	"bytes"

	"pytasks/fsm/store"
)

// purge deletes finished tasks that are too old, and more of them until the rest is within the limits.
// Tasks that finished in the same log entry are deleted together. The tasks of a workflow are kept until
// the workflow has finished, and from then on as if they had finished with it. purge does the same with
// Idempotency-Keys and audit records. It also deletes expired uploads, and events: see purgeEvents.
//
// purge only needs to look in the store, because the memtable was written before this log entry:
// see flushIfNeeded. The outcome's Count tells the leader whether there may be more to delete.
func (a *applier) purge(c *Purge) (*Outcome, error) {
	var most uint32
	err := a.view(func(tx store.Tx) error {
		for _, purge := range []func(store.Tx, *Purge) (uint32, error){
			a.purgeTasks, a.purgeKeys, a.purgeAudits, a.purgeUploads, a.purgeEvents,
		} {
			n, err := purge(tx, c)
			if err != nil {
				return err
			}
			most = max(most, n)
		}
		return nil
	})
	return &Outcome{Count: uint64(most)}, err
}

// postponeMs is the shortest time for which purges skip a finished task that is too old, but had to be
// kept. Otherwise, each purge would look at the same tasks again.
const postponeMs = 10 * 60_000

// taskPurge deletes the finished tasks for one Purge.
type taskPurge struct {
	*applier
	*Purge
	tx        store.Tx
	seen      uint32          // how many tasks it has looked at
	gone      map[string]bool // records that are still in the store, although this log entry has removed them
	workflows workflowCache
}

// purgeTasks returns how many finished tasks it has looked at.
func (a *applier) purgeTasks(tx store.Tx, c *Purge) (seen uint32, err error) {
	p := &taskPurge{applier: a, Purge: c, tx: tx, gone: map[string]bool{}, workflows: workflowCache{}}
	for _, k := range a.mem.finished.active.deleted {
		p.gone[string(k)] = true
	}
	if !a.byHolder {
		err = p.deleteOldest()
		return p.seen, err
	}
	if err = p.deleteAged(p.limits()); err != nil || !p.exceeds(a.finished.total.kept.usage()) {
		return p.seen, err
	}
	if a.finished.mixed > 0 || a.splitMixed {
		err = p.split()
	} else {
		err = p.deleteExcess(p.limits())
	}
	return p.seen, err
}

// exceeds reports whether the finished tasks are too many or too large.
func (c *Purge) exceeds(u Usage) bool {
	return uint64(u.Count) > c.MaxCount || uint64(u.Bytes) > c.MaxBytes ||
		c.MaxFileBytes > 0 && uint64(u.FileBytes) > c.MaxFileBytes
}

// limits returns the limits of the Purge, and how much each user keeps of them.
func (p *taskPurge) limits() *fairLimits[ownerResults] {
	total := &p.finished.total.kept
	l := &fairLimits[ownerResults]{owners: p.finished.owners}
	l.add(&total.count, p.MaxCount, func(o *ownerResults) int64 { return o.kept.count })
	l.add(&total.bytes, p.MaxBytes, func(o *ownerResults) int64 { return o.kept.bytes })
	if p.MaxFileBytes > 0 {
		l.add(&total.files.bytes, p.MaxFileBytes, func(o *ownerResults) int64 { return o.kept.files.bytes })
	}
	return l
}

// each calls visit for the records of bucketFinished from a time on, until visit returns false or the purge
// has looked at enough tasks. It returns the time of the first record that visit has not accepted.
func (p *taskPurge) each(fromMs int64, visit func(at *finishedKey, val []byte) (bool, error)) (int64, error) {
	cur := p.tx.Bucket(bucketFinished).Cursor()
	var at finishedKey
	for k, val := cur.Seek(u64(uint64(fromMs))); k != nil; k, val = cur.Next() {
		if p.gone[string(k)] {
			continue
		}
		var err error
		if at, err = parseFinishedKey(k); err != nil || p.seen >= p.Limit {
			return at.ms, err
		}
		if more, err := visit(&at, val); !more || err != nil {
			return at.ms, err
		}
	}
	return never, nil
}

// isHeld reports whether a record must stay because of its events.
func (p *taskPurge) isHeld(at *finishedKey) bool {
	return p.KeepFromIndex > 0 && at.index >= p.KeepFromIndex
}

// deleteOldest is the purge below Level3. It deletes the oldest tasks, whoever owns them.
func (p *taskPurge) deleteOldest() error {
	_, err := p.each(0, func(at *finishedKey, val []byte) (bool, error) {
		keepSince := p.FinishedBeforeMs
		if p.exceeds(p.finished.all()) {
			keepSince = max(keepSince, p.now+1) // age does not matter
		}
		if at.ms >= keepSince || p.isHeld(at) {
			return false, nil
		}
		return true, p.delete(at, val, keepSince, p.now+postponeMs)
	})
	return err
}

// deleteAged deletes the tasks that are too old.
func (p *taskPurge) deleteAged(limits *fairLimits[ownerResults]) error {
	_, err := p.each(0, func(at *finishedKey, val []byte) (bool, error) {
		switch {
		case at.ms >= p.FinishedBeforeMs || p.isHeld(at):
			return false, nil
		case !at.mixed && limits.isOver(at.owner):
			return true, p.deleteYoung(at, val)
		}
		return true, p.delete(at, val, p.FinishedBeforeMs, max(p.now, p.FinishedBeforeMs+postponeMs))
	})
	return err
}

// deleteExcess deletes the oldest tasks of the users who have most, until the rest is within the limits.
func (p *taskPurge) deleteExcess(limits *fairLimits[ownerResults]) error {
	over, fromMs := limits.over(), int64(never)
	for _, o := range over {
		fromMs = min(fromMs, o.sinceMs)
	}
	untilMs, err := p.each(fromMs, func(at *finishedKey, val []byte) (bool, error) {
		if !limits.isOver(at.owner) {
			return limits.exceeded(), nil
		}
		if p.isHeld(at) {
			return false, nil
		}
		o := over[at.owner]
		o.sinceMs = max(o.sinceMs, min(at.ms, p.now))
		return true, p.deleteYoung(at, val)
	})
	for name, o := range over {
		if limits.isOver(name) { // so it has lost every record on the way
			o.sinceMs = max(o.sinceMs, min(untilMs, p.now))
		}
	}
	return err
}

// deleteYoung deletes the tasks of a record whatever their age. Pinned tasks move behind all others.
func (p *taskPurge) deleteYoung(at *finishedKey, val []byte) error {
	return p.delete(at, val, never, p.now)
}

// delete removes a record of bucketFinished and deletes its tasks, except for those that count as finished
// at keepSince or later. It files these again, at the time againMs.
func (p *taskPurge) delete(at *finishedKey, val []byte, keepSince, againMs int64) error {
	err := p.remove(at, val, func(t *Task) error {
		w, err := p.workflows.of(p.applier, t)
		if err != nil {
			return err
		}
		keep := w.needsTasks(keepSince) || p.index.awaitedID(t) != nil
		if !keep {
			if keep, err = p.purgeOutcome(t, keepSince > p.now); err != nil {
				return err
			}
		}
		if keep {
			r := resultOf(t)
			p.fileFinished(&r, Key(t.Key), againMs, p.changes.Index)
			return nil
		}
		if bytes.Equal(w.GetLastTask(), t.Key) {
			p.mem.workflows.put(Key(w.Key), nil)
		}
		p.forgetTask(t)
		return nil
	})
	if err != nil {
		return err
	}
	return p.forgetEvents(p.tx, at.index)
}

// split replaces records from before Level3 with one for each holder. Until the last one is split, a purge
// cannot tell whose tasks it would pass over, so it deletes only by age.
func (p *taskPurge) split() error {
	p.splitMixed = true
	untilMs, err := p.each(p.finished.mixedSinceMs, func(at *finishedKey, val []byte) (bool, error) {
		if !at.mixed {
			return p.finished.mixed > 0, nil
		}
		return true, p.remove(at, val, func(t *Task) error {
			r := resultOf(t)
			p.fileFinished(&r, Key(t.Key), at.ms, at.index)
			return nil
		})
	})
	p.finished.mixedSinceMs = untilMs
	return err
}

// remove removes a record of bucketFinished. It calls f for each of its tasks that no user has deleted.
func (p *taskPurge) remove(at *finishedKey, val []byte, f func(*Task) error) error {
	key := at.bytes()
	p.mem.finished.delete(key)
	p.gone[string(key)] = true
	if at.mixed {
		p.finished.mixed--
	}
	return eachFinished(val, func(key Key, status Status, size int64) error {
		p.seen++
		if skip, err := p.skipDeleted(p.tx, key, status, size); skip || err != nil {
			return err
		}
		t, err := p.task(key)
		if err != nil {
			return err
		}
		if t == nil {
			return store.Damaged("finished task %s has no record", key)
		}
		return f(t)
	})
}
