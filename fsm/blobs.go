package fsm

import (
	"bytes"
	"encoding/binary"
	"slices"

	"pytasks/fsm/store"
)

// digestLen is the length of a SHA-256 digest in bytes, for blobs and archives of packs.
const digestLen = 32

// blobRef is one reference from a task's record to a blob.
type blobRef struct {
	digest [digestLen]byte
	task   Key
	kind   blobKind
}

// blobKind says what a blob is for. The values are in the store.
type blobKind byte

const (
	blobArgs       blobKind = 0
	blobResult     blobKind = 1
	blobArgsFile   blobKind = 2 // a file that the arguments refer to
	blobResultFile blobKind = 3 // a file that the result refers to
	blobUpload     blobKind = 4 // a file that a user has uploaded, see uploadKey
	blobSaved      blobKind = 5
	blobSavedFile  blobKind = 6 // a file that the checkpoint refers to
)

func (k blobKind) isFile() bool {
	return k == blobArgsFile || k == blobResultFile || k == blobSavedFile
}

// blobKeyLen is the length of a blobRef's key, in bytes.
const blobKeyLen = digestLen + len(Key{}) + 1

func (r blobRef) key() []byte {
	key := make([]byte, 0, blobKeyLen)
	return append(append(append(key, r.digest[:]...), r.task[:]...), byte(r.kind))
}

// parseBlobRef decodes a record of bucketBlobs. For an upload, the reference has only the digest and
// the kind.
func parseBlobRef(key, val []byte) (r blobRef, size int64, err error) {
	if len(key) < blobKeyLen || len(val) < 8 {
		return r, 0, store.Damaged("the record %x of a blob has the wrong length, %d bytes", key, len(val))
	}
	r = blobRef{[digestLen]byte(key), Key(key[digestLen:]), blobKind(key[blobKeyLen-1])}
	return r, int64(binary.BigEndian.Uint64(val)), nil
}

// valid reports whether a command may refer to the blob. nil is valid.
func (b *Blob) valid() bool { return b == nil || len(b.Digest) == digestLen && b.Size > 0 }

func (b *Blob) clone() *Blob {
	if b == nil {
		return nil
	}
	return &Blob{Digest: bytes.Clone(b.Digest), Size: b.Size}
}

// equal reports whether two blobs have the same content. Either may be nil.
func (b *Blob) equal(other *Blob) bool { return bytes.Equal(b.GetDigest(), other.GetDigest()) }

// eachBlob calls f for each blob that a record refers to, including files.
func (t *Task) eachBlob(f func(blobRef, *Blob)) {
	if b := t.ArgsBlob; b != nil {
		f(blobRef{[digestLen]byte(b.Digest), Key(t.Key), blobArgs}, b)
	}
	if b := t.ResultBlob; b != nil {
		f(blobRef{[digestLen]byte(b.Digest), Key(t.Key), blobResult}, b)
	}
	if b := t.Saved.GetValueBlob(); b != nil {
		f(blobRef{[digestLen]byte(b.Digest), Key(t.Key), blobSaved}, b)
	}
	t.eachFile(f)
}

// eachFile calls f once for each different file in the arguments, for each in the result, and for each in
// the checkpoint.
func (t *Task) eachFile(f func(blobRef, *Blob)) {
	each := func(kind blobKind, files []*File) {
		for i, file := range files {
			same := func(other *File) bool { return other.Blob.equal(file.Blob) }
			if !slices.ContainsFunc(files[:i], same) {
				f(blobRef{[digestLen]byte(file.Blob.Digest), Key(t.Key), kind}, file.Blob)
			}
		}
	}
	each(blobArgsFile, t.Files)
	each(blobResultFile, t.ResultFiles)
	each(blobSavedFile, t.Saved.GetFiles())
}

// blobBytes returns the total size of the arguments and the result that a record refers to. A checkpoint does not
// count: nothing refuses it when the queue is full, so a few large ones would keep all new tasks out.
func (t *Task) blobBytes() int64 { return t.ArgsBlob.GetSize() + t.ResultBlob.GetSize() }

// addBlobs adds the references of a new record.
func (m *memtable) addBlobs(t *Task) {
	t.eachBlob(func(r blobRef, b *Blob) { m.blobs.put(r, b) })
}

// removeBlobs removes the references of a deleted or replaced record.
func (a *applier) removeBlobs(t *Task) {
	t.eachBlob(func(r blobRef, b *Blob) {
		a.mem.blobs.put(r, nil)
		a.changes.Freed = append(a.changes.Freed, b)
	})
}

// encodeSize returns the value of a reference in bucketBlobs.
func (b *Blob) encodeSize() ([]byte, error) {
	if b == nil {
		return nil, nil
	}
	return u64(uint64(b.Size)), nil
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
		return tx.Bucket(bucketBlobs).Each(func(key, val []byte) error {
			r, size, err := parseBlobRef(key, val)
			if err == nil {
				f(r.digest[:], size)
			}
			return err
		})
	})
}
