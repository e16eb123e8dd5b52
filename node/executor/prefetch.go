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
	// parallelTransfers is how many inputs of one attempt are fetched at once.
	parallelTransfers = 8
)

// prefetch fetches the inputs of one attempt, or has done so.
type prefetch struct {
	attempt *attempt
	bytes   int64
	cancel  context.CancelFunc
}

// transfer copies something that an attempt needs to this node.
type transfer func(context.Context) error

// transfersFor returns the transfers for the large values of an attempt, as far as they are known, and their size.
// mu is held.
func (e *Executor) transfersFor(a *attempt) (transfers []transfer, bytes int64) {
	blobs := []*fsm.Blob{a.task.ArgsBlob, a.task.Saved.GetValueBlob()}
	for _, f := range slices.Concat(a.task.Files, a.task.Saved.GetFiles()) {
		blobs = append(blobs, f.Blob)
	}
	for _, in := range a.task.Graph.GetValues() {
		if in.Depth == 0 {
			blobs = append(blobs, in.Blobs()...)
		} else if e.cfg.Values != nil && e.cfg.Values.MayHold() { // other nodes keep a value only while it is in use
			transfers = append(transfers, e.transferOf(in))
			for _, b := range in.Blobs() {
				bytes += b.Size
			}
		}
	}
	for _, b := range blobs {
		if b != nil {
			transfers = append(transfers, func(ctx context.Context) error { return e.cfg.Files.Fetch(ctx, b) })
			bytes += b.Size
		}
	}
	return transfers, bytes
}

// transferOf returns the transfer of a held input.
func (e *Executor) transferOf(in *fsm.Input) transfer {
	return func(ctx context.Context) error {
		release, err := e.cfg.Values.Fetch(ctx, in)
		if err == nil {
			release()
		}
		return err
	}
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
		transfers, bytes := e.transfersFor(a)
		if len(transfers) > 0 && bytes <= maxPrefetchedBytes {
			if bytes > room || len(e.prefetches) == maxPrefetched || !e.canStart(a) {
				return
			}
			ctx, cancel := context.WithCancel(e.base)
			e.prefetches, room = append(e.prefetches, prefetch{a, bytes, cancel}), room-bytes
			e.wg.Go(func() { _ = runTransfers(ctx, transfers) }) // loadAndRun meets an error again, and handles it
		}
		a.prefetched = true
	}
}

// runTransfers runs several transfers at a time, until one fails.
func runTransfers(ctx context.Context, transfers []transfer) error {
	group, ctx := errgroup.WithContext(ctx)
	group.SetLimit(parallelTransfers)
	for _, run := range transfers {
		group.Go(func() error {
			if ctx.Err() != nil {
				return context.Cause(ctx)
			}
			return run(ctx)
		})
	}
	return group.Wait()
}
