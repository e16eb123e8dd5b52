package fsm

import (
	"slices"

	"github.com/google/btree"
	"google.golang.org/protobuf/proto"

	"pytasks/fsm/internal/ready"
	"pytasks/fsm/internal/record"
)

// This file has what packs do to tasks. The packs themselves are in internal/subject/packs.

// RemoveLimit is the number of tasks that one PackRemove fails, unless its sender sets another
// limit.
const RemoveLimit = 1000

// removeBytes limits the arguments and logs of the tasks that one PackRemove fails, in bytes. The last task may
// exceed it. Apply uses it, so it must be the same on all nodes.
const removeBytes = 8 << 20

// releaseTasks is packs.Tasks.
type releaseTasks struct {
	ready  *ready.Queue
	failed map[packRelease]int // finishedStats.failed
}

func (r releaseTasks) Unfinished(pack, release string) int {
	return r.ready.PackTasks(PackKey(pack, release))
}
func (r releaseTasks) Owners(pack string, releases []string) []string {
	keys := make([]string, len(releases))
	for i, release := range releases {
		keys[i] = PackKey(pack, release)
	}
	return r.ready.PackOwners(keys)
}
func (r releaseTasks) Failed(pack, release string) int { return r.failed[packRelease{pack, release}] }
func (r releaseTasks) Forget(pack, release string)     { r.ready.ForgetRelease(pack, release) }

// releaseInstalled reports whether the release that a new task needs is installed. A task without one uses a pack that
// is compiled into the nodes, and waits if no node has it.
func (a *applier) releaseInstalled(n *NewTask) bool {
	return n.Release == "" || a.packs.Admit(a.input(), a.command, PackOf(n.Type), n)
}

// packRemove removes releases. With Force, it fails up to c.Limit of their tasks.
func (a *applier) packRemove(c *PackRemove) (*Outcome, error) {
	limit, size := int(c.Limit), removeBytes
	return a.packs.Remove(a.input(), c, func(release, next string) (failed int, err error) {
		for _, l := range a.index.packTasks(PackKey(c.Name, release), limit) {
			if size <= 0 {
				break
			}
			size -= l.bytes
			if err := a.failRemoved(l.Key, next); err != nil {
				return failed, err
			}
			failed, limit = failed+1, limit-1
		}
		return failed, nil
	})
}

// failRemoved fails a task because its pack is being removed. A task with Latest that does not run moves to
// the release next instead, unless that is "".
func (a *applier) failRemoved(k Key, next string) error {
	old, err := a.task(k)
	if err != nil {
		return err
	}
	if old.Latest && old.Status != Status_STARTED && next != "" {
		t := record.CopyTask(old)
		a.moveTo(t, next)
		a.putTask(old, t)
		return nil
	}
	// All nodes must store the same text, so changing it needs a higher cluster level.
	const message = "the pack was removed: install it again and send the task again"
	a.end(old, Status_FAILURE, ReasonPackRemoved, &Failure{Type: "PackRemoved", Message: message})
	return nil
}

// packTasks returns at most limit unfinished tasks that need a PackKey. Their order depends only on
// their records: first pending tasks, then running ones, then those that wait for their due time.
func (x *index) packTasks(key string, limit int) []*unfinishedTask {
	out := make([]*unfinishedTask, 0, min(limit, x.ready.PackTasks(key)))
	take := func(l *unfinishedTask) bool {
		if len(out) == cap(out) {
			return false
		}
		if l.Line.Queue.Pack == key {
			out = append(out, l)
		}
		return true
	}
	for priority := MaxPriority; priority >= 0 && len(out) < cap(out); priority-- {
		for _, l := range x.ready.FirstOfPack(key, uint8(priority), cap(out)) {
			take(x.tasks[l.Key])
		}
	}
	var running []*unfinishedTask
	for _, g := range x.byNode {
		for l := g.first; l != nil; l = l.next {
			running = append(running, l)
		}
	}
	slices.SortFunc(running, compareOrder)
	for _, l := range running {
		take(l)
	}
	x.due.Ascend(take)
	return out
}

