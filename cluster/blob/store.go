package blob

import (
	"crypto/sha256"
	"encoding/hex"
	"errors"
	"fmt"
	"hash"
	"hash/crc32"
	"io"
	"io/fs"
	"maps"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/sync/singleflight"
)

// ErrTooLarge means that a blob exceeds the allowed or announced size.
var ErrTooLarge = errors.New("the blob is too large")

// ErrDigest means that the bytes of a blob do not match its name.
var ErrDigest = errors.New("the SHA-256 of the bytes is wrong: they were damaged or changed")

// ErrNotMoved means that Adopt did not get the file. Put can still store its content.
var ErrNotMoved = errors.New("the file cannot be moved into the store")

// Digest is the SHA-256 of a blob's bytes, which serves as its name.
type Digest [sha256.Size]byte

// String returns 64 hexadecimal digits.
func (d Digest) String() string { return hex.EncodeToString(d[:]) }

// ParseDigest parses the output of String. It accepts upper case, too.
func ParseDigest(text string) (Digest, error) {
	raw, err := hex.DecodeString(strings.TrimSpace(text))
	if err != nil || len(raw) != len(Digest{}) {
		return Digest{}, fmt.Errorf("%.80q is not a SHA-256: use 64 hexadecimal digits", text)
	}
	return Digest(raw), nil
}

// Store holds the blobs on one node's disk. It is safe for concurrent use.
type Store struct {
	dir      string
	unsynced bool          // see OpenUnsynced
	temp     atomic.Uint64 // number of the last unfinished file
	bytes    atomic.Int64  // size of all blobs

	buffers buffers
	hashing singleflight.Group // by digest

	syncing sync.Mutex    // held during a sync of the folder
	syncs   atomic.Uint64 // how many have begun
	synced  uint64        // number of the last one that has succeeded; guarded by syncing

	// mu guards the maps and the names in the folder. Without it, RemoveUnused could delete a blob that
	// a caller has just asked for, and removeDamaged one that has just replaced a damaged file.
	mu       sync.Mutex
	unused   map[Digest]int // number of consecutive checks in which FindUnused found no use for the blob
	verified map[Digest]verified
}

const unfinished = ".part"

// Open opens the store in dir, which must exist. It removes unfinished files.
func Open(dir string) (*Store, error) {
	entries, err := os.ReadDir(dir)
	if err != nil {
		return nil, fmt.Errorf("open blobs: %w", err)
	}
	for _, e := range entries {
		if strings.HasSuffix(e.Name(), unfinished) {
			if err := os.Remove(filepath.Join(dir, e.Name())); err != nil {
				return nil, fmt.Errorf("open blobs: %w", err)
			}
		}
	}
	s := &Store{dir: dir, unused: map[Digest]int{}, verified: map[Digest]verified{}}
	list, err := s.List()
	for _, size := range list {
		s.bytes.Add(size)
	}
	return s, err
}

// OpenUnsynced is Open for a store that never waits for the disk. If the machine goes down, its blobs may be lost.
func OpenUnsynced(dir string) (*Store, error) {
	s, err := Open(dir)
	if err == nil {
		s.unsynced = true
	}
	return s, err
}

// Bytes returns the size of all blobs.
func (s *Store) Bytes() int64 { return s.bytes.Load() }

// SizeOf returns the size of a blob's file, 0 if there is none.
func (s *Store) SizeOf(d Digest) int64 {
	if info, err := os.Stat(s.path(d)); err == nil {
		return info.Size()
	}
	return 0
}

func (s *Store) path(d Digest) string { return filepath.Join(s.dir, d.String()) }

// Has reports whether the store has the blob. It does not verify the bytes.
func (s *Store) Has(d Digest) bool {
	info, err := os.Stat(s.path(d))
	return err == nil && info.Mode().IsRegular()
}

// touch is like Has, but also resets the blob's count of unused checks, because the caller is going
// to rely on the blob.
func (s *Store) touch(d Digest) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	delete(s.unused, d)
	return s.Has(d)
}

