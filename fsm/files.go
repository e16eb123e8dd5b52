package fsm

import (
	"bytes"
	"slices"
	"strings"

	"github.com/google/btree"

	"pytasks/fsm/internal/record"
	"pytasks/fsm/internal/tables"
	"pytasks/fsm/store"
)

// validBlob reports whether a command may refer to the blob. nil is valid.
func validBlob(b *Blob) bool { return b == nil || len(b.Digest) == record.DigestLen && b.Size > 0 }

// sameBlob reports whether two blobs have the same content. Either may be nil.
func sameBlob(b *Blob, other *Blob) bool { return bytes.Equal(b.GetDigest(), other.GetDigest()) }

// eachBlob calls f for each blob that a record refers to, including files.
func eachBlob(t *Task, f func(tables.BlobRef, *Blob)) {
	if b := t.ArgsBlob; b != nil {
		f(tables.BlobRef{Digest: [record.DigestLen]byte(b.Digest), Task: Key(t.Key), Kind: tables.BlobArgs}, b)
	}
	if b := t.ResultBlob; b != nil {
		f(tables.BlobRef{Digest: [record.DigestLen]byte(b.Digest), Task: Key(t.Key), Kind: tables.BlobResult}, b)
	}
	if b := t.Saved.GetValueBlob(); b != nil {
		f(tables.BlobRef{Digest: [record.DigestLen]byte(b.Digest), Task: Key(t.Key), Kind: tables.BlobSaved}, b)
	}
	eachFile(t, f)
}

// eachFile calls f once for each different file in the arguments, for each in the result, and for each in
// the checkpoint.
func eachFile(t *Task, f func(tables.BlobRef, *Blob)) {
	each := func(kind tables.BlobKind, files []*File) {
		for i, file := range files {
			same := func(other *File) bool { return sameBlob(other.Blob, file.Blob) }
			if !slices.ContainsFunc(files[:i], same) {
				f(tables.BlobRef{Digest: [record.DigestLen]byte(file.Blob.Digest), Task: Key(t.Key), Kind: kind}, file.Blob)
			}
		}
	}
	each(tables.BlobArgsFile, t.Files)
	each(tables.BlobResultFile, t.ResultFiles)
	each(tables.BlobSavedFile, t.Saved.GetFiles())
}

// blobBytes returns the total size of the arguments and the result that a record refers to. A checkpoint does not
// count: nothing refuses it when the queue is full, so a few large ones would keep all new tasks out.
func blobBytes(t *Task) int64 { return t.ArgsBlob.GetSize() + t.ResultBlob.GetSize() }

// addBlobs adds the references of a new record.
func (a *applier) addBlobs(t *Task) {
	eachBlob(t, func(r tables.BlobRef, b *Blob) { a.mem.Blobs.Put(r, b) })
}

// removeBlobs removes the references of a deleted or replaced record.
func (a *applier) removeBlobs(t *Task) {
	eachBlob(t, func(r tables.BlobRef, b *Blob) {
		a.mem.Blobs.Put(r, nil)
		a.changes.Freed = append(a.changes.Freed, b)
	})
}

// EachBlob calls f for every blob that a task or an upload refers to, in the order of the digests, once
// for each reference. It writes the memtable first, then reads the store.
func (s *State) EachBlob(f func(digest []byte, size int64)) error {
	if s.IsExcerpt() {
		return nil
	}
	snap, err := s.snapshot()
	if err != nil {
		return err
	}
	defer snap.Release()
	return snap.View(func(tx store.Tx) error {
		return tx.Bucket(tables.BucketBlobs).Each(func(key, val []byte) error {
			r, size, err := tables.ParseBlobRef(key, val)
			if err == nil {
				f(r.Digest[:], size)
			}
			return err
		})
	})
}

// Limits that Apply checks must be the same on all nodes: otherwise their states differ.
const (
	// MaxFiles is how many files the arguments of a task, or its result, may refer to.
	MaxFiles = 1000
	// MaxFileName and MaxFileType limit the texts of a File, in bytes.
	MaxFileName, MaxFileType = 255, 127
)

func validFiles(files []*File) bool {
	return len(files) <= MaxFiles && !slices.ContainsFunc(files, func(f *File) bool {
		return !validFile(f.Blob) || len(f.Name) > MaxFileName || len(f.Type) > MaxFileType
	})
}

// validFile reports whether b can be the content of a file. Unlike other blobs, it may be empty.
func validFile(b *Blob) bool { return b != nil && len(b.Digest) == record.DigestLen && b.Size >= 0 }

func cloneFiles(files []*File) []*File {
	var out []*File
	for _, f := range files {
		out = append(out, &File{Blob: record.Detach(f.Blob), Name: strings.Clone(f.Name), Type: strings.Clone(f.Type)})
	}
	return out
}

