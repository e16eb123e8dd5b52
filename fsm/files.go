package fsm

import (
	"bytes"
	"slices"
	"strings"

	"pytasks/fsm/store"
)

// Limits that Apply checks must be the same on all nodes: otherwise their states differ.
const (
	// MaxFiles is how many files the arguments of a task, or its result, may refer to.
	MaxFiles = 1000
	// MaxFileName and MaxFileType limit the texts of a File, in bytes.
	MaxFileName, MaxFileType = 255, 127
)

func validFiles(files []*File) bool {
	return len(files) <= MaxFiles && !slices.ContainsFunc(files, func(f *File) bool {
		return !f.Blob.validFile() || len(f.Name) > MaxFileName || len(f.Type) > MaxFileType
	})
}

// validFile reports whether b can be the content of a file. Unlike other blobs, it may be empty.
func (b *Blob) validFile() bool { return b != nil && len(b.Digest) == digestLen && b.Size >= 0 }

func cloneFiles(files []*File) []*File {
	var out []*File
	for _, f := range files {
		out = append(out, &File{Blob: f.Blob.clone(), Name: strings.Clone(f.Name), Type: strings.Clone(f.Type)})
	}
	return out
}

// fileRefs returns the references of eachFile.
func (t *Task) fileRefs() (refs []fileRef) {
	t.eachFile(func(r blobRef, b *Blob) { refs = append(refs, fileRef{r.digest, b.Size}) })
	return refs
}

// fileStats counts references to files. The zero value has none.
type fileStats struct {
	refs  map[[digestLen]byte]fileCount
	bytes int64 // size of all files, each counted once
}

type fileCount struct {
	count int // of references
	size  int64
}

// change adds references to a file, or removes some if by is negative.
func (s *fileStats) change(digest [digestLen]byte, size int64, by int) {
	if s.refs == nil {
		s.refs = map[[digestLen]byte]fileCount{}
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
	err := tx.Bucket(bucketBlobs).Each(func(key, val []byte) error {
		r, size, err := parseBlobRef(key, val)
		switch {
		case err != nil:
			return err
		case r.kind == blobUpload:
			k, u, err := parseUpload(key, val)
			uploads.set(k, u)
			return err
		case r.kind.isFile() && unfinished[r.task] == nil:
			files[r.task] = append(files[r.task], fileRef{r.digest, size})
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
		if u := s.uploads.byKey[uploadKey{digest, owner}]; u != nil && u.expiresMs > s.now && mayUse(owner) {
			return u.size, nil
		}
	}
	isVisible := func(r blobRef) (bool, error) {
		if b, changed := s.mem.blobs.changed(r); changed && b == nil {
			return false, nil // for example, a newer checkpoint has replaced it
		}
		t, err := s.task(r.task) // nil if the task was purged, but its references are still in the store
		return t != nil && mayUse(t.Owner), err
	}
	for r, b := range s.mem.blobs.changes {
		if r.digest != digest || !r.kind.isFile() || b == nil {
			continue
		}
		if ok, err := isVisible(r); ok || err != nil {
			return b.Size, err
		}
	}
	for from := digest[:]; from != nil; {
		var refs []blobRef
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
	digest [digestLen]byte, from []byte,
) (refs []blobRef, size int64, next []byte, err error) {
	err = s.view(func(tx store.Tx) error {
		cur := tx.Bucket(bucketBlobs).Cursor()
		for key, val := cur.Seek(from); bytes.HasPrefix(key, digest[:]); key, val = cur.Next() {
			if len(refs) == refsPage {
				next = bytes.Clone(key)
				return nil
			}
			r, n, err := parseBlobRef(key, val)
			if err != nil {
				return err
			}
			if r.kind.isFile() {
				refs, size = append(refs, r), n
			}
		}
		return nil
	})
	return refs, size, next, err
}
