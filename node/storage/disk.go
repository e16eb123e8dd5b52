package storage

import (
	"context"
	"fmt"
	"log/slog"
	"os"
	"sync/atomic"
	"syscall"
	"time"

	"pytasks/fsm"
	"pytasks/node/config"
	"pytasks/node/internal/loops"
)

const (
	// The free space is measured again when it is used and older than diskFreshFor, or else after
	// checkDiskEvery. Each heartbeat of a node with the log uses it.
	diskFreshFor, checkDiskEvery = 500 * time.Millisecond, 5 * time.Second
	// enoughPercent is how much space must be free, in percent of the minimum, before a full disk
	// counts as recovered. With a single threshold, the state would flip with every log entry.
	enoughPercent = 110
	// emergencyFraction is the part of the minimum below which only the space counts that is free now.
	emergencyFraction = 4
	// stopFraction is the part of the minimum below which a node does not start, because it would
	// soon fail in the middle of a write.
	stopFraction = 16
)

// Disk owns the free space on the disk of the data directory: all stores call Reserve before they
// write. Below the minimum, the cluster accepts no new tasks. The rest is for results, requeued tasks,
// snapshots and membership changes. Space that finished work is about to give back counts as free.
type Disk struct {
	// Reclaimable returns how many bytes finished work can give back. nil means none. NewBlobs sets it.
	Reclaimable func() int64

	dir     string
	minimum int64 // bytes
	free    func(dir string) (int64, error)
	log     *slog.Logger
	stores  []func(spare int64) // see Register

	last    atomic.Int64 // free bytes at the last check
	budget  atomic.Int64 // see Budget
	low     atomic.Bool
	checked atomic.Pointer[time.Time] // when the last check began
	stale   chan struct{}             // capacity 1: wakes Run
	wanted  atomic.Int64              // bytes for which writes wait
	short   chan struct{}             // capacity 1: a write has begun to wait
	stopped chan struct{}             // closed when Run returns
}

// OpenDisk creates the directory and checks the free space on its disk, in bytes. It returns an
// error if there is too little to start a node. free measures the space; nil asks the file system.
func OpenDisk(dir string, minimum int64, free func(dir string) (int64, error), log *slog.Logger) (*Disk, error) {
	if free == nil {
		free = FreeSpace
	}
	d := &Disk{
		dir: dir, minimum: minimum, free: free, log: log.With("component", "disk"),
		stale: make(chan struct{}, 1), short: make(chan struct{}, 1), stopped: make(chan struct{}),
	}
	if err := os.MkdirAll(dir, 0o700); err != nil {
		return nil, fmt.Errorf("create data directory: %w", err)
	}
	d.last.Store(minimum) // if the free space is unknown, accept tasks
	d.check()
	if free := d.Free(); free < minimum/stopFraction {
		return nil, fmt.Errorf("only %s free in %s: the node needs at least %s to start, "+
			"and %s to accept tasks (--min-free-disk)",
			config.RoundSize(free), dir, config.RoundSize(minimum/stopFraction), config.RoundSize(minimum))
	}
	return d, nil
}

// Free returns the free space at the last check, in bytes.
func (d *Disk) Free() int64 {
	d.refresh()
	return d.last.Load()
}

// measure is Free for a caller that is about to write, and so may wait for the disk.
func (d *Disk) measure() int64 {
	if free, err := d.free(d.dir); err == nil {
		return free
	}
	return d.Free()
}

// Budget returns how many bytes above the minimum would be free without finished work, at the last check.
func (d *Disk) Budget() int64 {
	d.refresh()
	return d.budget.Load()
}

// Spare returns how many bytes above the minimum are free now. It may be negative.
func (d *Disk) Spare() int64 { return d.measure() - d.minimum }

// FreeSpace measures the free space on the disk of any directory, in bytes.
func (d *Disk) FreeSpace(dir string) (int64, error) { return d.free(dir) }

// Minimum returns the free space below which the disk is nearly full, in bytes.
func (d *Disk) Minimum() int64 { return d.minimum }

