package scheduler

import (
	"fmt"
	"testing"
	"testing/synctest"

	"pytasks/fsm"
)

func where(text string) func(*fsm.NewTask) { return func(n *fsm.NewTask) { n.Where = text } }

// label sets a label of a node. The value "-" removes it.
func label(node uint32, key, value string) *fsm.Command {
	return &fsm.Command{Kind: &fsm.Command_NodeLabel{NodeLabel: &fsm.NodeLabel{
		NodeBoot: &fsm.NodeBoot{Node: node}, Labels: []*fsm.Label{{Key: key, Value: value, Removed: value == "-"}},
	}}}
}

// TestWhere checks that tasks with labels go to nodes that have all of them. If there is no such
// node, they wait until one gets the labels, and do not delay other tasks.
func TestWhere(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		d, term := lead(t, Config{}, 8, 8)
		d.apply(label(1, "zone", "eu"), label(2, "zone", "us"), label(2, "gpu", "yes"))
		eu, us, both, none := d.task("p.f", where("zone=eu")), d.task("q.f", where("zone=us")), d.task("p.f", where("gpu=yes,zone=us")), d.task("p.f", where("gpu=yes,zone=eu"))
		waiting := d.queue(none, eu, us, both, d.task("p.f"))
		fresh := []*fsm.NewTask{d.task("p.f", where("zone=us")), d.task("p.f", where("gpu=no")), d.task("p.f", where("gpu=yes,zone=eu")), d.task("p.f")}
		term.commit()
		term.commit(asked(submit(fresh...)))
		is := func(k fsm.Key, nodes ...uint32) {
			t.Helper()
			got := d.record(k)
			for _, n := range nodes {
				if got.Status == fsm.Status_STARTED && got.NodeBoot.Node == n {
					return
				}
			}
			if len(nodes) > 0 || got.Status != fsm.Status_PENDING {
				t.Errorf("task %d for %q is %v on node %d, want it on %v", k[15], got.Where, got.Status, got.NodeBoot.GetNode(), nodes)
			}
		}
		is(waiting[0])
		is(waiting[1], 1)
		is(waiting[2], 2)
		is(waiting[3], 2)
		is(waiting[4], 1, 2)
		is(fsm.Key(fresh[0].Key), 2)
		is(fsm.Key(fresh[1].Key))
		is(fsm.Key(fresh[2].Key))
		is(fsm.Key(fresh[3].Key), 1, 2)

		d.apply(label(1, "gpu", "yes"), label(2, "zone", "-"))
		term.commit()
		is(waiting[0], 1)
		is(fsm.Key(fresh[2].Key), 1)
		is(fsm.Key(fresh[1].Key))
		late := d.task("p.f", where("zone=us"))
		term.commit(asked(submit(late)))
		is(fsm.Key(late.Key))
	})
}

// TestTooManyQueues checks that tasks which need a new queue are refused while there are too many,
// and that other tasks are accepted.
func TestTooManyQueues(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		d, term := lead(t, Config{}, 4)
		var different []*fsm.NewTask
		for i := range maxQueues + 1 {
			n := d.task("p.f", where(fmt.Sprint("k=", i)))
			n.Key[0], n.Key[1] = byte(i), byte(i>>8)
			different = append(different, n)
		}
		batch := asked(submit(different...))
		term.commit(batch)
		if got := batch.outs[0].GetCode(); got != fsm.Code_QUEUE_FULL {
			t.Errorf("a batch that needs %d queues: got %v, want %v", len(different), got, fsm.Code_QUEUE_FULL)
		}
		for i := range maxQueues / 50 {
			var tasks []*fsm.NewTask
			for k := range 50 {
				n := d.task("p.f", where(fmt.Sprintf("k=%d.%d", i, k)))
				n.Key[0], n.Key[1] = byte(i), byte(k)
				tasks = append(tasks, n)
			}
			d.queue(tasks...)
		}
		requests := asked(
			submit(d.task("p.f", where("k=v"))), submit(d.task("p.f", where("k=0.0"))), submit(d.task("p.f")))
		term.commit(requests)
		for i, want := range []fsm.Code{fsm.Code_QUEUE_FULL, fsm.Code_OK, fsm.Code_OK} {
			if got := requests.outs[i].GetCode(); got != want {
				t.Errorf("request %d: got %v, want %v", i, got, want)
			}
		}
	})
}

// TestTooManyLaterQueues checks that the queues of delayed tasks are limited, too.
func TestTooManyLaterQueues(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		d, term := lead(t, Config{}, 4)
		later := func(n *fsm.NewTask) { n.DelayMs = 1000_000 }
		var tasks []*fsm.NewTask
		for i := range maxAllQueues {
			n := d.task("p.f", where(fmt.Sprint("k=", i)), later)
			n.Key[0], n.Key[1] = byte(i), byte(i>>8)
			tasks = append(tasks, n)
		}
		d.queue(tasks...)
		requests := asked(submit(d.task("p.f", where("k=v"), later)), submit(d.task("p.f", where("k=1"), later)))
		term.commit(requests)
		if requests.outs[0].Code != fsm.Code_QUEUE_FULL || requests.outs[1].Code != fsm.Code_OK {
			t.Errorf("got %v, want QUEUE_FULL for other labels, and OK for those of another task", requests.outs)
		}
	})
}

// TestCanRun compares the labels of a worker with those that a queue requires.
func TestCanRun(t *testing.T) {
	w := &Worker{Packs: map[string]bool{"p": true, "p@1": true}, Labels: map[string]string{"zone": "eu", "gpu": "yes"}}
	for key, want := range map[[2]string]bool{
		{"p"}: true, {"p@1"}: true, {"q"}: false, {"p", "zone=eu"}: true, {"p@1", "gpu=yes,zone=eu"}: true, {"p", "zone=us"}: false,
		{"p", "gpu=yes,zone=us"}: false, {"q", "zone=eu"}: false, {"p", "rack=1"}: false, {"p", "gpu=ye"}: false, {"p", "zone=eu2"}: false,
	} {
		if got := w.canRun(fsm.QueueKey{Pack: key[0], Where: key[1]}); got != want {
			t.Errorf("canRun(%q) = %v, want %v", key, got, want)
		}
	}
}
