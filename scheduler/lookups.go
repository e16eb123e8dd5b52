package scheduler

import "pytasks/fsm"

// State cannot get new methods, because programs implement it. These functions use a faster method of fsm.State
// if there is one.

// appendLineHeads is fsm.State.AppendLineHeads.
func appendLineHeads(s State, heads []fsm.LineHead, queue fsm.QueueKey) []fsm.LineHead {
	if fast, ok := s.(interface {
		AppendLineHeads([]fsm.LineHead, fsm.QueueKey) []fsm.LineHead
	}); ok {
		return fast.AppendLineHeads(heads, queue)
	}
	for _, line := range s.PendingLines(queue) {
		heads = append(heads, fsm.LineHead{Line: line}) // zero is a lower bound for any place and order
	}
	return heads
}

// findSchedule is fsm.State.Schedule.
func findSchedule(s State, name string) *fsm.Schedule {
	if fast, ok := s.(interface{ Schedule(string) *fsm.Schedule }); ok {
		return fast.Schedule(name)
	}
	for _, schedule := range s.Schedules() {
		if schedule.Name == name {
			return schedule
		}
	}
	return nil
}
