package fsm

import (
	"slices"
	"strings"

	"github.com/google/btree"
)

// All users share the limits of the cluster, and one user may take all of a limit that nobody else needs.
// This file has what keeps that user from taking it away from the others.

// Share returns how much a user may have of a limit that is reached. users counts this user and all others
// who have some of it. Shares come on top of the limit, so that one user can fill it without blocking
// anybody. Apply uses Share, so changing it needs a higher cluster level.
func Share(limit int64, users int) int64 { return max(1, limit/int64(2*max(1, users))) }

// fairLevel returns the highest level at which all amounts together fit into a limit, if each is cut down
// to that level. It sorts amounts.
func fairLevel(amounts []int64, limit uint64) int64 {
	slices.Sort(amounts)
	for i, amount := range amounts {
		if level := limit / uint64(len(amounts)-i); uint64(amount) > level {
			return int64(level)
		}
		limit -= uint64(amount)
	}
	return never
}

// never is a level that no amount exceeds, or a time that never comes.
const never = 1<<63 - 1

// fairLimits decides whose records a purge deletes to get within some limits: those of the users who are
// above the fairLevel of a limit that is exceeded. O is what one user has. The amounts may only fall while
// it is in use.
type fairLimits[O any] struct {
	owners map[string]*O
	limits []fairLimit[O]
}

type fairLimit[O any] struct {
	total  *int64
	max    uint64
	level  int64
	amount func(*O) int64
}

// add adds a limit for the sum at total, of which each user has an amount.
func (f *fairLimits[O]) add(total *int64, limit uint64, amount func(*O) int64) {
	if uint64(*total) <= limit {
		return
	}
	amounts := make([]int64, 0, len(f.owners))
	for _, o := range f.owners {
		amounts = append(amounts, amount(o))
	}
	f.limits = append(f.limits, fairLimit[O]{total, limit, fairLevel(amounts, limit), amount})
}

// exceeded reports whether any limit is still exceeded.
func (f *fairLimits[O]) exceeded() bool {
	return slices.ContainsFunc(f.limits, func(l fairLimit[O]) bool { return uint64(*l.total) > l.max })
}

// isOver reports whether a user still has too much.
func (f *fairLimits[O]) isOver(owner string) bool {
	o := f.owners[owner]
	return o != nil && slices.ContainsFunc(f.limits, func(l fairLimit[O]) bool {
		return uint64(*l.total) > l.max && l.amount(o) > l.level
	})
}

// over returns the users who have too much.
func (f *fairLimits[O]) over() map[string]*O {
	over := map[string]*O{}
	for name, o := range f.owners {
		if f.isOver(name) {
			over[name] = o
		}
	}
	return over
}

// Portion is what one user has of something that all users share.
type Portion struct {
	Own, Total Usage
	Users      int // who have some of it, and this user in any case
}

// ownerWorkflows are the unfinished workflows of one user.
type ownerWorkflows struct {
	keys  *btree.BTreeG[Key]
	bytes int64 // see Workflow.listBytes
}

// countWorkflow adds an unfinished workflow if by is 1, and removes it if by is -1. w may be nil.
func (c *contents) countWorkflow(w *Workflow, by int64) {
	if w == nil {
		return
	}
	o := c.workflowsOf[w.Owner]
	if o == nil {
		o = &ownerWorkflows{keys: btree.NewG(8, func(a, b Key) bool { return a.Compare(b) < 0 })}
		c.workflowsOf[strings.Clone(w.Owner)] = o
	}
	size := by * w.listBytes()
	c.workflowBytes += size
	o.bytes += size
	if by > 0 {
		o.keys.ReplaceOrInsert(Key(w.Key))
	} else if o.keys.Delete(Key(w.Key)); o.keys.Len() == 0 {
		delete(c.workflowsOf, w.Owner)
	}
}

// Queued returns a user's portion of the unfinished tasks, without their files.
func (s *State) Queued(owner string) Portion {
	s.mu.RLock()
	defer s.mu.RUnlock()
	owners, bytes := s.index.ready.Totals()
	p := Portion{Total: Usage{Count: int64(len(s.index.tasks)), Bytes: bytes + s.workflowBytes}, Users: owners}
	if p.Own.Count, p.Own.Bytes = s.index.ready.Owned(owner); p.Own.Count == 0 {
		p.Users++
	}
	if o := s.workflowsOf[owner]; o != nil {
		p.Own.Bytes += o.bytes
	}
	return p
}

// Pinned returns a user's portion of the finished tasks that unfinished workflows and tasks keep, and the key
// of the user's newest unfinished workflow, which is zero if there is none.
func (s *State) Pinned(owner string) (p Portion, newest Key) {
	s.mu.RLock()
	defer s.mu.RUnlock()
	p = Portion{Total: s.finished.total.pinned.usage(), Users: len(s.workflowsOf) + 1}
	if o := s.finished.owners[owner]; o != nil {
		p.Own = o.pinned.usage()
	}
	if o := s.workflowsOf[owner]; o != nil {
		newest, _ = o.keys.Max()
		p.Users--
	}
	return p, newest
}

// Queues returns a user's portions of the queues. ready counts the queues with tasks that may start now, all
// counts every queue whose tasks need more than their pack and one CPU. Own has the queues that no other user
// has tasks in. Queues looks at every line.
func (s *State) Queues(owner string) (ready, all Portion) {
	s.mu.RLock()
	defer s.mu.RUnlock()
	readyShared, allShared := map[QueueKey]bool{}, map[QueueKey]bool{} // true if others have tasks in it
	mark := func(shared map[QueueKey]bool, line *Line) {
		shared[line.Queue] = shared[line.Queue] || line.Owner != owner
	}
	users := map[string]bool{owner: true}
	s.index.ready.EachLine(func(line *Line, isReady, isPlain bool) {
		if isReady {
			mark(readyShared, line)
		}
		if !isPlain {
			mark(allShared, line)
			users[line.Owner] = true
		}
	})
	portion := func(shared map[QueueKey]bool) Portion {
		p := Portion{Total: Usage{Count: int64(len(shared))}, Users: len(users)}
		for _, isShared := range shared {
			if !isShared {
				p.Own.Count++
			}
		}
		return p
	}
	return portion(readyShared), portion(allShared)
}
