package tables

import (
	"bytes"
	"cmp"
	"encoding/binary"
	"strings"

	"pytasks/fsm/internal/record"
	"pytasks/fsm/store"
)

// BlobRef is one reference from a task's record to a blob.
type BlobRef struct {
	Digest [record.DigestLen]byte
	Task   record.Key
	Kind   BlobKind
}

// BlobKind says what a blob is for. The values are in the store.
type BlobKind byte

const (
	BlobArgs       BlobKind = 0
	BlobResult     BlobKind = 1
	BlobArgsFile   BlobKind = 2 // a file that the arguments refer to
	BlobResultFile BlobKind = 3 // a file that the result refers to
	BlobUpload     BlobKind = 4 // a file that a user has uploaded, see UploadKey
	BlobSaved      BlobKind = 5
	BlobSavedFile  BlobKind = 6 // a file that the checkpoint refers to
)

func (k BlobKind) IsFile() bool {
	return k == BlobArgsFile || k == BlobResultFile || k == BlobSavedFile
}

// blobKeyLen is the length of a BlobRef's key, in bytes.
const blobKeyLen = record.DigestLen + len(record.Key{}) + 1

func (r BlobRef) key() []byte {
	key := make([]byte, 0, blobKeyLen)
	return append(append(append(key, r.Digest[:]...), r.Task[:]...), byte(r.Kind))
}

// ParseBlobRef decodes a record of BucketBlobs. For an upload, the reference has only the digest and
// the kind.
func ParseBlobRef(key, val []byte) (r BlobRef, size int64, err error) {
	if len(key) < blobKeyLen || len(val) < 8 {
		return r, 0, store.Damaged("the record %x of a blob has the wrong length, %d bytes", key, len(val))
	}
	r = BlobRef{[record.DigestLen]byte(key), record.Key(key[record.DigestLen:]), BlobKind(key[blobKeyLen-1])}
	return r, int64(binary.BigEndian.Uint64(val)), nil
}

// encodeSize returns the value of a reference in BucketBlobs.
func encodeSize(b *record.Blob) ([]byte, error) {
	if b == nil {
		return nil, nil
	}
	return U64(uint64(b.Size)), nil
}

// Upload is the record of a file that a user has uploaded. It is in BucketBlobs, next to the references
// of tasks.
type Upload struct {
	Size, ExpiresMs int64 // in bytes; by the cluster's time
	Used            bool  // a task has finished with it, so it may end early; only from Level4 on
}

// UploadKey identifies an upload. If two users upload the same file, each has an upload.
type UploadKey struct {
	Digest [record.DigestLen]byte
	Owner  string // "" for a caller without a user account
}

// key returns the key in BucketBlobs. It has no task, and ends with the owner.
func (k UploadKey) key() []byte {
	return append(BlobRef{Digest: k.Digest, Kind: BlobUpload}.key(), k.Owner...)
}

// Compare orders uploads like their keys in BucketBlobs.
func (k UploadKey) Compare(other UploadKey) int {
	return cmp.Or(bytes.Compare(k.Digest[:], other.Digest[:]), strings.Compare(k.Owner, other.Owner))
}

func (u *Upload) encode() ([]byte, error) {
	if u == nil {
		return nil, nil
	}
	val := append(U64(uint64(u.Size)), U64(uint64(u.ExpiresMs))...)
	if u.Used {
		val = append(val, 1)
	}
	return val, nil
}

func ParseUpload(key, val []byte) (UploadKey, *Upload, error) {
	if len(key) < blobKeyLen || len(val) != 16 && len(val) != 17 {
		return UploadKey{}, nil, store.Damaged("the record %x of an upload has the wrong length", key)
	}
	u := &Upload{int64(binary.BigEndian.Uint64(val)), int64(binary.BigEndian.Uint64(val[8:])), len(val) == 17}
	return UploadKey{[record.DigestLen]byte(key), string(key[blobKeyLen:])}, u, nil
}
