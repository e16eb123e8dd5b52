package fsm

import (
	"bytes"
	"cmp"
	"encoding/binary"
	"slices"
	"strings"

	"github.com/google/btree"

	"pytasks/fsm/store"
)

// MinUploadSize is what a file counts at least against a quota, in bytes. Each takes a block on the disk
// and a record in memory, even if it is empty.
const MinUploadSize = 16 << 10

// upload is the record of a file that a user has uploaded. It is in bucketBlobs, next to the references
// of tasks.
type upload struct {
	size, expiresMs int64 // in bytes; by the cluster's time
	used            bool  // a task has finished with it, so it may end early; only from Level4 on
}

// uploadKey identifies an upload. If two users upload the same file, each has an upload.
type uploadKey struct {
	digest [digestLen]byte
	owner  string // "" for a caller without a user account
}

// key returns the key in bucketBlobs. It has no task, and ends with the owner.
func (k uploadKey) key() []byte {
	return append(blobRef{digest: k.digest, kind: blobUpload}.key(), k.owner...)
}

// compare orders uploads like their keys in bucketBlobs.
func (k uploadKey) compare(other uploadKey) int {
	return cmp.Or(bytes.Compare(k.digest[:], other.digest[:]), strings.Compare(k.owner, other.owner))
}

func (u *upload) encode() ([]byte, error) {
	if u == nil {
		return nil, nil
	}
	val := append(u64(uint64(u.size)), u64(uint64(u.expiresMs))...)
	if u.used {
		val = append(val, 1)
	}
	return val, nil
}

func parseUpload(key, val []byte) (uploadKey, *upload, error) {
	if len(key) < blobKeyLen || len(val) != 16 && len(val) != 17 {
		return uploadKey{}, nil, store.Damaged("the record %x of an upload has the wrong length", key)
	}
	u := &upload{int64(binary.BigEndian.Uint64(val)), int64(binary.BigEndian.Uint64(val[8:])), len(val) == 17}
	return uploadKey{[digestLen]byte(key), string(key[blobKeyLen:])}, u, nil
}

// uploads has the uploads, and counts what each user has of the quota for them.
type uploads struct {
	byKey    map[uploadKey]*upload
	byExpiry *btree.BTreeG[uploadExpiry]
	// owners has the files that each user has uploaded, or that their unfinished tasks refer to. Otherwise,
	// a delayed task could keep any number of files outside the quota.
	owners map[string]*fileStats
	bytes  int64          // sum of owners
	used   int64          // size of the used uploads, in bytes
	tasks  map[string]int // number of unfinished tasks with files, by owner
}

type uploadExpiry struct {
	ms  int64
	key uploadKey
}

func newUploads() *uploads {
	return &uploads{
		byKey: map[uploadKey]*upload{}, owners: map[string]*fileStats{}, tasks: map[string]int{},
		byExpiry: btree.NewG(32, func(a, b uploadExpiry) bool {
			return a.ms < b.ms || a.ms == b.ms && a.key.compare(b.key) < 0
		}),
	}
}

// set adds or replaces an upload. nil removes it.
func (s *uploads) set(key uploadKey, u *upload) {
	if old := s.byKey[key]; old != nil {
		delete(s.byKey, key)
		s.byExpiry.Delete(uploadExpiry{old.expiresMs, key})
		s.count(key, old.size, -1)
		s.used -= old.usedBytes()
	}
	if u != nil {
		s.byKey[key] = u
		s.byExpiry.ReplaceOrInsert(uploadExpiry{u.expiresMs, key})
		s.count(key, u.size, 1)
		s.used += u.usedBytes()
	}
}

func (u *upload) usedBytes() int64 {
	if !u.used {
		return 0
	}
	return max(u.size, MinUploadSize)
}

// putUpload adds or replaces an upload. nil removes it.
func (a *applier) putUpload(key uploadKey, u *upload) {
	if old := a.uploads.byKey[key]; old != nil && u == nil {
		a.changes.Freed = append(a.changes.Freed, &Blob{Digest: key.digest[:], Size: old.size})
	}
	a.uploads.set(key, u)
	a.mem.uploads.put(key, u)
}

