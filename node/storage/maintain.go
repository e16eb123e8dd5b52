package storage

import (
	"context"
	"errors"
	"maps"
	"sync"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"pytasks/cluster/blob"
	"pytasks/fsm"
)

const (
	checkBlobsEvery = time.Minute
	// unusedChecks is how many checks in a row must find a blob unused before it is removed. A new
	// blob is unused until the log refers to it, which happens soon or never.
	unusedChecks = 10
	// checkVoterEvery is how often a node checks whether it has become a voter. It has fetched nearly
	// all blobs before it gets a vote.
	checkVoterEvery = 5 * time.Second
	retryFetch      = 5 * time.Second
	// maxTransfers is how many blobs FetchAll fetches at the same time.
	maxTransfers = 8
)

// Observe makes Run fetch the blobs that new log entries refer to, and remove those that they free. It does not
// block.
func (b *Blobs) Observe(c fsm.Changes) {
	for _, ch := range c.Tasks {
		t := ch.New
		if ch.Old == nil {
			b.addMissing(t.ArgsBlob, t.Files)
		}
		b.addMissing(t.ResultBlob, t.ResultFiles)
		if ch.Old.GetSaved().GetNumber() != t.Saved.GetNumber() {
			b.addMissing(t.Saved.GetValueBlob(), t.Saved.GetFiles())
		}
		if len(t.Files) > 0 && t.Status.Final() {
			b.used.add(t)
		}
	}
	if len(c.Freed) > 0 || c.Packs {
		b.observeFreed(c.Freed)
	}
	if c.Reset {
		notify(b.reset)
	}
}

// addMissing makes Run fetch a blob, which may be nil, and the content of files, if they are not on
// this node.
func (b *Blobs) addMissing(ref *fsm.Blob, files []*fsm.File) {
	if ref == nil && len(files) == 0 {
		return
	}
	b.mu.Lock()
	defer b.mu.Unlock()
	if ref != nil {
		b.missing[blob.Digest(ref.Digest)] = ref.Size // the state accepts no digests of another length
	}
	for _, f := range files {
		b.missing[blob.Digest(f.Blob.Digest)] = f.Blob.Size
	}
	notify(b.wake)
}

// Run fetches the blobs that a voter needs and removes those that nothing uses, until ctx ends.
func (b *Blobs) Run(ctx context.Context) error {
	check, checkVoter := time.NewTicker(checkBlobsEvery), time.NewTicker(checkVoterEvery)
	retry := time.NewTimer(checkBlobsEvery)
	defer check.Stop()
	defer checkVoter.Stop()
	defer retry.Stop()
	var sweeper sync.WaitGroup // a slow fetch must not keep the disk full
	defer sweeper.Wait()
	defer close(b.stopped)
	sweeper.Go(func() { b.runSweeps(ctx) })
	b.RemoveUnused(ctx)
	voter := false
	for {
		select {
		case <-b.wake:
			if !b.fetchMissing(ctx) {
				retry.Reset(retryFetch)
			}
		case <-retry.C:
			b.findMissing()
		case <-b.reset:
			b.findMissing()
		case <-checkVoter.C:
			before := voter
			if voter = b.isVoter(); voter && !before {
				b.findMissing()
			}
		case <-check.C:
			b.used.expire()
			b.RemoveUnused(ctx)
		case <-ctx.Done():
			return nil
		}
	}
}

// fetchMissing fetches missing blobs one after the other if this node votes. It reports whether all
// of them are here now.
func (b *Blobs) fetchMissing(ctx context.Context) (all bool) {
	b.mu.Lock()
	missing := b.missing
	b.missing = map[blob.Digest]int64{}
	b.mu.Unlock()
	if !b.isVoter() {
		return true // if it becomes a voter, Run looks for missing blobs
	}
	var last error
	failed := 0
	for d, size := range missing {
		if b.store.Has(d) || ctx.Err() != nil {
			continue
		}
		if err := b.Fetch(ctx, d, size); err != nil {
			failed, last = failed+1, err
		}
	}
	if failed > 0 {
		b.log.Warn("blobs not fetched, will retry", "blobs", failed, "in", retryFetch, "err", last)
	}
	return failed == 0
}

// findMissing makes Run fetch the blobs that the state refers to and that are not on this node. It returns
// the sizes of the blobs that the state refers to, and of those on this node. Both are nil if they are
// unknown.
func (b *Blobs) findMissing() (referenced, stored map[blob.Digest]int64) {
	referenced, err := b.referenced()
	if err == nil {
		stored, err = b.store.List()
	}
	if err != nil {
		b.log.Warn("blobs not checked", "err", err)
		return nil, nil
	}
	missing := map[blob.Digest]int64{}
	for d, size := range referenced {
		if _, ok := stored[d]; !ok {
			missing[d] = size
		}
	}
	if len(missing) > 0 {
		b.mu.Lock()
		maps.Copy(b.missing, missing)
		b.mu.Unlock()
		notify(b.wake)
	}
	return referenced, stored
}

