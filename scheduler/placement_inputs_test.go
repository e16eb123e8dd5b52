package scheduler

import (
	"slices"
	"testing"
	"time"

	"pytasks/fsm"
)

// leadChain queues a chain of tasks for ann, and starts the first. slots are those of the nodes.
func leadChain(t *testing.T, cfg Config, length int, slots ...uint32) (*desk, *term, []fsm.Key) {
	d, term := lead(t, cfg, slots...)
	d.apply(&fsm.Command{Kind: &fsm.Command_LevelRaise{LevelRaise: &fsm.LevelRaise{Level: fsm.Level4}}})
	var keys []fsm.Key
	for i := range length {
		n := d.task("p.f", func(n *fsm.NewTask) { n.Readers = 1 })
		if i > 0 {
			n.Inputs, n.After = 1, []string{keys[i-1].String()}
		}
		keys = append(keys, d.queueFor("ann", n))
	}
	term.commit()
	return d, term, keys
}

// TestReaderStartsWithItsInput checks that each step of a chain costs one entry. It stays on the node of a large input,
// and goes to the leader if its input is in the log.
func TestReaderStartsWithItsInput(t *testing.T) {
	for name, blob := range map[string]*fsm.Blob{"small": nil, "large": {Digest: make([]byte, 32), Size: 100 << 10}} {
		runWithFakeTime(t, name, func(t *testing.T) {
			d, term, keys := leadChain(t, Config{Self: "id2"}, 6, 1, 1)
			node := d.record(keys[0]).NodeBoot.Node
			if node != 1 {
				t.Fatalf("the chain starts on node %d, so the test proves nothing", node)
			}
			if blob == nil {
				node = 2
			}
			for i, key := range keys[:4] {
				done := finish(key, 1, time.Second)
				if f := done.GetFinish(); blob != nil {
					f.Result, f.ResultBlob = nil, blob
				}
				term.commit(asked(done))
				if got := d.record(keys[i+1]); got.Status != fsm.Status_STARTED || got.NodeBoot.Node != node {
					t.Fatalf("step %d is %v on %v, want it started on node %d", i+1, got.Status, got.NodeBoot, node)
				}
			}
			term.commit(asked(fail(keys[4], 1)))
			term.commit()
			d.is(fsm.Status_FAILURE, keys[5])
		})
	}
}

// TestChainTakesTurns checks that a chain does not keep the only slot from the tasks of another user.
func TestChainTakesTurns(t *testing.T) {
	for _, taskType := range []string{"p.f", "q.f"} {
		runWithFakeTime(t, taskType, func(t *testing.T) {
			d, term, chain := leadChain(t, Config{}, 10, 1)
			bobs := []fsm.Key{d.queueFor("bob", d.task(taskType)), d.queueFor("bob", d.task(taskType))}
			order := []fsm.Key{chain[0]}
			for i := 0; i < len(order); i++ {
				for _, e := range []*entry{term.commit(asked(finish(order[i], 1, time.Second))), term.commit()} {
					for _, a := range e.Assignments {
						order = append(order, a.Key)
					}
				}
			}
			if len(order) != 12 || slices.Index(order, bobs[0]) > 2 || slices.Index(order, bobs[1]) > 4 {
				t.Errorf("the tasks started in the order %v, want turns for %v", order, bobs)
			}
		})
	}
}