// Put stores the bytes of r and returns their name and size. When Put returns, they are on disk. If
// there are more than limit bytes, it returns ErrTooLarge.
func (s *Store) Put(r io.Reader, limit int64) (Digest, int64, error) {
	w, err := s.create(limit)
	if err != nil {
		return Digest{}, 0, err
	}
	defer w.discard()
	if err := s.buffers.copy(w, r); err != nil {
		return Digest{}, 0, fmt.Errorf("store blob: %w", err)
	}
	d := w.digest()
	return d, w.size, w.commit(d)
}

// putAs stores content as blob d, if its digest matches.
func (s *Store) putAs(d Digest, content []byte) error {
	w, err := s.create(int64(len(content)))
	if err != nil {
		return err
	}
	defer w.discard()
	if _, err := w.Write(content); err != nil {
		return fmt.Errorf("store blob: %w", err)
	}
	return w.commit(d)
}

// Adopt is like Put for a file on the same disk, without a copy. move gives the file the name that it
// gets as its argument. From then on, nothing may write to the file.
func (s *Store) Adopt(move func(path string) error, limit int64) (Digest, int64, error) {
	name := s.tempName()
	if err := move(name); err != nil {
		return Digest{}, 0, fmt.Errorf("%w: %w", ErrNotMoved, err)
	}
	f, err := os.Open(name)
	if err != nil {
		return Digest{}, 0, errors.Join(fmt.Errorf("store blob: %w", err), os.Remove(name))
	}
	w := &writer{store: s, file: f, out: io.Discard, sum: sha256.New(), limit: limit}
	defer w.discard()
	if err := s.buffers.copy(w, f); err != nil {
		return Digest{}, 0, fmt.Errorf("store blob: %w", err)
	}
	d := w.digest()
	return d, w.size, w.commit(d)
}

// open returns a blob without verifying it. It returns fs.ErrNotExist if the store does not have
// the blob.
func (s *Store) open(d Digest) (*os.File, error) {
	f, err := os.Open(s.path(d))
	if err != nil {
		return nil, fmt.Errorf("open blob: %w", err)
	}
	return f, nil
}

// Open returns a blob after verifying all of its bytes, unless that was done in the last minute and the
// file has not been written since. It returns fs.ErrNotExist if the store does not have the blob. If the
// blob is damaged, Open removes it, so that it can be fetched again, and returns ErrDigest.
func (s *Store) Open(d Digest) (*os.File, error) {
	f, err := s.open(d)
	if err != nil {
		return nil, err
	}
	if err := s.check(d, f); err != nil {
		return nil, errors.Join(err, f.Close())
	}
	return f, nil
}

// verify checks a blob as Open does.
func (s *Store) verify(d Digest) error {
	f, err := s.Open(d)
	if err != nil {
		return err
	}
	return f.Close()
}

