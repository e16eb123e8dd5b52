package stories

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"time"

	"pytasks/node/test/history"
)

// checkRunning finds moments at which more tasks ran than their limit allows. Users who state the same limit
// share it. It counts only attempts whose results the cluster has accepted, because a node that was cut off
// may run others for a while.
func checkRunning(r *Record, runs journalIndex) (bad []string) {
	type change struct {
		at   int64
		by   int // 1 or -1
		most int
	}
	changes := map[string][]change{} // by limit
	for _, s := range r.Stories {
		if s.Limit == nil || s.Limit.Running == 0 {
			continue
		}
		group := fmt.Sprintf("%s=%d", s.Limit.Key, s.Limit.Running)
		for _, t := range s.tasks() {
			if t.Status != success || !slices.Contains(s.Inputs, t.N) {
				continue
			}
			// In virtual time, a task can take no time at all.
			if start, end := runs.span(t.N, t.Result); start > 0 && end > start {
				changes[group] = append(changes[group], change{start, 1, s.Limit.Running}, change{at: end, by: -1})
			}
		}
	}
	for _, group := range slices.Sorted(maps.Keys(changes)) {
		slices.SortFunc(changes[group], func(a, b change) int { return cmp.Or(cmp.Compare(a.at, b.at), a.by-b.by) })
		running := 0
		for _, c := range changes[group] {
			if running += c.by; c.by > 0 && running > c.most {
				bad = append(bad, fmt.Sprintf("%d tasks with the limit %s ran at %s",
					running, group, time.Unix(0, c.at).Format(time.StampMilli)))
			}
		}
	}
	return bad
}

// span returns when the attempt that computed a result started and ended, or 0 for what is unknown.
func (x journalIndex) span(input int, r Result) (start, end int64) {
	for _, e := range x[input] {
		switch {
		case e.Task != r.Task || e.Attempt != r.Attempt:
		case e.End == "":
			start = e.At
		case e.End == history.EndOK:
			end = e.At
		}
	}
	return start, end
}

// checkRate finds tasks that started sooner than their rate allows. A fault can delay the code of several
// tasks until the same moment. So the rule counts periods from the request, and not between starts. It
// leaves out one period, because the cluster's time falls behind while heartbeats are late.
func checkRate(s *Story, runs journalIndex, clocksSet time.Time) []string {
	if s.Limit == nil || s.Limit.Starts == 0 {
		return nil
	}
	var starts []int64
	for _, n := range s.Inputs {
		for _, e := range runs[n] {
			if e.End == "" && e.Attempt == 1 && (clocksSet.IsZero() || e.At < clocksSet.UnixNano()) {
				starts = append(starts, e.At)
			}
		}
	}
	slices.Sort(starts)
	for i, at := range starts {
		earliest := time.Duration(i/s.Limit.Starts-1) * s.Limit.Period
		if got := time.Unix(0, at).Sub(s.Sent); got < earliest {
			return []string{fmt.Sprintf("%d tasks started within %s, but the rate is %d in %s",
				i+1, got, s.Limit.Starts, s.Limit.Period)}
		}
	}
	return nil
}
