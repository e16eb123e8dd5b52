package placement

import (
	"slices"

	"pytasks/fsm"
)

// This file starts a task in the log entry that finishes its last input, and near its inputs.

// tieCost decides between equally loaded nodes, if the sizes of a task's inputs do not.
const tieCost = 0.01

// output is where the result of a task was made.
type output struct {
	node uint32
	size int64 // of its large parts, in bytes
}

// noteOutput records where the result of a task is, if other tasks may take it.
func (l *locality) noteOutput(task *fsm.Task, f *fsm.Finish) {
	size := f.ResultBlob.GetSize()
	for _, b := range f.Held.Blobs() {
		size += b.GetSize()
	}
	for _, file := range f.Files {
		size += file.GetBlob().GetSize()
	}
	if size == 0 && task.Graph == nil {
		return
	}
	id := task.ID()
	if task.Graph.GetRemakes() != nil {
		id = task.ValueKey().String()
	}
	l.outputs.put(id, output{task.NodeBoot.GetNode(), size})
}

// inputsOf returns where the inputs of a task are, as far as the leader remembers.
func (l *locality) inputsOf(task *fsm.Task) (inputs []output) {
	for _, id := range task.Inputs() {
		if o := l.outputs.get(id); o.node != 0 {
			inputs = append(inputs, o)
		}
	}
	return inputs
}

// inputCost returns how much the inputs that a worker lacks add to its score, from 0 to about 1. Small inputs are in the
// log. They are nearest to the leader, which also starts a task and commits its result without a call.
func (l *locality) inputCost(w *Worker, inputs []output) float64 {
	var missing, total int64
	for _, in := range inputs {
		if total += in.size; in.node != w.Number {
			missing += in.size
		}
	}
	switch {
	case total > 0:
		return float64(missing)/float64(max(total, fullFetchCost)) + tieCost*float64(missing)/float64(total)
	case len(inputs) > 0 && w.ID != l.leader:
		return tieCost
	}
	return 0
}

// AssignReaders returns the assignments of tasks whose last inputs succeed in this entry. They belong after a Tick,
// which isAwaited asks for. If an input does not succeed after all, Apply refuses the assignment.
func (r *Round) AssignReaders() (assigns []*fsm.Assign, isAwaited bool) {
	if len(r.succeeding) == 0 {
		return nil, false
	}
	readers, isAwaited := r.state.ReadiedBy(r.succeeding)
	hasFreed := false
	for _, task := range readers {
		queue := newQueueKey(r.packKeys.key(task.Type, task.Release), task)
		if r.isLimited(task.Type, task.Limit) || task.Latest || !r.isNext(queue, task) {
			break // the later ones must not overtake it
		}
		if !hasFreed {
			hasFreed = true
			r.freeSucceeding()
		}
		next := fsm.Assignment{Key: fsm.Key(task.Key), Type: task.Type, Attempt: task.Attempt + 1}
		boot := r.assign(queue, next, r.wishesOf(task))
		if boot == nil {
			break
		}
		assigns = append(assigns, &fsm.Assign{
			Key: task.Key, Attempt: next.Attempt, NodeBoot: boot, Unconfirmed: r.mustConfirm(queue, boot, task.Retry),
		})
	}
	return assigns, isAwaited
}

// isNext reports whether a task that becomes ready now would start before all that are pending.
func (r *Round) isNext(queue fsm.QueueKey, task *fsm.Task) bool {
	for other, n := range r.pending {
		if n > 0 && other != queue {
			return false
		}
	}
	return r.pending[queue] == 0 || !slices.ContainsFunc(r.state.AppendLineHeads(nil, queue), func(h fsm.LineHead) bool {
		priority := uint32(h.Priority)
		return h.Owner != task.Owner || priority > task.Priority || priority == task.Priority && h.MinOrder < task.Order
	})
}

// freeSucceeding lets other tasks take the places of those that succeed in this entry. replace has dealt with tasks
// that wait at their nodes.
func (r *Round) freeSucceeding() {
	for _, task := range r.succeeding {
		if task.Step != nil || task.Resources.GetConcurrency() > 1 {
			continue
		}
		for _, w := range r.workers {
			if w.Number != task.NodeBoot.GetNode() || w.isReplaced {
				continue
			}
			w.Used = w.Used.Minus(task.Resources.Needs())
			if w.Slow.CPU > w.Used.CPU {
				w.Slow = w.Used
			}
		}
	}
}