// removeDamaged removes the file f of a blob, unless another file has replaced it.
func (s *Store) removeDamaged(d Digest, f *os.File) error {
	damaged, err := f.Stat()
	if err != nil {
		return fmt.Errorf("remove blob: %w", err)
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	if now, err := os.Stat(s.path(d)); err != nil || !os.SameFile(now, damaged) {
		return nil
	}
	return s.remove(d)
}

// remove removes a blob's file. The caller holds mu.
func (s *Store) remove(d Digest) error {
	delete(s.verified, d)
	size := s.SizeOf(d)
	if err := os.Remove(s.path(d)); err != nil && !errors.Is(err, fs.ErrNotExist) {
		return fmt.Errorf("remove blob: %w", err)
	}
	s.bytes.Add(-size)
	return nil
}

// List returns the sizes of all blobs.
func (s *Store) List() (map[Digest]int64, error) {
	entries, err := os.ReadDir(s.dir)
	if err != nil {
		return nil, fmt.Errorf("list blobs: %w", err)
	}
	out := make(map[Digest]int64, len(entries))
	for _, e := range entries {
		d, err := ParseDigest(e.Name())
		if err != nil {
			continue // an unfinished file
		}
		if info, err := e.Info(); err == nil { // otherwise it was removed after ReadDir
			out[d] = info.Size()
		}
	}
	return out, nil
}

// FindUnused checks which blobs in list are needed. It returns those that were not needed in the
// given number of checks in a row, including this one. The count starts again when a blob is needed,
// stored or replicated. It counts checks instead of measuring time, because time also passes while
// the node or its machine is suspended.
func (s *Store) FindUnused(list map[Digest]int64, needed func(Digest) bool, checks int) []Digest {
	s.mu.Lock()
	defer s.mu.Unlock()
	maps.DeleteFunc(s.verified, func(_ Digest, v verified) bool { return time.Since(v.at) >= trustFor })
	var unused []Digest
	for d := range list {
		if needed(d) {
			delete(s.unused, d)
			continue
		}
		if s.unused[d]++; s.unused[d] >= checks {
			unused = append(unused, d)
		}
	}
	return unused
}

// RemoveUnused removes a blob that FindUnused returned, unless it was used since.
func (s *Store) RemoveUnused(d Digest) (removed bool, err error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.unused[d] == 0 {
		return false, nil
	}
	delete(s.unused, d)
	return true, s.remove(d)
}

// writer writes a new blob. The blob appears in the store only when commit succeeds.
type writer struct {
	store *Store
	file  *os.File  // nil after commit or discard
	out   io.Writer // file, unless it has the bytes already
	sum   hash.Hash // nil if the caller checks crc instead
	crc   uint32    // CRC-32C
	size  int64
	limit int64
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

// writeEvery is after how many bytes the disk gets work. So it writes while the rest arrives, and not only at the end.
const writeEvery = 4 << 20

func (w *writer) Write(p []byte) (int, error) {
	if w.size+int64(len(p)) > w.limit {
		return 0, fmt.Errorf("%w: the limit is %d bytes", ErrTooLarge, w.limit)
	}
	n, err := w.out.Write(p)
	if w.sum != nil {
		w.sum.Write(p[:n])
	}
	w.crc = crc32.Update(w.crc, crc32.MakeTable(crc32.Castagnoli), p[:n])
	if w.size/writeEvery < (w.size+int64(n))/writeEvery && !w.store.unsynced {
		startWriting(w.file)
	}
	w.size += int64(n)
	return n, err
}

func (w *writer) digest() Digest { return Digest(w.sum.Sum(nil)) }

// commit adds the written bytes to the store as blob d, if their digest matches.
func (w *writer) commit(d Digest) error {
	if w.sum != nil && w.digest() != d {
		return fmt.Errorf("blob %s: %w", d, ErrDigest)
	}
	f, name := w.file, w.file.Name()
	w.file = nil
	past := time.Now().Add(-timestampSlack)
	_ = os.Chtimes(name, past, past) // if that fails, Open hashes the blob once more
	info, err := f.Stat()
	if !w.store.unsynced {
		err = errors.Join(err, f.Sync())
	}
	if err = errors.Join(err, f.Close()); err == nil {
		err = w.store.rename(name, d, w.size)
	}
	if err != nil {
		return errors.Join(fmt.Errorf("store blob: %w", err), os.Remove(name))
	}
	if w.sum != nil {
		w.store.trust(d, info, new(w.crc))
	}
	return w.store.sync()
}

// rename gives a finished file the name of its blob.
func (s *Store) rename(file string, d Digest, size int64) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	delete(s.unused, d)
	replaced := s.SizeOf(d)
	if err := os.Rename(file, s.path(d)); err != nil {
		return err
	}
	s.bytes.Add(size - replaced)
	return nil
}

// discard removes the file unless it was committed.
func (w *writer) discard() {
	if w.file != nil {
		_ = w.file.Close()
		_ = os.Remove(w.file.Name())
		w.file = nil
	}
}

// sync makes the names of new blobs durable. Callers that wait for their turn share the next sync.
func (s *Store) sync() error {
	if s.unsynced {
		return nil
	}
	before := s.syncs.Load()
	s.syncing.Lock()
	defer s.syncing.Unlock()
	if s.synced > before {
		return nil
	}
	number := s.syncs.Add(1)
	dir, err := os.Open(s.dir)
	if err != nil {
		return fmt.Errorf("store blob: %w", err)
	}
	if err := errors.Join(dir.Sync(), dir.Close()); err != nil {
		return fmt.Errorf("store blob: %w", err)
	}
	s.synced = number
	return nil
}

// Age makes FindUnused treat a blob as if some checks had found it unused already. Any use of the blob
// undoes that.
func (s *Store) Age(d Digest, checks int) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.unused[d] = max(s.unused[d], checks)
}

// UnusedFor returns how many checks in a row have found a blob unused, including those of Age.
func (s *Store) UnusedFor(d Digest) int {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.unused[d]
}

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
