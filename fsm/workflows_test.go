package fsm

import (
	"bytes"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"pytasks/fsm/internal/record"
)

// wf is the key of the workflow in these tests.
var wf = Key{0: 9}

// stepTask returns the key of the task of a step, from 0.
func stepTask(step uint32) Key { return wf.At(step + 1) }

// newStep returns a step that runs test.f after earlier steps.
func newStep(name string, after ...uint32) *NewStep {
	return &NewStep{Step: &Step{Name: name, After: after}, Task: &NewTask{Type: "test.f", Args: []byte(`{}`)}}
}

func workflow(steps ...*NewStep) *Command {
	return &Command{Kind: &Command_WorkflowStart{WorkflowStart: &WorkflowStart{Key: wf[:], Steps: steps}}}
}

func runStep(key Key) *Command {
	return &Command{Kind: &Command_StepRun{StepRun: &StepRun{Key: key[:]}}}
}

// runParts creates the parts from .. until-1, without those in omit.
func runParts(step, first Key, total, from, until uint32, omit ...uint32) *Command {
	c := &StepRun{Key: step[:], FirstKey: first[:], Total: total, From: from, Until: until}
	for i := from; i < until; i++ {
		if !slices.Contains(omit, i) {
			c.NewParts = append(c.NewParts, &NewPart{Part: i, Args: fmt.Appendf(nil, `{"x":%d}`, i)})
		}
	}
	return &Command{Kind: &Command_StepRun{StepRun: c}}
}

func endStep(key Key, skipped bool) *Command {
	return &Command{Kind: &Command_StepEnd{StepEnd: &StepEnd{Key: key[:], Skipped: skipped, Error: &Failure{Message: "because"}}}}
}

func cancelWorkflow() *Command {
	return &Command{Kind: &Command_WorkflowCancel{WorkflowCancel: &WorkflowCancel{Key: wf[:]}}}
}

func rerun(reruns uint32, steps ...*RerunStep) *Command {
	return &Command{Kind: &Command_WorkflowRerun{WorkflowRerun: &WorkflowRerun{Key: wf[:], Reruns: reruns, Steps: steps}}}
}

// workflowMachine returns a state at Level2 with a node.
func workflowMachine(t *testing.T) *machine {
	m := newMachine(t)
	m.ok(levelRaise(Level2), up("n1", "one", 1))
	return m
}

// run assigns a task and finishes it.
func (m *machine) run(key Key, succeeds bool) {
	m.t.Helper()
	m.ok(assign(key, 1, place(1, 1)))
	if succeeds {
		m.ok(finish(key, 1, "1"))
	} else {
		m.ok(fail(key, 1))
	}
}

// ends checks the status of the workflow, and that of each step.
func (m *machine) ends(want Status, steps ...Status) {
	m.t.Helper()
	w, err := m.Workflow(wf.String())
	if err != nil {
		m.t.Fatalf("%v", err)
	}
	var got []Status
	for _, s := range w.Steps {
		task, err := m.TaskByKey(Key(s.Task))
		if err != nil || task == nil {
			m.t.Fatalf("the task of step %s: %v, %v", s.Name, task, err)
		}
		got = append(got, task.Status)
	}
	if w.Status != want || !slices.Equal(got, steps) {
		m.t.Fatalf("the workflow is %v, its steps are %v; want %v, %v", w.Status, got, want, steps)
	}
}

const (
	scheduled = Status_SCHEDULED
	pending   = Status_PENDING
	started   = Status_STARTED
	success   = Status_SUCCESS
	failure   = Status_FAILURE
	revoked   = Status_REVOKED
)

func TestWorkflow(t *testing.T) {
	m := workflowMachine(t)
	start := workflow(newStep("a"), newStep("b", 0), newStep("c", 0, 1))
	m.ok(start)
	m.ends(started, scheduled, scheduled, scheduled)
	if ms, ok := m.NextDue(); ok || m.HasDelayed() {
		t.Errorf("a step that waits for others is due at %d", ms)
	}
	m.ok(tick(10), start) // neither changes anything
	m.ends(started, scheduled, scheduled, scheduled)
	m.gives(Code_INVALID, assign(stepTask(0), 1, place(1, 1)))

	m.ok(runStep(stepTask(0)))
	m.gives(Code_STALE, runStep(stepTask(0)))
	m.run(stepTask(0), true)
	m.ok(endStep(stepTask(1), true))
	m.gives(Code_STALE, endStep(stepTask(1), true))
	m.ends(started, success, revoked, scheduled)
	m.ok(runStep(stepTask(2)))
	m.run(stepTask(2), true)
	m.ends(success, success, revoked, success)
}

