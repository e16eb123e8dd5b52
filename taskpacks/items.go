package taskpacks

import (
	"bytes"
	"context"
	"encoding/json"
	"slices"
	"sync"

	"pytasks/taskpacks/rawjson"
)

// maxItemsPart limits what one call of Items.Read returns, in bytes.
const maxItemsPart = 256 << 10

// Items has the values that a running task has yielded so far. At the end, they become its result, a
// list. It is safe for concurrent use.
type Items struct {
	mu      sync.Mutex
	lines   []byte        // JSON, a line for each item
	freed   int64         // size of the items before lines, which End has freed, in bytes
	escapes bool          // lines has tags, but Add and List have plain JSON
	ended   bool          // the code has returned
	changed chan struct{} // closed at the next change; nil if nobody waits for it
}

// ItemsFrom returns where the func that runs with ctx adds its items.
func ItemsFrom(ctx context.Context) *Items {
	if c, ok := CallFrom(ctx); ok && c.Items != nil {
		return c.Items
	}
	return &Items{}
}

// Escape is for code that yields plain JSON in a task with tags: Read then returns items that no reader mistakes
// for tags. Call it before Add.
func (i *Items) Escape() {
	i.mu.Lock()
	defer i.mu.Unlock()
	i.escapes = true
}

// Add appends an item, a valid JSON value. It returns the size of all items, in bytes.
func (i *Items) Add(item json.RawMessage) int64 {
	i.mu.Lock()
	defer i.mu.Unlock()
	if i.escapes {
		item = rawjson.Escape(item)
	}
	if bytes.IndexByte(item, '\n') < 0 {
		i.lines = append(i.lines, item...)
	} else {
		line := bytes.NewBuffer(i.lines)
		_ = json.Compact(line, item) // cannot fail for valid JSON
		i.lines = line.Bytes()
	}
	i.lines = append(i.lines, '\n')
	i.wakeReaders()
	return int64(len(i.lines))
}

// restore adds the list of items in a checkpoint. It leaves out as many as this attempt has yielded before it read
// the checkpoint, because the earlier attempt began with the same.
func (i *Items) restore(list json.RawMessage) {
	i.mu.Lock()
	skip := bytes.Count(i.lines, []byte("\n"))
	i.mu.Unlock()
	for item := range rawjson.Elements(list) {
		if skip--; skip < 0 {
			i.Add(item)
		}
	}
}

// List returns all items as a JSON array.
func (i *Items) List() json.RawMessage {
	i.mu.Lock()
	defer i.mu.Unlock()
	if len(i.lines) == 0 {
		return json.RawMessage("[]")
	}
	list := append(make([]byte, 0, 1+len(i.lines)), '[')
	for line := range bytes.Lines(i.lines) { // JSON has no line breaks inside strings
		list = append(append(list, line[:len(line)-1]...), ',')
	}
	list[len(list)-1] = ']'
	if i.escapes {
		return rawjson.Plain(list)
	}
	return list
}

// End says that there will be no more items. It frees them, except for the last keep bytes. If the task
// has succeeded, readers find the items in its result, so keep can be 0.
func (i *Items) End(keep int) {
	i.mu.Lock()
	defer i.mu.Unlock()
	free := max(0, len(i.lines)-keep)
	i.lines, i.freed, i.ended = bytes.Clone(i.lines[free:]), i.freed+int64(free), true
	i.wakeReaders()
}

// Empty reports whether there are no items, or End has freed them.
func (i *Items) Empty() bool {
	i.mu.Lock()
	defer i.mu.Unlock()
	return len(i.lines) == 0
}

// wakeReaders is called with mu held.
func (i *Items) wakeReaders() {
	if i.changed != nil {
		close(i.changed)
		i.changed = nil
	}
}

// Read returns a part of the items as JSON lines. It starts at the position at, and next is the
// position after the part. ended means that there will be no more. The part may end within a line. If
// there is nothing to return yet, Read waits for it, at most until ctx ends.
func (i *Items) Read(ctx context.Context, at int64) (part []byte, next int64, ended bool) {
	for {
		i.mu.Lock()
		total := i.freed + int64(len(i.lines))
		part = nil
		if at >= i.freed && at < total {
			left := i.lines[at-i.freed:]
			part = slices.Clone(left[:min(maxItemsPart, len(left))])
		}
		ended = i.ended && (at < i.freed || at+int64(len(part)) >= total)
		if i.changed == nil {
			i.changed = make(chan struct{})
		}
		changed := i.changed
		i.mu.Unlock()
		if len(part) > 0 || ended || ctx.Err() != nil {
			return part, at + int64(len(part)), ended
		}
		select {
		case <-changed:
		case <-ctx.Done():
		}
	}
}
