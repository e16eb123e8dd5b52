package fsm

import "testing"

func retryOn(failures ...string) func(*NewTask) {
	return func(n *NewTask) { n.Retry = &Retry{MaxAttempts: 9, On: &RetryOn{Failures: failures}} }
}

// TestRunAgain checks which tasks run again after their node was lost or has stopped them.
func TestRunAgain(t *testing.T) {
	first := place(1, 1)
	lost := down(first, ReasonWorkerLost, false)
	for _, tt := range []struct {
		name  string
		task  *NewTask
		event *Command
		want  Status
	}{
		{"any failure", task(1, at(first), attempts(9)), lost, Status_PENDING},
		{"named", task(1, at(first), retryOn(ReasonTimeout, ReasonWorkerLost)), lost, Status_PENDING},
		{"not named", task(1, at(first), retryOn(ReasonTimeout)), lost, Status_FAILURE},
		{"never", task(1, at(first), retryOn()), lost, Status_FAILURE},
		{"stopped", task(1, at(first), retryOn()), release(k(1), 1, ReasonDrain), Status_FAILURE},
		{"never started", task(1, at(first), retryOn()), release(k(1), 1, ReasonNotStarted), Status_PENDING},
	} {
		t.Run(tt.name, func(t *testing.T) {
			m := newCluster(t)
			m.ok(submit(tt.task), tt.event)
			got := m.get(k(1).String())
			if failed := got.Reason == ReasonWorkerLost && got.Error.GetType() == "WorkerLost"; got.Status != tt.want || failed != (tt.want == Status_FAILURE) {
				t.Errorf("the task is %v, want %v", got, tt.want)
			}
		})
	}
}