func TestWorkflowFails(t *testing.T) {
	for _, test := range []struct {
		name           string
		onFailure, end bool
		want           Status
	}{
		{name: "a task fails", want: failure},
		{name: "a task fails, but that is allowed", onFailure: true, want: success},
		{name: "its arguments are missing", end: true, want: failure},
	} {
		t.Run(test.name, func(t *testing.T) {
			m := workflowMachine(t)
			first := newStep("a")
			first.Step.ContinueOnFailure = test.onFailure
			m.ok(workflow(first, newStep("b", 0)))
			if test.end {
				m.ok(endStep(stepTask(0), false))
			} else {
				m.ok(runStep(stepTask(0)))
				m.run(stepTask(0), false)
			}
			m.ends(started, failure, scheduled)
			m.ok(endStep(stepTask(1), true))
			m.ends(test.want, failure, revoked)
		})
	}
}

func TestWorkflowParts(t *testing.T) {
	m := workflowMachine(t)
	first := Key{0: 10}
	m.ok(workflow(newStep("map"), newStep("join", 0)))
	m.gives(Code_INVALID, runParts(stepTask(0), first, 3, 0, 2, 1)) // part 1 is missing
	m.gives(Code_INVALID, runParts(stepTask(0), first, MaxParts+1, 0, 2))
	m.ok(runParts(stepTask(0), first, 3, 0, 2))
	m.gives(Code_STALE, runParts(stepTask(0), first, 3, 0, 2))
	m.gives(Code_STALE, runParts(stepTask(0), Key{0: 11}, 3, 2, 3)) // another leader's
	m.run(first.At(0), true)
	m.run(first.At(1), false)
	m.ends(started, started, scheduled) // the last part is still missing
	m.ok(runParts(stepTask(0), first, 3, 2, 3))
	if got := string(m.get(first.At(2).String()).Args); got != `{"x":2}` {
		t.Errorf("part 2 has the args %s", got)
	}
	m.mustFlush()
	reopened := mustOpen(t, Config{Dir: killed(t, m.State, t.TempDir())})
	defer func() { _ = reopened.Close() }()
	if got, want := reopened.index.parts[first], m.State.index.parts[first]; *got != *want {
		t.Errorf("after a restart, the parts are %v, want %v", got, want)
	}
	m.run(first.At(2), true)
	m.ends(started, failure, scheduled)
	if e := m.get(stepTask(0).String()).Error; e.GetMessage() != "1 of 3 parts failed, the first with ValueError: no" {
		t.Errorf("the step's error is %v", e)
	}
	m.ok(endStep(stepTask(1), true))
	m.ends(failure, failure, revoked)

	// Only the failed part runs again. Then the step after it runs.
	again, second := Key{0: 12, 15: 1}, Key{0: 13}
	c := rerun(0, &RerunStep{Step: 0, Key: again[:], OnlyFailed: true}, &RerunStep{Step: 1, Key: k(99).Bytes()})
	m.ok(c, c)
	m.ends(started, scheduled, scheduled)
	m.gives(Code_CONFLICT, rerun(0, &RerunStep{Step: 0, Key: k(98).Bytes()}))
	m.ok(runParts(again, second, 3, 0, 3, 0, 2))
	m.run(second.At(1), true)
	m.ends(started, success, scheduled)
	for i := range uint32(3) {
		if part, err := m.Part(m.get(again.String()), i); err != nil || part.GetStatus() != success {
			t.Errorf("part %d is %v, %v", i, part, err)
		}
	}
	m.ok(runStep(k(99)))
	m.run(k(99), true)
	m.ends(success, success, success)
}

// TestStepStartsAtOnce checks that the leader can assign a step, or its parts, in the same command that
// makes them ready.
func TestStepStartsAtOnce(t *testing.T) {
	m := workflowMachine(t)
	first, file := Key{0: 10}, &File{Blob: &Blob{Digest: bytes.Repeat([]byte{7}, record.DigestLen), Size: 3}, Name: "f"}
	m.ok(workflow(newStep("a"), newStep("b", 0), newStep("map", 1)))
	run := func(step uint32) *Command {
		c := runStep(stepTask(step))
		c.GetStepRun().NodeBoot = place(1, 1)
		return c
	}
	next := run(1)
	next.GetStepRun().IfSucceeded = stepTask(0).Bytes()
	m.ok(run(0))
	m.gives(Code_STALE, next)
	m.ok(finish(stepTask(0), 1, "1"), next)
	m.ends(started, success, started, scheduled)

	parts := runParts(stepTask(2), first, 2, 0, 2)
	for _, n := range parts.GetStepRun().NewParts {
		n.NodeBoot, n.Files, n.Args, n.ArgsBlob = place(1, 1), []*File{file}, nil, &Blob{Digest: file.Blob.Digest, Size: 100}
	}
	m.ok(finish(stepTask(1), 1, "1"), parts)
	for i := range uint32(2) {
		part := m.get(first.At(i).String())
		if part.Status != started || !sameBlob(part.ArgsBlob, &Blob{Digest: file.Blob.Digest, Size: 100}) || len(part.Files) != 1 {
			t.Errorf("part %d is %v, its args are %v with the files %v", i, part.Status, part.ArgsBlob, part.Files)
		}
	}
}

