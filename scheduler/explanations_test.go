package scheduler

import (
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"pytasks/fsm"
)

// TestExplain checks what people read about a task that waits.
func TestExplain(t *testing.T) {
	raise := &fsm.Command{Kind: &fsm.Command_LevelRaise{LevelRaise: &fsm.LevelRaise{Level: fsm.Level2}}}
	drain := func(node uint32) *fsm.Command {
		return &fsm.Command{Kind: &fsm.Command_NodeDrain{NodeDrain: &fsm.NodeDrain{
			NodeBoot: &fsm.NodeBoot{Node: node}, Draining: true, UntilResumed: true, Force: true,
		}}}
	}
	for name, tt := range map[string]struct {
		running []*fsm.NewTask // placed first
		lending *fsm.Resources // resources of tasks on n2 that wait for other tasks
		change  []*fsm.Command // applied before the task is queued
		task    func(d *desk) *fsm.NewTask
		want    string
		advice  string
		node    string // what it says about n1
	}{
		"too much memory": {
			task: func(d *desk) *fsm.NewTask { return d.task("p.f", needing(amounts(1, 64, 0))) },
			want: "needs 64 GB of memory; the largest node, n2, has 32 GB", advice: "Ask for less", node: "has only 8 GB of memory",
		},
		"no GPU": {
			task: func(d *desk) *fsm.NewTask { return d.task("p.f", needing(amounts(1, 0, 1))) },
			want: "needs 1 GPU, and no live node has any", advice: "Ask for less", node: "has no GPUs",
		},
		"not on one node": {
			task: func(d *desk) *fsm.NewTask { return d.task("p.f", needing(amounts(4, 16, 0))) },
			want: "needs 16 GB of memory and 4 CPUs, and no live node has all of that", node: "has only 8 GB of memory",
		},
		"no label": {
			task: func(d *desk) *fsm.NewTask { return d.task("p.f", where("gpu=yes")) },
			want: "no live node has gpu=yes", advice: "pytasks node label NODE gpu=yes", node: "does not have gpu=yes",
		},
		"the only one with the label is too small": {
			change: []*fsm.Command{label(1, "zone", "eu")},
			task:   func(d *desk) *fsm.NewTask { return d.task("p.f", where("zone=eu"), needing(amounts(1, 16, 0))) },
			want:   "needs 16 GB of memory; the largest node with zone=eu, n1, has 8 GB",
		},
		"no pack": {
			task: func(d *desk) *fsm.NewTask { return d.task("x.f") },
			want: "no node that could run it has the pack x yet", advice: "pytasks pack show x", node: "does not have the pack yet",
		},
		"draining": {
			change: []*fsm.Command{drain(2)},
			task:   func(d *desk) *fsm.NewTask { return d.task("p.f", needing(amounts(1, 16, 0))) },
			want:   "node n2 could run it, but is draining", advice: "pytasks node resume n2",
		},
		"everything is full": {
			running: []*fsm.NewTask{{}, {}, {}, {}, {}, {}},
			task:    func(d *desk) *fsm.NewTask { return d.task("p.f") },
			want:    "starts when one of 6 running tasks ends", node: "has no CPUs free",
		},
		"several must end": {
			running: []*fsm.NewTask{{}, {}, {}, {}, {}, {}},
			task:    func(d *desk) *fsm.NewTask { return d.task("p.f", needing(amounts(3, 0, 0))) },
			want:    "needs 3 CPUs: starts when enough of 4 running tasks have ended", node: "has no CPUs free",
		},
		"waiting tasks keep the memory": {
			lending: &fsm.Resources{CpuMilli: 1000, Memory: 20e9},
			running: []*fsm.NewTask{{Resources: resources(amounts(1, 20, 0))}},
			task:    func(d *desk) *fsm.NewTask { return d.task("p.f", needing(amounts(1, 16, 0))) },
			want:    "needs 16 GB of memory and 1 CPU, but running tasks keep too much while they wait for other tasks",
			advice:  "cancel some",
		},
		"others are before it": {
			running: []*fsm.NewTask{{}, {}, {}, {}, {}, {}, {}, {}, {}},
			task:    func(d *desk) *fsm.NewTask { return d.task("p.f") },
			want:    "starts when one of 6 running tasks ends; 3 tasks wait before it",
		},
		"it is due later": {
			task: func(d *desk) *fsm.NewTask { return d.task("p.f", delayed(90*time.Second)) },
			want: "starts in 1m30s",
		},
		"it expires": {
			task: func(d *desk) *fsm.NewTask { return d.task("p.f", delayed(90*time.Second), expires(time.Minute)) },
			want: "starts in 1m30s; expires in 1m0s",
		},
		"it has a deadline": {
			task: func(d *desk) *fsm.NewTask { return d.task("x.f", expires(time.Hour), deadline(time.Minute)) },
			want: "no node that could run it has the pack x yet; its deadline is in 1m0s",
		},
		"there is room": {
			task: func(d *desk) *fsm.NewTask { return d.task("p.f") },
			want: "starts in a moment", node: "has room",
		},
	} {
		runWithFakeTime(t, name, func(t *testing.T) {
			now := time.Now()
			d := newDesk(t, Config{Now: func() time.Time { return now }})
			defer d.close()
			d.apply(raise, bigNode(1, amounts(4, 8, 0)), bigNode(2, amounts(2, 32, 0)))
			term := d.term()
			var running []*fsm.NewTask
			for _, n := range tt.running {
				running = append(running, d.task("p.f", func(task *fsm.NewTask) { task.Resources = n.Resources }))
			}
			if running != nil {
				term.commit(asked(submit(running...)))
			}
			h := &fsm.Heartbeat{NodeBoot: &fsm.NodeBoot{Node: 2, Boot: 1}, Lending: tt.lending}
			if err := d.Heartbeat(h); err != nil {
				t.Fatal(err)
			}
			d.apply(tt.change...)
			task := tt.task(d)
			e := d.Explain(d.record(d.queue(task)[0]))
			if e == nil || e.Reason != tt.want || !strings.Contains(e.Advice, tt.advice) {
				t.Errorf("got %v, want %q and %q", e, tt.want, tt.advice)
			}
			if tt.node != "" && (len(e.GetNodes()) != 2 || e.Nodes[0].Node != "n1" || e.Nodes[0].Reason != tt.node) {
				t.Errorf("got %v, want that n1 %s", e.GetNodes(), tt.node)
			}
		})
	}
}

func TestExplainStep(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		d, term := leadWorkflows(t, Config{}, 1)
		defer d.close()
		term.commit(asked(startWorkflow(2)))
		if e := d.Explain(d.record(workflowKey.At(2))); e == nil || e.Reason != "waits for the step s0" {
			t.Errorf("the second step %v", e)
		}
	})
}
