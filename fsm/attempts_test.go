package fsm

import (
	"slices"
	"testing"
)

func TestAttemptsAsUsersCount(t *testing.T) {
	// Assignments 1, 2 and 4 were given back; 3 was interrupted, and 5 runs.
	task := &Task{Attempt: 5, GivenBack: 3, PastAttempts: []*PastAttempt{{Attempt: 3, GivenBack: 2}}}
	var during, after []uint32
	for assignment := range uint32(6) {
		during, after = append(during, task.AttemptsDuring(assignment)), append(after, task.AttemptsAfter(assignment))
	}
	if want := []uint32{0, 1, 1, 1, 2, 2}; !slices.Equal(during, want) {
		t.Errorf("got %v during the assignments, want %v", during, want)
	}
	if want := []uint32{0, 0, 0, 1, 1, 2}; !slices.Equal(after, want) {
		t.Errorf("got %v after them, want %v", after, want)
	}
}
