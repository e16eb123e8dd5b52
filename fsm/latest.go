package fsm

import (
	"github.com/google/btree"
)

// A task with Latest follows the current release of its pack. It still names one release at any time, so the
// queues, the scheduler and the nodes treat it like any other task. When another release becomes current, the
// next Ticks move the waiting tasks to it, and Assign refuses those that they have not reached yet. A running
// task moves when its attempt ends.

// releaseToFollow returns the release for tasks with Latest, "" if they stay where they are. They never move to
// a script, which may be the code of another user. p may be nil.
func (p *Pack) releaseToFollow() string {
	if r := p.find(p.GetCurrent()); r != nil && !r.Script && !r.Removing {
		return r.Release
	}
	return ""
}

// newerRelease returns the release to which a task with Latest must move, "" if there is none. mu is held.
func (s *State) newerRelease(from packRelease) string {
	if to := s.packs[from.pack].releaseToFollow(); from.release != "" && to != from.release {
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
		a.putTask(old, old.clone()) // see follow
	}
	return nil
}

// releaseAfterRemoval returns the release that tasks with Latest follow once the selected ones are removed.
func (p *Pack) releaseAfterRemoval(selected func(*PackRelease) bool) string {
	rest := &Pack{Current: p.Current}
	for _, r := range p.Releases {
		if !selected(r) {
			rest.Releases = append(rest.Releases, r)
		}
	}
	rest.chooseCurrent()
	return rest.releaseToFollow()
}
