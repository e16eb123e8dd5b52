package fsm

import "strings"

// maxPackChanges limits the packs whose last change a node remembers.
const maxPackChanges = 10_000

// packChanges says when packs were last changed, also those that were removed. It is neither stored nor replicated,
// and knows only the log entries that were applied since it was created.
type packChanges struct {
	last map[string]uint64 // log index, by name
}

func newPackChanges() *packChanges { return &packChanges{last: map[string]uint64{}} }

// notePackChange records that the current log entry has written the record of a pack.
func (a *applier) notePackChange(name string) {
	if len(a.index.packChanges.last) >= maxPackChanges {
		a.index.packChanges = newPackChanges()
	}
	a.index.packChanges.last[strings.Clone(name)] = a.changes.Index
}

// WatchPacks returns a function that reports whether a pack may have changed since this call. Changes count even if
// they were undone, or chose the release that was current anyway. If the node cannot know, as after a snapshot
// has replaced its state, the function returns true.
func (s *State) WatchPacks() (changed func(name string) bool) {
	s.mu.RLock()
	defer s.mu.RUnlock()
	changes, since := s.index.packChanges, s.applied
	return func(name string) bool {
		s.mu.RLock()
		defer s.mu.RUnlock()
		return s.index.packChanges != changes || changes.last[name] > since
	}
}