// PackTasks returns the number of unfinished tasks that need a PackKey.
func (s *State) PackTasks(key string) int {
	s.mu.RLock()
	defer s.mu.RUnlock()
	return s.index.ready.PackTasks(key)
}

// WatchPacks returns a function that reports whether a pack may have changed since this call. Changes count even if
// they were undone, or chose the release that was current anyway. If the node cannot know, as after a snapshot
// has replaced its state, the function returns true.
func (s *State) WatchPacks() (changed func(name string) bool) {
	s.mu.RLock()
	defer s.mu.RUnlock()
	watched, since := s.packs, s.applied
	before := s.excerpt.Load()
	return func(name string) bool {
		s.mu.RLock()
		defer s.mu.RUnlock()
		if now := s.excerpt.Load(); before != nil || now != nil {
			return before == nil || now == nil || !proto.Equal(before.packs.Pack(name), now.packs.Pack(name))
		}
		return s.packs != watched || watched.ChangedSince(name, since)
	}
}

// A task with Latest follows the current release of its pack. It still names one release at any time, so the
// queues, the scheduler and the nodes treat it like any other task. When another release becomes current, the
// next Ticks move the waiting tasks to it, and Assign refuses those that they have not reached yet. A running
// task moves when its attempt ends.

// newerRelease returns the release to which a task with Latest must move, "" if there is none. mu is held.
func (s *State) newerRelease(from packRelease) string {
	if to := s.packs.ReleaseToFollow(from.pack); from.release != "" && to != from.release {
		return to
	}
	return ""
}

// isBehind reports whether a task must move to another release before it can start.
func (a *applier) isBehind(t *Task) bool {
	return t.Latest && a.newerRelease(packRelease{PackOf(t.Type), t.Release}) != ""
}

// follow moves a waiting task with Latest to the current release. t must not be in the state yet.
func (a *applier) follow(t *Task) {
	if t.Latest && t.Status != Status_STARTED && !t.Status.Final() {
		a.moveTo(t, a.newerRelease(packRelease{PackOf(t.Type), t.Release}))
	}
}

// moveTo changes the release of a task, unless release is "".
func (a *applier) moveTo(t *Task, release string) {
	if release != "" {
		a.leaveCache(t) // its key is for the old code
		t.Release = a.index.ready.Intern(t.Type, release).Release
	}
}

// followerBefore puts pending tasks first, in the order in which they start.
func followerBefore(a, b *unfinishedTask) bool {
	switch isPending := a.status == Status_PENDING; {
	case isPending != (b.status == Status_PENDING):
		return isPending
	case a.Line.Priority != b.Line.Priority:
		return a.Line.Priority > b.Line.Priority
	}
	return a.Order < b.Order
}

func (l *unfinishedTask) packRelease() packRelease {
	return packRelease{PackOf(l.Line.Type), l.Line.Release()}
}

// addFollower adds a task with Latest that does not run.
func (x *index) addFollower(l *unfinishedTask) {
	tasks := x.followers[l.packRelease()]
	if tasks == nil {
		tasks = btree.NewG(8, followerBefore)
		x.followers[l.packRelease()] = tasks
	}
	tasks.ReplaceOrInsert(l)
}

// removeFollower undoes addFollower, before the task changes.
func (x *index) removeFollower(l *unfinishedTask) {
	tasks := x.followers[l.packRelease()]
	if tasks.Delete(l); tasks.Len() == 0 {
		delete(x.followers, l.packRelease())
	}
}

// nextToMove returns the first task that must move to another release, nil if there is none. mu is held.
func (s *State) nextToMove() (next *unfinishedTask) {
	for release, tasks := range s.index.followers {
		if l, _ := tasks.Min(); s.newerRelease(release) != "" && (next == nil || followerBefore(l, next)) {
			next = l
		}
	}
	return next
}

// moveFollowers moves up to limit tasks to the current release of their pack. They keep their place in the queue.
func (a *applier) moveFollowers(limit uint32) error {
	for size := 0; limit > 0 && size < removeBytes; limit-- {
		l := a.nextToMove()
		if l == nil {
			break
		}
		old, err := a.task(l.Key)
		if err != nil {
			return err
		}
		size += l.bytes
		a.putTask(old, record.CopyTask(old)) // see follow
	}
	return nil
}
