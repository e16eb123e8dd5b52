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
	return append(u64(uint64(u.size)), u64(uint64(u.expiresMs))...), nil
}

func parseUpload(key, val []byte) (uploadKey, *upload, error) {
	if len(key) < blobKeyLen || len(val) != 16 {
		return uploadKey{}, nil, store.Damaged("the record %x of an upload has the wrong length", key)
	}
	u := &upload{int64(binary.BigEndian.Uint64(val)), int64(binary.BigEndian.Uint64(val[8:]))}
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
	}
	if u != nil {
		s.byKey[key] = u
		s.byExpiry.ReplaceOrInsert(uploadExpiry{u.expiresMs, key})
		s.count(key, u.size, 1)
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
		a.uploads.set(key, nil)
		a.mem.uploads.put(key, nil)
		return &Outcome{}, nil
	}
	u := &upload{size: c.Blob.Size, expiresMs: a.now + c.KeepMs}
	if old := a.uploads.byKey[key]; old != nil {
		u.expiresMs = max(u.expiresMs, old.expiresMs)
	}
	a.uploads.set(key, u)
	a.mem.uploads.put(key, u)
	return &Outcome{}, nil
}

// purgeUploads deletes uploads that have expired.
func (a *applier) purgeUploads(_ store.Tx, c *Purge) (deleted uint32, err error) {
	var expired []uploadKey
	a.uploads.byExpiry.Ascend(func(e uploadExpiry) bool {
		if e.ms > a.now || a.byHolder && len(expired) == int(c.Limit) {
			return false
		}
		expired = append(expired, e.key)
		return true
	})
	if len(expired) > int(c.Limit) { // below Level3, the keys decide which ones go first
		slices.SortFunc(expired, uploadKey.compare)
		expired = expired[:c.Limit]
	}
	for _, key := range expired {
		a.uploads.set(key, nil)
		a.mem.uploads.put(key, nil)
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
