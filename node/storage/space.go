package storage

import (
	"context"
	"time"

	"pytasks/fsm"
)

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
	if wanted := b.wanted.Load(); wanted > 0 {
		return max(1, disk.Budget()-wanted), true
	}
	return max(0, disk.Budget()), disk.Free() < disk.Minimum()
}

// CheckSpace returns fsm.ErrDiskFull if there is no space for another size bytes. It reserves half of the minimum
// free space for the log and the state, because a node cannot run without them. If finished work is in the way, it
// waits for up to a minute.
func (b *Blobs) CheckSpace(size int64) error {
	return b.awaitSpace(context.Background(), size, b.cfg.Disk.Minimum()/2)
}

// awaitSweep holds back the results of this node while freed blobs crowd the disk. Workers write without asking, so
// those must not fill it to the brim. Copies and reads do not wait, because a caller may be late for its result.
func (b *Blobs) awaitSweep() {
	b.poll(context.Background(), sweepTimeout, func() bool {
		return b.freedBytes.Load() == 0 || !b.isLittered(b.cfg.Disk.measure())
	})
}

// awaitSpace waits until size bytes fit on the disk and leave reserve bytes free.
func (b *Blobs) awaitSpace(ctx context.Context, size, reserve int64) error {
	disk := b.cfg.Disk
	lacking := size + reserve - disk.measure()
	if lacking <= 0 {
		return nil
	}
	if lacking > b.Reclaimable() {
		return fsm.ErrDiskFull
	}
	b.wanted.Add(max(1, size))
	defer b.wanted.Add(-max(1, size))
	notify(b.sweep)
	if !b.poll(ctx, spaceTimeout, func() bool { return disk.measure() >= size+reserve }) {
		return fsm.ErrDiskFull
	}
	return nil
}

// poll waits until done returns true. It returns false if the time is up, ctx ends, or the node stops.
func (b *Blobs) poll(ctx context.Context, timeout time.Duration, done func() bool) bool {
	for waited := time.Duration(0); !done(); waited += trySpaceEvery {
		if waited >= timeout {
			return false
		}
		select {
		case <-time.After(trySpaceEvery):
		case <-ctx.Done():
			return false
		case <-b.stopped:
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
