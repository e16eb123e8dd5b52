package storage

import (
	"context"
	"maps"
	"time"

	"pytasks/cluster/blob"
	"pytasks/fsm"
)

// This file removes the blobs that the state has let go of. RemoveUnused is too slow for them, because it must also
// wait for blobs that the log has yet to refer to.

const (
	sweepEvery = 500 * time.Millisecond
	// graceSweeps is for how many sweeps nothing may have used a freed blob before it is removed: a task with the same
	// content may be on its way into the log. If its command takes longer, the voters fetch the blob again from the
	// node that sent it. hurriedSweeps replaces it if space is short.
	graceSweeps, hurriedSweeps = 40, 2
	// forgetSweeps is how long a freed blob is remembered if this node lacks it. A copy may be on its way.
	forgetSweeps = 120
	// sweptChecks is what a sweep passes to Store.Age. Any use of the blob resets that, and it takes RemoveUnused
	// minutes to count as far.
	sweptChecks = unusedChecks / 2
)

// freedBlob is a blob that has lost a reference.
type freedBlob struct {
	size   int64 // on this disk
	sweeps int   // since it was freed or used
}

// observeFreed hands blobs to the next sweep.
func (b *Blobs) observeFreed(refs []*fsm.Blob) {
	b.mu.Lock()
	defer b.mu.Unlock()
	for _, ref := range refs {
		b.setFreed(blob.Digest(ref.Digest), freedBlob{size: ref.Size})
	}
	notify(b.sweep)
}

// setFreed adds or replaces a freed blob. mu is held.
func (b *Blobs) setFreed(d blob.Digest, f freedBlob) {
	b.freedBytes.Add(f.size - b.freed[d].size)
	b.freed[d] = f
}

// isLittered reports whether freed blobs take more space than is free above the minimum.
func (b *Blobs) isLittered(free int64) bool {
	return b.freedBytes.Load() > max(0, free-b.cfg.Disk.Minimum())
}

// runSweeps removes freed blobs until ctx ends. It sleeps while there are none.
func (b *Blobs) runSweeps(ctx context.Context) {
	b.lastArchives = b.archives()
	for {
		select {
		case <-b.sweep:
		case <-ctx.Done():
			return
		}
		began := time.Now()
		if b.sweepOnce(ctx) {
			notify(b.sweep)
		}
		select {
		case <-time.After(min(max(sweepEvery, 4*time.Since(began)), 4*sweepEvery)):
		case <-ctx.Done():
			return
		}
	}
}

// sweepOnce removes the freed blobs whose grace has ended. more says that others are left.
func (b *Blobs) sweepOnce(ctx context.Context) (more bool) {
	isWanted := b.wanted.Load() > 0
	dropped, archives := b.lastArchives, b.archives()
	b.lastArchives = archives
	maps.DeleteFunc(dropped, func(d blob.Digest, _ int64) bool { _, stays := archives[d]; return stays })
	if isWanted && b.isCache() {
		dropped, _ = b.store.List() // RemoveUnused reports the error
	}
	b.mu.Lock()
	for d, size := range dropped {
		if _, ok := b.freed[d]; !ok {
			b.setFreed(d, freedBlob{size: size})
		}
	}
	freed := maps.Clone(b.freed)
	b.mu.Unlock()

	// Looking up the references reads them all, so without a hurry, it happens only every few seconds.
	grace, every := graceSweeps, graceSweeps/2
	if isWanted || b.isLittered(b.cfg.Disk.measure()) {
		grace, every = hurriedSweeps, 1
	}
	b.sweeps++
	var due []blob.Digest
	for d, f := range freed {
		size, isHere, wasUsed := b.store.SizeOf(d), b.store.Has(d), false
		if isHere {
			wasUsed = b.store.UnusedFor(d) < sweptChecks
			b.store.Age(d, sweptChecks)
		}
		b.mu.Lock()
		if wasUsed || b.freed[d] != f {
			f.sweeps = 0
		}
		f.size, f.sweeps = size, f.sweeps+1
		if b.setFreed(d, f); !isHere && f.sweeps > forgetSweeps {
			delete(b.freed, d)
		}
		b.mu.Unlock()
		if isHere && f.sweeps > grace && b.sweeps%every == 0 && !b.isPinned(d) {
			due = append(due, d)
		}
	}
	if len(due) > 0 {
		b.removeFreed(ctx, due, isWanted)
	}
	return len(freed) > 0 || isWanted
}

// removeFreed removes the blobs that nothing needs, and forgets those that the state still refers to. With
// dropCopies, a node that does not vote also removes those.
func (b *Blobs) removeFreed(ctx context.Context, due []blob.Digest, dropCopies bool) {
	ctx, cancel := context.WithTimeout(ctx, copyTimeout)
	defer cancel()
	err := b.cfg.Cluster.CatchUp(ctx)
	needed := b.archives()
	if err == nil && !(dropCopies && b.isCache()) {
		needed, err = b.referenced()
	}
	if err != nil {
		b.log.Debug("no blobs removed", "freed", len(due), "err", err)
		return
	}
	for _, d := range due {
		_, done := needed[d]
		if !done && !b.isPinned(d) {
			if done, err = b.store.RemoveUnused(d); err != nil {
				b.log.Warn("blob not removed", "blob", d, "err", err)
			}
		}
		b.mu.Lock()
		if f := b.freed[d]; f.sweeps > 0 && done {
			b.freedBytes.Add(-f.size)
			delete(b.freed, d)
		}
		b.mu.Unlock()
	}
}
