package history

import (
	"fmt"
	"math"
)

// checkRuns finds attempts in the journals that must not have run (I3, I4, I10): the same attempt
// twice, too many attempts, attempts after the last one in the final record, or a second one of a task that
// must run only once. Without faults that
// break leases, two attempts of a task must not overlap or run out of order.
func checkRuns(v *view, o Options) (bad []string) {
	for _, id := range v.ids {
		t := v.tasks[id]
		last := t.last()
		ran := map[int]*run{}
		for _, r := range t.runs {
			if before := ran[r.Attempt]; before != nil {
				bad = append(bad, fmt.Sprintf("task %s ran an attempt twice: %v, and %v", id, before, r))
			}
			ran[r.Attempt] = r
			if r.Attempt > o.MaxAttempts {
				bad = append(bad, fmt.Sprintf("task %s ran too often, want at most %d attempts: %v", id, o.MaxAttempts,
					r))
			}
			if last != nil && r.Attempt > last.Attempt {
				bad = append(bad, fmt.Sprintf("task %s ran after its end, %v: %v", id, last, r))
			}
		}
		if t.request != nil && t.request.Once && len(t.runs) > 1 {
			bad = append(bad, fmt.Sprintf("task %s must not run twice, but did: %v", id, t.runs))
		}
		if o.LeaseFaults {
			continue
		}
		for _, p := range v.overlaps(t) {
			bad = append(bad, fmt.Sprintf("task %s ran twice at the same time: %v, and %v", id, p.first, p.second))
		}
		for _, p := range t.outOfOrder() {
			bad = append(bad, fmt.Sprintf("task %s ran out of order: %v, and then %v", id, p.first, p.second))
		}
	}
	return bad
}

// checkCommitted finds outcomes in final records that no attempt in the journals had (I3).
func checkCommitted(v *view, _ Options) (bad []string) {
	for _, id := range v.ids {
		t := v.tasks[id]
		last := t.last()
		if last == nil {
			continue
		}
		expect := func(attempt int, node, how string) {
			for _, r := range t.runs {
				if r.Attempt == attempt && r.Node == node && r.outcome == how {
					return
				}
			}
			bad = append(bad, fmt.Sprintf("task %s ended as %v, but attempt %d did not end with %q at %s in any journal: %v",
				id, last, attempt, how, node, t.runs))
		}
		switch {
		case last.Status == "SUCCESS":
			expect(last.Attempt, last.Node, EndOK)
		case last.Status == "FAILURE" && last.Reason == reasonError:
			expect(last.Attempt, last.Node, EndFailed)
		}
		for _, p := range last.Past {
			if p.Reason == reasonError {
				expect(p.Attempt, p.Node, EndFailed)
			}
		}
	}
	return bad
}

// checkStopped finds code that started, or still ran, too long after a client had seen its task
// final. A task that ignores cancellation may take its full time.
func checkStopped(v *view, o Options) (bad []string) {
	if o.Grace <= 0 {
		return nil
	}
	for _, id := range v.ids {
		t := v.tasks[id]
		seen := t.seenFinal()
		if seen == math.MaxInt64 {
			continue
		}
		until := seen + int64(o.Grace)
		for _, r := range t.runs {
			end, known := v.endOf(r)
			if !known {
				end = v.end // it may still be running
			}
			allowed := until + int64(t.longLease())
			if t.request != nil && t.request.Func == ignoreCancelFunc {
				allowed += int64(t.request.Ms) * 1e6
			}
			switch {
			case r.At > until:
				bad = append(bad, fmt.Sprintf("task %s was seen final at %s, but started after that: %v", id,
					formatTime(seen), r))
			case end > allowed:
				bad = append(bad, fmt.Sprintf("task %s was seen final at %s, but ran until %s: %v", id,
					formatTime(seen), formatTime(end), r))
			}
		}
	}
	return bad
}

// seenFinal returns when a client first knew that the task was final.
func (t *task) seenFinal() int64 {
	at := int64(math.MaxInt64)
	for _, op := range t.reads {
		if op.Record.Final() {
			at = min(at, op.Return)
		}
	}
	for _, ops := range [][]*Op{t.submits, t.cancels} {
		for _, op := range ops {
			if op.Final != "" {
				at = min(at, op.Return)
			}
		}
	}
	return at
}
