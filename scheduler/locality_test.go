package scheduler

import (
	"bytes"
	"testing"
	"testing/synctest"
	"time"

	"pytasks/fsm"
)

func fileOf(id byte, size int64) *fsm.File {
	return &fsm.File{Blob: &fsm.Blob{Digest: bytes.Repeat([]byte{id}, 32), Size: size}, Name: "f"}
}

func taking(files ...*fsm.File) func(*fsm.NewTask) { return func(n *fsm.NewTask) { n.Files = files } }

// TestTasksPreferTheirFiles: tasks fill the node that has their file, and then go to the others at once.
func TestTasksPreferTheirFiles(t *testing.T) {
	for name, c := range map[string]struct {
		size      int64
		nonvoters []string
		together  bool // the first three tasks run on one node
	}{
		"a large file":         {80 << 20, []string{"id1", "id2", "id3"}, true},
		"a small file":         {1000, []string{"id1", "id2", "id3"}, false},
		"all nodes are voters": {80 << 20, nil, false},
		"one node is a voter":  {80 << 20, []string{"id1", "id3"}, true},
	} {
		runWithFakeTime(t, name, func(t *testing.T) {
			d, term := leadWorkflows(t, Config{}, 3, 3, 3)
			defer d.close()
			d.cluster.nonvoters = c.nonvoters
			var nodes []uint32
			for range 9 {
				n := d.task("p.f", taking(fileOf(1, c.size)))
				term.commit(asked(submit(n)))
				d.is(fsm.Status_STARTED, fsm.Key(n.Key))
				nodes = append(nodes, d.record(fsm.Key(n.Key)).NodeBoot.Node)
			}
			if got := nodes[0] == nodes[1] && nodes[1] == nodes[2]; got != c.together {
				t.Errorf("the tasks run on the nodes %v; want the first three together: %v", nodes, c.together)
			}
			if len(c.nonvoters) == 2 && nodes[0] != 2 {
				t.Errorf("the first task runs on node %d, want the voter", nodes[0])
			}
		})
	}
}

// TestTasksFollowResults: a pending task and a step run where their input was made, although it is another
// node's turn.
func TestTasksFollowResults(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		d, term := leadWorkflows(t, Config{}, 1, 1, 1)
		defer d.close()
		d.cluster.nonvoters = []string{"id1", "id2", "id3"}
		term.commit(asked(startWorkflow(2)))
		first := d.record(workflowKey.At(1)).NodeBoot.Node
		done := finish(workflowKey.At(1), 1, time.Second)
		done.GetFinish().Files = []*fsm.File{fileOf(1, 1<<20)}
		term.commit(asked(done))
		if got := d.record(workflowKey.At(2)).NodeBoot.GetNode(); got != first {
			t.Errorf("the second step runs on node %d, want %d", got, first)
		}
		term.commit(asked(finish(workflowKey.At(2), 1, time.Second)))
		keys := d.queue(d.task("p.f", taking(fileOf(1, 1<<20))))
		term.commit()
		if got := d.record(keys[0]).NodeBoot.GetNode(); got != first {
			t.Errorf("the pending task runs on node %d, want %d", got, first)
		}
	})
}

// TestTasksFollowUploads: among voters, the node that has received a file runs its task, unless it is busy.
func TestTasksFollowUploads(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		d, term := leadWorkflows(t, Config{}, 2, 2, 2)
		defer d.close()
		d.apply(&fsm.Command{Kind: &fsm.Command_LevelRaise{LevelRaise: &fsm.LevelRaise{Level: fsm.Level3}}})
		for id := range byte(2) {
			file := fileOf(id, 8<<20)
			put := &fsm.FilePut{Blob: file.Blob, KeepMs: 1000, NodeId: "id3"}
			term.commit(asked(&fsm.Command{Kind: &fsm.Command_FilePut{FilePut: put}}))
			n := d.task("p.f", taking(file))
			term.commit(asked(submit(n)))
			if got := d.record(fsm.Key(n.Key)).NodeBoot.GetNode(); (got == 3) != (id == 0) {
				t.Errorf("task %d runs on node %d; want only the first on node 3", id, got)
			}
		}
	})
}

func TestFilesDoNotTakeGPUs(t *testing.T) {
	l := &locality{isVoter: func(id string) bool { return id == "gpu" }}
	gpu := worker(1, 8, 0, func(w *Worker) { w.ID, w.Capacity.GPUs = "gpu", 1 })
	got := l.pickNear([]*Worker{gpu, worker(2, 2, 1)}, plain, pace{}, 0, []*fsm.File{fileOf(1, 1<<30)})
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
