package fsm

import (
	"errors"
	"slices"
	"strings"
	"testing"
)

// graphMachine returns a machine with two nodes at Level4.
func graphMachine(t *testing.T) *machine {
	m := newCluster(t)
	m.ok(levelRaise(Level4))
	return m
}

// taking gives a task the results of other tasks of the test. It keeps what is in After already.
func taking(tasks ...int) func(*NewTask) {
	var ids []string
	for _, i := range tasks {
		ids = append(ids, k(i).String())
	}
	return takingIDs(ids...)
}

func takingIDs(ids ...string) func(*NewTask) {
	return func(n *NewTask) { n.Inputs, n.After = uint32(len(ids)), slices.Concat(ids, n.After) }
}

func readers(count uint32) func(*NewTask) { return func(n *NewTask) { n.Readers = count } }

// record returns the record of a task, which must exist.
func (m *machine) record(key Key) *Task {
	m.t.Helper()
	t, err := m.TaskByKey(key)
	if t == nil {
		m.t.Fatalf("task %s has no record: %v", key, err)
	}
	return t
}

// start starts the next attempt of a task on node 1, and returns its number.
func (m *machine) start(key Key) uint32 {
	m.t.Helper()
	attempt := m.record(key).Attempt + 1
	m.ok(tick(100), assign(key, attempt, place(1, m.Node(1).Boot)))
	return attempt
}

// succeed runs a task, which returns a small result.
func (m *machine) succeed(key Key, result string) {
	m.t.Helper()
	m.ok(finish(key, m.start(key), result))
}

// hasEnded checks the status and the reason of tasks.
func (m *machine) hasEnded(status Status, reason string, keys ...Key) {
	m.t.Helper()
	for _, key := range keys {
		if t := m.record(key); t.Status != status || t.Reason != reason {
			m.t.Fatalf("task %s is %v with the reason %q, want %v and %q", key, t.Status, t.Reason, status, reason)
		}
	}
}

// TestInputsMustExist checks that a batch with an unusable input queues nothing, and that the task of another user
// looks like one that does not exist.
func TestInputsMustExist(t *testing.T) {
	m := graphMachine(t)
	m.ok(by("bob", submit(task(1))), workflow(newStep("a")), submit(task(2, func(n *NewTask) { n.Files = []*File{fileOf("f", 5)} })))
	m.succeed(k(2), `1`)
	m.ok(deleteFilesOf(k(2).String()))
	for input, want := range map[string]string{
		"nothing":            "you have no task with this id",
		k(1).String():        "you have no task with this id",
		k(12).String():       "you have no task with this id", // it comes later in the batch
		k(2).String():        "its files were deleted",
		stepTask(0).String(): "it belongs to a workflow",
	} {
		out := m.gives(Code_CONFLICT, submit(task(10), task(11, takingIDs(input)), task(12)))
		if !strings.Contains(out.Message, want) || !slices.Equal(out.Ids, []string{input}) {
			t.Errorf("input %s: got %v, want %q", input, out, want)
		}
		if got, _ := m.TaskByKey(k(10)); got != nil {
			t.Fatalf("input %s: a part of the batch was queued", input)
		}
	}
	m.ok(submit(task(10, named("a")), task(11, takingIDs("a")), task(12, taking(11, 11))))
}

func deleteFilesOf(id string) *Command {
	return &Command{Kind: &Command_FilesDelete{FilesDelete: &FilesDelete{Tasks: []*TaskRest{{Id: id, Args: []byte(`{}`)}}}}}
}

// TestInvalidGraphs checks the refusal of inputs and readers where they cannot work.
func TestInvalidGraphs(t *testing.T) {
	m := graphMachine(t)
	m.ok(submit(task(1, at(place(1, 1))), task(2, readers(1), at(place(1, 1)))), schedulePut())
	step := newStep("a")
	step.Task.Readers = 1
	for name, c := range map[string]*Command{
		"more inputs than ids":    submit(task(9, func(n *NewTask) { n.Inputs = 1 })),
		"its own input":           submit(task(9, taking(9))),
		"inputs and a cache":      submit(task(9, taking(1), cached("a"))),
		"readers and a cache":     submit(task(9, readers(1), cached("a"))),
		"readers and a custom id": submit(task(9, readers(1), named("a"))),
		"readers, but runs once":  submit(task(9, readers(1), func(n *NewTask) { n.Retry = &Retry{On: &RetryOn{}} })),
		"step with readers":       workflow(step),
		"held without readers":    finish(k(1), 1, `1`, heldAs("a")),
		"held and stored":         finish(k(2), 1, `1`, heldAs("a"), func(f *Finish) { f.ResultBlob = blobOf("a", 9) }),
		"held with an error":      fail(k(2), 1, heldAs("a")),
		"held without a depth":    finish(k(2), 1, `1`, heldAs("a"), func(f *Finish) { f.Held.Depth = 0 }),
	} {
		if got := m.do(c)[0].Code; got != Code_INVALID {
			t.Errorf("%s: got %v, want INVALID", name, got)
		}
	}
	m.is(Status_STARTED, 1, k(1), k(2))
}

