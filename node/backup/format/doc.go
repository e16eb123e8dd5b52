// Package format defines the file of a snapshot: the state of a cluster and the blobs that it
// refers to, as of one log index. It does not interpret the state. Reader and Writer stream, so
// that large files need little memory.
//
// A file is the line "pytasks backup 1\n" followed by records. Numbers are big-endian:
//
//	record   kind, 1 byte · name, 32 bytes, only for kinds b and m · CRC-32C of both, 4 bytes · chunks
//	chunk    length, 4 bytes, at most 1 MiB · content · CRC-32C of the content, 4 bytes
//	         A chunk of length 0, without content or checksum, ends the record.
//	kinds    h  the header as JSON, see Header; the first record
//	         s  the state, as the state machine writes its snapshots; the second record
//	         b  a blob; its name is its SHA-256; blobs are sorted by name
//	         m  a blob that no node had; sorted together with the others; without content
//	         e  the end: the kind and the SHA-256 of all bytes before it, 33 bytes, without chunks
//
// One blob may have the folders of tasks, see Header.Folders. It is a blob so that earlier releases
// can still save and restore the rest.
//
// The checksums of the chunks tell where a file is damaged. The checksum at the end proves that
// nothing is missing, moved or repeated.
//
// Start with Writer, then Reader.
package format

import (
	"errors"
	"fmt"
	"hash/crc32"
	"time"
)

const (
	// Version is the newest version of the format, which Writer writes.
	Version = 1

	magic     = "pytasks backup 1\n"
	maxChunk  = 1 << 20
	chunkSize = 256 << 10 // of the chunks that Writer writes
	maxHeader = 64 << 10
)

// ErrDamaged is wrapped by the errors that Reader returns for a damaged file. They tell where it is
// damaged.
var ErrDamaged = errors.New("the file is damaged")

// Kind is the kind of a record.
type Kind byte

// The kinds of records. Reader.Next does not return the last one.
const (
	KindHeader  Kind = 'h'
	KindState   Kind = 's'
	KindBlob    Kind = 'b'
	KindMissing Kind = 'm'
	kindEnd     Kind = 'e'
)

// named reports whether records of this kind have a name.
func (k Kind) named() bool { return k == KindBlob || k == KindMissing }

// Header describes a file.
type Header struct {
	Cluster string    `json:"cluster"` // id of the cluster
	Node    string    `json:"node"`    // name of the node that wrote the file
	Release string    `json:"release"` // of the program
	Time    time.Time `json:"time"`    // when it was written, by the clock of that node
	Index   uint64    `json:"index"`   // log index that the state has applied
	Term    uint64    `json:"term"`    // raft term of the node at that time

	StateBytes   int64 `json:"state_bytes"`
	Blobs        int   `json:"blobs"`         // number of blobs
	BlobBytes    int64 `json:"blob_bytes"`    // their total size
	MissingBlobs int   `json:"missing_blobs"` // number of blobs and folders that no node had

	// Folders is the name of the blob with the folders of tasks, in hexadecimal digits; "" means none.
	Folders string `json:"folders,omitempty"`
}

// Total returns the size of the state and the blobs, in bytes.
func (h *Header) Total() int64 { return h.StateBytes + h.BlobBytes }

// contents describes the parts of a file in errors. Two files with the same sizes and counts have
// the same description.
func (h *Header) contents() string {
	return fmt.Sprintf("%d bytes of state, %d blobs with %d bytes and %d missing blobs",
		h.StateBytes, h.Blobs, h.BlobBytes, h.MissingBlobs)
}

var castagnoli = crc32.MakeTable(crc32.Castagnoli)
