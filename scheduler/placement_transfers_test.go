package scheduler

import (
	"testing"
	"time"

	"pytasks/fsm"
)

// transferDesk has three nodes with one CPU each. Node 1 has a file, and the leader knows how long p.f takes.
type transferDesk struct {
	*desk
	term *term
	file *fsm.File
}

func newTransferDesk(t *testing.T, size int64, takes time.Duration) *transferDesk {
	d, term := lead(t, Config{}, 1, 1, 1)
	d.apply(&fsm.Command{Kind: &fsm.Command_LevelRaise{LevelRaise: &fsm.LevelRaise{Level: fsm.Level4}}})
	d.cluster.nonvoters = []string{"id1", "id2", "id3"}
	if takes > 0 {
		d.teach(term, "p.f", takes)
	}
	file := fileOf(1, size)
	put := &fsm.FilePut{Blob: file.Blob, KeepMs: 1000, NodeId: "id1"}
	term.commit(asked(&fsm.Command{Kind: &fsm.Command_FilePut{FilePut: put}}))
	return &transferDesk{d, term, file}
}

// send submits tasks in one batch, and lets the leader place those that it has left pending.
func (d *transferDesk) send(tasks ...*fsm.NewTask) []fsm.Key {
	d.term.commit(asked(submit(tasks...)))
	d.term.commit()
	return keysOf(tasks...)
}

func (d *transferDesk) read(count int, opts ...func(*fsm.NewTask)) []fsm.Key {
	tasks := make([]*fsm.NewTask, count)
	for i := range tasks {
		tasks[i] = d.task("p.f", append(opts, taking(d.file))...)
	}
	return d.send(tasks...)
}

// nodeOf returns 0 for a task that has not started.
func (d *transferDesk) nodeOf(key fsm.Key) uint32 { return d.record(key).NodeBoot.GetNode() }

// TestBytesMoveOnlyIfThatPays gives calls one file, and finishes them one by one. A transfer of 100 MiB takes a second.
func TestBytesMoveOnlyIfThatPays(t *testing.T) {
	for name, c := range map[string]struct {
		size   int64
		takes  time.Duration
		calls  int
		moves  bool
		option func(*fsm.NewTask)
	}{
		"tiny calls wait at the node":    {size: 100 << 20, takes: time.Millisecond, calls: 50},
		"short calls wait at the leader": {size: 100 << 20, takes: 100 * time.Millisecond, calls: 5},
		"many short calls":               {size: 100 << 20, takes: 100 * time.Millisecond, calls: 30, moves: true},
		"long calls":                     {size: 100 << 20, takes: 2 * time.Second, calls: 2, moves: true},
		"unknown calls":                  {size: 100 << 20, calls: 2, moves: true},
		"a smaller file":                 {size: 1 << 20, takes: 100 * time.Millisecond, calls: 2, moves: true},
		"calls that must keep their order": {
			size: 100 << 20, takes: 100 * time.Millisecond, calls: 2, moves: true,
			option: func(n *fsm.NewTask) { n.Limit = &fsm.Limit{Key: "k", Running: 9} },
		},
	} {
		runWithFakeTime(t, name, func(t *testing.T) {
			d, moves := newTransferDesk(t, c.size, c.takes), false
			var opts []func(*fsm.NewTask)
			if c.option != nil {
				opts = append(opts, c.option)
			}
			for _, key := range d.read(c.calls, opts...) {
				d.is(fsm.Status_STARTED, key)
				moves = moves || d.nodeOf(key) != 1
				d.term.commit(asked(finish(key, 1, max(c.takes, time.Microsecond))))
				d.term.commit()
			}
			if moves != c.moves {
				t.Errorf("the file has moved: %v, want %v", moves, c.moves)
			}
		})
	}
}

