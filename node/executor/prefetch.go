package executor

import (
	"context"
	"slices"

	"golang.org/x/sync/errgroup"

	"pytasks/fsm"
)

// A node fetches the inputs of the next attempts while it runs earlier ones. They go to its disk, where loadAndRun
// finds them, or joins a transfer that is under way. So a prefetch that fails or is left out only costs time.

const (
	// maxPrefetched and maxPrefetchedBytes limit the attempts that have been prefetched and do not run yet, and
	// their inputs. A node may have to give these attempts back.
	maxPrefetched      = 32
	maxPrefetchedBytes = 128 << 20
	// transfersPerPrefetch is how many inputs of one attempt are fetched at once.
	transfersPerPrefetch = 4
)

// prefetch fetches the inputs of one attempt, or has done so.
type prefetch struct {
	attempt *attempt
	bytes   int64
	cancel  context.CancelFunc
}

// blobs returns the large values that an attempt needs, as far as its record names them.
func (a *attempt) blobs() (blobs []*fsm.Blob) {
	for _, b := range []*fsm.Blob{a.task.ArgsBlob, a.task.Saved.GetValueBlob()} {
		if b != nil {
			blobs = append(blobs, b)
		}
	}
	for _, f := range slices.Concat(a.task.Files, a.task.Saved.GetFiles()) {
		blobs = append(blobs, f.Blob)
	}
	return blobs
}

// prefetchInputs starts to fetch the inputs of the first waiting attempts, in their order, and stops that for
// attempts that have left this node. mu is held.
func (e *Executor) prefetchInputs() {
	room := int64(maxPrefetchedBytes)
	e.prefetches = slices.DeleteFunc(e.prefetches, func(p prefetch) bool {
		if a := p.attempt; a.dropped || a.state != attemptWaiting && a.state != attemptLoading {
			p.cancel()
			return true
		}
		room -= p.bytes
		return false
	})
	for _, a := range e.waiting[:min(len(e.waiting), maxPrefetched)] {
		if a.prefetched || a.dropped {
			continue
		}
		blobs, bytes := a.blobs(), int64(0)
		for _, b := range blobs {
			bytes += b.Size
		}
		if len(blobs) > 0 && bytes <= maxPrefetchedBytes {
			if bytes > room || len(e.prefetches) == maxPrefetched || !e.canStart(a) {
				return
			}
			ctx, cancel := context.WithCancel(e.base)
			e.prefetches, room = append(e.prefetches, prefetch{a, bytes, cancel}), room-bytes
			e.wg.Go(func() { e.fetchAll(ctx, blobs) })
		}
		a.prefetched = true
	}
}

// fetchAll copies blobs to this node. It gives up after an error, which loadAndRun will meet again and handle.
func (e *Executor) fetchAll(ctx context.Context, blobs []*fsm.Blob) {
	transfers, ctx := errgroup.WithContext(ctx)
	transfers.SetLimit(transfersPerPrefetch)
	for _, b := range blobs {
		if ctx.Err() == nil {
			transfers.Go(func() error { return e.cfg.Files.Fetch(ctx, b) })
		}
	}
	_ = transfers.Wait()
}
