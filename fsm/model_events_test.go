package fsm

import (
	"errors"
	"math"
	"slices"

	"google.golang.org/protobuf/encoding/protowire"
)

// addEvent adds an event.
func (m *model) addEvent(e Event) {
	if m.level < Level2 {
		return
	}
	e.ID, e.TimeMs = EventID{Index: m.index, Position: 1}, m.clock()
	if n := len(m.events); n > 0 && m.events[n-1].ID.Index == m.index { // all events of an entry have the same time
		e.ID.Position, e.TimeMs = m.events[n-1].ID.Position+1, m.events[n-1].TimeMs
	}
	m.events = append(m.events, e)
}

// eventsOf returns the events of a log entry.
func (m *model) eventsOf(index uint64) (events []Event) {
	for _, e := range m.events {
		if e.ID.Index == index {
			events = append(events, e)
		}
	}
	return events
}

// forgetEvents hides the events up to a log entry from readers, if that entry has any.
func (m *model) forgetEvents(index uint64) {
	if events := m.eventsOf(index); events != nil && index > m.eventsGone.Index {
		m.eventsGone = events[len(events)-1].ID
	}
}

// purgeEvents deletes hidden events, and hides and deletes the oldest of the others while they take too
// much space. Events of its own entry neither count nor are deleted.
func (m *model) purgeEvents(c *Purge) {
	for range c.Limit {
		if len(m.events) == 0 || m.events[0].ID.Index == m.index {
			return
		}
		oldest := m.events[0].ID.Index
		if oldest > m.eventsGone.Index {
			if c.MaxEventBytes == 0 || m.eventBytes() <= c.MaxEventBytes {
				return
			}
			m.forgetEvents(oldest)
		}
		m.events = slices.DeleteFunc(m.events, func(e Event) bool { return e.ID.Index == oldest })
	}
}

// eventBytes returns the size of the events before the current log entry.
func (m *model) eventBytes() (size uint64) {
	for _, e := range m.events {
		if e.ID.Index == m.index {
			break
		}
		if e.ID.Position == 1 {
			size += uint64(protowire.SizeVarint(uint64(e.TimeMs)))
		}
		size += 16 + uint64(protowire.SizeVarint(uint64(e.Attempt)*16))
	}
	return size
}

// events compares the events that readers get from the beginning, and from later positions.
func (c *comparison) events(s *State, want *model) {
	c.t.Helper()
	var kept []Event
	for _, e := range want.events {
		if e.ID.Compare(want.eventsGone) > 0 {
			kept = append(kept, e)
		}
	}
	after, rest := want.eventsGone, kept
	for {
		if got, err := s.Events(after, math.MaxUint64); err != nil || !slices.Equal(got, rest) {
			c.t.Fatalf("the events after %s are\n%v, %v\nwant\n%v", after, got, err, rest)
		}
		if len(rest) < 2 {
			break
		}
		after, rest = rest[len(rest)/2].ID, rest[len(rest)/2+1:]
	}
	if gone := want.eventsGone; gone.Position > 0 {
		if _, err := s.Events(EventID{Index: gone.Index, Position: gone.Position - 1}, math.MaxUint64); !errors.Is(err, ErrEventsGone) {
			c.t.Fatalf("the events after one before %s: %v, want %v", gone, err, ErrEventsGone)
		}
	}
}
