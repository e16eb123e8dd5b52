package scheduler

import (
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"pytasks/fsm"
)

func (t *taskDurations) record(taskType string, d time.Duration) {
	var r runs
	r.add(d)
	t.recordRuns(taskType, r)
}

// busyNode returns a node with one CPU and 17 tasks of 9 ms, and the keys of these and of the pending ones.
func busyNode(t *testing.T, pending int) (*desk, *term, []fsm.Key) {
	d, term := lead(t, Config{}, 1)
	term.durations.record("p.f", 9*time.Millisecond)
	var tasks []*fsm.NewTask
	for range 17 + pending {
		tasks = append(tasks, d.task("p.f"))
	}
	term.commit(asked(submit(tasks...)))
	keys := keysOf(tasks...)
	d.is(fsm.Status_STARTED, keys[:17]...)
	d.is(fsm.Status_PENDING, keys[17:]...)
	return d, term, keys
}

func finishAll(keys []fsm.Key, attempt uint32) (cmds []*fsm.Command) {
	for _, k := range keys {
		cmds = append(cmds, finish(k, attempt, 9*time.Millisecond))
	}
	return cmds
}

func TestResultsAndSuccessorsShareEntry(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		d, term, keys := busyNode(t, 10)
		term.commit(asked(finishAll(keys[:5], 2)...)) // stale results free nothing
		d.is(fsm.Status_PENDING, keys[17:]...)
		term.commit(asked(finishAll(keys[:5], 1)...))
		d.is(fsm.Status_STARTED, keys[17:22]...)
		d.is(fsm.Status_PENDING, keys[22:]...)
	})
}

func TestNewTasksFollowEmptiedQueue(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		d, term, keys := busyNode(t, 2)
		late := []*fsm.NewTask{d.task("p.f"), d.task("p.f")}
		r := asked(submit(late...))
		e := term.commit(asked(finishAll(keys[:3], 1)...), r)
		d.is(fsm.Status_STARTED, keys[17], keys[18], fsm.Key(late[0].Key))
		d.is(fsm.Status_PENDING, fsm.Key(late[1].Key))
		if e.cmds[len(e.cmds)-1].GetSubmit() == nil || len(r.outs[0].Ids) != 2 {
			t.Errorf("got %v and the outcome %v, want the Submit last and its two ids", e.cmds, r.outs)
		}
	})
}

func TestPatience(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		d, term, keys := busyNode(t, 0)
		for name, c := range map[string]struct {
			cmds []*fsm.Command
			want time.Duration
		}{
			"much work left": {finishAll(keys[:2], 1), maxPatience},
			"some work left": {finishAll(keys[:12], 1), 18 * time.Millisecond},
			"one task left":  {finishAll(keys[:16], 1), 0},
			"one result":     {finishAll(keys[:1], 1), 0},
			"a failure":      {append(finishAll(keys[:2], 1), fail(keys[2], 1)), 0},
			"unknown tasks":  {finishAll(keysOf(d.task("p.f"), d.task("p.f")), 1), 0},
			"new tasks":      {[]*fsm.Command{submit(d.task("p.f")), submit(d.task("p.f"))}, 0},
		} {
			if got := term.patience(c.cmds); got != c.want {
				t.Errorf("%s: got %v, want %v", name, got, c.want)
			}
		}
	})
}

// TestStateOfRelease checks the order of tasks with a State that has only the methods of the interface.
func TestStateOfRelease(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		d, _ := lead(t, Config{}, 1)
		want := d.queue(d.task("p.f"), d.task("p.g"), d.task("p.g"), d.task("p.f"))
		term := d.leadWith(struct{ State }{d.state})
		var got []fsm.Key
		for range want {
			got = append(got, term.commit().pending[0].Key)
			d.apply(finish(got[len(got)-1], 1, time.Second))
		}
		if !slices.Equal(got, want) {
			t.Errorf("got %v, want %v", got, want)
		}
	})
}

func TestPatientResultsWakeLeaderLater(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		_, term, keys := busyNode(t, 0)
		term.notify()
		<-term.wake // now no earlier signal is left
		start := time.Now()
		go term.do(t.Context(), finishAll(keys[:2], 1))
		<-term.wake
		if got := time.Since(start); got != maxPatience {
			t.Errorf("the leader woke after %v, want %v", got, maxPatience)
		}
	})
}