// TestReaderGetsResults follows a task with a small input, a stored one and a held one.
func TestReaderGetsResults(t *testing.T) {
	m := graphMachine(t)
	m.ok(submit(task(1), task(2), task(3, readers(1)), task(4, taking(3, 1, 2))))
	m.succeed(k(1), `"small"`)
	m.ok(finishLarge(k(2), m.start(k(2)), blobOf("b", 900)), tick(10))
	m.gives(Code_INVALID, assign(k(4), 1, place(1, 1)))
	if _, err := m.Inputs(k(4), 0, 1<<20); !errors.Is(err, ErrStale) {
		t.Errorf("the inputs of a waiting task gave %v, want ErrStale", err)
	}
	m.hold(k(3), "c")
	m.start(k(4))
	in, err := m.Inputs(k(4), 0, 1<<20)
	if err != nil || len(in) != 3 || in[0].Holder != "id1" || in[0].Depth != 1 || in[0].ResultBlob.Digest[0] != 'c' ||
		string(in[1].Result) != `"small"` || in[2].Depth != 0 || in[2].ResultBlob.Size != 900 {
		t.Fatalf("the inputs are %v, %v", in, err)
	}
	if page, _ := m.Inputs(k(4), 1, 1); len(page) != 1 || Key(page[0].Key) != k(1) {
		t.Errorf("the smallest page from position 1 is %v, want task 1", page)
	}
	if sent := m.WithInputs(m.record(k(4))); len(sent.Graph.Values) != 3 || m.record(k(4)).Graph.Values != nil {
		t.Errorf("the notice has %v and the record %v, want values only in the notice", sent.Graph, m.record(k(4)).Graph)
	}
	m.ok(up("id1", "alpha", 2))
	m.start(k(4))
	if in, _ := m.Inputs(k(4), 0, 1); in[0].Holder != "" {
		t.Errorf("the holder is %q after its restart, want none", in[0].Holder)
	}
}

// TestFailureReachesReaders checks that all that depend on a task get its error, without waiting for their other inputs
// or their time, and that no Tick ends more than its limit.
func TestFailureReachesReaders(t *testing.T) {
	m := graphMachine(t)
	tasks := []*NewTask{task(1), task(2), task(3, taking(2, 1), delayed(1e6)), task(20, awaiting(k(1).String()))}
	for i := 4; i <= 9; i++ {
		tasks = append(tasks, task(i, taking(i-1)))
	}
	m.ok(submit(tasks...))
	m.ok(fail(k(1), m.start(k(1)), func(f *Finish) { f.Error.Exception, f.Files = `{"e":1}`, []*File{fileOf("e", 5)} }))
	m.gives(Code_INVALID, assign(k(3), 1, place(1, 1)))
	for _, want := range []int{4, 7, 8} {
		m = m.restored(t)
		if due, ok := m.NextDue(); !ok || due > m.Now() {
			t.Fatalf("the next Tick is due at %d, %v; want now", due, ok)
		}
		if m.ok(tick(3)); m.Counts().Tasks[Status_FAILURE] != want {
			t.Fatalf("%d tasks have failed, want %d", m.Counts().Tasks[Status_FAILURE], want)
		}
	}
	m.hasEnded(Status_FAILURE, ReasonInputFailed, k(3), k(9))
	m.is(Status_PENDING, 0, k(2), k(20))
	last := m.record(k(9))
	if e := last.Error; last.Graph.FailedInput != k(1).String() || e.Type != "ValueError" || e.Exception != `{"e":1}` ||
		strings.Count(e.Traceback, "needs the result") != 1 || len(last.ResultFiles) != 1 {
		t.Errorf("the last task is %v, want the error of the first with its file", last)
	}
	m.ok(submit(task(30, taking(9))), tick(1))
	m.hasEnded(Status_FAILURE, ReasonInputFailed, k(30))
}

// TestCancellationReachesReaders also checks that it does not go the other way.
func TestCancellationReachesReaders(t *testing.T) {
	m := graphMachine(t)
	m.ok(submit(task(1), task(2, taking(1)), task(3, taking(2)), task(4, taking(3))), cancel(k(2).String()), tick(10))
	m.is(Status_PENDING, 0, k(1))
	m.hasEnded(Status_REVOKED, ReasonInputFailed, k(3), k(4))
	if got := m.record(k(4)); got.Graph.FailedInput != k(2).String() || !strings.Contains(got.Error.Message, "cancelled") {
		t.Errorf("the last task is %v, want it to name the cancellation of task 2", got)
	}
}

