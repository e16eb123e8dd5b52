package folders

import (
	"context"
	"errors"
	"fmt"
	"iter"
	"maps"
	"os"
	"slices"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"pytasks/cluster/rpc"
	"pytasks/fsm"
	"pytasks/httpapi/wire"
	"pytasks/node/internal/loops"
)

const (
	// fileCost is what a file counts for beside its content, in bytes.
	fileCost = 4 << 10
	// checkEvery is how many bytes are written between two looks at the disk.
	checkEvery = 1 << 20
	sweepEvery = time.Minute
	// keepUnused is how long a version stays after its last use if its folder has a newer one. Files that belong to no
	// version stay as long after the user's last upload.
	keepUnused = 10 * time.Minute
	// keepIfShort replaces keepUnused when space is short. In that time, a program submits the tasks for a new version.
	keepIfShort = 10 * time.Second
	// keepLongest limits the life of idle trees, of files that belong to no version, and of the versions of failed calls.
	keepLongest = 3 * 24 * time.Hour
	// maxIdleTrees limits the trees that wait for a worker. A template reserves two for each CPU.
	maxIdleTrees = 1024
)

// errQuota matches the errors of reserve, also from another node.
var errQuota = rpc.NewError(wire.CodeUploadQuota, "the quota for folders is full")

func asDiskFull(err error) error {
	if errors.Is(err, syscall.ENOSPC) || errors.Is(err, syscall.EDQUOT) {
		return errors.Join(fsm.ErrDiskFull, err)
	}
	return err
}

func (v *version) cost() int64 { return int64(len(v.text)) + fileCost }

// slots yields the files that a version needs, with their sizes. The shelf's mu is held.
func (v *version) slots() iter.Seq2[slot, int64] {
	return func(yield func(slot, int64) bool) {
		for ref := range v.allPages() {
			if !yield(slot(ref.Hash[:]), ref.Size) {
				return
			}
		}
		for e := range v.allEntries() {
			if e.kind == kindFile && !yield(e.slot, e.size) {
				return
			}
		}
	}
}

func (sh *shelf) charge(bytes int64) {
	sh.used.Add(bytes)
	if sh.store.used.Add(bytes) == bytes {
		loops.Notify(sh.store.wake)
	}
}

// reserve counts bytes that are about to join the shelf. If necessary, it makes room for them in the quotas.
func (sh *shelf) reserve(bytes int64) error {
	s := sh.store
	if !s.evict(sh, func() bool { return sh.used.Load()+bytes <= s.cfg.PerUser }) {
		return exceeded("your folders", s.cfg.PerUser, "--max-user-upload-bytes")
	}
	if !s.evict(nil, func() bool { return s.used.Load()+bytes <= s.cfg.Total }) {
		return exceeded("the folders of all users", s.cfg.Total, "--max-upload-bytes")
	}
	sh.charge(bytes)
	return nil
}

func exceeded(whose string, limit int64, flag string) error {
	return rpc.NewError(wire.CodeUploadQuota, fmt.Sprintf("On a node, %s in use would exceed the quota of %d MiB (%s). "+
		"Those of unfetched runs count, too. List what tasks do not need in .pytasksignore, or ask for a higher quota.",
		whose, limit>>20, flag))
}

// needDisk returns fsm.ErrDiskFull unless the disk has room for some bytes.
func (s *Store) needDisk(bytes int64) error {
	if s.unchecked.Add(bytes) >= checkEvery {
		if err := s.cfg.Reserve(bytes); err != nil {
			return err
		}
		s.unchecked.Store(0)
	}
	return nil
}

// MakeRoom removes unused folders until the disk has some bytes to spare, or none is left.
func (s *Store) MakeRoom(bytes int64) {
	if s.used.Load() > 0 {
		s.evict(nil, func() bool { return s.cfg.Spare() >= bytes })
	}
}

// evict removes the versions that have been unused for the longest time, until it is enough, and reports whether it
// is. only is the shelf to take them from, or nil for all.
func (s *Store) evict(only *shelf, isEnough func() bool) bool {
	if isEnough() {
		return true
	}
	s.sweeping.Lock()
	defer s.sweeping.Unlock()
	shelves := []*shelf{only}
	if only == nil {
		shelves = s.allShelves()
		s.removeIdle(func(*tree) bool { return !isEnough() })
	}
	needed, err := s.needed()
	var times []time.Time
	for _, sh := range shelves {
		sh.mu.Lock()
		for _, v := range sh.versions {
			if v.users == 0 && !needed[v.id] && time.Since(v.usedAt) > keepIfShort && err == nil {
				times = append(times, v.usedAt)
			}
		}
		sh.mu.Unlock()
	}
	slices.SortFunc(times, time.Time.Compare)
	times = slices.Insert(times, 0, time.Time{}) // the first round removes only files that belong to no version
	for i := 0; !isEnough(); i = min(2*i+1, len(times)-1) {
		for _, sh := range shelves {
			sh.sweep(keepIfShort, func(v *version) bool { return !needed[v.id] && !v.usedAt.After(times[i]) })
		}
		if i == len(times)-1 {
			break
		}
	}
	for _, sh := range shelves {
		if !isEnough() {
			sh.sweepOutputs()
		}
	}
	return isEnough()
}

