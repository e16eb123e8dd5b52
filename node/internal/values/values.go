// Package values keeps the intermediate values of graphs on the node that made them, and copies them to the nodes that
// read them. Nothing here waits for a disk or survives a restart: the cluster makes a lost value again, see
// fsm/lineage.go.
//
// values.go has the store, calls.go what nodes ask each other, and copies.go how a value gets and keeps a second copy.
package values

import (
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"maps"
	"math"
	"slices"
	"sync"
	"time"

	"golang.org/x/sync/errgroup"

	"pytasks/cluster/blob"
	"pytasks/fsm"
	"pytasks/node/internal/loops"
	"pytasks/node/storage"
)

const (
	// sweepEvery is how often a node with values asks which of them are still wanted. It waits sweepCost longer for each.
	sweepEvery, sweepCost = 100 * time.Millisecond, 20 * time.Microsecond
	// spaceTimeout is how long a new value waits for others to go if the disk is full.
	spaceTimeout = 10 * time.Second
)

// Config is what Open needs. All fields are required.
type Config struct {
	Dir     string // an empty folder on the disk of the workers' files
	NodeID  string
	MaxFile func() int64 // limits a blob, in bytes
	// CheckSpace returns fsm.ErrDiskFull if so many more bytes would leave too little for the rest of the cluster.
	CheckSpace func(size int64) error
	// IsInvited reports whether this node is an invited one. Other nodes do not ask those for data, and they ask only
	// the leader.
	IsInvited func() bool
	State     *fsm.State
	Cluster   Cluster
	Logger    *slog.Logger
}

// Store implements executor.Values. It is safe for concurrent use.
type Store struct {
	cfg        Config
	log        *slog.Logger
	blobs      *blob.Store
	replicator *blob.Replicator
	wake       chan struct{} // capacity 1: there may be something to sweep
	directory  directory
	copies     errgroup.Group
	sparesAt   time.Time // when sweep last asked about the spares

	mu     sync.Mutex
	values map[fsm.Key]*value     // by the key of the task; guarded by mu
	uses   map[blob.Digest]int    // by values and attempts; guarded by mu
	unused map[blob.Digest]uint64 // blobs to remove, with the tick at which their last use ended; guarded by mu
	saving map[uint64]bool        // the ticks at which the running calls of Save began; guarded by mu
	ticks  uint64                 // orders these events; guarded by mu
}

// value is the blobs of one task.
type value struct {
	blobs     map[blob.Digest]bool
	tick      uint64  // when it was last stored or read
	verdict   verdict // the last one since then
	isCopying bool
	copiedAt  time.Time // when the last try ended
}

// Open returns an empty store. Run removes the values that are no longer wanted.
func Open(cfg Config) (*Store, error) {
	blobs, err := blob.OpenUnsynced(cfg.Dir)
	if err != nil {
		return nil, err
	}
	s := &Store{
		cfg: cfg, log: cfg.Logger.With("component", "values"), blobs: blobs, wake: make(chan struct{}, 1),
		values: map[fsm.Key]*value{}, uses: map[blob.Digest]int{}, unused: map[blob.Digest]uint64{}, saving: map[uint64]bool{},
	}
	s.copies.SetLimit(parallelCopies)
	s.replicator = &blob.Replicator{Store: blobs, Call: s.callRead, CheckSpace: s.awaitSpace}
	s.replicator.Direct = blob.DirectOf(cfg.Cluster)
	return s, nil
}

// Bytes returns the size of all values on this node.
func (s *Store) Bytes() int64 { return s.blobs.Bytes() }

// Work returns the counters of the store.
func (s *Store) Work() *blob.Work { return s.blobs.Work() }

// MayHold implements executor.Values.
func (s *Store) MayHold() bool { return !s.cfg.IsInvited() }

// Save implements executor.Values.
func (s *Store) Save(r io.Reader) (b *fsm.Blob, release func(), err error) {
	var began uint64
	// Space is checked first of all, and never after the blob is stored. So each check counts as a new beginning.
	// Otherwise this call would keep the very blobs whose space it waits for: see remove.
	b, err = storage.SaveFile(s.blobs, r, s.cfg.MaxFile(), func(size int64) error {
		s.mu.Lock()
		delete(s.saving, began)
		s.mu.Unlock()
		err := s.awaitSpace(size)
		s.mu.Lock()
		defer s.mu.Unlock()
		s.ticks++
		began, s.saving[s.ticks] = s.ticks, true
		return err
	})

	s.mu.Lock()
	defer s.mu.Unlock()
	delete(s.saving, began)
	if err != nil {
		return nil, nil, err
	}
	return b, s.use([]*fsm.Blob{b}), nil
}

// awaitSpace is Config.CheckSpace, but first gives the values that are no longer wanted time to go.
func (s *Store) awaitSpace(size int64) error {
	for end := time.Now().Add(spaceTimeout); ; time.Sleep(sweepEvery) {
		if err := s.cfg.CheckSpace(size); err == nil || s.Bytes() == 0 || time.Now().After(end) {
			return err
		}
	}
}

// Open implements executor.Values.
func (s *Store) Open(b *fsm.Blob) (io.ReadSeekCloser, error) {
	f, err := s.blobs.Open(blob.Digest(b.Digest))
	if err != nil {
		return nil, fmt.Errorf("read an intermediate value: %w", err)
	}
	return storage.LinkableIn(s.blobs, f), nil
}

