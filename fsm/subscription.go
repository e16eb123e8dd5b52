package fsm

import (
	"context"
	"sync/atomic"
	"time"
)

const (
	// lazyDelay is how long news may wait for more if the node need not act on it: that its own result was
	// committed, or that the record of another node has changed.
	lazyDelay = 250 * time.Millisecond
	// refreshEvery is how often a node gets the cluster's time if nothing else happens.
	refreshEvery = time.Minute
)

// Subscription collects the changes that one node without the log needs.
type Subscription struct {
	state        *State
	id           string        // of the node
	urgent, lazy chan struct{} // capacity 1: there is news
	needed       atomic.Uint64 // see Needed

	// The other fields are guarded by the state's mu.

	node     *Node // its record when the subscription last looked; nil if there is none
	started  []*Task
	ended    []*Task
	sent     *recordSet // nil before the first update
	restores uint64     // State.restores at the last update
}

// recordSet is the records of an excerpt at one time. It never changes, so subscriptions share it.
type recordSet struct{ records map[recordKey]vtMessage }

// subscriptions has all subscriptions of a state. They are not replicated.
type subscriptions struct {
	byID     map[string]*Subscription
	current  *recordSet // nil if records have changed since
	envIndex uint64     // when the subscriptions last looked
	level    uint32     // the same
}

// Subscribe begins to collect the changes for a node. An earlier subscription of the node gets no more. The
// caller must call Close.
func (s *State) Subscribe(id string) *Subscription {
	sub := &Subscription{state: s, id: id, urgent: make(chan struct{}, 1), lazy: make(chan struct{}, 1)}
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.subscribed.byID == nil {
		s.subscribed.byID = map[string]*Subscription{}
	}
	s.subscribed.byID[id], s.subscribed.current = sub, nil
	sub.needed.Store(s.applied)
	sub.Hurry()
	return sub
}

// Close ends the subscription. It is safe to call twice.
func (sub *Subscription) Close() {
	s := sub.state
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.subscribed.byID[sub.id] == sub {
		delete(s.subscribed.byID, sub.id)
	}
	sub.Hurry()
}

// Hurry makes Next return now, even if nothing has changed.
func (sub *Subscription) Hurry() { signal(sub.urgent) }

// Needed returns the index of the last log entry that has given a task to the node, or taken one away. The
// node gets an update with at least that index without asking.
func (sub *Subscription) Needed() uint64 { return sub.needed.Load() }

func signal(c chan struct{}) {
	select {
	case c <- struct{}{}:
	default:
	}
}

// noteForSubscribers passes on what a log entry has changed. mu is held.
func (s *State) noteForSubscribers(c *Changes) {
	all := &s.subscribed
	if len(all.byID) == 0 {
		return
	}
	of := func(t *Task) *Subscription {
		if t.GetStatus() != Status_STARTED || t.NodeBoot == nil {
			return nil
		}
		return all.byID[s.nodes[t.NodeBoot.Node].GetId()]
	}
	for _, ch := range c.Tasks {
		from, to := of(ch.Old), of(ch.New)
		if from == to && (from == nil || ch.Old.Attempt == ch.New.Attempt) {
			continue
		}
		if from != nil {
			from.ended = append(from.ended, &Task{
				Key: ch.Old.Key, Attempt: ch.Old.Attempt, NodeBoot: ch.Old.NodeBoot, Status: Status_STARTED,
			})
			if signal(from.lazy); ch.New.Status != Status_SUCCESS { // otherwise its code has ended
				from.needed.Store(c.Index)
				from.Hurry()
			}
		}
		if to != nil {
			to.started = append(to.started, ch.New)
			to.needed.Store(c.Index)
			to.Hurry()
		}
	}
	urgent := c.Packs || c.Users || c.SigningKeys || c.SecretRotation ||
		all.envIndex != s.auth.envIndex || all.level != s.level.Load()
	if urgent || c.Nodes || c.Webhooks {
		all.current, all.envIndex, all.level = nil, s.auth.envIndex, s.level.Load()
	}
	if !urgent && !c.Nodes {
		return
	}
	for _, sub := range all.byID {
		if signal(sub.lazy); urgent || sub.node != s.nodes[s.nodeIndex.byID[sub.id]] {
			sub.Hurry()
		}
	}
}

// Next waits for changes and returns them. The first update is complete. After Close, Next returns ErrStale.
func (sub *Subscription) Next(ctx context.Context) (*Update, error) {
	due := time.NewTimer(refreshEvery)
	defer due.Stop()
	for lazy := sub.lazy; ; {
		select {
		case <-lazy:
			lazy = nil
			due.Reset(lazyDelay)
		case <-sub.urgent:
			return sub.take()
		case <-due.C:
			return sub.take()
		case <-ctx.Done():
			return nil, context.Cause(ctx)
		}
	}
}

// take returns what has changed since its last call.
func (sub *Subscription) take() (*Update, error) {
	s := sub.state
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.subscribed.byID[sub.id] != sub || sub.sent != nil && sub.restores != s.restores.Load() {
		return nil, ErrStale
	}
	for _, news := range []chan struct{}{sub.urgent, sub.lazy} {
		select {
		case <-news:
		default:
		}
	}
	u := &Update{
		Index: s.applied, NowMs: s.now, Complete: sub.sent == nil,
		level: s.level.Load(), clockOffset: s.clockOffset, envIndex: s.auth.envIndex,
	}
	sub.node, sub.restores = s.nodes[s.nodeIndex.byID[sub.id]], s.restores.Load()
	if s.subscribed.current == nil {
		s.subscribed.current = &recordSet{s.excerptRecords()}
	}
	u.records, sub.sent = s.subscribed.current.since(sub.sent), s.subscribed.current
	return u, sub.takeTasks(u)
}

// takeTasks fills in the tasks of an update. mu is held.
func (sub *Subscription) takeTasks(u *Update) error {
	s, started := sub.state, sub.started
	u.Ended, sub.started, sub.ended = sub.ended, nil, nil
	if !u.Complete {
		for _, t := range started {
			l := s.index.tasks[Key(t.Key)]
			if l != nil && l.status == Status_STARTED && l.attempt == t.Attempt && l.nodeBoot.Is(t.NodeBoot) {
				u.Started = append(u.Started, t)
			}
		}
		return nil
	}
	if u.Ended = nil; sub.node == nil {
		return nil
	}
	for _, l := range s.index.assignedTo(sub.node.Number) {
		t, err := s.task(l.Key)
		if err != nil {
			return err
		}
		u.Started = append(u.Started, t)
	}
	return nil
}

// since returns the records that differ from those in old, which may be nil. Records never change, so it
// compares their addresses.
func (set *recordSet) since(old *recordSet) map[recordKey]vtMessage {
	switch old {
	case nil:
		return set.records
	case set:
		return nil
	}
	changed := map[recordKey]vtMessage{}
	for key, r := range set.records {
		if old.records[key] != r {
			changed[key] = r
		}
	}
	for key := range old.records {
		if set.records[key] == nil {
			changed[key] = nil
		}
	}
	return changed
}
