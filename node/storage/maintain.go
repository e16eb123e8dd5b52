package storage

import (
	"context"
	"maps"
	"sync"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"pytasks/cluster/blob"
	"pytasks/fsm"
	"pytasks/node/internal/loops"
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
	// maxTransfers is how many items fetchEach fetches at the same time.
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
		if t.Folder != nil {
			b.mayLack.Store(true)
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
		loops.Notify(b.reset)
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
		if !f.Blob.IsEphemeral() {
			b.missing[blob.Digest(f.Blob.Digest)] = f.Blob.Size
		}
	}
	loops.Notify(b.wake)
}

// Run fetches what a voter needs of all stores, and removes the blobs that nothing uses, until ctx ends.
func (b *Blobs) Run(ctx context.Context) error {
	check, checkVoter := time.Tick(checkBlobsEvery), time.Tick(checkVoterEvery)
	retry := time.NewTimer(checkBlobsEvery)
	defer retry.Stop()
	var beside sync.WaitGroup // a slow fetch must not keep the disk full, or hold up those of other stores
	defer beside.Wait()
	beside.Go(func() { b.runSweeps(ctx) })
	beside.Go(func() { b.runQuickSweeps(ctx) })
	beside.Go(func() { b.runRepairs(ctx) })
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
			loops.Notify(b.repair)
		case <-checkVoter:
			before := voter
			if voter = b.isVoter(); voter && !before {
				b.findMissing()
				loops.Notify(b.repair)
			}
		case <-check:
			if b.mayLack.Swap(false) { // listing folders reads many tasks
				loops.Notify(b.repair)
			}
			b.used.expire()
			b.RemoveUnused(ctx)
		case <-ctx.Done():
			return nil
		}
	}
}

// fetchMissing fetches missing blobs if this node votes. It reports whether all
// of them are here now.
func (b *Blobs) fetchMissing(ctx context.Context) (all bool) {
	b.mu.Lock()
	missing := b.missing
	b.missing = map[blob.Digest]int64{}
	b.mu.Unlock()
	if !b.isVoter() {
		return true // if it becomes a voter, Run looks for missing blobs
	}
	var items []fsm.Stored
	for d, size := range missing {
		if !b.store.Has(d) {
			items = append(items, fsm.Stored{Name: d, Size: size})
		}
	}
	lost, err := fetchEach(ctx, b, items)
	if all = err == nil && lost == nil; !all && ctx.Err() == nil {
		b.log.Warn("blobs not fetched, will retry", "on_no_node", len(lost), "in", retryFetch, "err", err)
	}
	return all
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
		if _, ok := stored[d]; !ok && !d.IsEphemeral() {
			missing[d] = size
		}
	}
	if len(missing) > 0 {
		b.mu.Lock()
		maps.Copy(b.missing, missing)
		b.mu.Unlock()
		loops.Notify(b.wake)
	}
	return referenced, stored
}

// archives returns the sizes of the archives of all packs, and of their parts.
func (b *Blobs) archives() map[blob.Digest]int64 {
	blobs := map[blob.Digest]int64{}
	for _, p := range b.cfg.State.Packs() {
		for _, r := range p.Releases {
			if d, err := Digest(r.Digest); err == nil { // packs in the program have no archive
				blobs[d] = r.Size
			}
			for _, part := range r.Parts {
				blobs[blob.Digest(part.Digest)] = part.Size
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

// inUse returns a function that reports whether the state refers to a blob, or Pin keeps it. A node that does
// not vote needs the parts of environments only until it has unpacked them, and other new nodes have fetched them.
func (b *Blobs) inUse(referenced map[blob.Digest]int64) func(blob.Digest) bool {
	spare := map[blob.Digest]bool{}
	if b.isCache() && time.Since(time.Unix(b.fetchedAll.Load(), 0)) > unusedChecks*checkBlobsEvery {
		for _, p := range b.cfg.State.Packs() {
			for _, r := range p.Releases {
				for _, part := range r.Parts {
					spare[blob.Digest(part.Digest)] = true
				}
			}
		}
	}
	return func(d blob.Digest) bool {
		_, ok := referenced[d]
		return ok && (!spare[d] || b.store.IsLinked(d)) || b.isPinned(d)
	}
}

// Bytes returns the size of the blobs on this node's disk.
func (b *Blobs) Bytes() int64 { return b.store.Bytes() }

// Work returns the counters of the store.
func (b *Blobs) Work() *blob.Work { return b.store.Work() }

// Metrics returns the metrics of the blobs.
func (b *Blobs) Metrics() []prometheus.Collector {
	gauge := func(name, help string, value func() int64) prometheus.Collector {
		opts := prometheus.GaugeOpts{Name: name, Help: help}
		return prometheus.NewGaugeFunc(opts, func() float64 { return float64(value()) })
	}
	return []prometheus.Collector{
		b.failures,
		prometheus.NewCounterFunc(prometheus.CounterOpts{
			Name: "pytasks_blob_sent_bytes_total", Help: "Bytes of blobs that other nodes have got from this one.",
		}, func() float64 { return float64(b.replicator.Sent()) }),
		gauge("pytasks_blobs", "Blobs on this node's disk, counted once a minute.", b.count.Load),
		gauge("pytasks_blob_bytes", "Size of the blobs on this node's disk.", b.Bytes),
	}
}

// This section removes the blobs that the state has let go of. RemoveUnused is too slow for them, because it must also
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
	// A quick sweep is for ephemeral blobs of at least minQuick bytes. It looks up all references, so the next one waits
	// quickPause times as long as it has taken.
	minQuick, quickPause = 4 << 20, 8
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
		d := blob.Digest(ref.Digest)
		if b.setFreed(d, freedBlob{size: ref.Size}); ref.Size >= minQuick && d.IsHeldBy(b.cfg.NodeID) {
			select {
			case b.quick <- d:
			default: // an ordinary sweep removes it
			}
		}
	}
	loops.Notify(b.sweep)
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
	for loops.WaitEither(ctx, b.sweep, b.cfg.Disk.short) {
		began := time.Now()
		if b.sweepOnce(ctx) {
			loops.Notify(b.sweep)
		}
		if !loops.Sleep(ctx, min(max(sweepEvery, 4*time.Since(began)), 4*sweepEvery)) {
			return
		}
	}
}

// runQuickSweeps removes this node's large ephemeral blobs as soon as they are freed, until ctx ends. The next results
// then get their memory, so a stream of them does not fill the page cache.
func (b *Blobs) runQuickSweeps(ctx context.Context) {
	for {
		var due []blob.Digest
		for len(due) == 0 || len(b.quick) > 0 {
			select {
			case d := <-b.quick:
				b.store.Age(d, sweptChecks)
				due = append(due, d)
			case <-ctx.Done():
				return
			}
		}
		began := time.Now()
		b.removeFreed(ctx, due, false)
		loops.Sleep(ctx, quickPause*time.Since(began))
	}
}

// sweepOnce removes the freed blobs whose grace has ended. more says that others are left.
func (b *Blobs) sweepOnce(ctx context.Context) (more bool) {
	isWanted := b.cfg.Disk.wanted.Load() > 0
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
		isDue := f.sweeps > grace && b.sweeps%every == 0 || d.IsEphemeral() && f.sweeps > hurriedSweeps // its name is unique
		if isHere && isDue && !b.isPinned(d) {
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
