//go:build linux

package chaos

import (
	"fmt"
	"time"
)

// leaseRows returns the faults that long tasks must survive. Unless a process is frozen, no two attempts
// may overlap.
func leaseRows() []row {
	rows := []row{
		{name: "long tasks: a minute without a majority", fault: (*run).outlastOutage},
		{name: "long tasks: their node cut off", fault: func(r *run) { r.cutOffLongTasks(r.all.leader()) }},
		{name: "long tasks: their node frozen", lease: true, fault: func(r *run) { r.freezeLongTasks(r.all.leader()) }},
		{name: "long tasks: their node killed while it is cut off", fault: (*run).killDuringLease},
		{name: "long tasks: three kills between checkpoints", fault: (*run).killBetweenCheckpoints},
	}
	for i := range rows {
		rows[i].sizes, rows[i].writers, rows[i].rate = []int{3}, 16, 15
	}
	return rows
}

// longTask returns a task that records its attempts in the journal. lostAfter may be "".
func longTask(name string, lasting time.Duration, lostAfter string) string {
	if lostAfter != "" {
		lostAfter = fmt.Sprintf(`,"lost_after":%q`, lostAfter)
	}
	return fmt.Sprintf(`{"type":"chaos.main.%s","args":{"n":-1,"ms":%d}%s}`, name, lasting.Milliseconds(), lostAfter)
}

// runningOn starts tasks on a node, and returns their records once their code runs.
func (r *run) runningOn(n *node, body string) (tasks []record) {
	r.Helper()
	for len(tasks) == 0 {
		ids := r.runLong(n, body)
		time.Sleep(time.Second) // a node returns the tasks for which it has no room sooner than that
		for _, id := range ids {
			t, err := n.task(id)
			if check(r, err); t.Status == "STARTED" && t.Node == n.name {
				tasks = append(tasks, t)
			}
		}
	}
	return tasks
}

// waitSuccess waits until a task has succeeded, and returns its record.
func (r *run) waitSuccess(id string) (t record) {
	r.Helper()
	poll(r, 200*time.Millisecond, 2*time.Minute, "task "+id+" succeeds", func() (err error) {
		if t, err = r.all.running()[0].task(id); err == nil && t.Status != "SUCCESS" {
			err = fmt.Errorf("it is %+v", t)
		}
		return err
	})
	return t
}

// checkUndisturbed checks that tasks succeed in the attempts that they were in.
func (r *run) checkUndisturbed(tasks []record) {
	r.Helper()
	for _, before := range tasks {
		if got := r.waitSuccess(before.ID); got.Attempt != before.Attempt {
			r.Errorf("got %+v, want a result from attempt %d", got, before.Attempt)
		}
	}
	r.cancelLongTasks()
}

// outlastOutage kills the majority for a minute. Some tasks end during that time, and others after it.
func (r *run) outlastOutage() {
	r.Helper()
	n := r.all.follower()
	tasks := append(r.runningOn(n, longTask("work", 70*time.Second, "5m")),
		r.runningOn(n, longTask("work", 30*time.Second, "5m"))...)
	for _, other := range r.all.without(n) {
		r.kill(other)
	}
	time.Sleep(time.Minute)
	for _, other := range r.all.without(n) {
		other.start()
	}
	r.checkUndisturbed(tasks)
}

// cutOffLongTasks cuts a node off until its new tasks have moved. Those that have run for half a minute stay.
func (r *run) cutOffLongTasks(n *node) {
	r.Helper()
	old := r.runningOn(n, longTask("work", time.Minute, ""))
	time.Sleep(32 * time.Second)
	young := r.runLong(n, longTask("work", time.Minute, ""))
	start := time.Now()
	r.split(n)
	r.measure("tasks on other nodes, their node silent",
		r.all.without(n).waitRequeued(young, n, start, silentRequeueLimit), silentRequeueLimit)
	r.heal()
	r.checkUndisturbed(old)
}

// freezeLongTasks freezes a node for longer than the leases of some of its tasks.
func (r *run) freezeLongTasks(n *node) {
	r.Helper()
	tasks := r.runningOn(n, longTask("work", 30*time.Second, "5m"))
	r.longTasks = nil // so that freezeBeyondLease does not cancel them
	r.freezeBeyondLease(n)
	r.checkUndisturbed(tasks)
}

// killDuringLease kills a node that is cut off. Its tasks must move as soon as its host says so.
func (r *run) killDuringLease() {
	r.Helper()
	n := r.all.follower()
	ids := r.runLong(n, longTask("work", 10*time.Minute, "5m"))
	r.split(n)
	time.Sleep(beyondLease)
	r.kill(n)
	check(r, r.network.heal())
	const limit = 2 * requeueLimit // the leader asks a silent host only every few seconds
	r.measure("tasks elsewhere", r.all.running().waitRequeued(ids, n, time.Now(), limit), limit)
	r.cancelLongTasks()
	r.restart(n)
}

// killBetweenCheckpoints kills the node of a task three times. Package history checks where each attempt continues.
func (r *run) killBetweenCheckpoints() {
	r.Helper()
	id := r.all[0].submit(longTask("steps", 30*time.Second, ""))
	for range 3 {
		time.Sleep(4 * time.Second) // more than a step
		t, err := r.all[0].task(id)
		if check(r, err); t.Status != "STARTED" {
			r.Fatalf("the task is %+v, want it running", t)
		}
		n := r.nodeFor(t.Node)
		r.kill(n)
		r.restart(n)
	}
	if got := r.waitSuccess(id); len(got.Attempts) < 3 {
		r.Errorf("got %+v, want three lost attempts", got)
	}
}
