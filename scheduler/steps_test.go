package scheduler

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"pytasks/fsm"
)

// workflowKey is the key of the workflow in these tests.
var workflowKey = fsm.Key{0: 1}

// startWorkflow returns a command with a chain of steps that run p.f. The second step refers to the first.
func startWorkflow(steps int) *fsm.Command {
	w := &fsm.WorkflowStart{Key: workflowKey[:]}
	for i := range uint32(steps) {
		s := &fsm.NewStep{Step: &fsm.Step{Name: "s" + string('0'+rune(i))}, Task: &fsm.NewTask{Type: "p.f", Args: []byte(`{}`)}}
		if i > 0 {
			s.Step.After = []uint32{i - 1}
			s.Task.Args = []byte(`{"x":{"$from":"s0"}}`)
		}
		w.Steps = append(w.Steps, s)
	}
	return &fsm.Command{Kind: &fsm.Command_WorkflowStart{WorkflowStart: w}}
}

// leadWorkflows is like lead, at the level that workflows need.
func leadWorkflows(t *testing.T, cfg Config, slots ...uint32) (*desk, *term) {
	d, term := lead(t, cfg, slots...)
	d.apply(&fsm.Command{Kind: &fsm.Command_LevelRaise{LevelRaise: &fsm.LevelRaise{Level: fsm.Level2}}})
	return d, term
}

// TestStepsInOneEntry: the entry that starts a workflow also starts its first steps, and the entry that
// finishes a step also starts the next one. The notice to the node already has the result of the first
// step.
func TestStepsInOneEntry(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		d, term := leadWorkflows(t, Config{}, 2)
		defer d.close()
		r := asked(startWorkflow(2))
		term.commit(r)
		if len(r.outs) != 1 || r.outs[0].Code != fsm.Code_OK {
			t.Fatalf("the outcomes are %v", r.outs)
		}
		d.is(fsm.Status_STARTED, workflowKey.At(1))
		d.is(fsm.Status_SCHEDULED, workflowKey.At(2))
		term.commit(asked(finish(workflowKey.At(1), 1, time.Second)))
		d.is(fsm.Status_STARTED, workflowKey.At(2))
		notices := d.cluster.nudges["id1"]
		if got := string(notices[len(notices)-1].Tasks[0].Args); got != `{"x":1}` {
			t.Errorf("the node is told to run the second step with %s", got)
		}
	})
}

// TestNoStepAfterFailure: the leader puts the end of a step and the start of the next one into the same
// entry. If the first step was cancelled before the entry is applied, the next one must not start.
func TestNoStepAfterFailure(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		d, term := leadWorkflows(t, Config{}, 2)
		defer d.close()
		term.commit(asked(startWorkflow(2)))
		e := term.build([]*request{asked(finish(workflowKey.At(1), 1, time.Second))})
		if len(e.cmds) != 2 {
			t.Fatalf("the entry has %d commands, want one for each step", len(e.cmds))
		}
		d.apply(&fsm.Command{Kind: &fsm.Command_Cancel{Cancel: &fsm.Cancel{Id: workflowKey.At(1).String()}}})
		term.propose(t.Context(), e)
		d.is(fsm.Status_SCHEDULED, workflowKey.At(2))
		term.commit(asked(fail(workflowKey.At(1), 1)))
		d.is(fsm.Status_SCHEDULED, workflowKey.At(2))
	})
}

// TestWorkflowQueueFull: the queue must have room for all steps of a workflow. A command that is sent
// again needs no more room.
func TestWorkflowQueueFull(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		d, term := leadWorkflows(t, Config{MaxQueued: 5}, 1)
		defer d.close()
		r := asked(startWorkflow(6))
		if term.commit(r); r.outs[0].Code != fsm.Code_QUEUE_FULL {
			t.Errorf("a workflow with 6 steps was answered with %v", r.outs[0])
		}
		for range 2 {
			r = asked(startWorkflow(4))
			if term.commit(r); r.outs[0].Code != fsm.Code_OK {
				t.Errorf("a workflow with 4 steps was answered with %v", r.outs[0])
			}
		}
	})
}

// TestRerunQueueFull: steps that run again need room in the queue, too.
func TestRerunQueueFull(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		d, term := leadWorkflows(t, Config{MaxQueued: 3}, 1)
		defer d.close()
		term.commit(asked(startWorkflow(2)))
		term.commit(asked(&fsm.Command{Kind: &fsm.Command_WorkflowCancel{WorkflowCancel: &fsm.WorkflowCancel{Key: workflowKey[:]}}}))
		d.queue(d.task("p.f"), d.task("p.f"))
		one, two := workflowKey.At(10), workflowKey.At(11)
		r := asked(&fsm.Command{Kind: &fsm.Command_WorkflowRerun{WorkflowRerun: &fsm.WorkflowRerun{
			Key: workflowKey[:], Steps: []*fsm.RerunStep{{Step: 0, Key: one[:]}, {Step: 1, Key: two[:]}},
		}}})
		if term.commit(r); r.outs[0].Code != fsm.Code_QUEUE_FULL {
			t.Errorf("got %v, want QUEUE_FULL", r.outs[0])
		}
	})
}

// TestPartsAhead: the fuller the queue is, the fewer parts a step may queue, so that there is room for
// other tasks.
func TestPartsAhead(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		d, term := leadWorkflows(t, Config{MaxQueued: 10}, 1)
		defer d.close()
		for _, want := range []int{maxPartsAhead, fewPartsAhead, 0} {
			if got := term.maxPartsAhead(&fsm.Task{}); got != want {
				t.Errorf("with %d tasks, a step may have %d parts ahead, want %d", d.state.Counts().Live, got, want)
			}
			d.queue(d.task("p.f"), d.task("p.f"), d.task("p.f"), d.task("p.f"), d.task("p.f"))
		}
	})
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

// TestWorkflowMetrics checks that steps with parts and skipped steps do not count in the run times of
// tasks, because they do not run themselves.
func TestWorkflowMetrics(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		registry := prometheus.NewRegistry()
		d, term := leadWorkflows(t, Config{Registry: registry}, 2)
		defer d.close()
		start := startWorkflow(2)
		start.GetWorkflowStart().Steps[0].Step.Each = []byte("[1]")
		first, second, parts := workflowKey.At(1), workflowKey.At(2), fsm.Key{0: 2}
		term.commit(asked(start, &fsm.Command{Kind: &fsm.Command_StepRun{StepRun: &fsm.StepRun{
			Key: first[:], FirstKey: parts[:], Total: 1, Until: 1, NewParts: []*fsm.NewPart{{Args: []byte("{}")}},
		}}}))
		if got := series(t, registry)["pytasks_workflows"]; got != 1 {
			t.Errorf("%v workflows are unfinished, want 1", got)
		}
		term.commit() // assigns the part
		term.commit(asked(finish(parts, 1, time.Second)))
		term.commit(asked(&fsm.Command{Kind: &fsm.Command_StepEnd{StepEnd: &fsm.StepEnd{Key: second[:], Skipped: true}}}))
		got := series(t, registry)
		for name, want := range map[string]float64{
			"pytasks_workflows": 0, "pytasks_workflows_started_total": 1, "pytasks_workflows_finished_total SUCCESS": 1,
			"pytasks_tasks_finished_total SUCCESS p.f": 2, "pytasks_task_run_seconds p.f": 1,
		} {
			if got[name] != want {
				t.Errorf("%s is %v, want %v", name, got[name], want)
			}
		}
	})
}
