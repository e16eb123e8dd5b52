package blob

import (
	"crypto/sha256"
	"encoding/hex"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"pytasks/cluster/disk"

	"golang.org/x/sync/singleflight"
)

// ErrTooLarge means that a blob exceeds the allowed or announced size.
var ErrTooLarge = errors.New("the blob is too large")

// ErrDigest means that the bytes of a blob do not match its name.
var ErrDigest = errors.New("the checksum of the bytes is wrong: they were damaged or changed")

// ErrNotMoved means that Adopt did not get the file. Put can still store its content.
var ErrNotMoved = errors.New("the file cannot be moved into the store")

// Digest is the name of a blob: the SHA-256 of its bytes, unless it is ephemeral.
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

	work    Work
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
	crcs     map[Digest]uint32 // of the blobs of minTrusted or more that were checked since Open
	sums     sync.Map          // by digest; see sumOf
}

// Work counts bytes since Open.
type Work struct {
	Hashed      atomic.Int64 // with SHA-256
	Checksummed atomic.Int64 // with CRC-32, which costs a fiftieth of that
	Written     atomic.Int64
	Synced      atomic.Int64
}

// Work returns the counters of the store.
func (s *Store) Work() *Work { return &s.work }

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
	s := &Store{dir: dir, unused: map[Digest]int{}, verified: map[Digest]verified{}, crcs: map[Digest]uint32{}}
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

// open returns a blob without verifying it. It returns fs.ErrNotExist if the store does not have
// the blob.
func (s *Store) open(d Digest) (*os.File, error) {
	f, err := os.Open(s.path(d))
	if errors.Is(err, fs.ErrPermission) && os.Chmod(s.path(d), 0o555) == nil { // a task has changed the mode of its link
		f, err = os.Open(s.path(d))
	}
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
	delete(s.crcs, d)
	s.sums.Delete(d)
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

// rename gives a finished file the name of its blob.
func (s *Store) rename(file string, d Digest, size int64, crc uint32) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	delete(s.unused, d)
	replaced := s.SizeOf(d)
	if err := os.Rename(file, s.path(d)); err != nil {
		return err
	}
	if s.bytes.Add(size - replaced); size >= minTrusted {
		s.crcs[d] = crc // now, or a reader that comes before trust would hash the blob
	}
	return nil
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
	if err := disk.SyncDir(s.dir); err != nil {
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