// Low reports whether the disk is nearly full.
func (d *Disk) Low() bool {
	d.refresh()
	return d.low.Load()
}

// refresh asks Run for a check if the last one is old. It does not wait, because the disk may hang.
func (d *Disk) refresh() {
	if at := d.checked.Load(); at != nil && time.Since(*at) > diskFreshFor {
		loops.Notify(d.stale)
	}
}

// Run checks the free space until ctx ends.
func (d *Disk) Run(ctx context.Context) error {
	tick := time.NewTicker(checkDiskEvery)
	defer tick.Stop()
	defer close(d.stopped)
	for {
		select {
		case <-tick.C:
		case <-d.stale:
			tick.Reset(checkDiskEvery)
		case <-ctx.Done():
			return nil
		}
		d.check()
	}
}

// check measures the free space. If that fails, nothing changes.
func (d *Disk) check() {
	d.checked.Store(new(time.Now()))
	free, err := d.free(d.dir)
	if err != nil {
		d.log.Warn("free disk space is unknown", "dir", d.dir, "err", err)
		return
	}
	d.last.Store(free)
	usable := free
	if d.Reclaimable != nil {
		usable += d.Reclaimable()
	}
	d.budget.Store(usable - d.minimum)
	if free < d.minimum/emergencyFraction {
		usable = free
	}
	switch low := d.low.Load(); {
	case !low && usable < d.minimum:
		d.low.Store(true)
		d.log.Warn("disk space is low: the cluster accepts no new tasks while this node votes",
			"dir", d.dir, "free", config.RoundSize(free), "min_free_disk", config.RoundSize(d.minimum))
	case low && usable >= d.minimum/100*enoughPercent:
		d.low.Store(false)
		d.log.Info("enough disk space again", "dir", d.dir, "free", config.RoundSize(free))
	}
}

// Ready reports whether the node has enough disk space to serve requests, and what to do if space
// is short. A node below the minimum stays ready: it answers everything except new tasks, and those
// the other nodes refuse too. It is not ready once the next write may fail.
func (d *Disk) Ready() (ok bool, detail string) {
	free := d.Free()
	ok = free >= d.minimum/stopFraction
	if !ok || d.Low() {
		detail = fmt.Sprintf("only %s free in %s: new tasks are refused until %s are free (--min-free-disk)",
			config.RoundSize(free), d.dir, config.RoundSize(d.minimum/100*enoughPercent))
	}
	return ok, detail
}

// FreeSpace returns how many bytes this user may still write to the disk of dir.
func FreeSpace(dir string) (int64, error) {
	var fs syscall.Statfs_t
	if err := syscall.Statfs(dir, &fs); err != nil {
		return 0, fmt.Errorf("check the disk of %s: %w", dir, err)
	}
	return int64(fs.Bavail) * int64(fs.Bsize), nil
}

// TotalSpace returns the size of the disk of dir in bytes, 0 if it is unknown.
func TotalSpace(dir string) int64 {
	var fs syscall.Statfs_t
	if err := syscall.Statfs(dir, &fs); err != nil {
		return 0
	}
	return int64(fs.Blocks) * int64(fs.Bsize)
}

// Finished work never stops new work. The space of its blobs counts as free, the leader deletes finished tasks to
// keep them within a part of Disk.Budget, and a write that finds no space waits until that has happened.

const (
	// spaceTimeout is how long a write that does not fit waits for finished work to make room.
	spaceTimeout = time.Minute
	// sweepTimeout is how long one that fits waits for the removal of freed blobs, if the disk is short of space.
	sweepTimeout  = 3 * time.Second
	trySpaceEvery = 50 * time.Millisecond
)

// Reclaimable estimates how many bytes of this node's blobs no unfinished work needs.
func (b *Blobs) Reclaimable() int64 {
	stored := b.store.Bytes()
	if b.cfg.FinishedBytes == nil {
		return 0
	}
	if b.isCache() {
		return stored
	}
	return min(stored, b.freedBytes.Load()+b.cfg.FinishedBytes())
}

