package fsm

import (
	"bytes"
	"strings"

	"pytasks/fsm/store"
)

// expiryJournal has the changes of bucketKeyExpiry. It lists only the deleted records: write adds one for
// each changed Idempotency-Key.
type expiryJournal struct {
	journal
	keys *table[string, *IdempotencyRecord]
}

func (j *expiryJournal) write(tx store.Tx) error {
	w := tx.Writer(bucketKeyExpiry)
	for _, key := range j.flushing.deleted {
		if err := w.Delete(key); err != nil {
			return err
		}
	}
	for key, r := range j.keys.flushing {
		if r == nil {
			continue
		}
		if err := w.Put(expiryKey(r.ExpiresMs, key), nil); err != nil {
			return err
		}
	}
	return w.Done()
}

func expiryKey(ms int64, key string) []byte { return append(u64(uint64(ms)), key...) }

// keyUsage is the number and size of some Idempotency-Keys.
type keyUsage struct {
	count int64
	bytes int64 // in the store
}

// ownerKeys are the Idempotency-Keys of one user.
type ownerKeys struct {
	keyUsage
	// sinceMs is where a purge starts to look for them: none expires earlier. It only saves time, and may
	// differ between nodes.
	sinceMs int64
}

// idempotencyStats are the number and size of the stored Idempotency-Keys.
type idempotencyStats struct {
	keyUsage
	owners map[string]*ownerKeys
}

// ownerOfKey returns the user in the result of scopedKey.
func ownerOfKey(key string) string {
	if owner, _, ok := strings.Cut(key, "\x00"); ok {
		return owner
	}
	return ""
}

// add counts a key whose record has the given size. If its expiry is not known, expiresMs is 0.
func (r *idempotencyStats) add(key string, size int, expiresMs int64) {
	o := r.owners[ownerOfKey(key)]
	if o == nil {
		if r.owners == nil {
			r.owners = map[string]*ownerKeys{}
		}
		o = &ownerKeys{sinceMs: never}
		r.owners[strings.Clone(ownerOfKey(key))] = o
	}
	o.sinceMs = min(o.sinceMs, expiresMs)
	r.change(key, size, 1)
	o.change(key, size, 1)
}

func (r *idempotencyStats) remove(key string, size int) {
	o := r.owners[ownerOfKey(key)]
	r.change(key, size, -1)
	if o.change(key, size, -1); o.count == 0 {
		delete(r.owners, ownerOfKey(key))
	}
}

func (u *keyUsage) change(key string, size int, by int64) {
	u.count += by
	u.bytes += by * int64(2*len(key)+8+size) // the key is in two buckets
}

// keyLimits returns the limits of a Purge for Idempotency-Keys, and how much each user keeps of them.
func (a *applier) keyLimits(c *Purge) *fairLimits[ownerKeys] {
	l := &fairLimits[ownerKeys]{owners: a.keyStats.owners}
	if c.MaxKeys > 0 {
		l.add(&a.keyStats.count, c.MaxKeys, func(o *ownerKeys) int64 { return o.count })
	}
	if c.MaxKeyBytes > 0 {
		l.add(&a.keyStats.bytes, c.MaxKeyBytes, func(o *ownerKeys) int64 { return o.bytes })
	}
	return l
}

// purgeKeys deletes the Idempotency-Keys that have expired, and more of them until the rest is within the
// limits: below Level3 those that expire first, and from then on those of the users who have most.
func (a *applier) purgeKeys(tx store.Tx, c *Purge) (deleted uint32, err error) {
	limits := a.keyLimits(c)
	cur := tx.Bucket(bucketKeyExpiry).Cursor()
	hasRoom := func() bool { return uint32(a.mem.keyExpiries.size()) < c.Limit }
	k, _ := cur.First()
	for ; k != nil && hasRoom(); k, _ = cur.Next() {
		if int64(readU64(k[:8])) > a.now && (a.byHolder || !limits.exceeded()) {
			break
		}
		if err := a.purgeKey(tx, k); err != nil {
			return deleted, err
		}
		deleted++
	}
	if k == nil || !hasRoom() || !a.byHolder {
		return deleted, nil
	}

	limits = a.keyLimits(c)
	over, atMs := limits.over(), int64(never)
	for _, o := range over {
		atMs = min(atMs, max(o.sinceMs, a.now+1))
	}
	for k, _ = cur.Seek(u64(uint64(atMs))); k != nil && hasRoom() && limits.exceeded(); k, _ = cur.Next() {
		atMs = int64(readU64(k[:8]))
		name := string(k[8:])
		if _, changed := a.mem.keys.changed(name); changed || !limits.isOver(ownerOfKey(name)) {
			continue
		}
		o := over[ownerOfKey(name)]
		o.sinceMs = max(o.sinceMs, atMs)
		if err := a.purgeKey(tx, k); err != nil {
			return deleted, err
		}
		deleted++
	}
	for name, r := range a.mem.keys.changes { // the cursor has not seen the keys of this log entry
		if o := over[ownerOfKey(name)]; o != nil && r != nil {
			o.sinceMs = min(o.sinceMs, r.ExpiresMs)
		}
	}
	return deleted, nil
}

// purgeKey deletes a record of bucketKeyExpiry, and its Idempotency-Key unless that was replaced since.
func (a *applier) purgeKey(tx store.Tx, expiry []byte) error {
	a.mem.keyExpiries.delete(bytes.Clone(expiry))
	name := string(expiry[8:])
	if _, changed := a.mem.keys.changed(name); changed {
		return nil
	}
	val, ok := tx.Bucket(bucketKeys).Get(expiry[8:])
	if !ok {
		return store.Damaged("Idempotency-Key %q expires, but has no record", name)
	}
	r, err := a.mem.keys.parse(val)
	if err == nil && r.ExpiresMs == int64(readU64(expiry[:8])) {
		a.mem.keys.put(name, nil)
		a.keyStats.remove(name, len(val))
	}
	return err
}

// IdempotencyKeys returns how many Idempotency-Keys are stored, and how many bytes they take.
func (s *State) IdempotencyKeys() (count int, bytes int64) {
	s.mu.RLock()
	defer s.mu.RUnlock()
	return int(s.keyStats.count), s.keyStats.bytes
}