// TestReasonFromNode checks that Apply does not rely on a reason, which a node can choose.
func TestReasonFromNode(t *testing.T) {
	m := graphMachine(t)
	m.ok(submit(task(1), task(2, taking(1))))
	m.ok(fail(k(1), m.start(k(1)), func(f *Finish) { f.Reason = ReasonInputFailed }), tick(10))
	if got := m.record(k(2)).Graph.FailedInput; got != k(1).String() {
		t.Errorf("the failed input is %q, want task 1", got)
	}
}

// TestHandlerGetsInputs checks that a handler has the inputs to which its arguments refer.
func TestHandlerGetsInputs(t *testing.T) {
	m := graphMachine(t)
	m.ok(submit(task(1, readers(1)), task(2, taking(1), handled("p.undo"))), cancel(k(2).String()), tick(10))
	handler := Key(m.children(k(2).String())[0].Key)
	m.is(Status_SCHEDULED, 0, handler)
	m.hold(k(1), "a")
	m.ok(purgeAll())
	m.lose(handler, k(1))
	m.hold(m.remakeOf(k(1)), "a")
	m.start(handler)
	if in, err := m.Inputs(handler, 0, 1<<20); err != nil || len(in) != 1 || Key(in[0].Key) != k(1) {
		t.Errorf("the inputs of the handler are %v, %v; want task 1", in, err)
	}
}

// TestAgainKeepsInputs checks that an Again replaces only the rest of After, and never the arguments.
func TestAgainKeepsInputs(t *testing.T) {
	m := graphMachine(t)
	m.ok(submit(task(1), task(2), task(3), task(4, awaiting(k(2).String()), taking(1))))
	m.succeed(k(1), `1`)
	m.succeed(k(2), `2`)
	m.ok(runAgain(k(4), m.start(k(4)), &Again{After: []string{k(3).String()}}), taskDelete(k(2).String()), tick(10))
	m.gives(Code_CONFLICT, taskDelete(k(1).String()))
	m.is(Status_RETRY, 1, k(4))
	m.ok(cancel(k(3).String())) // it is no input, so it need not succeed
	m.ok(runAgain(k(4), m.start(k(4)), &Again{Args: []byte(`{}`)}))
	m.hasEnded(Status_FAILURE, ReasonInput, k(4))
}

// TestReaderKeepsItsPlace checks that a reader runs before the tasks that were submitted after it.
func TestReaderKeepsItsPlace(t *testing.T) {
	m := graphMachine(t)
	m.ok(submit(task(1), task(2, taking(1)), task(3)))
	m.succeed(k(1), `1`)
	if m.ok(tick(10)); !slices.Equal(m.pending(), []Key{k(2), k(3)}) {
		t.Errorf("the queue is %v, want tasks 2 and 3", m.pending())
	}
}

func TestReadiedBy(t *testing.T) {
	m := graphMachine(t)
	here := at(place(1, 1))
	m.ok(submit(task(1, here), task(2, here), task(3, here), task(4), task(5, here),
		task(10, taking(1)), task(11, taking(2, 1)), task(12, taking(1, 1)), task(13, taking(1), delayed(500)),
		task(14, taking(1, 4)), task(15, awaiting(k(1).String(), k(5).String())), task(16, awaiting(k(5).String()))))
	m.ok(cancel(k(4).String()))
	for _, c := range []struct {
		running, want []int
		isAwaited     bool
	}{
		{[]int{1}, []int{10, 12}, true},
		{[]int{2}, nil, true},
		{[]int{2, 1}, []int{10, 11, 12}, true},
		{[]int{3}, nil, false},
		{[]int{5}, nil, true},
	} {
		var running []*Task
		for _, i := range c.running {
			running = append(running, m.record(k(i)))
		}
		got, isAwaited := m.ReadiedBy(running)
		isTask := func(t *Task, i int) bool { return Key(t.Key) == k(i) }
		if !slices.EqualFunc(got, c.want, isTask) || isAwaited != c.isAwaited {
			t.Errorf("after %v: got %v, %v; want %v, %v", c.running, got, isAwaited, c.want, c.isAwaited)
		}
	}
	m.do(finish(k(1), 1, `1`), tick(10), assign(k(10), 1, place(1, 1)), assign(k(11), 1, place(1, 1)))
	m.is(Status_STARTED, 1, k(10))
	m.is(Status_SCHEDULED, 0, k(11))
}
