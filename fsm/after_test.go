package fsm

import (
	"bytes"
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing"
)

func awaiting(ids ...string) func(*NewTask) { return func(n *NewTask) { n.After = ids } }

// linkMachine returns a machine with two nodes at Level3.
func linkMachine(t *testing.T) *machine {
	m := newCluster(t)
	m.ok(levelRaise(Level3))
	return m
}

// restored returns a new machine with the snapshot of m.
func (m *machine) restored(t *testing.T) *machine {
	t.Helper()
	c := newMachine(t)
	if err := c.FSM().Restore(readCloser{bytes.NewReader(snapshotBytes(t, m.State))}); err != nil {
		t.Fatal(err)
	}
	c.index, c.clock = m.index, m.clock
	return c
}

func purgeAll() *Command { return purge(&Purge{FinishedBeforeMs: never / 2, Limit: 1000}) }

// TestAfter follows a task that waits for a finished task, a running one and one that does not exist yet.
func TestAfter(t *testing.T) {
	m := linkMachine(t)
	m.ok(submit(task(1, at(place(1, 1))), task(2, named("b"))), cancel("b"))
	m.ok(submit(task(9, at(place(1, 1)), awaiting(k(1).String(), "b", "c", "c"))))
	m.ok(finish(k(1), 1, `1`), tick(10))
	m.gives(Code_INVALID, assign(k(9), 1, place(1, 1)))
	want := "waits for 2 of 4 tasks: c (not submitted yet), c (not submitted yet)"
	if got := m.ExplainAfter(m.get(k(9).String())); got.GetReason() != want {
		t.Errorf("the explanation is %v, want %q", got, want)
	}
	m = m.restored(t)
	m.ok(submit(task(3, named("c"), at(place(1, 1)))), tick(10))
	if due, ok := m.NextDue(); ok {
		t.Errorf("a Tick is due at %d, want none", due)
	}
	m.ok(fail(k(3), 1))
	if due, ok := m.NextDue(); !ok || due > m.Now() {
		t.Errorf("the next Tick is due at %d, %v; want now", due, ok)
	}
	m.ok(tick(10))
	m.is(Status_PENDING, 0, k(9))
}

// TestAfterIgnoresOtherUsers checks that the task of another user looks like one that does not exist.
func TestAfterIgnoresOtherUsers(t *testing.T) {
	m := linkMachine(t)
	m.ok(by("bob", submit(task(1, named("secret")))), cancel("secret"))
	m.ok(by("ann", submit(task(2, awaiting("secret"), expires(&Moment{AfterMs: 100})))), tick(10))
	if got, want := m.ExplainAfter(m.get(k(2).String())).GetReason(), "waits for task secret (not submitted yet)"; got != want {
		t.Errorf("the explanation is %q, want %q", got, want)
	}
	m.ok(taskDelete("secret"))
	m.clock += 100
	m.ok(tick(10))
	m.is(Status_REVOKED, 0, k(2))
}

// TestAfterKeepsTasks checks that awaited tasks stay until the waiting task has finished, and that they do not
// push out other results.
func TestAfterKeepsTasks(t *testing.T) {
	m := linkMachine(t)
	m.ok(submit(task(1, named("a")), task(2, named("b")), task(3, named("sum"), awaiting("a"))), cancel("a"), cancel("b"))
	m.ok(purge(&Purge{MaxCount: 1, MaxBytes: 1 << 20, Limit: 10}))
	m.is(Status_REVOKED, 0, k(1), k(2))
	m.ok(purgeAll(), tick(10), assign(k(3), 1, place(1, 1)))
	if err := m.gives(Code_CONFLICT, taskDelete("a")).Err(); !errors.Is(err, ErrConflict) || !strings.Contains(err.Error(), "sum") {
		t.Errorf("the deletion gave %v, want a conflict that names the waiting task", err)
	}
	if kept := m.Kept(); kept.Count != 0 {
		t.Errorf("the limits of a purge apply to %d tasks, want 0", kept.Count)
	}
	m.ok(finish(k(3), 1, `1`), purgeAll())
	if n := m.Counts().Finished; n != 0 {
		t.Errorf("%d tasks are left, want 0", n)
	}
}

