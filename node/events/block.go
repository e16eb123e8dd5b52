package events

import (
	"errors"
	"slices"
	"sync"

	"pytasks/fsm"
	"pytasks/httpapi/event"
)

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
