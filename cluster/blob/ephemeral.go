package blob

import (
	"context"
	"crypto/rand"
	"encoding/binary"
	"errors"
	"fmt"
	"hash"
	"hash/crc32"
	"io"
)

// An ephemeral blob is for a value that a running program can send or compute again. It is neither hashed nor synced,
// and has one copy until somebody calls Replicate. Its name has four parts:
//
//	8 bytes   ephemeralPrefix
//	4 bytes   the CRC-32 of the content, with which everybody checks it
//	4 bytes   the CRC-32 of the id of the node that stored it, its holder
//	16 bytes  random
//
// Only the holder makes such a name, and a copy comes only from a trusted node. So nobody can choose what a name means.

const (
	ephemeralPrefix = "\x00ptvalue"
	crcAt           = len(ephemeralPrefix)
	holderAt        = crcAt + crc32.Size
	randomAt        = holderAt + crc32.Size
)

func newEphemeral(crc uint32, holder string) (d Digest) {
	copy(d[:], ephemeralPrefix)
	binary.BigEndian.PutUint32(d[crcAt:], crc)
	binary.BigEndian.PutUint32(d[holderAt:], crc32.ChecksumIEEE([]byte(holder)))
	rand.Read(d[randomAt:])
	return d
}

// IsEphemeral reports whether d is the name of an ephemeral blob.
func (d Digest) IsEphemeral() bool { return string(d[:crcAt]) == ephemeralPrefix }

// IsHeldBy reports whether d names an ephemeral blob that a node has probably stored. It only says whom to ask first.
func (d Digest) IsHeldBy(id string) bool {
	return d.IsEphemeral() && binary.BigEndian.Uint32(d[holderAt:]) == crc32.ChecksumIEEE([]byte(id))
}

// CRC returns the CRC-32 in the name of an ephemeral blob.
func (d Digest) CRC() uint32 { return binary.BigEndian.Uint32(d[crcAt:]) }

// Ephemeral returns a Sink for ephemeral blobs. id is that of this node.
func (s *Store) Ephemeral(id string) Sink { return s.HashedEphemeral(id, nil) }

// HashedEphemeral is like Ephemeral. Unless sum is nil, it gets the content, too.
func (s *Store) HashedEphemeral(id string, sum hash.Hash) Sink {
	return sink{s, func(w *writer) { w.sum, w.isEphemeral, w.holder = sum, true, id }}
}

// persist syncs a blob if its writer has not.
func (s *Store) persist(d Digest) error {
	if !d.IsEphemeral() || s.unsynced {
		return nil
	}
	f, err := s.open(d)
	if err != nil {
		return err
	}
	s.work.Synced.Add(s.SizeOf(d))
	return errors.Join(f.Sync(), f.Close(), s.sync())
}

// Stream reads a blob from another node, and does not store it. The caller must check the bytes.
type Stream struct {
	From string // id of the node

	open         func(offset int64) *ChunkReader
	chunks       *ChunkReader
	at           int64 // the offset of the next byte in chunks
	offset, size int64
}

// Stream returns a blob from the first of some nodes that has it. ctx is only for finding that node.
func (r *Replicator) Stream(ctx context.Context, d Digest, size int64, ids []string) (*Stream, error) {
	errs := []error{fmt.Errorf("no node has sent blob %s", d)}
	for _, id := range ids {
		calls, cancel := context.WithCancel(context.WithoutCancel(ctx))
		s := &Stream{From: id, size: size}
		s.open = func(offset int64) *ChunkReader { return r.window.Reader(calls, offset, size, r.readFrom(id, d)) }
		s.chunks = s.open(0)
		stop := context.AfterFunc(ctx, cancel)
		_, err := s.chunks.Read(nil) // waits for the first chunk
		if stop() && (err == nil || size == 0) {
			return s, nil
		}
		errs = append(errs, err, s.Close())
	}
	return nil, errors.Join(errs...)
}

// Read implements io.Reader.
func (s *Stream) Read(p []byte) (int, error) {
	if s.at != s.offset {
		s.chunks.Close()
		s.chunks = s.open(s.offset)
	}
	n, err := s.chunks.Read(p)
	s.offset += int64(n)
	s.at = s.offset
	return n, err
}

// Seek implements io.Seeker.
func (s *Stream) Seek(offset int64, whence int) (int64, error) {
	switch whence {
	case io.SeekCurrent:
		offset += s.offset
	case io.SeekEnd:
		offset += s.size
	}
	if offset < 0 {
		return 0, errors.New("seek before the start of a blob")
	}
	s.offset = offset
	return offset, nil
}

// Close ends the calls that are still running. It is safe to call twice.
func (s *Stream) Close() error {
	s.chunks.Close()
	return nil
}
