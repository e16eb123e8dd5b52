package scheduler

import (
	"cmp"
	"fmt"
	"slices"

	"pytasks/fsm"
	"pytasks/scheduler/internal/placement"
)

// This file decides whether the cluster has room for new tasks. One user may fill a limit. Then the others
// still get their fsm.Share of it, on top.

// admission is a command that queues tasks.
type admission struct {
	*fsm.Submit
	actor      *fsm.Actor
	isWorkflow bool // the tasks are its steps
}

// admissionOf describes a command whose tasks are s.
func admissionOf(c *fsm.Command, s *fsm.Submit) admission {
	return admission{s, c.Actor, c.GetSubmit() == nil && c.GetScheduleFire().GetTask() == nil}
}

// checkLimits returns the outcome for a command that queues tasks if there is no room for them, or
// else nil. Other commands are not refused: those that finish, cancel or purge tasks make room.
func (t *term) checkLimits(a admission, e *entry) *fsm.Outcome {
	if out := t.checkQueue(a, e); out != nil {
		return out
	}
	if out := t.checkNeeds(a); out != nil {
		return out
	}
	if out := t.checkPromises(a); out != nil {
		return out
	}
	// A task may be a step that waits for the new workflow. Refusing it would keep the results pinned for ever.
	if a.isWorkflow && !a.actor.FromTask() {
		if reason, _ := t.pinnedTooMuch(a.actor.GetUser()); reason != "" {
			return &fsm.Outcome{Code: fsm.Code_QUEUE_FULL, Message: "Your " + reason +
				". Wait until some of them have ended, or cancel them, before you start another one."}
		}
	}
	if slices.ContainsFunc(a.Tasks, func(n *fsm.NewTask) bool { return len(n.After) > 0 }) && !a.actor.FromTask() {
		if reason, _ := t.pinnedTooMuch(a.actor.GetUser()); reason != "" {
			return &fsm.Outcome{Code: fsm.Code_QUEUE_FULL, Message: "Your waiting tasks and " + reason +
				". Wait until some of them have ended, or cancel them, before you use after again."}
		}
	}
	if n := t.workers.shortOfDisk(); n != nil {
		return &fsm.Outcome{Code: fsm.Code_DISK_FULL, Node: n.Number}
	}
	return nil
}

// checkOpen returns the outcome for a command with an open task that must not run now, or else nil.
func checkOpen(round *placement.Round, s *fsm.Submit) *fsm.Outcome {
	for _, n := range s.Tasks {
		if !n.Open {
			continue
		}
		if why := round.WhyNotOpen(n); why != "" {
			return &fsm.Outcome{Code: fsm.Code_CONFLICT, Message: "This task cannot be open: " + why + ". Submit ordinary tasks."}
		}
	}
	return nil
}

// budget is one limit of the queue, as one user finds it.
type budget struct {
	limit      int64
	own, total int64 // in the state
	users      int   // see fsm.Portion
	// ownFlying and totalFlying are in entries that the state does not show yet.
	ownFlying, totalFlying int64
	unit                   string // what it counts, for messages
	flag                   string // " (--flag)", or "" for a fixed limit
}

// check returns the outcome for a command that needs n more of the budget if they do not fit, or else nil.
func (b budget) check(a admission, n int64) *fsm.Outcome {
	share := fsm.Share(b.limit, b.users)
	if b.total+b.totalFlying+n <= b.limit || b.own+b.ownFlying+n <= share {
		return nil
	}
	out := &fsm.Outcome{Code: fsm.Code_QUEUE_FULL}
	// A batch must not wait for the tasks of other users if a part of it would fit now.
	room, advice := b.limit, "Make it smaller."
	if !a.isWorkflow && len(a.Tasks) > 1 {
		room, advice = max(share, b.limit-(b.total-b.own)), "Send fewer tasks at a time."
	}
	if out.TooLarge = n > room; out.TooLarge {
		out.Message = fmt.Sprintf("This request has %d %s, and the queue has room for %d at most%s. "+
			"Nothing was queued. %s", n, b.unit, room, b.flag, advice)
		return out
	}
	out.Message = fmt.Sprintf("The queue is full: it has %d of at most %d %s%s, and %d are yours. "+
		"Try again later, or cancel some of your tasks.", b.total+b.totalFlying, b.limit, b.unit, b.flag,
		b.own+b.ownFlying)
	return out
}

// checkQueue is checkLimits for the number and the size of unfinished tasks.
func (t *term) checkQueue(a admission, e *entry) *fsm.Outcome {
	owner, n, size := a.actor.GetUser(), int64(len(a.Tasks)), int64(0)
	for _, n := range a.Tasks {
		size += int64(len(n.Args)) + int64(n.ExtraBytes()) + n.ArgsBlob.GetSize()
	}
	p := t.portions.Queued(owner)
	tasks := budget{
		limit: int64(t.cfg.MaxQueued), own: p.Own.Count, total: p.Total.Count, users: p.Users,
		ownFlying: int64(e.submittedBy[owner]), totalFlying: int64(e.submitted),
		unit: "tasks", flag: " (--max-queued)",
	}
	for _, flying := range t.flight.list() {
		tasks.totalFlying += int64(flying.submitted)
		tasks.ownFlying += int64(flying.submittedBy[owner])
	}
	counted := tasks.check(a, n)
	sized := budget{
		limit: t.cfg.MaxQueuedBytes, own: p.Own.Bytes, total: p.Total.Bytes, users: p.Users,
		unit: "bytes of arguments", flag: " (--max-queued-bytes)",
	}.check(a, size)
	if counted == nil || sized.GetTooLarge() {
		return sized
	}
	return counted
}

