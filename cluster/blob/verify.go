package blob

import (
	"crypto/sha256"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"sync"
	"time"
)

const (
	// trustFor is how long a large blob is not hashed again while its file looks unchanged. Thousands of
	// tasks may open it in that time. Only a fault of the disk or the memory can go unnoticed so long.
	trustFor = time.Minute
	// minTrusted is the size below which a blob is hashed whenever it is opened, in bytes.
	minTrusted = 64 << 10
	// timestampSlack is how old the time of a file must be so that every write changes it. Some file
	// systems store only whole seconds.
	timestampSlack = 2 * time.Second
)

// verified is a file that had the right digest at some time.
type verified struct {
	file fs.FileInfo
	at   time.Time
	crc  *uint32 // of the bytes that were hashed; nil if it was not computed
}

// trust records that the file of a blob has just been hashed.
func (s *Store) trust(d Digest, file fs.FileInfo, crc *uint32) {
	if file.Size() < minTrusted || time.Since(file.ModTime()).Abs() < timestampSlack {
		return
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	s.verified[d] = verified{file, time.Now(), crc}
}

// crcOf returns the CRC-32C that a blob had when this node hashed it, or nil if that is unknown.
func (s *Store) crcOf(d Digest) *uint32 {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.verified[d].crc
}

// isTrusted reports whether a file was hashed recently, and has not been written since.
func (s *Store) isTrusted(d Digest, file fs.FileInfo) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	v, ok := s.verified[d]
	return ok && time.Since(v.at) < trustFor &&
		os.SameFile(v.file, file) && v.file.Size() == file.Size() && v.file.ModTime().Equal(file.ModTime())
}

// check returns ErrDigest and removes the blob if f, its file, is damaged. It leaves f at its start.
func (s *Store) check(d Digest, f *os.File) error {
	info, err := f.Stat()
	if err != nil {
		return fmt.Errorf("read blob: %w", err)
	}
	if s.isTrusted(d, info) {
		return nil
	}
	hashed := false
	hash := func() (any, error) {
		hashed = true
		return nil, s.hash(d, f, info)
	}
	// Tasks that start together share one pass. If it has failed, each caller checks its own file.
	_, err, _ = s.hashing.Do(d.String(), hash)
	switch {
	case hashed:
		return err
	case s.isTrusted(d, info):
		return nil
	}
	return s.hash(d, f, info)
}

func (s *Store) hash(d Digest, f *os.File, info fs.FileInfo) error {
	sum := sha256.New()
	if err := s.buffers.copy(sum, io.NewSectionReader(f, 0, info.Size())); err != nil {
		return fmt.Errorf("read blob: %w", err)
	}
	if Digest(sum.Sum(nil)) != d {
		return errors.Join(fmt.Errorf("blob %s: %w", d, ErrDigest), s.removeDamaged(d, f))
	}
	s.trust(d, info, nil)
	return nil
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
