package history

import (
	"cmp"
	"fmt"
	"slices"
)

// checkFinal finds tasks with two different final records (I2, I3). All reads of a final record
// must be equal, byte for byte, whatever their consistency and whichever node returned them. The
// statuses in responses to submits and cancels must match too.
func checkFinal(v *view, _ Options) (bad []string) {
	for _, id := range v.ids {
		t := v.tasks[id]
		var first *Op
		for _, op := range t.reads {
			switch {
			case !op.Record.Final():
			case first == nil:
				first = op
			case op.Record.Sum != first.Record.Sum:
				bad = append(bad, fmt.Sprintf("task %s has two final records: %v, and %v", id, first, op))
			}
		}
		if first == nil {
			continue
		}
		for _, op := range slices.Concat(t.submits, t.cancels) {
			if op.Final != "" && op.Final != first.Record.Status {
				bad = append(bad, fmt.Sprintf("task %s has two final records: %v, and %v", id, first, op))
			}
		}
	}
	return bad
}

// checkOwnState finds nodes that forgot something. Stale and linearizable reads show a node's own
// state. Later responses of the same process must not be older than that. After a restart a node
// may know less for a while. A default read or a wait may get a newer record from the leader, so
// later reads may be older than those.
func checkOwnState(v *view, _ Options) (bad []string) {
	for _, id := range v.ids {
		t := v.tasks[id]
		furthest := map[string]*Op{} // by node; reads are in the order of their return
		byCall := slices.Clone(t.reads)
		slices.SortStableFunc(byCall, func(a, b *Op) int { return cmp.Compare(a.Call, b.Call) })
		next := 0
		for _, op := range byCall {
			for ; next < len(t.reads) && t.reads[next].Return < op.Call; next++ {
				before := t.reads[next]
				own := before.Kind == Read && before.Consistency != Default
				old := furthest[before.Node]
				if own && (old == nil || v.restarted(old, before) || before.Record.rank() >= old.Record.rank()) {
					furthest[before.Node] = before
				}
			}
			before := furthest[op.Node]
			if before != nil && op.Record.rank() < before.Record.rank() && !v.restarted(before, op) {
				bad = append(bad, fmt.Sprintf("task %s: %s forgot what it had shown: %v, and later %v", id, op.Node,
					before, op))
			}
		}
	}
	return bad
}

// restarted reports whether the node may have restarted between two of its responses.
func (v *view) restarted(first, second *Op) bool {
	return slices.ContainsFunc(v.down[first.Node],
		func(at int64) bool { return first.Call <= at && at <= second.Return })
}

// checkDenied finds nodes that reported a task as unknown when it already existed. Only a stale
// read may miss it.
func checkDenied(v *view, _ Options) (bad []string) {
	for _, id := range v.ids {
		t := v.tasks[id]
		known := t.acknowledged
		for _, op := range t.reads {
			if op.Record.Status != Absent && (known == nil || op.Return < known.Return) {
				known = op
			}
		}
		for _, op := range t.reads {
			if known != nil && op.Record.Status == Absent && op.Consistency != Stale && op.Call > known.Return {
				bad = append(bad, fmt.Sprintf("task %s was reported as unknown: %v, but it is known from %v", id, op,
					known))
			}
		}
	}
	return bad
}