// TestAfterKeepsWorkflow checks that a workflow cannot be deleted while a task waits for one of its steps.
func TestAfterKeepsWorkflow(t *testing.T) {
	m := linkMachine(t)
	step := stepTask(0)
	m.ok(workflow(newStep("a")), submit(task(1, awaiting(step.String()))), cancelWorkflow())
	remove := &Command{Kind: &Command_WorkflowDelete{WorkflowDelete: &WorkflowDelete{Key: wf[:], Tasks: [][]byte{step[:]}}}}
	m.gives(Code_CONFLICT, remove)
	m.ok(cancel(k(1).String()), remove)
}

// TestAfterMany waits for as many ids as possible.
func TestAfterMany(t *testing.T) {
	m := linkMachine(t)
	ids := make([]string, MaxAfter+1)
	for i := range ids {
		ids[i] = fmt.Sprint("id", i)
	}
	m.gives(Code_INVALID, submit(task(1, awaiting(ids...))))
	n := task(1, awaiting(ids[:MaxAfter]...))
	m.ok(submit(n))
	if got, want := m.Counts().LiveBytes, int64(len(n.Args)+n.ExtraBytes()); got != want {
		t.Errorf("the queue has %d bytes, want %d", got, want)
	}
	m.changes = nil
	m.ok(submit(task(2, named("id0"))), cancel("id0"))
	if got := m.changes[1].Tasks; len(got) != 1 {
		t.Errorf("the end of an awaited task changed %d records, want only its own", len(got))
	}
	m.ok(cancel(k(1).String()))
	if len(m.State.index.awaited) != 0 || m.Counts().LiveBytes != 0 {
		t.Errorf("%d ids and %d bytes are left, want none", len(m.State.index.awaited), m.Counts().LiveBytes)
	}
}

// TestInvalidLinks checks the refusal of new tasks that refer to others in a way that cannot work.
func TestInvalidLinks(t *testing.T) {
	m := linkMachine(t)
	step := func(opt func(*NewTask)) *Command {
		s := newStep("a")
		opt(s.Task)
		return workflow(s)
	}
	for name, c := range map[string]*Command{
		"awaits its own key":      submit(task(1, awaiting(k(1).String()))),
		"awaits its own id":       submit(task(1, named("a"), awaiting("a"))),
		"awaits an empty id":      submit(task(1, awaiting(""))),
		"handler of another pack": submit(task(1, handled("q.f"))),
		"long trace":              submit(task(1, func(n *NewTask) { n.Trace = &Trace{Baggage: strings.Repeat("b", MaxTrace+1)} })),
		"step with after":         step(awaiting("a")),
		"step with a handler":     step(handled("p.undo")),
		"step with latest":        step(latest("")),
	} {
		if got := m.do(c)[0].Code; got != Code_INVALID {
			t.Errorf("%s: got %v, want INVALID", name, got)
		}
	}
}

// TestWatchID checks that a watch reports a task that did not exist when the watch began.
func TestWatchID(t *testing.T) {
	m := linkMachine(t)
	w := m.WatchFinished()
	w.AddID("a")
	w.AddID("never")
	m.ok(submit(task(1, named("a"))))
	if got := w.ChangedIDs(); got != nil {
		t.Errorf("%v have finished, want none", got)
	}
	m.ok(cancel("a"))
	<-w.Ready()
	if got := w.ChangedIDs(); !slices.Equal(got, []string{"a"}) {
		t.Errorf("%v have finished, want a", got)
	}
	if w.Close(); len(m.waiters.byID) != 0 {
		t.Errorf("a closed watch has left %v", m.waiters.byID)
	}
}