// markUploadsUsed marks the uploads of the files in the arguments of a finished task.
func (a *applier) markUploadsUsed(t *Task) {
	for _, f := range t.Files {
		key := uploadKey{[digestLen]byte(f.Blob.Digest), t.Owner}
		if u := a.uploads.byKey[key]; u != nil && !u.used && a.Level() >= Level4 {
			a.putUpload(key, &upload{u.size, u.expiresMs, true})
		}
	}
}

// countTask adds the files of a task if by is 1, and removes them if by is -1. It ignores a nil task and a
// finished one.
func (s *uploads) countTask(t *Task, by int) {
	if t == nil || t.Status.Final() || len(t.Files) == 0 {
		return
	}
	if s.tasks[t.Owner] += by; s.tasks[t.Owner] == 0 {
		delete(s.tasks, t.Owner)
	}
	for _, f := range t.Files {
		s.count(uploadKey{[digestLen]byte(f.Blob.Digest), t.Owner}, f.Blob.Size, by)
	}
}

func (s *uploads) count(key uploadKey, size int64, by int) {
	o := s.owners[key.owner]
	if o == nil {
		o = new(fileStats)
		s.owners[key.owner] = o
	}
	s.bytes -= o.bytes
	o.change(key.digest, max(size, MinUploadSize), by)
	s.bytes += o.bytes
	if len(o.refs) == 0 {
		delete(s.owners, key.owner)
	}
}

// filePut records an upload, keeps an earlier one for longer, or ends it.
func (a *applier) filePut(c *FilePut) (*Outcome, error) {
	if !c.Blob.validFile() {
		return &Outcome{Code: Code_INVALID}, nil
	}
	key := uploadKey{[digestLen]byte(c.Blob.Digest), a.taskOwner()}
	if c.End {
		a.putUpload(key, nil)
		return &Outcome{}, nil
	}
	u := &upload{size: c.Blob.Size, expiresMs: a.now + c.KeepMs}
	if old := a.uploads.byKey[key]; old != nil {
		u.expiresMs = max(u.expiresMs, old.expiresMs)
	}
	a.putUpload(key, u)
	return &Outcome{}, nil
}

// purgeUploads deletes uploads that have expired, and the oldest used ones beyond their limit.
func (a *applier) purgeUploads(_ store.Tx, c *Purge) (deleted uint32, err error) {
	var expired []uploadKey
	used := a.uploads.used
	a.uploads.byExpiry.Ascend(func(e uploadExpiry) bool {
		isOver := c.MaxUsedUploadBytes > 0 && uint64(used) > c.MaxUsedUploadBytes
		if e.ms > a.now && !isOver || a.byHolder && len(expired) == int(c.Limit) {
			return false
		}
		if u := a.uploads.byKey[e.key]; e.ms <= a.now || u.used {
			expired, used = append(expired, e.key), used-u.usedBytes()
		}
		return true
	})
	if len(expired) > int(c.Limit) { // below Level3, the keys decide which ones go first
		slices.SortFunc(expired, uploadKey.compare)
		expired = expired[:c.Limit]
	}
	for _, key := range expired {
		a.putUpload(key, nil)
	}
	return uint32(len(expired)), nil
}

// Uploaded returns the size of the files that count against the quota for uploads, in bytes: those of one
// user, and those of all users. A file counts while its upload lasts or an unfinished task refers to it,
// once for each user, and at least as MinUploadSize.
func (s *State) Uploaded(owner string) (own, total int64) {
	s.mu.RLock()
	defer s.mu.RUnlock()
	if o := s.uploads.owners[owner]; o != nil {
		own = o.bytes
	}
	return own, s.uploads.bytes
}

// TasksHaveFiles reports whether a user has unfinished tasks with files in their arguments.
func (s *State) TasksHaveFiles(owner string) bool {
	s.mu.RLock()
	defer s.mu.RUnlock()
	return s.uploads.tasks[owner] > 0
}

// UsedUploads returns the size of the uploads that tasks have finished with, in bytes. See Purge.
func (s *State) UsedUploads() int64 {
	s.mu.RLock()
	defer s.mu.RUnlock()
	return s.uploads.used
}