// isCache reports whether the voters keep the blobs, so that this node only has copies.
func (b *Blobs) isCache() bool { return len(b.cfg.Cluster.Voters()) > 0 && !b.isVoter() }

// Budget returns how many bytes finished work may take on this node's disk, including what it has. It is 0 if
// deleting all of that would not make enough room. isTight means that the node has to make room now.
func (b *Blobs) Budget() (bytes int64, isTight bool) {
	disk := b.cfg.Disk
	if wanted := disk.wanted.Load(); wanted > 0 {
		return max(1, disk.Budget()-wanted), true
	}
	return max(0, disk.Budget()), disk.Free() < disk.Minimum()
}

// CheckSpace is Disk.Reserve for results and copies. It leaves half of the minimum free for the log and the state,
// because a node cannot run without them.
func (b *Blobs) CheckSpace(size int64) error {
	return b.cfg.Disk.Reserve(context.Background(), size, b.cfg.Disk.Minimum()/2)
}

// CheckSpare is Disk.ReserveSpare.
func (b *Blobs) CheckSpare(size int64) error { return b.cfg.Disk.ReserveSpare(size) }

// awaitSweep holds back the results of this node while freed blobs crowd the disk. Workers write without asking, so
// those must not fill it to the brim. Copies and reads do not wait, because a caller may be late for its result.
func (b *Blobs) awaitSweep() {
	b.cfg.Disk.poll(context.Background(), sweepTimeout, func() bool {
		return b.freedBytes.Load() == 0 || !b.isLittered(b.cfg.Disk.measure())
	})
}

// Register adds a store that can give space back. giveBack removes what the node can fetch or make again, until Spare
// is at least so many bytes. It must leave what an unfinished task or an unfetched run needs. Register all stores
// before the first write, beginning with the one whose content is the cheapest to get again.
func (d *Disk) Register(giveBack func(spare int64)) { d.stores = append(d.stores, giveBack) }

// Reserve makes room for size bytes, so that keepFree bytes stay free, or returns fsm.ErrDiskFull. It asks the
// registered stores first. If finished work is still in the way, it waits for up to a minute. The room is not set
// aside, so a large write calls it for each part.
func (d *Disk) Reserve(ctx context.Context, size, keepFree int64) error {
	lacking := size + keepFree - d.measure()
	for i := 0; i < len(d.stores) && lacking > 0; i++ {
		d.stores[i](size + keepFree - d.minimum)
		lacking = size + keepFree - d.measure()
	}
	if lacking <= 0 {
		return nil
	}
	if d.Reclaimable == nil || lacking > d.Reclaimable() {
		return fsm.ErrDiskFull
	}
	d.wanted.Add(max(1, size))
	defer d.wanted.Add(-max(1, size))
	loops.Notify(d.short)
	if !d.poll(ctx, spaceTimeout, func() bool { return d.measure() >= size+keepFree }) {
		return fsm.ErrDiskFull
	}
	return nil
}

// ReserveSpare is Reserve for what a user sends. That leaves all of the minimum free, because below it, the cluster
// would refuse everybody's tasks.
func (d *Disk) ReserveSpare(size int64) error {
	return d.Reserve(context.Background(), size, d.minimum)
}

// poll waits until done returns true. It returns false if the time is up, ctx ends, or the node stops.
func (d *Disk) poll(ctx context.Context, timeout time.Duration, done func() bool) bool {
	for waited := time.Duration(0); !done(); waited += trySpaceEvery {
		if waited >= timeout {
			return false
		}
		select {
		case <-time.After(trySpaceEvery):
		case <-ctx.Done():
			return false
		case <-d.stopped:
			return false
		}
	}
	return true
}

// isCrowded reports whether unfinished work would have over half of the space for blobs with size more bytes.
func (b *Blobs) isCrowded(size int64) bool {
	needed := b.store.Bytes() - b.Reclaimable()
	return needed > 0 && needed+size > b.cfg.Disk.Budget()-size
}
