package fsm

import (
	"bytes"
	"encoding/binary"

	"pytasks/fsm/store"
)

// finishedStats are the number and size of the finished tasks that are kept.
type finishedStats struct {
	counts [Status_REVOKED + 1]int
	bytes  int64
	files  fileStats
}

// add counts a task that has finished.
func (f *finishedStats) add(t *Task) {
	f.counts[t.Status]++
	f.bytes += t.storedBytes()
	t.eachFile(func(r blobRef, b *Blob) { f.files.add(r, b.Size) })
}

// remove undoes add, when the task is deleted.
func (f *finishedStats) remove(t *Task) {
	f.counts[t.Status]--
	f.bytes -= t.storedBytes()
	t.eachFile(func(r blobRef, b *Blob) { f.files.remove(r, b.Size) })
}

// load counts the finished tasks. It subtracts those that users have deleted, which are still in
// bucketFinished: see taskDelete.
func (f *finishedStats) load(tx store.Tx) error {
	for _, part := range []struct {
		bucket []byte
		sign   int
	}{{bucketFinished, 1}, {bucketDeleted, -1}} {
		err := tx.Bucket(part.bucket).Each(func(_, v []byte) error {
			return eachFinished(v, func(_ Key, status Status, size int64) error {
				if !status.Final() || status > Status_REVOKED {
					return store.Damaged("a finished task has the status %d", status)
				}
				f.counts[status] += part.sign
				f.bytes += int64(part.sign) * size
				return nil
			})
		})
		if err != nil {
			return err
		}
	}
	return nil
}

// purge deletes finished tasks that are too old, and the oldest of the others until the rest is
// within the limits. Tasks that finished in the same log entry are deleted together. The tasks of a
// workflow are kept until the workflow has finished, and from then on as if they had finished with
// it. purge does the same with Idempotency-Keys and audit records. It also deletes expired uploads,
// and events: see purgeEvents.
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

// postponeMs is how long purges skip a finished task that one of them had to keep. Otherwise, each
// purge would look at the same tasks again while a limit is exceeded.
const postponeMs = 10 * 60_000

// purgeTasks returns how many finished tasks it has looked at.
func (a *applier) purgeTasks(tx store.Tx, c *Purge) (seen uint32, err error) {
	count := 0
	for _, n := range a.finished.counts {
		count += n
	}
	cur := tx.Bucket(bucketFinished).Cursor()
	k, v := cur.First()
	if n := len(a.active.purgedFinished); n > 0 { // continue after an earlier command of this entry
		cur.Seek(a.active.purgedFinished[n-1])
		k, v = cur.Next()
	}
	workflows := workflowCache{}
	for ; k != nil && seen < c.Limit; k, v = cur.Next() {
		finished, keepSince := int64(binary.BigEndian.Uint64(k)), c.FinishedBeforeMs
		if uint64(count) > c.MaxCount || uint64(a.finished.bytes) > c.MaxBytes ||
			c.MaxFileBytes > 0 && uint64(a.finished.files.bytes) > c.MaxFileBytes {
			keepSince = max(keepSince, a.now+1) // too many or too large: age does not matter
		}
		if finished >= keepSince || c.KeepFromIndex > 0 && readU64(k[8:]) >= c.KeepFromIndex {
			break
		}
		err := eachFinished(v, func(key Key, status Status, size int64) error {
			seen++
			if skip, err := a.skipDeleted(tx, key, status, size); skip || err != nil {
				return err
			}
			t, err := a.task(key)
			if err != nil {
				return err
			}
			if t == nil {
				return store.Damaged("finished task %s has no record", key)
			}
			w, err := workflows.of(a, t)
			if err != nil {
				return err
			}
			keep := w.needsTasks(keepSince)
			if !keep {
				keep, err = a.purgeOutcome(t, keepSince > a.now)
			}
			if err != nil {
				return err
			}
			if keep {
				a.postponedTasks = appendFinished(a.postponedTasks, t)
				return nil
			}
			if bytes.Equal(w.GetLastTask(), t.Key) {
				a.active.workflows[Key(w.Key)] = nil
			}
			a.forgetTask(t)
			count--
			return nil
		})
		if err != nil {
			return seen, err
		}
		a.active.purgedFinished = append(a.active.purgedFinished, bytes.Clone(k))
		if err := a.forgetEvents(tx, readU64(k[8:])); err != nil {
			return seen, err
		}
	}
	return seen, nil
}

func (a *applier) purgeKeys(tx store.Tx, c *Purge) (deleted uint32, err error) {
	keys := tx.Bucket(bucketKeys)
	cur := tx.Bucket(bucketKeyExpiry).Cursor()
	for k, _ := cur.First(); k != nil && uint32(len(a.active.purgedExpiries)) < c.Limit; k, _ = cur.Next() {
		expires := int64(binary.BigEndian.Uint64(k))
		overLimit := c.MaxKeys > 0 && uint64(a.keyStats.count) > c.MaxKeys ||
			c.MaxKeyBytes > 0 && uint64(a.keyStats.bytes) > c.MaxKeyBytes
		if expires > a.now && !overLimit {
			return deleted, nil
		}
		name := string(k[8:])
		a.active.purgedExpiries = append(a.active.purgedExpiries, append([]byte(nil), k...))
		deleted++
		if _, changed := a.active.keys[name]; changed {
			continue
		}
		val, ok := keys.Get([]byte(name))
		if !ok {
			return deleted, store.Damaged("Idempotency-Key %q expires, but has no record", name)
		}
		r, err := decodeIdempotencyRecord(val)
		if err != nil {
			return deleted, err
		}
		if r.ExpiresMs == expires { // not replaced since
			a.active.keys[name] = nil
			a.keyStats.remove(name, len(val))
		}
	}
	return deleted, nil
}
