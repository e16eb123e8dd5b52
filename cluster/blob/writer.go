package blob

import (
	"crypto/sha256"
	"errors"
	"fmt"
	"hash"
	"hash/crc32"
	"io"
	"os"
	"path/filepath"
	"sync"
	"time"
)

// Sink takes new blobs. A Store is one; Store.Ephemeral and Replicator.Spreading return others.
type Sink interface {
	Put(r io.Reader, limit int64) (Digest, int64, error)
	Adopt(move func(path string) error, limit int64) (Digest, int64, error)
}

// sink is a Sink that changes each writer before the first byte.
type sink struct {
	store   *Store
	prepare func(w *writer) // may be nil
}

// Put stores the bytes of r and returns their name and size. When Put returns, they are on disk. If
// there are more than limit bytes, it returns ErrTooLarge.
func (s *Store) Put(r io.Reader, limit int64) (Digest, int64, error) {
	return sink{store: s}.Put(r, limit)
}

// Adopt is like Put for a file on the same disk, without a copy. move gives the file the name that it
// gets as its argument. From then on, nothing may write to the file.
func (s *Store) Adopt(move func(path string) error, limit int64) (Digest, int64, error) {
	return sink{store: s}.Adopt(move, limit)
}

func (k sink) Put(r io.Reader, limit int64) (Digest, int64, error) {
	w, err := k.store.create(limit)
	if err != nil {
		return Digest{}, 0, err
	}
	return k.fill(w, r)
}

func (k sink) Adopt(move func(path string) error, limit int64) (Digest, int64, error) {
	name := k.store.tempName()
	if err := move(name); err != nil {
		return Digest{}, 0, fmt.Errorf("%w: %w", ErrNotMoved, err)
	}
	f, err := os.Open(name)
	if err != nil {
		return Digest{}, 0, errors.Join(fmt.Errorf("store blob: %w", err), os.Remove(name))
	}
	return k.fill(&writer{store: k.store, file: f, sum: sha256.New(), limit: limit}, f)
}

func (k sink) fill(w *writer, r io.Reader) (Digest, int64, error) {
	defer w.discard()
	if k.prepare != nil {
		k.prepare(w)
	}
	if err := k.store.buffers.copy(w, r); err != nil {
		return Digest{}, 0, fmt.Errorf("store blob: %w", err)
	}
	var d Digest
	if w.isEphemeral {
		d, w.sum = newEphemeral(w.crc, w.holder), nil
	} else {
		d = Digest(w.sum.Sum(nil))
	}
	return d, w.size, w.commit(d)
}

// writer writes a new blob. The blob appears in the store only when commit succeeds.
type writer struct {
	store *Store
	file  *os.File  // nil after commit or discard
	out   io.Writer // file, or nil if that has the bytes already
	size  int64
	limit int64

	sum     hash.Hash // nil if the CRC is enough
	crc     uint32    // CRC-32 of the bytes so far
	wantCRC *uint32   // what commit compares it with, if anything

	isEphemeral bool
	holder      string   // the id for the name of a new ephemeral blob
	growing     *growing // nil unless other nodes may copy the bytes before commit
}

func (s *Store) tempName() string {
	return filepath.Join(s.dir, fmt.Sprintf("%d%s", s.temp.Add(1), unfinished))
}

func (s *Store) create(limit int64) (*writer, error) {
	f, err := os.OpenFile(s.tempName(), os.O_CREATE|os.O_EXCL|os.O_WRONLY, 0o600)
	if err != nil {
		return nil, fmt.Errorf("store blob: %w", err)
	}
	return &writer{store: s, file: f, out: f, sum: sha256.New(), limit: limit}, nil
}

// expect chooses the check for a copy of blob d.
func (w *writer) expect(d Digest) {
	if w.isEphemeral = d.IsEphemeral(); w.isEphemeral {
		w.sum, w.wantCRC = nil, new(d.CRC())
	}
}

func (w *writer) syncs() bool { return !w.store.unsynced && !w.isEphemeral }

// writeEvery is after how many bytes the disk gets work. So it writes while the rest arrives, and not only at the end.
const writeEvery = 4 << 20

func (w *writer) Write(p []byte) (n int, err error) {
	if w.size+int64(len(p)) > w.limit {
		return 0, fmt.Errorf("%w: the limit is %d bytes", ErrTooLarge, w.limit)
	}
	work := &w.store.work
	if n = len(p); w.out != nil {
		n, err = w.out.Write(p)
		work.Written.Add(int64(n))
	}
	w.growing.grow(w.size + int64(n))
	if w.sum != nil {
		w.sum.Write(p[:n])
		work.Hashed.Add(int64(n))
	}
	w.crc = crc32.Update(w.crc, crc32.IEEETable, p[:n])
	work.Checksummed.Add(int64(n))
	if w.size/writeEvery < (w.size+int64(n))/writeEvery && w.syncs() {
		startWriting(w.file)
	}
	w.size += int64(n)
	return n, err
}

// commit adds the written bytes to the store as blob d, if they match that name.
func (w *writer) commit(d Digest) error {
	if w.sum != nil && Digest(w.sum.Sum(nil)) != d || w.wantCRC != nil && w.crc != *w.wantCRC {
		return fmt.Errorf("blob %s: %w", d, ErrDigest)
	}
	w.growing.end(&trailer{d, w.crc})
	f, name := w.file, w.file.Name()
	w.file = nil
	past := time.Now().Add(-timestampSlack)
	_ = os.Chtimes(name, past, past) // if that fails, Open checks the blob once more
	var err error
	if w.syncs() {
		err = f.Sync()
		w.store.work.Synced.Add(w.size)
	}
	if err = errors.Join(err, f.Close()); err == nil {
		err = w.store.rename(name, d, w.size, w.crc)
	}
	if err != nil {
		return errors.Join(fmt.Errorf("store blob: %w", err), os.Remove(name))
	}
	if info, err := os.Stat(w.store.path(d)); err == nil {
		w.store.trust(d, info, w.crc)
	}
	if !w.syncs() {
		return nil
	}
	return w.store.sync()
}

// discard removes the file unless it was committed.
func (w *writer) discard() {
	if w.file != nil {
		w.growing.end(nil)
		_ = w.file.Close()
		_ = os.Remove(w.file.Name())
		w.file = nil
	}
}

// bufferSize is how many bytes are written at once. The kernel stores large, aligned writes in large
// pages, which are much cheaper to fill, to write to the disk and to map. It still fits the CPU's cache.
const bufferSize = 512 << 10

// buffers are reused for copying blobs.
type buffers struct{ pool sync.Pool }

// copy is like io.Copy, but fills its buffer before it writes.
func (b *buffers) copy(w io.Writer, r io.Reader) error {
	buf, _ := b.pool.Get().(*[bufferSize]byte)
	if buf == nil {
		buf = new([bufferSize]byte)
	}
	defer b.pool.Put(buf)
	for filled := 0; ; {
		n, err := r.Read(buf[filled:])
		if err != nil && err != io.EOF {
			return err
		}
		if filled += n; filled == len(buf) || err == io.EOF {
			if _, err := w.Write(buf[:filled]); err != nil {
				return err
			}
			filled = 0
		}
		if err == io.EOF {
			return nil
		}
	}
}
