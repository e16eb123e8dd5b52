package ready

import (
	"cmp"
	"slices"
)

// maxCountedKeys is how many limit keys Startable looks at. Each task may have its own.
const maxCountedKeys = 10_000

// sharedLimit stands for the tasks that compete for the same starts, see sharedkeys.go.
type sharedLimit struct {
	key   *limitKey
	limit Limit
}

// Startable returns how many pending tasks of each queue would start now if the nodes had room for all. Unlike
// Counts, it counts no more tasks than their limits have left. Beyond maxCountedKeys, a limit key that lets tasks
// start counts as one task.
func (x *Queue) Startable() map[QueueKey]int {
	counts := map[QueueKey]int{}
	for line, n := range x.StartableLines() {
		counts[line.Queue] += n
	}
	return counts
}

// StartableLines is Startable for each line.
func (x *Queue) StartableLines() map[*Line]int {
	var lines []*Line
	for _, q := range x.queues {
		lines = append(lines, q.lines...)
	}
	// If lines share a limit, the one whose tasks start first gets what is left of it.
	slices.SortFunc(lines, func(a, b *Line) int {
		firstA, _ := a.tasks.Min()
		firstB, _ := b.tasks.Min()
		return cmp.Or(cmp.Compare(b.Priority, a.Priority), cmp.Compare(firstA.Order, firstB.Order))
	})
	counts, takenOfType, takenOfKey := map[*Line]int{}, map[*typeLimit]int{}, map[sharedLimit]int{}
	keysLeft := maxCountedKeys
	for _, line := range lines {
		n := line.ready
		for _, l := range line.key.taskType.limits {
			n = min(n, l.free(l.Limit, x.rates.nowUs)-takenOfType[l])
		}
		if len(line.keys) > keysLeft {
			n = min(n, line.tasks.Len())
		} else if n > 0 {
			keysLeft -= len(line.keys)
			n = x.takeOfKeys(line, n, takenOfKey)
		}
		for _, l := range line.key.taskType.limits {
			takenOfType[l] += n
		}
		if n > 0 {
			counts[line] = n
		}
	}
	return counts
}

// takeOfKeys returns how many tasks of a line the limit keys let start, up to most, and adds them to taken.
func (x *Queue) takeOfKeys(line *Line, most int, taken map[sharedLimit]int) int {
	keyed, withoutKey := 0, line.ready
	for _, q := range line.keys {
		if q.first == nil {
			continue
		}
		l := sharedLimit{q.key, q.first.keyed.limit}
		n := max(0, min(q.ready, most-keyed, x.freeOfKey(q.key, line.Owner, l.limit)-taken[l]))
		taken[l] += n
		keyed += n
		withoutKey -= q.ready
	}
	return min(most, keyed+withoutKey)
}
