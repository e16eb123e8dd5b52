package events

import (
	"context"
	"errors"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"pytasks/fsm"
	"pytasks/httpapi/event"
	"pytasks/node/internal/loops"
)

const (
	// blockEntries is how many log entries a block covers. In a busy cluster, each entry has hundreds of
	// events.
	blockEntries = 8
	// maxBlockBytes limits the encoded events in all blocks, in bytes.
	maxBlockBytes = 32 << 20
	// gatherTime is the shortest time between two wake-ups of the readers. A busy cluster applies hundreds of
	// log entries each second, and thousands of readers may wait for them.
	gatherTime = 20 * time.Millisecond
	// cutOffAfter is how long a node may be without a leader before it sends its readers to other nodes.
	// Electing a new leader takes less time.
	cutOffAfter = 20 * time.Second
)

// Config is what New needs.
type Config struct {
	State *fsm.State
	// HasLeader reports whether this node knows a leader.
	HasLeader func() bool
	// CatchUp waits until this node has applied everything that any node has confirmed.
	CatchUp func(ctx context.Context) error
	// Accepting ends when the node stops accepting requests.
	Accepting context.Context
}

// Feed has the events that this node has applied. It implements httpapi.Events, httpapi.TaskWatcher and
// httpapi.EventFollower.
type Feed struct {
	event.Records
	cfg        Config
	readers    atomic.Int32  // how many calls and followers wait for events
	applied    chan struct{} // capacity 1; receives a value when there may be new events
	leaderSeen atomic.Int64  // when Next last saw a leader, in ms since 1970
	watches    taskWatches
	followers  followers
	deletions  atomic.Uint64 // how often Observe has dropped the blocks

	mu      sync.Mutex
	changed chan struct{}     // guarded by mu; closed when there may be new events
	blocks  map[uint64]*block // guarded by mu; by number
	bytes   int               // guarded by mu; size of the events in all blocks
	uses    uint64            // guarded by mu; counts the calls of block, to find the least recently used one
}

// New returns a feed. The caller must pass all changes of the state to Observe, and run Run.
func New(cfg Config) *Feed {
	f := &Feed{
		Records: cfg.State, cfg: cfg,
		applied: make(chan struct{}, 1), changed: make(chan struct{}), blocks: map[uint64]*block{},
		watches: taskWatches{byKey: map[fsm.Key]map[chan struct{}]bool{}},
	}
	f.leaderSeen.Store(time.Now().UnixMilli())
	return f
}

// Observe wakes the readers after a log entry. It does not block.
func (f *Feed) Observe(c fsm.Changes) {
	f.watches.observe(c)
	if c.Deleted || c.Reset { // the blocks may have events of the deleted task, or lack those from a time without the log
		f.mu.Lock()
		f.blocks, f.bytes = map[uint64]*block{}, 0
		f.deletions.Add(1)
		f.mu.Unlock()
	}
	if f.readers.Load() == 0 || len(c.Tasks) == 0 && len(c.Workflows) == 0 && !c.Reset {
		return
	}
	loops.Notify(f.applied)
}

// Run wakes the readers when there are new events, until ctx ends.
func (f *Feed) Run(ctx context.Context) error {
	for loops.Wait(ctx, f.applied) {
		f.mu.Lock()
		close(f.changed)
		f.changed = make(chan struct{})
		f.mu.Unlock()
		pause := time.After(gatherTime)
		f.dispatch()
		if !loops.Wait(ctx, pause) {
			return nil
		}
	}
	return nil
}

// Next returns the events after a position; see httpapi.Events.
func (f *Feed) Next(ctx context.Context, after fsm.EventID) (events []*event.Item, reached fsm.EventID, err error) {
	if f.isCutOff() {
		return nil, after, fsm.ErrNoLeader
	}
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	defer context.AfterFunc(f.cfg.Accepting, cancel)()
	events, reached, err = f.await(ctx, after)
	if err == nil && len(events) == 0 && f.cfg.Accepting.Err() != nil {
		err = fsm.ErrNoLeader
	}
	return events, reached, err
}