func TestWorkflowWithoutParts(t *testing.T) {
	m := workflowMachine(t)
	m.ok(workflow(newStep("map")), runParts(stepTask(0), Key{0: 10}, 0, 0, 0))
	m.ends(success, success)
}

func TestWorkflowCancel(t *testing.T) {
	first := Key{0: 10}
	begin := func(t *testing.T) *machine {
		m := workflowMachine(t)
		m.ok(workflow(newStep("map"), newStep("join", 0)), runParts(stepTask(0), first, 2, 0, 2), assign(first, 1, place(1, 1)))
		return m
	}
	for name, stop := range map[string]*Command{"workflow": cancelWorkflow(), "step": cancel(stepTask(0).String())} {
		t.Run(name, func(t *testing.T) {
			m := begin(t)
			m.ok(stop)
			if ms, ok := m.NextDue(); !ok || ms > m.now {
				t.Errorf("the next Tick is due at %d, %v; want it now", ms, ok)
			}
			m.gives(Code_INVALID, assign(first.At(1), 1, place(1, 1))) // its step has ended
			m.ok(tick(1))
			m.is(revoked, 1, first)
			m.is(pending, 0, first.At(1))
			m.ok(tick(1))
			m.is(revoked, 0, first.At(1))
			if ms, ok := m.NextDue(); ok {
				t.Errorf("the next Tick is due at %d, want none", ms)
			}
			if name == "workflow" {
				m.ends(revoked, revoked, revoked)
				m.gives(Code_FINISHED, cancelWorkflow())
			} else {
				m.ends(started, revoked, scheduled)
			}
		})
	}
	t.Run("part", func(t *testing.T) {
		m := begin(t)
		m.ok(cancel(first.String()), finishAll(first.At(1))[0], finishAll(first.At(1))[1])
		m.ends(started, failure, scheduled)
	})
}

func finishAll(key Key) []*Command {
	return []*Command{assign(key, 1, place(1, 1)), finish(key, 1, "1")}
}

// TestWorkflowKept checks that the results of a workflow are kept until it has finished, and that its record is
// deleted with them.
func TestWorkflowKept(t *testing.T) {
	m := workflowMachine(t)
	m.ok(workflow(newStep("a"), newStep("b", 0)), runStep(stepTask(0)))
	m.run(stepTask(0), true)
	all := purge(&Purge{Limit: 100, FinishedBeforeMs: m.now + time.Hour.Milliseconds()})
	m.ok(all, all)
	m.ends(started, success, scheduled)
	m.ok(runStep(stepTask(1)))
	m.run(stepTask(1), true)
	m.ends(success, success, success)
	m.ok(all)
	if w, err := m.Workflow(wf.String()); err != ErrNotFound {
		t.Errorf("the workflow still exists: %v, %v", w, err)
	}
	m.mustFlush()
	if n := m.Counts().Finished; n != 0 {
		t.Errorf("%d finished tasks are left", n)
	}
}

func TestWorkflowList(t *testing.T) {
	m := workflowMachine(t)
	want := ""
	for i := range 250 {
		key := Key{0: 1, 1: byte(i)}
		c := workflow(newStep("a"))
		c.GetWorkflowStart().Key, c.GetWorkflowStart().Name = key[:], fmt.Sprint(i)
		m.ok(c)
		if want = fmt.Sprintf("%d ", i) + want; i == 120 {
			m.mustFlush()
		}
	}
	var got strings.Builder
	err := m.Workflows(Key{}, func(w *Workflow) bool {
		fmt.Fprintf(&got, "%s ", w.Name)
		return true
	})
	if err != nil || got.String() != want {
		t.Errorf("the workflows are %s, %v; want %s", got.String(), err, want)
	}
	_ = m.Workflows(Key{0: 1, 1: 7}, func(w *Workflow) bool {
		if !bytes.Equal(w.Key[:2], []byte{1, 6}) {
			t.Errorf("before workflow 7 comes %s", w.Name)
		}
		return false
	})
}

// TestLongWorkflowKept checks that the results of early steps are kept as long as those of the last one.
func TestLongWorkflowKept(t *testing.T) {
	m := workflowMachine(t)
	m.ok(workflow(newStep("a"), newStep("b", 0)), runStep(stepTask(0)))
	m.run(stepTask(0), true)
	m.clock += 2 * time.Hour.Milliseconds()
	m.ok(runStep(stepTask(1)))
	m.run(stepTask(1), true)
	m.ok(purge(&Purge{Limit: 100, FinishedBeforeMs: m.clock - time.Hour.Milliseconds(), MaxCount: 100, MaxBytes: 1e9}))
	m.ends(success, success, success)
}