// Fetch implements executor.Values. The copy stays for other readers on this node.
func (s *Store) Fetch(ctx context.Context, in *fsm.Input) (release func(), err error) {
	return s.fetchInput(ctx, in, true)
}

func (s *Store) fetchInput(ctx context.Context, in *fsm.Input, mayRelay bool) (release func(), err error) {
	blobs := in.Blobs()
	s.mu.Lock()
	release = s.use(blobs)
	s.mu.Unlock()
	for _, b := range blobs {
		if err := s.fetch(ctx, in, b, mayRelay); err != nil {
			release()
			if ctx.Err() != nil || errors.Is(err, fsm.ErrDiskFull) || errors.Is(err, fsm.ErrNoLeader) {
				return nil, err
			}
			s.log.Debug("intermediate value not found", "task", fsm.Key(in.Key).String(), "err", err)
			return nil, fsm.ErrNoBlob
		}
	}
	s.Hold(fsm.Key(in.Key), blobs)
	return release, nil
}

// Hold implements executor.Values.
func (s *Store) Hold(task fsm.Key, blobs []*fsm.Blob) {
	s.mu.Lock()
	defer s.mu.Unlock()
	v := s.values[task]
	if v == nil {
		v = &value{blobs: map[blob.Digest]bool{}}
		s.values[task] = v
	}
	s.ticks++
	v.tick, v.verdict = s.ticks, toKeep
	for _, b := range blobs {
		if d := blob.Digest(b.Digest); !v.blobs[d] {
			v.blobs[d] = true
			s.count(d, 1)
		}
	}
}

// use keeps blobs until release is called. mu is held.
func (s *Store) use(blobs []*fsm.Blob) (release func()) {
	for _, b := range blobs {
		s.count(blob.Digest(b.Digest), 1)
	}
	return func() {
		s.mu.Lock()
		defer s.mu.Unlock()
		for _, b := range blobs {
			s.count(blob.Digest(b.Digest), -1)
		}
	}
}

// count changes the number of uses of a blob. mu is held.
func (s *Store) count(d blob.Digest, by int) {
	delete(s.unused, d)
	if s.uses[d] += by; s.uses[d] == 0 {
		delete(s.uses, d)
		s.ticks++
		s.unused[d] = s.ticks
		s.blobs.Age(d, 1) // storing it again undoes that
	}
	loops.Notify(s.wake)
}

// Run removes the values that no task wants any more, and copies the costly ones, until ctx ends. It sleeps while the
// store is empty.
func (s *Store) Run(ctx context.Context) error {
	defer s.copies.Wait()
	for {
		s.mu.Lock()
		count := len(s.values) + len(s.unused)
		s.mu.Unlock()
		var due <-chan time.Time
		wake := s.wake
		if count > 0 {
			due, wake = time.After(sweepEvery+time.Duration(count)*sweepCost), nil
		}
		select {
		case <-wake:
		case <-due:
			s.sweep(ctx)
		case <-ctx.Done():
			return nil
		}
	}
}

func (s *Store) sweep(ctx context.Context) {
	s.mu.Lock()
	keys, asked := slices.Collect(maps.Keys(s.values)), s.ticks
	if time.Since(s.sparesAt) < markEvery { // spares are many, and their verdict changes only so often
		keys = slices.DeleteFunc(keys, func(key fsm.Key) bool { return s.values[key].verdict == isSpare })
	} else {
		s.sparesAt = time.Now()
	}
	s.mu.Unlock()
	verdicts, err := s.askVerdicts(ctx, keys)
	if err != nil {
		s.log.Debug("could not ask which values are wanted", "err", err)
	}
	s.drop(func(key fsm.Key, v *value) bool {
		if verdict, ok := verdicts[key]; ok && v.tick <= asked { // otherwise it may have been made again since
			if v.verdict = verdict; verdict >= toCopy {
				s.startCopy(ctx, key, v)
			}
		}
		return v.verdict == toDrop
	})
}

// MakeRoom removes the values that only make a repair shorter; see storage.Disk.Register.
func (s *Store) MakeRoom(int64) {
	s.drop(func(_ fsm.Key, v *value) bool { return v.verdict == isSpare || v.verdict == toCopySpare })
}

// drop removes the values for which goes returns true, and all unused blobs. It calls goes with mu held.
func (s *Store) drop(goes func(fsm.Key, *value) bool) {
	s.mu.Lock()
	for key, v := range s.values {
		if goes(key, v) {
			delete(s.values, key)
			for d := range v.blobs {
				s.count(d, -1)
			}
		}
	}
	unused := slices.Collect(maps.Keys(s.unused))
	s.mu.Unlock()
	for _, d := range unused {
		if err := s.remove(d); err != nil {
			s.log.Warn("could not remove an intermediate value", "err", err)
		}
	}
}

// remove removes a blob that is still unused. A Save that began before its last use ended may have stored the same
// bytes, and not yet have said so. Then the blob waits for the next sweep.
func (s *Store) remove(d blob.Digest) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	oldest := uint64(math.MaxUint64)
	for began := range s.saving {
		oldest = min(oldest, began)
	}
	if since, ok := s.unused[d]; !ok || oldest < since {
		return nil
	}
	delete(s.unused, d)
	_, err := s.blobs.RemoveUnused(d)
	return err
}