// await waits for the events after a position. Webhooks call it instead of Next, because they still get events
// while the node shuts down.
func (f *Feed) await(ctx context.Context, after fsm.EventID) ([]*event.Item, fsm.EventID, error) {
	f.readers.Add(1) // before reading: without readers, Observe wakes nobody
	defer f.readers.Add(-1)
	for {
		f.mu.Lock()
		changed := f.changed
		f.mu.Unlock()
		events, reached, err := f.read(after)
		if err != nil || len(events) > 0 {
			return events, reached, err
		}
		if after = reached; ctx.Err() != nil {
			return nil, after, nil
		}
		loops.Wait(ctx, changed)
	}
}

// isCutOff reports whether this node has had no leader for cutOffAfter. It only looks for a leader when it is
// called, which is often enough, because readers call Next every few seconds.
func (f *Feed) isCutOff() bool {
	now := time.Now().UnixMilli()
	if f.cfg.HasLeader() {
		f.leaderSeen.Store(now)
	}
	return now-f.leaderSeen.Load() > cutOffAfter.Milliseconds()
}

// Check returns an error if a reader cannot continue after a position; see httpapi.Events.
func (f *Feed) Check(ctx context.Context, after fsm.EventID) error {
	state := f.cfg.State
	if state.Level() < fsm.Level2 {
		return fsm.ErrUpgradeNeeded
	}
	if _, err := state.Events(after, 0); err != nil {
		return err
	}
	// The reader may come from a node that is ahead of this one, so let this node catch up. If the position is
	// still in the future, it is from before the cluster was restored from a snapshot.
	if after.Index > state.Applied()+1 && f.cfg.CatchUp(ctx) == nil && after.Index > state.Applied()+1 {
		return fsm.ErrEventsGone
	}
	return nil
}

// Since returns the position before the first event at a time or later.
func (f *Feed) Since(at time.Time) (fsm.EventID, error) {
	return f.cfg.State.EventsSince(at.UnixMilli())
}

// End returns the position after all events.
func (f *Feed) End() fsm.EventID { return f.cfg.State.EventsEnd() }

// taskWatches are the readers that follow one task each. A change wakes only the readers of its task, so
// their cost does not depend on how busy the cluster is.
type taskWatches struct {
	mu    sync.Mutex
	byKey map[fsm.Key]map[chan struct{}]bool // guarded by mu; each channel has capacity 1
}

// observe wakes the readers of the tasks that have changed. It does not block.
func (w *taskWatches) observe(c fsm.Changes) {
	w.mu.Lock()
	defer w.mu.Unlock()
	if len(w.byKey) == 0 {
		return
	}
	for _, change := range c.Tasks {
		wakeAll(w.byKey[fsm.Key(change.New.Key)])
	}
	if c.Reset {
		for _, readers := range w.byKey {
			wakeAll(readers)
		}
	}
}

func wakeAll(readers map[chan struct{}]bool) {
	for reader := range readers {
		loops.Notify(reader)
	}
}

func (w *taskWatches) add(task fsm.Key) (changed chan struct{}, remove func()) {
	changed = make(chan struct{}, 1)
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.byKey[task] == nil {
		w.byKey[task] = map[chan struct{}]bool{}
	}
	w.byKey[task][changed] = true
	return changed, func() {
		w.mu.Lock()
		defer w.mu.Unlock()
		if delete(w.byKey[task], changed); len(w.byKey[task]) == 0 {
			delete(w.byKey, task)
		}
	}
}

// WatchTask follows the changes of one task; see httpapi.TaskWatcher.
func (f *Feed) WatchTask(task fsm.Key) (wait func(context.Context) (changed bool, err error), stop func()) {
	changed, stop := f.watches.add(task)
	if t, err := f.TaskByKey(task); t != nil || err != nil { // it may have changed before the watch began
		loops.Notify(changed)
	}
	return func(ctx context.Context) (bool, error) {
		if f.isCutOff() {
			return false, fsm.ErrNoLeader
		}
		select {
		case <-changed:
			return true, nil
		case <-ctx.Done():
			return false, nil
		case <-f.cfg.Accepting.Done():
			return false, fsm.ErrNoLeader
		}
	}, stop
}

