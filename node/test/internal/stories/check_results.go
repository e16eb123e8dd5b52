package stories

import (
	"fmt"
	"slices"
)

// This file has the rules for results, workflows and the cache.

// valuesOf returns the values that a step computes: one for each part, or one for a step without parts.
func (s *Story) valuesOf(step string) (values []int) {
	total := 0
	for _, n := range s.Inputs {
		value := valueOf(n)
		if step != firstStep {
			value = valueOf(value)
		}
		values, total = append(values, value), total+value
	}
	switch step {
	case sumStep:
		return []int{total}
	case alarmStep:
		return []int{valueOf(0)}
	}
	return values
}

// wantValue returns the value that a task computes. ok is false if the story has no such task.
func (s *Story) wantValue(t Task) (value int, ok bool) {
	if t.Step == "" {
		return valueOf(t.N), slices.Contains(s.Inputs, t.N)
	}
	values, part := s.valuesOf(t.Step), 0
	if t.Part != nil {
		part = *t.Part
	}
	if part >= len(values) {
		return 0, false
	}
	return values[part], true
}

// checkResults finds tasks with a wrong result, and tasks that failed or were cancelled without a cause.
func checkResults(s *Story) (bad []string) {
	for _, t := range s.tasks() {
		want, ok := s.wantValue(t)
		switch {
		case !ok:
			bad = append(bad, fmt.Sprintf("nobody asked for task %s", t.ID))
		case t.Status == success && !t.hasParts() && t.Result.Value != want:
			bad = append(bad, fmt.Sprintf("task %s has the value %d, want %d", t.ID, t.Result.Value, want))
		case t.Status != success && !s.explains(t):
			bad = append(bad, fmt.Sprintf("task %s of step %q is %s with the reason %q", t.ID, t.Step, t.Status, t.Reason))
		}
	}
	return bad
}

// explains reports whether a task that has not succeeded has a cause for that.
func (s *Story) explains(t Task) bool {
	switch t.Reason {
	case "worker_lost", "skipped":
		return true
	case "parts":
		return t.hasParts()
	case "cancelled":
		return s.Cancelled
	case "input": // a purge can delete parts between the checks of a rerun and its start
		i := slices.IndexFunc(s.Runs, func(r Run) bool { return r.lists(t) })
		return !s.Quiet && s.Runs[i].isRerun() && !s.Runs[i].PartsGone
	case "error":
		// The list after the first run may lack a task that was deleted, but then no later list has it.
		return slices.Contains(s.Failing, t.N) && s.Runs[0].lists(t)
	}
	// A rerun whose request got no answer can start after a later one has ended.
	return !isFinal(t.Status) && slices.ContainsFunc(s.Runs, Run.isRerun)
}

func (r Run) lists(t Task) bool {
	return slices.ContainsFunc(r.Tasks, func(listed Task) bool { return listed.ID == t.ID })
}

func (r Run) isRerun() bool { return r.Request == RerunFailed || r.Request == RerunSecond }

// checkSteps finds workflows whose results are wrong, or whose status does not follow from their steps.
func checkSteps(s *Story) (bad []string) {
	for _, run := range s.Runs {
		w := run.Workflow
		if w == nil || w.Status == Gone {
			continue
		}
		var statuses []string
		for _, step := range w.Steps {
			statuses = append(statuses, step.Status)
			var got []int
			for _, r := range step.Result {
				got = append(got, r.Value)
			}
			isMissing := got == nil && !s.Quiet // some of its parts may have been deleted
			if want := s.valuesOf(step.Name); step.Status == success && !isMissing && !slices.Equal(got, want) {
				bad = append(bad, fmt.Sprintf("step %s of %s has the values %v, want %v", step.Name, w.ID, got, want))
			}
		}
		if !s.isPossible(w.Status, statuses) {
			bad = append(bad, fmt.Sprintf("workflow %s is %s, and its steps are %v", w.ID, w.Status, statuses))
		}
	}
	return bad
}

// isPossible reports whether a workflow can end with a status while its steps have these statuses.
func (s *Story) isPossible(status string, steps []string) bool {
	matches := func(want ...string) bool {
		return slices.EqualFunc(steps, want, func(got, want string) bool {
			return got == want || got == unknown && !s.Quiet
		})
	}
	switch status {
	case success:
		return matches(success, success, success, skipped)
	case failure:
		for _, alarm := range []string{success, failure} {
			if matches(failure, skipped, skipped, alarm) || matches(success, failure, skipped, alarm) ||
				matches(success, success, failure, alarm) {
				return true
			}
		}
	case revoked:
		return s.Cancelled
	}
	return false
}

// checkReruns finds parts that had succeeded and ran again, although the user had not asked for that.
func checkReruns(s *Story, runs journalIndex) (bad []string) {
	if !slices.ContainsFunc(s.Runs, Run.isRerun) {
		return nil
	}
	askedSecond := slices.ContainsFunc(s.Runs, func(r Run) bool { return r.Request == RerunSecond })
	for _, t := range s.Runs[0].Tasks {
		if t.Status != success || t.Part == nil || t.Step == secondStep && askedSecond {
			continue
		}
		for _, e := range runs[t.N] {
			if e.Task != t.ID {
				bad = append(bad, fmt.Sprintf("part %d of step %s had succeeded as task %s, and ran again as %s",
					*t.Part, t.Step, t.ID, e.Task))
			}
		}
	}
	return bad
}

// checkHits finds calls that ran although the cluster still had the result of an equal call.
func checkHits(s *Story) (bad []string) {
	if len(s.Runs) < 2 || s.Runs[1].Request != Repeat {
		return nil
	}
	var kept, repeated []Task
	for _, t := range s.Runs[1].Tasks {
		switch {
		case t.Status != success || t.hasParts() || t.Step == alarmStep:
		case s.Runs[0].lists(t):
			kept = append(kept, t)
		default:
			repeated = append(repeated, t)
		}
	}
	// The arguments of the sum name the tasks of the second step, so they are equal only if all were hits.
	isSumEqual := len(kept) == 2*len(s.Inputs)+1
	for _, t := range repeated {
		i := slices.IndexFunc(kept, func(k Task) bool { return k.Step == t.Step && k.Result.Value == t.Result.Value })
		if i >= 0 && t.Result != kept[i].Result && (t.Step != sumStep || isSumEqual) {
			bad = append(bad, fmt.Sprintf("task %s of step %q did not get the result of the equal task %s",
				t.ID, t.Step, kept[i].ID))
		}
	}
	return bad
}

// checkSources finds results that come from another user's task, or from the cache without being asked for
// and shown as such.
func checkSources(r *Record) (bad []string) {
	owners := map[string]string{}
	for _, s := range r.Stories {
		for _, t := range s.tasks() {
			owners[t.ID] = s.User
		}
	}
	for _, s := range r.Stories {
		for _, t := range s.tasks() {
			if t.Status != success || t.hasParts() {
				continue
			}
			source := t.Result.Task
			switch owner, isCopy := owners[source], source != t.ID; {
			case owner != "" && owner != s.User:
				bad = append(bad, fmt.Sprintf("%v: task %s has the result of task %s of %s", s, t.ID, source, owner))
			case isCopy && !s.Cache:
				bad = append(bad, fmt.Sprintf("%v: task %s has the result of %s without the option cache", s, t.ID, source))
			case isCopy != t.Cached:
				bad = append(bad, fmt.Sprintf("%v: task %s has the result of %s, but cached is %v", s, t.ID, source, t.Cached))
			}
		}
	}
	return bad
}
