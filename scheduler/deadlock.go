package scheduler

import (
	"context"
	"time"

	"pytasks/fsm"
)

// Tasks that wait for others keep their memory and GPUs. If too little is left for the others to
// start, all of them wait until a running task times out. So after a while, the leader fails one of
// the running tasks, with an error that says what to change.

// deadlockAfter is how long a deadlock must last before the leader fails a task.
const deadlockAfter = time.Minute

// deadlock records how long tasks have waited for each other. Only upkeep uses it.
type deadlock struct {
	since time.Time // when the leader first found that nothing can start; zero if something can
	picks uint64    // workers.picks at that time
}

// breakDeadlock fails a task if all tasks have waited for others for deadlockAfter.
func (t *term) breakDeadlock(ctx context.Context) {
	blocked, isDeadlock := t.newAssigner().findDeadlock()
	picks := t.workers.picked()
	switch {
	case !isDeadlock || t.state.HasDelayed(): // a delayed task may unblock them
		t.deadlock.since = time.Time{}
		return
	case t.deadlock.since.IsZero() || t.deadlock.picks != picks:
		t.deadlock.since, t.deadlock.picks = time.Now(), picks
		return
	case time.Since(t.deadlock.since) < deadlockAfter:
		return
	}
	t.deadlock.since = time.Time{}
	victim := t.newestKeeper(blocked)
	if victim == nil {
		return
	}
	t.log.Warn("all tasks wait for others, which cannot start: one of them fails", "task", victim.ID())
	var cmds []*fsm.Command
	for _, task := range t.withNeighbours(victim) {
		cmds = append(cmds, &fsm.Command{Kind: &fsm.Command_Finish{Finish: &fsm.Finish{
			Key: task.Key, Attempt: task.Attempt, Reason: fsm.ReasonMemory, Permanent: true,
			Error: &fsm.Failure{
				Type: "Deadlock",
				Message: "all running tasks waited for other tasks, and kept the memory or the GPUs that those need: " +
					"ask for less in tasks that call others",
			},
		}}})
	}
	t.wg.Go(func() {
		if _, err := t.do(ctx, cmds); err != nil {
			t.log.Debug("could not end a deadlock yet", "err", err)
		}
	})
}

// withNeighbours returns a running task and all calls of its group on its node. The leader does not know which
// of them share its process, and that is free only after the last one.
func (t *term) withNeighbours(task *fsm.Task) (tasks []*fsm.Task) {
	groupFor := func(task *fsm.Task) groupKey {
		return groupKey{task.Resources.GroupFor(task.Type, task.Release), task.Resources.Needs()}
	}
	group := groupFor(task)
	if group.Size == 0 {
		return []*fsm.Task{task}
	}
	for _, a := range t.state.Assigned(task.NodeBoot.GetNode()) {
		if other, err := t.state.TaskByKey(a.Key); err == nil && other != nil && groupFor(other) == group {
			tasks = append(tasks, other)
		}
	}
	return tasks
}

// findDeadlock reports whether all running tasks wait for others, and all pending tasks need
// resources that the running ones keep. It returns the nodes that could run some of the pending
// tasks.
func (a *assigner) findDeadlock() (blocked []*Worker, ok bool) {
	for _, w := range a.workers {
		lends := w.Lending.kept.Plus(fsm.Amounts{CPU: w.Lending.cpu})
		if w.Used != (fsm.Amounts{}) && (!w.Alive || w.Used != lends) {
			return nil, false // a task runs, and does not wait
		}
	}
	for queue := range a.pending {
		blocked = a.ableTo(queue)
		if len(blocked) == 0 || a.hasRoom(queue, pace{}) {
			return nil, false // these tasks wait for another node, or start in a moment
		}
	}
	return blocked, len(blocked) > 0
}

// newestKeeper returns the newest task that keeps memory or GPUs of one of these nodes, nil if
// there is none.
func (t *term) newestKeeper(nodes []*Worker) (newest *fsm.Task) {
	for _, w := range nodes {
		for _, a := range t.state.Assigned(w.Number) {
			task, err := t.state.TaskByKey(a.Key)
			if err != nil || task == nil {
				continue
			}
			needs := task.Resources.Needs()
			keepsSome := needs.Memory > 0 || needs.GPUs > 0
			if keepsSome && (newest == nil || task.Order > newest.Order) {
				newest = task
			}
		}
	}
	return newest
}
