package events

import (
	"context"
	"fmt"
	"strings"
	"sync"

	"pytasks/fsm"
	"pytasks/httpapi/event"
	"pytasks/node/internal/loops"
)

// A follower reads old events itself. When it has caught up, it attaches: from then on, Run reads each event
// once, and queues it for the followers whose filter matches. The others sleep, so an event costs the same
// however many streams wait for other events.

// maxQueued is how many events may wait for a follower. A slower one is detached, and reads them itself.
const maxQueued = 1024

// follower is a reader with a filter.
type follower struct {
	feed     *Feed
	filter   event.Filter
	filterID string        // the same for equal filters
	news     chan struct{} // capacity 1; events were queued, or the follower was detached

	// The other fields are guarded by followers.mu while the follower is attached.

	attached  bool
	after     fsm.EventID // it has returned all matching events up to this one
	queued    []*event.Item
	deletions uint64 // Feed.deletions before the first of queued was read
}

// topic is a field of events with a value. The zero topic has all events.
type topic struct{ field, value string }

// topicOf returns the smallest topic that has all events of a filter.
func topicOf(f *event.Filter) topic {
	switch {
	case f.Workflow != "":
		return topic{"workflow", f.Workflow}
	case f.Tag != "":
		return topic{"tag", f.Tag}
	case f.Owner != "":
		return topic{"owner", f.Owner}
	case f.Type != "" && !strings.Contains(f.Type, "*"):
		return topic{"type", f.Type}
	}
	return topic{}
}

// audience has the attached followers with equal filters.
type audience struct {
	filter  event.Filter
	members map[*follower]bool
}

// followers has the attached followers.
type followers struct {
	mu      sync.Mutex
	byTopic map[topic]map[string]*audience // guarded by mu; then by filterID
	reached fsm.EventID                    // guarded by mu; the events up to this one were queued
}

// Follow returns the events after a position that match a filter; see httpapi.EventFollower.
func (f *Feed) Follow(after fsm.EventID, filter event.Filter) (next event.Source, stop func()) {
	r := &follower{
		feed: f, filter: filter, filterID: fmt.Sprintf("%q", filter), news: make(chan struct{}, 1), after: after,
	}
	f.readers.Add(1)
	stopWaking := context.AfterFunc(f.cfg.Accepting, func() { loops.Notify(r.news) })
	return r.next, sync.OnceFunc(func() {
		stopWaking()
		f.readers.Add(-1)
		f.followers.mu.Lock()
		defer f.followers.mu.Unlock()
		f.followers.detach(r)
	})
}

func (r *follower) next(ctx context.Context) (events []*event.Item, reached fsm.EventID, err error) {
	if r.feed.isCutOff() {
		return nil, fsm.EventID{}, fsm.ErrNoLeader
	}
	for {
		events, reached, attached := r.take()
		if !attached {
			events, reached, err = r.catchUp()
		}
		if err != nil || len(events) > 0 || ctx.Err() != nil {
			return events, reached, err
		}
		if attached {
			loops.Wait(ctx, r.news)
		}
	}
}

// take returns the queued events of an attached follower.
func (r *follower) take() (events []*event.Item, reached fsm.EventID, attached bool) {
	all := &r.feed.followers
	all.mu.Lock()
	defer all.mu.Unlock()
	mayHaveDeleted := len(r.queued) > 0 && r.deletions != r.feed.deletions.Load()
	if mayHaveDeleted || r.feed.cfg.Accepting.Err() != nil {
		all.detach(r)
	}
	if r.attached {
		events, r.queued, r.after = r.queued, nil, later(r.after, all.reached)
	}
	return events, r.after, r.attached
}

// catchUp reads the next events for a detached follower. If there are none, it tries to attach the follower.
func (r *follower) catchUp() (matching []*event.Item, reached fsm.EventID, err error) {
	f := r.feed
	before, _ := f.followers.position()
	end := f.End()
	events, reached, err := f.read(r.after)
	r.after = reached
	switch {
	case err != nil || len(events) > 0:
		return event.Matching(events, &r.filter), reached, err
	case f.cfg.Accepting.Err() != nil:
		return nil, reached, fsm.ErrNoLeader
	}
	if f.followers.attach(r, before, end) && f.End() != end {
		loops.Notify(f.applied) // Run may have found no followers for the newest entry
	}
	return nil, reached, nil
}