// fileRefs returns the references of eachFile.
func fileRefs(t *Task) (refs []fileRef) {
	eachFile(t, func(r tables.BlobRef, b *Blob) { refs = append(refs, fileRef{r.Digest, b.Size}) })
	return refs
}

// fileStats counts references to files. The zero value has none.
type fileStats struct {
	refs  map[[record.DigestLen]byte]fileCount
	bytes int64 // size of all files, each counted once
}

type fileCount struct {
	count int // of references
	size  int64
}

// change adds references to a file, or removes some if by is negative.
func (s *fileStats) change(digest [record.DigestLen]byte, size int64, by int) {
	if s.refs == nil {
		s.refs = map[[record.DigestLen]byte]fileCount{}
	}
	f, known := s.refs[digest]
	if !known {
		f.size = size
		s.bytes += size
	}
	if f.count += by; f.count > 0 {
		s.refs[digest] = f
		return
	}
	delete(s.refs, digest)
	s.bytes -= f.size
}

// loadFiles reads the uploads, and returns the files of each finished task. All tasks that are not in
// unfinished are finished.
func loadFiles(tx store.Tx, unfinished map[Key]*unfinishedTask, uploads *uploads) (map[Key][]fileRef, error) {
	files := map[Key][]fileRef{}
	err := tx.Bucket(tables.BucketBlobs).Each(func(key, val []byte) error {
		r, size, err := tables.ParseBlobRef(key, val)
		switch {
		case err != nil:
			return err
		case r.Kind == tables.BlobUpload:
			k, u, err := tables.ParseUpload(key, val)
			uploads.set(k, u)
			return err
		case r.Kind.IsFile() && unfinished[r.Task] == nil:
			files[r.Task] = append(files[r.Task], fileRef{r.Digest, size})
		}
		return nil
	})
	return files, err
}

// FileUsage returns the size of the files that finished tasks refer to, and when the next upload
// expires, by the cluster's time in ms, or 0 if there is none.
func (s *State) FileUsage() (bytes, uploadMs int64) {
	s.mu.RLock()
	defer s.mu.RUnlock()
	first, _ := s.uploads.byExpiry.Min()
	return s.finished.files.bytes, first.ms
}

// FindFile returns the size of a file that a user may refer to. The user, or a caller without a user
// account, has uploaded it, or a task refers to it. mayUse reports whether the user may see the files of
// an owner, which is "" for a caller without a user account. If there is no such file, FindFile returns
// ErrNotFound: knowing a digest gives nobody access.
func (s *State) FindFile(digest [32]byte, user string, mayUse func(owner string) bool) (size int64, err error) {
	if s.IsExcerpt() {
		return 0, ErrNoLog
	}
	s.mu.RLock()
	defer s.mu.RUnlock()
	for _, owner := range []string{user, ""} {
		if u := s.uploads.byKey[tables.UploadKey{Digest: digest, Owner: owner}]; u != nil && u.ExpiresMs > s.now && mayUse(owner) {
			return u.Size, nil
		}
	}
	isVisible := func(r tables.BlobRef) (bool, error) {
		if b, changed := s.mem.Blobs.Changed(r); changed && b == nil {
			return false, nil // for example, a newer checkpoint has replaced it
		}
		t, err := s.task(r.Task) // nil if the task was purged, but its references are still in the store
		return t != nil && mayUse(t.Owner), err
	}
	for r, b := range s.mem.Blobs.Changes {
		if r.Digest != digest || !r.Kind.IsFile() || b == nil {
			continue
		}
		if ok, err := isVisible(r); ok || err != nil {
			return b.Size, err
		}
	}
	for from := digest[:]; from != nil; {
		var refs []tables.BlobRef
		if refs, size, from, err = s.storedFileRefs(digest, from); err != nil {
			return 0, err
		}
		for _, r := range refs {
			if ok, err := isVisible(r); ok || err != nil {
				return size, err
			}
		}
	}
	return 0, ErrNotFound
}

// refsPage is how many references FindFile reads at once. Many tasks can refer to the same file, and
// usually the first one belongs to the caller.
const refsPage = 64

// storedFileRefs reads up to refsPage references of tasks to a file from the store, and the file's size.
// It starts at the key from. next is the key for the next call, nil after the last reference. mu is held.
func (s *State) storedFileRefs(
	digest [record.DigestLen]byte, from []byte,
) (refs []tables.BlobRef, size int64, next []byte, err error) {
	err = s.view(func(tx store.Tx) error {
		cur := tx.Bucket(tables.BucketBlobs).Cursor()
		for key, val := cur.Seek(from); bytes.HasPrefix(key, digest[:]); key, val = cur.Next() {
			if len(refs) == refsPage {
				next = bytes.Clone(key)
				return nil
			}
			r, n, err := tables.ParseBlobRef(key, val)
			if err != nil {
				return err
			}
			if r.Kind.IsFile() {
				refs, size = append(refs, r), n
			}
		}
		return nil
	})
	return refs, size, next, err
}

