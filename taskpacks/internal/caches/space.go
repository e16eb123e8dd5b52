package caches

import (
	"cmp"
	"context"
	"crypto/rand"
	"errors"
	"io/fs"
	"maps"
	"os"
	"path"
	"path/filepath"
	"slices"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"pytasks/taskpacks"
)

const (
	// sweepEvery is the shortest time between two looks at the caches. It grows if they have many files.
	sweepEvery = 5 * time.Second
	// endTimeout is how long a sweep waits for idle workers to end.
	endTimeout = 5 * time.Second
	// keepUnused is how long an entry stays without use. The caches of removed users and packs end that way.
	keepUnused = 90 * 24 * time.Hour
	// readSlack is how much later than its access time a file may have been read, with the usual mount option relatime.
	readSlack = 24 * time.Hour
)

// shelves are the folders of a cache whose entries are removed one by one. All others go as a whole.
var shelves = []string{".", "huggingface", "huggingface/hub", "torch", "torch/hub", "torch/hub/checkpoints", "whisper"}

// entry is a model, or the folder of some program.
type entry struct {
	cache *cache
	path  string
	size  int64 // on the disk, in bytes
	used  time.Time
}

// Run keeps the caches within their limit, and within the free space, until ctx ends.
func (c *Caches) Run(ctx context.Context) error {
	for {
		began := time.Now()
		wake, tick := c.wake, (<-chan time.Time)(nil) // without any cache, the node sleeps
		if c.sweep(0) {
			wake, tick = nil, time.After(max(sweepEvery, 50*time.Since(began)))
		}
		select {
		case <-wake:
		case <-tick:
		case <-ctx.Done():
			return nil
		}
	}
}

// MakeRoom removes entries until the disk has some bytes to spare, or only those of running tasks are left. c may be
// nil.
func (c *Caches) MakeRoom(bytes int64) {
	if c != nil {
		c.sweep(bytes)
	}
}

// sweep reports whether there are any caches.
func (c *Caches) sweep(spare int64) bool {
	c.sweeping.Lock()
	defer c.sweeping.Unlock()
	c.emptyTrash()
	c.mu.Lock()
	caches := slices.Collect(maps.Values(c.all))
	c.mu.Unlock()
	var all []entry
	for _, one := range caches {
		c.measure(one)
		var size int64
		for _, e := range one.entries {
			size += e.size
		}
		for _, e := range one.entries {
			isDue := size > c.cfg.Limit || time.Since(e.used) > keepUnused
			if isDue && c.remove(e, size-c.cfg.Limit > c.cfg.Limit) {
				size -= e.size
			} else {
				all = append(all, e)
			}
		}
	}
	slices.SortFunc(all, byUse)
	for _, isUrgent := range []bool{false, true} {
		for i := 0; i < len(all) && c.cfg.Spare() < spare; i++ {
			// A write that does not fit can fail. Only a disk that stops the cluster is worth the files of a running task.
			c.remove(all[i], isUrgent && c.cfg.Spare() < 0)
		}
	}
	return len(caches) > 0
}

func byUse(a, b entry) int { return a.used.Compare(b.used) }

// measure sets the entries of a cache, if they may have changed.
func (c *Caches) measure(one *cache) {
	c.mu.Lock()
	isKnown, named := one.isKnown, maps.Clone(one.named)
	one.isKnown = len(one.holds) == 0
	c.mu.Unlock()
	if isKnown {
		return
	}
	root, err := one.open()
	if err != nil {
		c.log.Warn("could not measure a cache", "err", err)
		return
	}
	defer root.Close()
	var entries []entry
	_ = c.host.Walk(root, ".", func(name string, info fs.FileInfo) error { // what it cannot list, it cannot remove either
		if info.IsDir() && slices.Contains(shelves, name) {
			return nil
		}
		e := entry{cache: one, path: name, used: named[name]}
		add := func(_ string, info fs.FileInfo) error {
			if at := c.host.LastUse(info); at.After(e.used) {
				e.used = at
			}
			e.size += info.Sys().(*syscall.Stat_t).Blocks * 512
			return nil
		}
		if _ = add(name, info); info.IsDir() {
			if err := c.host.Walk(root, name, add); err != nil && !errors.Is(err, fs.ErrNotExist) {
				e.size, e.used = c.cfg.Limit+1, time.Time{} // it may hide any size
			}
		}
		entries = append(entries, e)
		return fs.SkipDir
	})
	slices.SortFunc(entries, byUse)
	one.entries = entries
}

// remove reports whether it has removed an entry. Unless that is urgent, it leaves what a process may be using. It
// always leaves the models that came with a running process.
func (c *Caches) remove(e entry, isUrgent bool) bool {
	mayBeUsed := func() bool { return !isUrgent && time.Since(e.used) < readSlack }
	isInTheWay := func(h *Hold) bool {
		return h != nil && h.cache == e.cache &&
			(mayBeUsed() || slices.ContainsFunc(h.models, func(m taskpacks.Model) bool { return m.Path == e.path }))
	}
	c.endIdle(isInTheWay)
	defer c.emptyTrash()
	c.mu.Lock()
	defer c.mu.Unlock()
	if slices.ContainsFunc(slices.Collect(maps.Keys(e.cache.holds)), isInTheWay) {
		return false
	}
	// The entry goes in one step, so that nobody ever finds half a model. That is quick enough to hold mu.
	root, err := e.cache.open()
	if err != nil {
		return false
	}
	defer root.Close()
	if info, err := root.Lstat(e.path); err == nil && info.IsDir() && os.Geteuid() != 0 {
		_ = cmp.Or(root.Chmod(path.Dir(e.path), 0o700), root.Chmod(e.path, 0o700)) // moving a folder writes to it
	}
	parent, err := root.OpenFile(path.Dir(e.path), os.O_RDONLY|unix.O_DIRECTORY, 0)
	if err != nil {
		return false
	}
	defer parent.Close()
	delete(e.cache.named, e.path)
	e.cache.isKnown = false
	trash := filepath.Join(c.cfg.Dir, trashDir, rand.Text())
	return unix.Renameat(int(parent.Fd()), path.Base(e.path), unix.AT_FDCWD, trash) == nil
}

// endIdle ends the idle workers that match. It may return earlier, because a worker's folder can need space before
// the worker ends, and would then wait for this sweep.
func (c *Caches) endIdle(match func(*Hold) bool) {
	ctx, ended := context.WithTimeout(context.Background(), endTimeout)
	go func() { // ends with the workers
		defer ended()
		c.host.EndIdle(match)
	}()
	<-ctx.Done()
}

func (c *Caches) emptyTrash() {
	trash := filepath.Join(c.cfg.Dir, trashDir)
	entries, _ := os.ReadDir(trash) // the next sweep tries again
	for _, e := range entries {
		c.host.Remove(filepath.Join(trash, e.Name()))
	}
}