// TestImportMakesNoCallLong has a first call of 900 ms. The next ones wait for their file if it has spent that on imports.
func TestImportMakesNoCallLong(t *testing.T) {
	for imports, moves := range map[time.Duration]bool{0: true, 899 * time.Millisecond: false} {
		runWithFakeTime(t, imports.String(), func(t *testing.T) {
			d := newTransferDesk(t, 100<<20, 0)
			first := finish(d.read(1)[0], 1, 900*time.Millisecond)
			first.GetFinish().Usage = &fsm.Measured{ImportUs: imports.Microseconds()}
			d.term.commit(asked(first))
			if node := d.nodeOf(d.read(3)[2]); (node > 1) != moves {
				t.Errorf("the last call is on node %d; want the file to move: %v", node, moves)
			}
		})
	}
}

func TestWaitForValueEnds(t *testing.T) {
	const takes = 100 * time.Millisecond
	runWithFakeTime(t, "the node takes longer than usual", func(t *testing.T) {
		d := newTransferDesk(t, 100<<20, takes)
		second := d.read(2)[1]
		d.is(fsm.Status_STARTED, d.send(d.task("p.f"))...) // a later task passes it
		d.is(fsm.Status_PENDING, second)
		time.Sleep(time.Second)
		d.term.commit()
		d.is(fsm.Status_STARTED, second)
	})
	runWithFakeTime(t, "the node runs a long task", func(t *testing.T) {
		d := newTransferDesk(t, 100<<20, takes)
		d.queue(d.task("p.long", placed(1)))
		d.is(fsm.Status_STARTED, d.read(1)...)
	})
	// A program sends the next call of a long map only when one has ended, so the leader never sees many.
	runWithFakeTime(t, "the value is popular", func(t *testing.T) {
		d := newTransferDesk(t, 100<<20, takes)
		keys := d.read(1)
		for i := 0; d.nodeOf(keys[i]) == 1; i++ {
			if i == 30 {
				t.Fatal("30 calls have run on one node while two were idle")
			}
			keys = append(keys, d.read(1)...)
			d.term.commit(asked(finish(keys[i], 1, takes)))
			d.term.commit()
			d.is(fsm.Status_STARTED, keys[i+1])
		}
		if len(keys) < 10 {
			t.Errorf("the file has moved for call %d, want it to stay for at least as long as a transfer takes", len(keys))
		}
	})
}

// TestFirstTasksFollowTheirReaders sends six first tasks. Each reader takes two that are not neighbours.
func TestFirstTasksFollowTheirReaders(t *testing.T) {
	for name, size := range map[string]int64{"large results": 8 << 20, "small results": 1000} {
		runWithFakeTime(t, name, func(t *testing.T) {
			d := newTransferDesk(t, 1, 0)
			isRead := func(n *fsm.NewTask) { n.Readers = 1 }
			done := finish(d.send(d.task("p.f", isRead))[0], 1, 5*time.Millisecond)
			done.GetFinish().Result, done.GetFinish().ResultBlob = nil, fileOf(2, size).Blob
			d.term.commit(asked(done))

			var tasks []*fsm.NewTask
			for range 6 {
				tasks = append(tasks, d.task("p.f", isRead))
			}
			first, pairs := keysOf(tasks...), [][2]int{{0, 2}, {1, 5}, {3, 4}}
			for _, pair := range pairs {
				tasks = append(tasks, d.task("p.g", func(n *fsm.NewTask) {
					n.Inputs, n.After = 2, []string{first[pair[0]].String(), first[pair[1]].String()}
				}))
			}
			d.send(tasks...)
			d.is(fsm.Status_STARTED, first...)
			together, nodes := 0, map[uint32]bool{}
			for _, pair := range pairs {
				if nodes[d.nodeOf(first[pair[0]])] = true; d.nodeOf(first[pair[0]]) == d.nodeOf(first[pair[1]]) {
					together++
				}
			}
			if isLarge := size > 1000; isLarge != (together == 3) || isLarge && len(nodes) != 3 {
				t.Errorf("%d of 3 readers have their inputs on one node, and they use %d nodes", together, len(nodes))
			}
		})
	}
}
