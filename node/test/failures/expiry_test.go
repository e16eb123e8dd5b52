package failures

import (
	"testing"
	"time"

	"pytasks/node/test/harness"
)

// TestExpiryAfterLeaderLost kills the leader while tasks wait for their expiry or deadline. The next leader
// must end them on time.
func TestExpiryAfterLeaderLost(t *testing.T) {
	harness.SkipIfShort(t)
	ps := harness.StartCluster(t, 3, "--cpus", "2")
	ps.WaitAllRunTasks()
	const limit = 6 * time.Second // longer than an election
	// A node stops its task by its own timer, but timestamps lag by as long as heartbeats are on their way.
	const lag = 500 * time.Millisecond
	nowhere := `"where":{"zone":"nowhere"}`
	expires := ps[0].Submit(harness.SleepTask(0, nowhere, `"expires":"6s"`))
	deadline := ps[0].Submit(harness.SleepTask(0, nowhere, `"deadline":"6s"`))
	running := ps[0].Submit(harness.SleepTask(time.Hour, `"deadline":"6s"`, `"retry":{"max_attempts":9}`))
	ps[0].WaitStarted(running)
	victim := ps.Leader()
	victim.Kill()
	node := ps.Without(victim)[0]
	for id, want := range map[string][2]string{
		expires: {"REVOKED", "expired"}, deadline: {"FAILURE", "deadline"}, running: {"FAILURE", "deadline"},
	} {
		task := node.WaitFinished(id, limit+10*time.Second)
		if task.Status != want[0] || task.Reason != want[1] {
			t.Errorf("task %s is %s (%s), want %s (%s)", id, task.Status, task.Reason, want[0], want[1])
		}
		if took := harness.TimeBetween(t, task.CreatedAt, task.FinishedAt); took < limit-lag || took > limit+5*time.Second {
			t.Errorf("task %s ended after %s, want %s", id, took, limit)
		}
	}
}
