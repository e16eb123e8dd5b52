package scheduler

import (
	"fmt"
	"testing"
	"testing/synctest"
	"time"

	"pytasks/fsm"
)

// BenchmarkBuild measures how long the leader takes to build a log entry while many tasks wait.
func BenchmarkBuild(b *testing.B) {
	for _, queues := range []int{1, 100, 900} {
		for _, busy := range []bool{false, true} {
			b.Run(fmt.Sprintf("queues=%d/busy=%v", queues, busy), func(b *testing.B) {
				d := newDesk(b, Config{})
				defer d.close()
				d.apply(&fsm.Command{Kind: &fsm.Command_LevelRaise{LevelRaise: &fsm.LevelRaise{Level: fsm.Level2}}})
				for i := range 3 {
					d.apply(bigNode(i+1, amounts(512, 1000, 0)))
				}
				term := d.term()
				if busy {
					d.queue(d.task("q.f", needing(amounts(512, 0, 0))), d.task("q.f", needing(amounts(512, 0, 0))), d.task("q.f", needing(amounts(512, 0, 0))))
					term.commit()
				}
				var tasks []*fsm.NewTask
				for i := range 9000 {
					key := fsm.NewKey(time.Now())
					n := &fsm.NewTask{Key: key[:], Type: "p.f", Priority: fsm.DefaultPriority}
					if queue := i % queues; queue > 0 {
						n.Resources = resources(fsm.Amounts{CPU: 1000, Memory: int64(queue)})
					}
					tasks = append(tasks, n)
				}
				d.apply(submit(tasks...))
				for b.Loop() {
					term.flight.remove(term.build(nil))
				}
			})
		}
	}
}

// BenchmarkRequests measures a log entry that ends some short tasks, and queues and assigns as many new ones.
func BenchmarkRequests(b *testing.B) {
	for _, tasks := range []int{1, 200} {
		b.Run(fmt.Sprint("tasks=", tasks), func(b *testing.B) {
			d := newDesk(b, Config{}, 4, 4, 4)
			defer d.close()
			term := d.term()
			var requests []*request
			for i := range tasks {
				running, fresh := d.task("p.f", placed(uint32(i%3+1))), d.task("p.f")
				running.Key[0], fresh.Key[0] = byte(i), byte(i)
				requests = append(requests, asked(finish(d.queue(running)[0], 1, time.Millisecond)), asked(submit(fresh)))
			}
			for b.Loop() {
				d.beat(1)
				d.beat(2)
				d.beat(3)
				term.flight.remove(term.build(requests))
			}
		})
	}
}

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
			task := term.commit().Pending[0]
			if want := fmt.Sprint("user", i%users); task.Owner != want {
				t.Fatalf("turn %d went to %s, want %s", i, task.Owner, want)
			}
			d.apply(finish(task.Key, 1, time.Second))
			d.beat(1)
		}
		if most := 3 * users * each; state.reads > most {
			t.Errorf("%d reads of lines, want at most %d", state.reads, most)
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