// sweepOutputs removes the files that calls have just made, unless a version has them. The caller can send them again,
// so they must not keep out new work.
func (sh *shelf) sweepOutputs() {
	sh.mu.Lock()
	for _, o := range sh.objects {
		o.isOutput = false
	}
	sh.mu.Unlock()
	sh.sweep(keepIfShort, func(*version) bool { return false })
}

// Run removes what is no longer needed, until ctx ends.
func (s *Store) Run(ctx context.Context) error {
	for s.allShelves(); ; {
		var tick <-chan time.Time // nil while there is nothing, so that an idle node sleeps
		if s.used.Load() > 0 {
			tick = time.After(sweepEvery)
		}
		select {
		case <-s.wake:
		case <-tick:
			s.MakeRoom(0)
			s.sweepOld()
		case <-ctx.Done():
			return nil
		}
	}
}

// series is the same for the versions that replace each other.
func (v *version) series() string { return fmt.Sprintln(v.head.Root, v.head.dataRoots()) }

// sweepOld removes the versions that newer ones of the same folder have replaced.
func (s *Store) sweepOld() {
	s.sweeping.Lock()
	defer s.sweeping.Unlock()
	s.removeIdle(func(t *tree) bool { return time.Since(t.idleAt) > keepLongest })
	for _, sh := range s.allShelves() {
		newest, old := map[string]*version{}, map[*version]bool{}
		sh.mu.Lock()
		for _, v := range sh.versions {
			if other := newest[v.series()]; (v.isWhole || !v.isChecked) && (other == nil || v.usedAt.After(other.usedAt)) {
				newest[v.series()] = v
			}
		}
		for _, v := range sh.versions {
			unused := time.Since(v.usedAt)
			if v != newest[v.series()] && v.users == 0 && unused > keepUnused && (!v.hasFailed || unused > keepLongest) {
				old[v] = true
			}
		}
		isTidy := len(old) == 0 && sh.lastPut.IsZero() && len(sh.unknown) == 0
		sh.mu.Unlock()
		if isTidy {
			continue
		}
		if needed, err := s.needed(); err == nil {
			sh.sweep(keepUnused, func(v *version) bool { return old[v] && !needed[v.id] && time.Since(v.usedAt) > keepUnused })
		}
	}
}

// sweep removes the unused versions that match, and then the files that belong to none, unless their upload has been
// active within grace.
func (sh *shelf) sweep(grace time.Duration, isUnwanted func(*version) bool) {
	gone := sh.sweepFiles(grace, isUnwanted)
	sh.store.removeIdle(func(t *tree) bool { return gone[t.version] }) // their links would keep the files
	sh.removeLayouts()
}

func (sh *shelf) sweepFiles(grace time.Duration, isUnwanted func(*version) bool) (gone map[*version]bool) {
	sh.mu.Lock()
	defer sh.mu.Unlock()
	gone, sh.pages = map[*version]bool{}, map[Hash]*page{}
	needed := map[slot]bool{}
	for _, v := range sh.versions {
		if v.users == 0 && isUnwanted(v) {
			os.Remove(sh.pathOf(v.id))
			delete(sh.versions, v.id)
			sh.charge(-v.cost())
			gone[v] = true
			continue
		}
		for ref, p := range v.allPages() {
			if needed[slot(ref.Hash[:])] = true; p == nil || sh.pages[ref.Hash] == p {
				continue
			}
			sh.pages[ref.Hash] = p
			for _, e := range p.entries {
				needed[e.slot] = true
			}
		}
	}
	remove := func(s slot, cost int64) {
		_ = unix.Unlinkat(int(sh.files.Fd()), s.String(), 0)
		sh.charge(-cost)
	}
	for s, cost := range sh.unknown {
		if !needed[s] {
			remove(s, cost)
			delete(sh.unknown, s)
		}
	}
	isActive := time.Since(sh.lastPut) < grace
	clear(sh.blocks)
	for s, o := range sh.objects {
		age := time.Since(o.created)
		if !needed[s] && (o.isSealed && (!o.isOutput || age > grace) || !isActive || age > keepLongest) {
			remove(s, o.charged)
			delete(sh.objects, s)
			continue
		}
		for _, p := range o.parts {
			sh.blocks[p.hash] = place{s, p.offset, p.size}
		}
	}
	if !isActive {
		sh.lastPut = time.Time{}
	}
	return gone
}

// allShelves returns the shelves that can be opened.
func (s *Store) allShelves() []*shelf {
	s.mu.Lock()
	shelves := slices.Collect(maps.Values(s.shelves))
	s.mu.Unlock()
	return slices.DeleteFunc(shelves, func(sh *shelf) bool {
		sh.opened.Do(func() { sh.err = sh.open() })
		return sh.err != nil
	})
}

// removeIdle removes the idle trees that match, the oldest first.
func (s *Store) removeIdle(matches func(*tree) bool) {
	for {
		s.mu.Lock()
		i := slices.IndexFunc(s.idle, matches)
		if i < 0 {
			s.mu.Unlock()
			return
		}
		t := s.idle[i]
		s.idle = slices.Delete(s.idle, i, i+1)
		s.mu.Unlock()
		t.remove()
	}
}
