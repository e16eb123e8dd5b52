package history

import (
	"fmt"
	"slices"
)

// checkAcked finds acknowledged tasks that are lost (I1). In the end every node must show them as
// final.
func checkAcked(v *view, o Options) (bad []string) {
	for _, node := range v.nodes(o) {
		for _, id := range v.ids {
			t := v.tasks[id]
			if t.acknowledged == nil {
				continue
			}
			var last *Op
			for _, op := range t.reads {
				if op.Kind == Read && op.Node == node && op.Consistency == Linearizable {
					last = op
				}
			}
			switch {
			case last == nil:
				bad = append(bad, fmt.Sprintf("task %s, acknowledged by %v, was not read at %s in the end", id,
					t.acknowledged, node))
			case !last.Record.Final():
				bad = append(bad, fmt.Sprintf("task %s, acknowledged by %v, is not final at %s in the end: %v", id,
					t.acknowledged, node, last))
			}
		}
	}
	return bad
}

// checkEnds finds tasks that ended in a way that is not possible: with a wrong result, with a
// success although they fail, cancelled without a cancel request, or failed too early (I1, I3,
// I10).
func checkEnds(v *view, _ Options) (bad []string) {
	for _, id := range v.ids {
		t := v.tasks[id]
		last := t.last()
		if last == nil || t.request == nil {
			continue
		}
		if why := t.wrongEnd(last); why != "" {
			bad = append(bad, fmt.Sprintf("task %s (%s, n %d, fails %d, at most %d attempts) ended as %v: %s",
				id, t.request.Func, t.request.N, t.request.Fail, t.request.MaxAttempts, last, why))
		}
		if why := t.wrongAttempts(last); why != "" {
			bad = append(bad, fmt.Sprintf("task %s ended as %v: %s", id, last, why))
		}
	}
	return bad
}

// wrongEnd returns why a task cannot have ended like this, or "" if it can.
func (t *task) wrongEnd(last *Record) string {
	request := t.request
	alwaysFails := request.Fail < 0 || request.Fail >= max(1, request.MaxAttempts)
	switch {
	case last.Status == "REVOKED":
		if !slices.ContainsFunc(t.cancels, func(op *Op) bool { return op.Outcome != Refused }) {
			return "no client cancelled it"
		}
	case last.Status == "SUCCESS" && last.Result != ResultOf(request.N):
		return "the result must be " + ResultOf(request.N)
	case last.Status == "SUCCESS" && (request.Fail < 0 || last.Attempt <= request.Fail):
		return "that attempt must fail"
	case last.Status == "FAILURE" && last.Reason == reasonLost && request.Once,
		last.Status == "FAILURE" && last.Reason == "deadline" && request.Deadline > 0:
	case last.Status == "FAILURE" && last.Reason == reasonLost:
		if lost := last.count(reasonLost) + 1; lost < maxLost {
			return fmt.Sprintf("it failed after %d lost nodes, want %d", lost, maxLost)
		}
	case last.Status == "FAILURE" && (last.Reason != reasonError || !alwaysFails):
		return "it does not fail like this"
	}
	return ""
}

// The reasons why a task of the pack can fail, and the number of lost nodes after which it does.
const (
	reasonError = "error"
	reasonLost  = "worker_lost"
	maxLost     = 3
)

// wrongAttempts returns what is wrong with the earlier attempts in a final record, or "".
func (t *task) wrongAttempts(last *Record) string {
	before := 0
	for _, p := range last.Past {
		if p.Attempt <= before || p.Attempt > last.Attempt {
			return fmt.Sprintf("its earlier attempts are out of order: %v", last.Past)
		}
		before = p.Attempt
	}
	failures := last.count(reasonError)
	if last.Status == "FAILURE" && last.Reason == reasonError {
		failures++
	}
	if most := max(1, t.request.MaxAttempts); failures > most {
		return fmt.Sprintf("it failed %d times, but has at most %d attempts", failures, most)
	}
	if lost := last.count(reasonLost); lost >= maxLost && t.request.Func != stepsFunc { // a checkpoint resets the count
		return fmt.Sprintf("it continued after %d lost nodes", lost)
	}
	return ""
}

// count returns how many earlier attempts ended for the given reason.
func (r *Record) count(reason string) (n int) {
	for _, p := range r.Past {
		if p.Reason == reason {
			n++
		}
	}
	return n
}
