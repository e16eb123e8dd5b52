package fsm

import "slices"

// Task.Attempt counts assignments. Each needs a number of its own, so that a late report about one cannot end
// the next. Users count only the attempts that a node did not give back unstarted. This file converts.

// Attempts returns how many attempts a task has had, including the current one, as users count them.
func (t *Task) Attempts() uint32 { return t.Attempt - t.GivenBack }

// Number returns the number of an earlier attempt, as users count.
func (p *PastAttempt) Number() uint32 { return p.Attempt - p.GivenBack }

// AttemptsAfter returns what Attempts was when an assignment, a value of Task.Attempt, had ended.
func (t *Task) AttemptsAfter(assignment uint32) uint32 {
	if t.GivenBack == 0 || assignment >= t.Attempt {
		return assignment - t.GivenBack
	}
	for _, p := range slices.Backward(t.PastAttempts) {
		if p.Attempt <= assignment {
			return p.Number()
		}
	}
	if len(t.PastAttempts) == 0 {
		return 0
	}
	return min(assignment, t.PastAttempts[0].Number()-1) // the record may have dropped the oldest attempts
}

// AttemptsDuring returns what Attempts was while a node had an assignment, a value of Task.Attempt.
func (t *Task) AttemptsDuring(assignment uint32) uint32 {
	if assignment == 0 {
		return 0
	}
	return max(t.AttemptsAfter(assignment), t.AttemptsAfter(assignment-1)+1)
}