// block caches the encoded events of a few consecutive log entries. All readers share the blocks. If each
// reader encoded the events again, readers that are behind would fall further and further behind.
type block struct {
	end uint64 // the first log entry after the block

	mu       sync.Mutex
	from, to fsm.EventID   // guarded by mu; events has those after from, up to and including to
	events   []*event.Item // guarded by mu; without the events of deleted tasks
	complete bool          // guarded by mu; the block will get no more events

	bytes   int    // guarded by Feed.mu
	lastUse uint64 // guarded by Feed.mu
}

// read returns the next events after a position, or none if nothing has happened since. The next call should
// continue at reached.
func (f *Feed) read(after fsm.EventID) (events []*event.Item, reached fsm.EventID, err error) {
	for {
		b := f.block(after.Index / blockEntries)
		events, complete, err := b.after(f, after)
		if err != nil {
			return nil, after, err
		}
		if len(events) > 0 {
			return events, events[len(events)-1].Position, nil
		}
		if !complete {
			return nil, after, nil
		}
		next, err := f.cfg.State.NextEvents(b.end)
		if err != nil {
			return nil, after, err
		}
		after = fsm.EventID{Index: next}
	}
}

// block returns the block with this number. It creates the block if it is not in the cache.
func (f *Feed) block(number uint64) *block {
	f.mu.Lock()
	defer f.mu.Unlock()
	b := f.blocks[number]
	if b == nil {
		start := fsm.EventID{Index: number * blockEntries}
		b = &block{end: start.Index + blockEntries, from: start, to: start}
		f.blocks[number] = b
	}
	f.uses++
	b.lastUse = f.uses
	return b
}

// countBytes counts the bytes that were added to a block. If the cache is too large, it drops the least
// recently used blocks.
func (f *Feed) countBytes(b *block, bytes int) {
	f.mu.Lock()
	defer f.mu.Unlock()
	if f.blocks[b.end/blockEntries-1] != b {
		return // the cache has dropped this block in the meantime
	}
	b.bytes += bytes
	f.bytes += bytes
	for f.bytes > maxBlockBytes && len(f.blocks) > 1 {
		var oldest uint64
		for number, other := range f.blocks {
			if o := f.blocks[oldest]; o == nil || other.lastUse < o.lastUse {
				oldest = number
			}
		}
		f.bytes -= f.blocks[oldest].bytes
		delete(f.blocks, oldest)
	}
}

// after returns the events of the block after a position. If complete is true, the block will get no more.
func (b *block) after(f *Feed, after fsm.EventID) (events []*event.Item, complete bool, err error) {
	b.mu.Lock()
	defer b.mu.Unlock()
	if !b.complete {
		if err := b.load(f); err != nil {
			return nil, false, err
		}
	}
	if after.Compare(b.from) < 0 {
		return nil, false, fsm.ErrEventsGone
	}
	first, found := slices.BinarySearchFunc(b.events, after, func(e *event.Item, id fsm.EventID) int {
		return e.Position.Compare(id)
	})
	if found {
		first++
	}
	return b.events[first:len(b.events):len(b.events)], b.complete, nil
}

// load adds the events that were applied since the last call. The caller must hold mu.
func (b *block) load(f *Feed) error {
	for {
		err := b.add(f)
		if !errors.Is(err, fsm.ErrEventsGone) {
			return err
		}
		first := f.cfg.State.EventsGone() // start again at the oldest events that are left
		b.events, b.from, b.to = nil, first, first
	}
}

// add is load, but returns fsm.ErrEventsGone if some of the new events were purged.
func (b *block) add(f *Feed) error {
	state := f.cfg.State
	complete := state.Applied()+1 >= b.end // check this before reading: new entries may arrive in between
	added, err := state.Events(b.to, b.end)
	if err != nil {
		return err
	}
	bytes := 0
	for _, e := range added {
		item, err := event.New(e, f.Records)
		if item == nil && err == nil { // a user has deleted the task, or a purge did a moment ago
			_, err = state.Events(b.to, 0)
		}
		if err != nil {
			return err
		}
		if item != nil {
			b.events = append(b.events, item)
			bytes += len(item.JSON)
		}
		b.to = e.ID
	}
	b.complete = complete
	f.countBytes(b, bytes)
	return nil
}
