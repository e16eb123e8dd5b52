package failures

import (
	"syscall"
	"testing"
	"time"

	"pytasks/node/test/harness"
)

// TestWaitDuringFailures waits for the same tasks at all nodes while the leader is killed. The
// streams of the other nodes go on and contain each task once. Then another node is shut down, and
// its stream ends with a line that says so. The last node is cut off, and its stream ends, too.
func TestWaitDuringFailures(t *testing.T) {
	harness.SkipIfShort(t)
	ps := harness.StartCluster(t, 3, "--slots", "8", "--drain-timeout", "1s")
	ps.WaitAllRunTasks()
	leader := ps.Leader()
	rest := ps.Without(leader)
	bodies := append(harness.Repeat(harness.SleepTask(20*time.Millisecond), 100), harness.Repeat(harness.SleepTask(2*time.Second), 8)...)
	ids := append(ps.SubmitAll(bodies, 8), "unknown")
	begun := make(chan struct{}, 3)
	killed := make(chan struct{})
	go func() {
		defer close(killed)
		for range 3 {
			<-begun
		}
		leader.Kill()
	}()
	begin := func() { begun <- struct{}{} }
	harness.InParallel(3, func(i int) {
		if i == 2 {
			if lines, err := leader.WaitEach(ids, begin); err == nil {
				t.Errorf("the answer of the killed leader ends as if it were complete, after %d lines", len(lines))
			}
			return
		}
		lines, err := rest[i].WaitEach(ids, begin)
		if err != nil {
			t.Errorf("%s: %v", rest[i].Name, err)
		}
		seen := map[string]int{}
		for _, line := range lines {
			seen[line.ID]++
			if line.Status != "SUCCESS" && line.ID != "unknown" || line.ID == "unknown" && line.Code != "not_found" {
				t.Errorf("%s: got %+v", rest[i].Name, line)
			}
		}
		for _, id := range ids {
			if seen[id] != 1 {
				t.Errorf("%s: task %s has %d lines, want 1", rest[i].Name, id, seen[id])
			}
		}
	})
	<-killed

	long := []string{rest[0].Submit(harness.SleepTask(time.Hour))}
	harness.InParallel(2, func(i int) {
		start := time.Now()
		lines, err := rest[i].WaitEach(long, func() {
			if i == 0 {
				rest[0].Signal(syscall.SIGTERM)
			}
		})
		if err != nil || len(lines) != 1 || lines[0].ID != "" || lines[0].Code != "no_leader" {
			t.Errorf("%s: got %+v, %v; want one line with the code no_leader", rest[i].Name, lines, err)
		}
		harness.CheckDuration(t, start, time.Minute, "a stream at a node that stops or is cut off")
	})
}