// FetchAll fetches every blob that the state refers to and that this node lacks, even if the node does not
// vote. It leaves out blobs that no running node has. If ctx ends, running transfers continue, so the next
// call takes less time.
func (b *Blobs) FetchAll(ctx context.Context) error {
	if err := b.cfg.Cluster.CatchUp(ctx); err != nil {
		return err
	}
	referenced, stored := b.findMissing()
	if stored == nil {
		return errors.New("cannot find out which blobs this node lacks")
	}
	missing := 0
	results := make(chan error, len(referenced))
	for d, size := range referenced {
		if _, ok := stored[d]; ok {
			continue
		}
		select {
		case b.transfers <- struct{}{}:
		case <-ctx.Done():
			return context.Cause(ctx)
		}
		missing++
		go func() { // ends at the latest when Fetch times out
			defer func() { <-b.transfers }()
			err := b.Fetch(context.WithoutCancel(ctx), d, size)
			if errors.Is(err, blob.ErrMissing) {
				b.log.Warn("no running node has this blob", "blob", d, "bytes", size)
				err = nil
			}
			results <- err
		}()
	}
	for range missing {
		select {
		case err := <-results:
			if err != nil {
				return err
			}
		case <-ctx.Done():
			return context.Cause(ctx)
		}
	}
	return nil
}

// archives returns the sizes of the archives of all packs.
func (b *Blobs) archives() map[blob.Digest]int64 {
	blobs := map[blob.Digest]int64{}
	for _, p := range b.cfg.State.Packs() {
		for _, r := range p.Releases {
			if d, err := Digest(r.Digest); err == nil { // packs in the program have no archive
				blobs[d] = r.Size
			}
		}
	}
	return blobs
}

// referenced returns the sizes of the blobs that the state refers to.
func (b *Blobs) referenced() (map[blob.Digest]int64, error) {
	blobs := b.archives()
	err := b.cfg.State.EachBlob(func(digest []byte, size int64) { blobs[blob.Digest(digest)] = size })
	return blobs, err
}

// RemoveUnused removes the blobs that the last unusedChecks calls found unused. Run calls it every
// minute. Log entries that this node has not applied yet may refer to a blob that looks unused, so
// it catches up and checks again before it removes anything.
func (b *Blobs) RemoveUnused(ctx context.Context) {
	referenced, stored := b.findMissing()
	if stored == nil {
		return
	}
	b.count.Store(int64(len(stored)))
	unused := b.store.FindUnused(stored, b.inUse(referenced), unusedChecks)
	if len(unused) == 0 {
		return
	}
	ctx, cancel := context.WithTimeout(ctx, copyTimeout)
	defer cancel()
	err := b.cfg.Cluster.CatchUp(ctx)
	if err == nil {
		referenced, err = b.referenced()
	}
	if err != nil {
		b.log.Debug("no blobs removed", "unused", len(unused), "err", err)
		return
	}
	inUse, removed := b.inUse(referenced), 0
	for _, d := range unused {
		if inUse(d) {
			continue
		}
		gone, err := b.store.RemoveUnused(d)
		if err != nil {
			b.log.Warn("blob not removed", "blob", d, "err", err)
		}
		if gone {
			removed++
		}
	}
	b.log.Debug("unused blobs removed", "blobs", removed)
}

// inUse returns a function that reports whether the state refers to a blob, or Pin keeps it.
func (b *Blobs) inUse(referenced map[blob.Digest]int64) func(blob.Digest) bool {
	return func(d blob.Digest) bool {
		_, ok := referenced[d]
		return ok || b.isPinned(d)
	}
}

// Bytes returns the size of the blobs on this node's disk.
func (b *Blobs) Bytes() int64 { return b.store.Bytes() }

// Metrics returns the metrics of the blobs.
func (b *Blobs) Metrics() []prometheus.Collector {
	gauge := func(name, help string, value func() int64) prometheus.Collector {
		opts := prometheus.GaugeOpts{Name: name, Help: help}
		return prometheus.NewGaugeFunc(opts, func() float64 { return float64(value()) })
	}
	return []prometheus.Collector{
		b.failures,
		gauge("pytasks_blobs", "Blobs on this node's disk, counted once a minute.", b.count.Load),
		gauge("pytasks_blob_bytes", "Size of the blobs on this node's disk.", b.Bytes),
	}
}

// notify wakes the loop that receives from c, a channel of capacity 1.
func notify(c chan struct{}) {
	select {
	case c <- struct{}{}:
	default:
	}
}
