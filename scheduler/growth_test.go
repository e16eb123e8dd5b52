package scheduler

import (
	"fmt"
	"testing"
	"testing/synctest"
	"time"

	"pytasks/fsm"
)

// countingState counts the lines and schedules that the scheduler reads.
type countingState struct {
	*fsm.State
	reads int
}

func (s *countingState) VisitPending(line *fsm.Line, after uint64, visit func(fsm.PendingTask) bool) {
	s.reads++
	s.State.VisitPending(line, after, visit)
}

func (s *countingState) Schedule(name string) *fsm.Schedule {
	s.reads++
	return s.State.Schedule(name)
}

func (s *countingState) Schedules() []*fsm.Schedule {
	all := s.State.Schedules()
	s.reads += len(all)
	return all
}

// TestManyUsers checks that an assignment reads the tasks of few users, and that all get their turns.
func TestManyUsers(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const users, each = 500, 2
		d, _ := lead(t, Config{}, 1)
		d.apply(raise())
		for i := range users * each {
			key := fsm.NewKey(time.Now())
			d.queueFor(fmt.Sprint("user", i%users), &fsm.NewTask{Key: key[:], Type: "p.f"})
		}
		state := &countingState{State: d.state}
		term := d.leadWith(state)
		for i := range users * each {
			task := term.commit().pending[0]
			if want := fmt.Sprint("user", i%users); task.Owner != want {
				t.Fatalf("turn %d went to %s, want %s", i, task.Owner, want)
			}
			d.apply(finish(task.Key, 1, time.Second))
			d.beat(1)
		}
		if most := 3 * users * each; state.reads > most {
			t.Errorf("%d reads of lines, want at most %d", state.reads, most)
		}
		if term.commit(); len(term.turns.users) > 0 {
			t.Errorf("the leader remembers %d users of an empty queue", len(term.turns.users))
		}
	})
}

// TestManySchedules checks that a tick reads no other schedules.
func TestManySchedules(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		d, term := lead(t, Config{Schedules: &planner{}}, 1)
		d.apply(raise())
		cmds := []*fsm.Command{put("often", "@every 1s")}
		for i := range 500 {
			cmds = append(cmds, put(fmt.Sprint("rare", i), "@every 1h"))
		}
		term.commit(newRequest(cmds))
		state := &countingState{State: d.state}
		term = d.leadWith(state)
		term.commit()
		state.reads = 0
		const ticks = 10
		for i := range ticks {
			time.Sleep(time.Second)
			if e := term.commit(); len(e.ticks) != 1 {
				t.Fatalf("second %d has the ticks %v, want one", i, e.ticks)
			}
		}
		if most := 3 * ticks; state.reads > most {
			t.Errorf("%d reads, want at most %d", state.reads, most)
		}
	})
}
