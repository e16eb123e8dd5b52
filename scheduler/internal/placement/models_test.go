package placement

import (
	"slices"
	"testing"
	"time"

	"pytasks/fsm"
)

// Node 2 is the busier one, but two of its three processes with the model are idle. On node 3, one has just started.
func TestCallsPreferIdleModels(t *testing.T) {
	queue := fsm.QueueKey{Pack: "embed@r1", Needs: cpus(1)}
	cold, warm := worker(1, 8, 0, packs(queue.Pack)), worker(2, 8, 4, packs(queue.Pack))
	cold.Report(&fsm.Heartbeat{Models: []*fsm.ModelWorkers{{Pack: "embed@r0", Workers: 8}}})
	warm.Report(&fsm.Heartbeat{Models: []*fsm.ModelWorkers{{Pack: queue.Pack, Workers: 3}}})
	warm.load = fsm.Load{{Type: "embed.call.work", Needs: cpus(1)}: 1, {Type: "other.main.work", Needs: cpus(1)}: 3}
	fresh, now := worker(3, 8, 6, packs(queue.Pack)), time.Now()
	p := New(Config{State: loadedState{}})
	p.slowStarts = []slowStart{{1, queue.Pack, now.Add(-time.Minute)}, {2, queue.Pack, now}, {3, queue.Pack, now}}
	a := p.Begin(&Roster{List: func() []Worker { return nil }}, Entry{Now: now}, slices.Values([]*fsm.Command{}))
	a.workers = []*Worker{cold, warm, fresh}
	for _, w := range a.workers {
		a.countIdleModels(w)
	}
	var got []uint32
	for range 4 {
		w := pick(a.workers, queue, pace{}, 0, (*Worker).scoreFor)
		w.add(queue, pace{})
		got = append(got, w.Number)
	}
	if want := []uint32{2, 2, 3, 1}; !slices.Equal(got, want) {
		t.Errorf("got the nodes %v, want %v", got, want)
	}
}
