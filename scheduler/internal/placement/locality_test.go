package placement

import (
	"slices"
	"testing"

	"pytasks/fsm"
)

func TestFilesDoNotTakeGPUs(t *testing.T) {
	l := &locality{isVoter: func(id string) bool { return id == "gpu" }}
	gpu := worker(1, 8, 0, func(w *Worker) { w.ID, w.Capacity.GPUs = "gpu", 1 })
	large := &fsm.File{Blob: &fsm.Blob{Digest: make([]byte, 32), Size: 1 << 30}}
	got := l.pickNear([]*Worker{gpu, worker(2, 2, 1)}, plain, pace{}, wishes{files: []*fsm.File{large}})
	if got.Number != 2 {
		t.Errorf("a task that needs no GPU runs on node %d, want 2", got.Number)
	}
}

func TestRecentForgets(t *testing.T) {
	var r recent[int, bool]
	for i := range 2*maxRemembered + 1 {
		r.put(i, true)
	}
	if r.get(0) || !r.get(maxRemembered) || !r.get(2*maxRemembered) {
		t.Errorf("got %v, %v and %v, want only the oldest key forgotten", r.get(0), r.get(maxRemembered), r.get(2*maxRemembered))
	}
}

// Node 2 is the busier one, but two of its three processes with the model are idle.
func TestCallsPreferIdleModels(t *testing.T) {
	queue := fsm.QueueKey{Pack: "embed@r1", Needs: cpus(1)}
	cold, warm := worker(1, 8, 0, packs(queue.Pack)), worker(2, 8, 4, packs(queue.Pack))
	cold.Report(&fsm.Heartbeat{Models: []*fsm.ModelWorkers{{Pack: "embed@r0", Workers: 8}}})
	warm.Report(&fsm.Heartbeat{Models: []*fsm.ModelWorkers{{Pack: queue.Pack, Workers: 3}}})
	warm.load = fsm.Load{{Type: "embed.call.work", Needs: cpus(1)}: 1, {Type: "other.main.work", Needs: cpus(1)}: 3}
	cold.countIdleModels()
	warm.countIdleModels()
	var got []uint32
	for range 4 {
		w := pick([]*Worker{cold, warm}, queue, pace{}, 0)
		w.add(queue, pace{})
		got = append(got, w.Number)
	}
	if want := []uint32{2, 2, 1, 1}; !slices.Equal(got, want) {
		t.Errorf("got the nodes %v, want %v", got, want)
	}
}