func (all *followers) position() (reached fsm.EventID, hasFollowers bool) {
	all.mu.Lock()
	defer all.mu.Unlock()
	return all.reached, len(all.byTopic) > 0
}

// attach adds a follower that has read all events up to end. before is the position from before it read them.
// If that has changed, the follower may have missed events, and attach returns false.
func (all *followers) attach(r *follower, before, end fsm.EventID) bool {
	all.mu.Lock()
	defer all.mu.Unlock()
	if all.reached != before {
		return false
	}
	if len(all.byTopic) == 0 {
		all.byTopic, all.reached = map[topic]map[string]*audience{}, end
	}
	t := topicOf(&r.filter)
	if all.byTopic[t] == nil {
		all.byTopic[t] = map[string]*audience{}
	}
	if all.byTopic[t][r.filterID] == nil {
		all.byTopic[t][r.filterID] = &audience{r.filter, map[*follower]bool{}}
	}
	all.byTopic[t][r.filterID].members[r], r.attached = true, true
	return true
}

// detach makes a follower read events itself, from the first one that it has not returned. mu is held.
func (all *followers) detach(r *follower) {
	if !r.attached {
		return
	}
	if r.after = later(r.after, all.reached); len(r.queued) > 0 {
		r.after = justBefore(r.queued[0].Position)
	}
	r.attached, r.queued = false, nil
	loops.Notify(r.news)
	t := topicOf(&r.filter)
	members := all.byTopic[t][r.filterID].members
	if delete(members, r); len(members) == 0 {
		delete(all.byTopic[t], r.filterID)
	}
	if len(all.byTopic[t]) == 0 {
		delete(all.byTopic, t)
	}
}

// detachAll lets each follower find out for itself whether it can continue.
func (all *followers) detachAll() {
	all.mu.Lock()
	defer all.mu.Unlock()
	for _, audiences := range all.byTopic {
		for _, a := range audiences {
			for r := range a.members {
				all.detach(r)
			}
		}
	}
}

// dispatch queues the events that were applied so far for the attached followers.
func (f *Feed) dispatch() {
	for end := f.End(); ; {
		from, hasFollowers := f.followers.position()
		if !hasFollowers {
			return
		}
		deletions := f.deletions.Load()
		events, reached, err := f.read(from)
		if err != nil {
			f.followers.detachAll()
			return
		}
		if f.followers.queue(events, from, reached, deletions) && (len(events) == 0 || reached.Compare(end) >= 0) {
			return
		}
	}
}

// queue gives the followers the events between two positions. It returns false if they are no longer at from.
func (all *followers) queue(events []*event.Item, from, reached fsm.EventID, deletions uint64) bool {
	all.mu.Lock()
	defer all.mu.Unlock()
	if all.reached != from {
		return false
	}
	var topics []topic
	for _, e := range events {
		topics = append(topics[:0], topic{}, topic{"workflow", e.Workflow}, topic{"owner", e.Owner}, topic{"type", e.Type})
		for _, tag := range e.Tags {
			topics = append(topics, topic{"tag", tag})
		}
		for _, t := range topics {
			for _, a := range all.byTopic[t] {
				if a.filter.Matches(e) {
					all.queueFor(a, e, deletions)
				}
			}
		}
	}
	all.reached = reached
	return true
}

// queueFor queues an event for an audience. mu is held.
func (all *followers) queueFor(a *audience, e *event.Item, deletions uint64) {
	for r := range a.members {
		switch n := len(r.queued); {
		case e.Position.Compare(r.after) <= 0: // it has read the event itself
		case n == 0:
			r.queued, r.deletions = append(r.queued, e), deletions
			loops.Notify(r.news)
		case n == maxQueued:
			all.detach(r)
		case r.queued[n-1] != e: // a task may have the same tag twice
			r.queued = append(r.queued, e)
		}
	}
}

func later(a, b fsm.EventID) fsm.EventID {
	if a.Compare(b) < 0 {
		return b
	}
	return a
}
