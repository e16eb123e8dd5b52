//go:build linux

package chaos

import (
	"fmt"
	"slices"
	"syscall"
	"testing"
	"time"

	"pytasks/node/test/harness"
)

// TestSmoke is a short version of the matrix: the most important faults, one after another, on one
// cluster under load. Its time limits are five times as long and it needs no minimum rate, because
// other tests may run at the same time.
func TestSmoke(t *testing.T) {
	harness.LeaveToTestAll(t)
	needsRoot(t)
	newRun(t, row{name: "smoke", timeFactor: 5, anyRate: true, lease: true, fault: func(r *run) {
		r.killLeaders(1)
		r.waitMore(tasksAround)

		known, leader := r.taskOnAllNodes(), r.all.leader()
		start := time.Now()
		r.split(leader)
		r.measure("next write, a node silent", r.all.without(leader).nextWrite(start), silentWriteLimit)
		r.checkMinority(nodes{leader}, known)
		r.heal()
		r.waitMore(tasksAround)

		r.freeze(r.all.follower(), 3*time.Second)
		r.all.waitHealthy(healTimeout)
		r.waitMore(tasksAround)

		r.restart(r.crashLeader("scheduler.commit.after", 20))
		r.waitMore(tasksAround)

		n := r.all.follower()
		r.recorder.Note("restart", n.name)
		n.signal(syscall.SIGTERM)
		if code := n.waitExit(45 * time.Second); code != 0 {
			r.Errorf("%s stopped with exit status %d, want 0", n.name, code)
		}
		r.restart(n)
	}}, 3, 0).execute()
}

// TestMatrix runs every fault of the matrix and writes a table of the results.
func TestMatrix(t *testing.T) {
	if !flags.chaos {
		t.Skip("the whole matrix takes 90 minutes; run make chaos")
	}
	needsRoot(t)
	table := newTable()
	for _, row := range slices.Concat(rows(), leaseRows(), lightRows(), attachedRows(), diskRows(), corruptRows(),
		valueRows(), poolRows(), failpointRows()) {
		for _, size := range row.sizes {
			for number := range flags.runs {
				name := fmt.Sprintf("%s/%d/%d", row.name, size, number+1)
				t.Run(name, func(t *testing.T) {
					r := newRun(t, row, size, number+1)
					t.Cleanup(func() { check(t, table.add(r, size)) })
					r.execute()
				})
			}
		}
	}
}
