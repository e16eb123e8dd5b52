package placement

import (
	"slices"
	"strings"

	"pytasks/fsm"
)

// This file starts a task in the log entry that finishes its last input, and near its inputs. A task without inputs
// starts near its siblings: the other inputs of its readers.

// maxSiblings limits the siblings of a task. A reader with more inputs gets most of them from other nodes anyway.
const maxSiblings = 16

// outputOf returns the value for the result of a task, which may not have run yet.
func (l *locality) outputOf(id string) *value {
	v := l.outputs.get(id)
	if v == nil {
		v = new(value)
		l.outputs.put(strings.Clone(id), v)
	}
	return v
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
	*l.outputOf(id) = value{size: size, holders: []uint32{task.NodeBoot.GetNode()}}
	if task.Graph.GetReaders() > 0 && task.Graph.Inputs == 0 {
		l.resultSizes.put(strings.Clone(task.Type), &size)
	}
}

// placed returns the results of those tasks whose nodes the leader remembers.
func (l *locality) placed(ids []string) (values []*value) {
	for _, id := range ids {
		if v := l.outputs.get(id); v != nil && v.holders != nil {
			values = append(values, v)
		}
	}
	return values
}

// noteReader makes the inputs of a new task siblings of each other, except for those that have been placed.
func (l *locality) noteReader(n *fsm.NewTask) {
	if n.Inputs < 2 || n.Inputs > maxSiblings || int(n.Inputs) > len(n.After) {
		return
	}
	for _, id := range n.After[:n.Inputs] {
		v := l.outputOf(id)
		for _, other := range n.After[:n.Inputs] {
			if v.holders == nil && other != id && len(v.siblings) < maxSiblings && !slices.Contains(v.siblings, other) {
				v.siblings = append(v.siblings, strings.Clone(other))
			}
		}
	}
}

// wishForSiblings completes the wishes of a task that has no inputs, and makes an intermediate value. That is taken
// to be as large as the last one of its type.
func (l *locality) wishForSiblings(want *wishes, key fsm.Key, taskType string) {
	size := int64(fullFetchCost)
	if last := l.resultSizes.get(taskType); last != nil {
		size = *last
	}
	if size < minLocalFile {
		return
	}
	want.output = l.outputOf(key.String())
	want.output.size = size
	isSmall := func(v *value) bool { return v.size < minLocalFile }
	want.siblings = slices.DeleteFunc(l.placed(want.output.siblings), isSmall)
}

// AssignReaders returns the assignments of tasks whose last inputs succeed in this entry. They belong after a Tick,
// which isAwaited asks for. If an input does not succeed after all, Apply refuses the assignment.
func (r *Round) AssignReaders() (assigns []*fsm.Assign, isAwaited bool) {
	if len(r.succeeding) == 0 {
		return nil, false
	}
	readers, isAwaited := r.state.ReadiedBy(r.succeeding)
	for _, task := range readers {
		queue := r.QueueOf(task)
		if r.isLimited(task.Type, task.Limit) || task.Latest || !r.isNext(queue, task) {
			break // the later ones must not overtake it
		}
		if len(assigns) == 0 {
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
		if w := r.worker(task.NodeBoot.GetNode()); w != nil && !w.isReplaced {
			w.Used = w.Used.Minus(task.Resources.Needs())
			if w.Slow.CPU > w.Used.CPU {
				w.Slow = w.Used
			}
		}
	}
}