// MinUploadSize is what a file counts at least against a quota, in bytes. Each takes a block on the disk
// and a record in memory, even if it is empty.
const MinUploadSize = 16 << 10

// uploads has the uploads, and counts what each user has of the quota for them.
type uploads struct {
	byKey    map[tables.UploadKey]*tables.Upload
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
	key tables.UploadKey
}

func newUploads() *uploads {
	return &uploads{
		byKey: map[tables.UploadKey]*tables.Upload{}, owners: map[string]*fileStats{}, tasks: map[string]int{},
		byExpiry: btree.NewG(32, func(a, b uploadExpiry) bool {
			return a.ms < b.ms || a.ms == b.ms && a.key.Compare(b.key) < 0
		}),
	}
}

// set adds or replaces an upload. nil removes it.
func (s *uploads) set(key tables.UploadKey, u *tables.Upload) {
	if old := s.byKey[key]; old != nil {
		delete(s.byKey, key)
		s.byExpiry.Delete(uploadExpiry{old.ExpiresMs, key})
		s.count(key, old.Size, -1)
		s.used -= usedBytes(old)
	}
	if u != nil {
		s.byKey[key] = u
		s.byExpiry.ReplaceOrInsert(uploadExpiry{u.ExpiresMs, key})
		s.count(key, u.Size, 1)
		s.used += usedBytes(u)
	}
}

func usedBytes(u *tables.Upload) int64 {
	if !u.Used {
		return 0
	}
	return max(u.Size, MinUploadSize)
}

// putUpload adds or replaces an upload. nil removes it.
func (a *applier) putUpload(key tables.UploadKey, u *tables.Upload) {
	if old := a.uploads.byKey[key]; old != nil && u == nil {
		a.changes.Freed = append(a.changes.Freed, &Blob{Digest: key.Digest[:], Size: old.Size})
	}
	a.uploads.set(key, u)
	a.mem.Uploads.Put(key, u)
}

// markUploadsUsed marks the uploads of the files in the arguments of a finished task.
func (a *applier) markUploadsUsed(t *Task) {
	for _, f := range t.Files {
		key := tables.UploadKey{Digest: [record.DigestLen]byte(f.Blob.Digest), Owner: t.Owner}
		if u := a.uploads.byKey[key]; u != nil && !u.Used && a.Level() >= Level4 {
			a.putUpload(key, &tables.Upload{Size: u.Size, ExpiresMs: u.ExpiresMs, Used: true})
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
		s.count(tables.UploadKey{Digest: [record.DigestLen]byte(f.Blob.Digest), Owner: t.Owner}, f.Blob.Size, by)
	}
}

func (s *uploads) count(key tables.UploadKey, size int64, by int) {
	o := s.owners[key.Owner]
	if o == nil {
		o = new(fileStats)
		s.owners[key.Owner] = o
	}
	s.bytes -= o.bytes
	o.change(key.Digest, max(size, MinUploadSize), by)
	s.bytes += o.bytes
	if len(o.refs) == 0 {
		delete(s.owners, key.Owner)
	}
}

// filePut records an upload, keeps an earlier one for longer, or ends it.
func (a *applier) filePut(c *FilePut) (*Outcome, error) {
	if !validFile(c.Blob) {
		return &Outcome{Code: Code_INVALID}, nil
	}
	key := tables.UploadKey{Digest: [record.DigestLen]byte(c.Blob.Digest), Owner: a.taskOwner()}
	if c.End {
		a.putUpload(key, nil)
		return &Outcome{}, nil
	}
	u := &tables.Upload{Size: c.Blob.Size, ExpiresMs: a.now + c.KeepMs}
	if old := a.uploads.byKey[key]; old != nil {
		u.ExpiresMs = max(u.ExpiresMs, old.ExpiresMs)
	}
	a.putUpload(key, u)
	return &Outcome{}, nil
}

// purgeUploads deletes uploads that have expired, and the oldest used ones beyond their limit.
func (a *applier) purgeUploads(_ store.Tx, c *Purge) (deleted uint32, err error) {
	var expired []tables.UploadKey
	used := a.uploads.used
	a.uploads.byExpiry.Ascend(func(e uploadExpiry) bool {
		isOver := c.MaxUsedUploadBytes > 0 && uint64(used) > c.MaxUsedUploadBytes
		if e.ms > a.now && !isOver || a.byHolder && len(expired) == int(c.Limit) {
			return false
		}
		if u := a.uploads.byKey[e.key]; e.ms <= a.now || u.Used {
			expired, used = append(expired, e.key), used-usedBytes(u)
		}
		return true
	})
	if len(expired) > int(c.Limit) { // below Level3, the keys decide which ones go first
		slices.SortFunc(expired, tables.UploadKey.Compare)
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