// countSubmitted counts tasks that the entry queues.
func (e *entry) countSubmitted(owner string, tasks int) {
	if e.submittedBy == nil {
		e.submittedBy = map[string]int{}
	}
	e.submitted += tasks
	e.submittedBy[owner] += tasks
}

// maxQueues limits the queues in which tasks are ready to start, because the leader checks each of
// them for every entry. maxAllQueues also counts those whose tasks run, or wait for a time or a
// limit: all of them might become ready at once.
const maxQueues, maxAllQueues = 1000, 10_000

// checkNeeds is checkLimits for the number of queues: tasks with different labels or resources wait in
// different ones.
func (t *term) checkNeeds(a admission) *fsm.Outcome {
	var pending map[fsm.QueueKey]int // the queues with ready tasks, plus those of the command
	var ready, special int           // queues before the command
	var newReady, newSpecial int
	for _, n := range a.Tasks {
		if n.Where == "" && n.Resources == nil {
			continue
		}
		if pending == nil {
			pending = t.state.PendingCounts()
			ready = len(pending)
		}
		queue := t.placer.QueueOf(n)
		if pending[queue]++; pending[queue] > 1 {
			continue
		}
		newReady++
		var exists bool
		if exists, special = t.state.HasQueue(queue); !exists {
			newSpecial++
		}
	}
	check := func(p fsm.Portion, limit int64, n int, unit string) *fsm.Outcome {
		if n == 0 {
			return nil
		}
		return budget{limit: limit, own: p.Own.Count, total: p.Total.Count, users: p.Users, unit: unit}.check(a, int64(n))
	}
	if newReady == 0 || ready+newReady <= maxQueues && special+newSpecial <= maxAllQueues {
		return nil
	}
	const unit = "different combinations of where, cpu, memory and gpu"
	readyQueues, allQueues := t.portions.Queues(a.actor.GetUser())
	if out := check(readyQueues, maxQueues, newReady, unit+" that wait for a node"); out != nil {
		return out
	}
	return check(allQueues, maxAllQueues, newSpecial, unit)
}

// pinnedTooMuch says how a user's unfinished workflows keep too many results, "" if they do not. No purge
// deletes these results, so the limits for finished tasks apply to them separately, here. newest is the key of
// the user's newest unfinished workflow.
func (t *term) pinnedTooMuch(owner string) (reason string, newest fsm.Key) {
	p, newest := t.portions.Pinned(owner)
	for _, l := range []struct {
		own, total, limit int64
		unit, flag        string
	}{
		{p.Own.Count, p.Total.Count, int64(t.cfg.MaxFinished), "finished tasks", "--max-finished"},
		{p.Own.Bytes, p.Total.Bytes, t.cfg.MaxFinishedBytes, "bytes of finished tasks", "--max-finished-bytes"},
		{p.Own.FileBytes, p.Total.FileBytes, t.pinnedFileLimit(), "bytes of files", "--max-finished-file-bytes"},
	} {
		if l.total > l.limit && l.own > fsm.Share(l.limit, p.Users) {
			return fmt.Sprintf("unfinished workflows keep %d %s, and all such workflows together may keep %d (%s)",
				l.own, l.unit, l.limit, l.flag), newest
		}
	}
	return "", newest
}

// pinnedFileLimit returns Config.MaxFileBytes, or its default for the files that unfinished workflows keep.
func (t *term) pinnedFileLimit() int64 {
	budget, _ := t.workers.smallestBudget()
	return cmp.Or(t.cfg.MaxFileBytes, max(oldFileLimit, budget.bytes/filesPart))
}

const (
	// maxPartsAhead is how many parts of a step may be unfinished at a time. Further parts are
	// created before these run out, so that the nodes stay busy.
	maxPartsAhead = 10_000
	// fewPartsAhead replaces maxPartsAhead while the queue is more than half full, so that other
	// users can submit tasks.
	fewPartsAhead = 100
)

// maxPartsAhead returns how many parts of a step may be unfinished now.
func (t *term) maxPartsAhead(step *fsm.Task) int {
	if reason, _ := t.whyPinned(step); reason != "" || t.workers.shortOfDisk() != nil {
		return 0
	}
	p, maxTasks, maxBytes := t.portions.Queued(step.Owner), int64(t.cfg.MaxQueued), t.cfg.MaxQueuedBytes
	share := fsm.Share(maxTasks, p.Users)
	switch {
	case p.Total.Count >= maxTasks && p.Own.Count >= share,
		p.Total.Bytes >= maxBytes && p.Own.Bytes >= fsm.Share(maxBytes, p.Users):
		return 0
	case p.Total.Count >= maxTasks:
		return int(min(fewPartsAhead, share))
	case p.Total.Count >= maxTasks/2 || p.Total.Bytes >= maxBytes/2:
		return fewPartsAhead
	}
	return maxPartsAhead
}

// whyPinned says why a step may not create parts, "" if it may. While a user's unfinished workflows keep
// too many results, only the newest one continues. So a workflow of any size can end, and so can one that a
// step of an older workflow has started and waits for.
func (t *term) whyPinned(step *fsm.Task) (reason string, newest fsm.Key) {
	if reason, newest = t.pinnedTooMuch(step.Owner); reason != "" && newest == fsm.Key(step.Step.Workflow) {
		return "", newest
	}
	return reason, newest
}
