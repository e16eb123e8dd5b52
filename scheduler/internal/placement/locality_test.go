package placement

import (
	"testing"

	"pytasks/fsm"
)

func TestFilesDoNotTakeGPUs(t *testing.T) {
	a := &assigner{Placer: New(Config{IsVoter: func(id string) bool { return id == "gpu" }})}
	gpu := worker(1, 8, 0, func(w *Worker) { w.ID, w.Capacity.GPUs = "gpu", 1 })
	large := &fsm.File{Blob: &fsm.Blob{Digest: make([]byte, 32), Size: 1 << 30}}
	want := &wishes{values: a.locality.valuesOf([]*fsm.File{large})}
	got := a.pickNear([]*Worker{gpu, worker(2, 2, 1)}, plain, pace{}, want)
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
