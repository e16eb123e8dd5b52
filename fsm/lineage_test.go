package fsm

import (
	"encoding/hex"
	"slices"
	"strings"
	"testing"
)

// heldAs makes a result a held value whose digest begins with a text.
func heldAs(text string) func(*Finish) {
	return func(f *Finish) { f.Result, f.Held = nil, &Held{Value: blobOf(text, 900), Depth: 1} }
}

func giveBack(key Key, attempt uint32, lost ...*LostInput) *Command {
	c := release(key, attempt, ReasonNotStarted)
	c.GetRequeue().Lost = lost
	return c
}

// hold runs a task, whose node holds the result.
func (m *machine) hold(key Key, text string) {
	m.t.Helper()
	m.ok(finish(key, m.start(key), "", heldAs(text)))
}

// lose starts a reader, whose node cannot get an input.
func (m *machine) lose(reader, input Key) {
	m.t.Helper()
	m.ok(giveBack(reader, m.start(reader), &LostInput{Key: input[:], Remade: m.record(input).Graph.GetRemade()}))
}

// remakes returns the unfinished tasks that make a value again.
func (m *machine) remakes(key Key) []*Task {
	m.t.Helper()
	return slices.DeleteFunc(m.children(key.String()), func(t *Task) bool { return t.Status.Final() })
}

func (m *machine) remakeOf(key Key) Key {
	m.t.Helper()
	remakes := m.remakes(key)
	if len(remakes) != 1 {
		m.t.Fatalf("task %s has %d unfinished remakes, want 1", key, len(remakes))
	}
	return Key(remakes[0].Key)
}

// reads starts a reader, and checks the digest of its first input.
func (m *machine) reads(reader Key, want string) *Input {
	m.t.Helper()
	m.start(reader)
	in, err := m.Inputs(reader, 0, 1)
	if err != nil || !sameBlob(in[0].ResultBlob, blobOf(want, 900)) {
		m.t.Fatalf("task %s gets %v, %v; want the value %q", reader, in, err, want)
	}
	return in[0]
}

// lacksValue checks that Ticks fail some readers, with a message that has a text.
func (m *machine) lacksValue(text string, readers ...Key) {
	m.t.Helper()
	m.ok(tick(100), tick(100)) // a remake that one Tick ends dooms its readers for the next
	m.hasEnded(Status_FAILURE, ReasonInputFailed, readers...)
	for _, key := range readers {
		if e := m.record(key).Error; e.Type != "ValueLost" || !strings.Contains(e.Message, text) {
			m.t.Fatalf("task %s has the error %v, want ValueLost with %q", key, e, text)
		}
	}
}

// heldChain returns a machine on which task 1 has a stored result, and tasks 2 and 3 held ones. Each takes the one
// before it, and task 4 is about to take the last.
func heldChain(t *testing.T) *machine {
	m := graphMachine(t)
	m.ok(submit(task(1), task(2, taking(1), readers(1)), task(3, taking(2), readers(1)), task(4, taking(3))))
	m.succeed(k(1), `1`)
	m.hold(k(2), "b")
	m.hold(k(3), "c")
	return m
}

// TestLineageIsKept checks that nothing deletes what it takes to make a value again, until its reader has finished.
func TestLineageIsKept(t *testing.T) {
	live := heldChain(t)
	for _, m := range []*machine{live.restored(t), live} {
		m.ok(purgeAll(), purge(&Purge{MaxCount: 1, MaxBytes: 1, Limit: 10}))
		for i := 1; i <= 3; i++ {
			m.gives(Code_CONFLICT, taskDelete(k(i).String()))
			if out := m.gives(Code_OK, deleteFilesOf(k(i).String())); out.Count != 0 {
				t.Errorf("the files of task %d were deleted", i)
			}
		}
		if kept := m.Kept(); kept != (Usage{}) {
			t.Errorf("the limits of a purge apply to %+v, want nothing", kept)
		}
		m.succeed(k(4), `4`)
		if m.Kept().Count != 4 || len(m.State.index.awaited) != 0 {
			t.Errorf("%d tasks are kept and %d awaited, want 4 and 0", m.Kept().Count, len(m.State.index.awaited))
		}
		if m.ok(purgeAll()); m.Counts() != (Counts{}) {
			t.Errorf("%+v is left, want nothing", m.Counts())
		}
	}
}

// TestLineageEndsAtStoredResults checks that the inputs of a stored result can go.
func TestLineageEndsAtStoredResults(t *testing.T) {
	m := graphMachine(t)
	m.ok(submit(task(1), task(2, taking(1), readers(1)), task(3, taking(2))))
	m.succeed(k(1), `1`)
	m.succeed(k(2), `"small"`)
	m.ok(taskDelete(k(1).String()))
}

// TestRemake follows a value that two readers miss, and that comes out as before.
func TestRemake(t *testing.T) {
	m := graphMachine(t)
	m.ok(submit(task(1, readers(3), handled("p.undo"), expires(&Moment{AfterMs: 100}), inRun("r", 1)),
		task(2, taking(1)), task(3, taking(1)), task(4, taking(1)), task(5)))
	m.hold(k(1), "a")
	m.clock += 1000
	m.start(k(3))
	m.start(k(4))
	m.lose(k(2), k(1))
	m.ok(giveBack(k(3), 1, &LostInput{Key: k(1).Bytes()}), tick(10))
	remake := m.remakeOf(k(1))
	m.is(Status_SCHEDULED, 1, k(2), k(3))
	m.gives(Code_CONFLICT, submit(task(9, takingIDs(remake.String()))))
	if got := m.pending(); !slices.Equal(got, []Key{remake, k(5)}) {
		t.Errorf("the queue is %v, want the remake and then task 5", got)
	}
	if r := m.record(remake); r.OnAbort != nil || r.Expires != nil || r.Calls != 0 || r.Run != "r" {
		t.Errorf("the remake is %v, want one in the run, without handler, expiry and calls", r)
	}
	m = m.restored(t)
	m.ok(assign(remake, 1, place(2, 1)), finish(remake, 1, "", heldAs("a")))
	if in := m.reads(k(2), "a"); in.Holder != "id2" || in.Remade != 1 {
		t.Errorf("the input is %v, want the second version, on node 2", in)
	}
	if r := m.record(k(2)); r.Attempts() != 1 || r.Failures+r.Lost != 0 {
		t.Errorf("the reader is %v, want it in its first attempt", r)
	}
	m.ok(giveBack(k(4), 1, &LostInput{Key: k(1).Bytes()})) // a late report about the first version
	m.reads(k(4), "a")
	m.ok(submit(task(9, taking(1))))
}

// TestRemakeOfInputs loses a whole chain. Each value has one reader, so it may come out differently.
func TestRemakeOfInputs(t *testing.T) {
	m := heldChain(t)
	m.lose(k(4), k(3))
	m.lose(m.remakeOf(k(3)), k(2))
	m = m.restored(t)
	m.hold(m.remakeOf(k(2)), "B")
	third := m.remakeOf(k(3))
	m.reads(third, "B")
	m.ok(finish(third, 2, "", heldAs("C")))
	m.reads(k(4), "C")
	for _, changed := range []int{2, 3} {
		if out := m.gives(Code_CONFLICT, submit(task(9, taking(changed)))); !strings.Contains(out.Message, "differently") {
			t.Errorf("a second reader gets %q, want to hear that the value has changed", out.Message)
		}
	}
}

// TestOneReaderTwice checks that a task which takes a value twice counts as one reader.
func TestOneReaderTwice(t *testing.T) {
	m := graphMachine(t)
	m.ok(submit(task(1, readers(1)), task(2, taking(1, 1))))
	m.hold(k(1), "a")
	m.lose(k(2), k(1))
	m.hold(m.remakeOf(k(1)), "A")
	m.reads(k(2), "A")
}

// TestDifferentValue has the cases in which something may have come from the first version of a value.
func TestDifferentValue(t *testing.T) {
	for name, story := range map[string]func(m *machine){
		"another reader has finished": func(m *machine) {
			m.ok(submit(task(3, taking(1))))
			m.succeed(k(3), `3`)
			m.ok(taskDelete(k(3).String()))
			m.lose(k(2), k(1))
		},
		"another reader comes during the remake": func(m *machine) {
			m.lose(k(2), k(1))
			m.ok(submit(task(3, taking(1))))
		},
		"the reader has a checkpoint": func(m *machine) {
			m.ok(save(k(2), m.start(k(2)), 1, `1`), release(k(2), 1, ReasonWorkerLost))
			m.lose(k(2), k(1))
		},
	} {
		t.Run(name, func(t *testing.T) {
			m := graphMachine(t)
			m.ok(submit(task(1, readers(1)), task(2, taking(1))))
			m.hold(k(1), "a")
			story(m)
			m.hold(m.remakeOf(k(1)), "A")
			m.ok(submit(task(9, taking(1))))
			m.lacksValue("came out differently", k(2), k(9))
			m.is(Status_SUCCESS, 1, k(1))
		})
	}
}

// TestRemakeUnderAnotherName: ephemeral files have new names each time, so their checksums say whether they are equal.
func TestRemakeUnderAnotherName(t *testing.T) {
	nameOf := func(text string) string { return hex.EncodeToString(blobOf(text, 900).Digest) }
	made := func(text string, checksum uint64) func(*Finish) {
		b := blobOf(text, 900)
		b.Checksum = checksum
		return func(f *Finish) {
			f.Result, f.Held = []byte(`["`+text+`","`+nameOf(text)+`"]`), &Held{Files: []*File{{Blob: b}}, Depth: 1}
		}
	}
	for _, second := range []uint64{7, 8} {
		m := graphMachine(t)
		m.ok(levelRaise(Level5), submit(task(1, readers(2)), task(2, taking(1)), task(3, taking(1))))
		m.ok(finish(k(1), m.start(k(1)), "", made("old", 7)))
		m.lose(k(2), k(1))
		remake := m.remakeOf(k(1))
		m.ok(finish(remake, m.start(remake), "", made("new", second)))
		if second == 8 {
			m.lacksValue("came out differently", k(2))
		} else if got, want := string(m.record(k(1)).Result), `["old","`+nameOf("new")+`"]`; got != want {
			t.Errorf("got the result %s, want %s", got, want)
		}
	}
}

// TestDifferentAncestor checks that a value with one reader cannot change unnoticed below one with two.
func TestDifferentAncestor(t *testing.T) {
	m := heldChain(t)
	m.ok(submit(task(5, taking(3))))
	m.succeed(k(5), `5`)
	m.lose(k(4), k(3))
	m.lose(m.remakeOf(k(3)), k(2))
	m.hold(m.remakeOf(k(2)), "B")
	m.hold(m.remakeOf(k(3)), "C")
	m.lacksValue("came out differently", k(4))
}

// TestSecondLoss checks that a value is stored durably after its second loss, which frees its lineage.
func TestSecondLoss(t *testing.T) {
	m := heldChain(t)
	m.lose(k(4), k(3))
	m.hold(m.remakeOf(k(3)), "c")
	m.lose(k(4), k(3))
	remake := m.remakeOf(k(3))
	m.gives(Code_INVALID, finish(remake, m.start(remake), "", heldAs("c")))
	m.ok(finishLarge(remake, 1, blobOf("c", 900)), purgeAll())
	if in := m.reads(k(4), "c"); in.Depth != 0 || m.Counts().Finished != 1 {
		t.Errorf("the input is %v, and %d tasks are kept; want a stored value and only its task", in, m.Counts().Finished)
	}
	var stored []string
	if err := m.EachBlob(func(digest []byte, _ int64) { stored = append(stored, string(digest[:1])) }); err != nil {
		t.Fatal(err)
	}
	if !slices.Equal(stored, []string{"c"}) {
		t.Errorf("the state refers to the blobs %q, want c", stored)
	}
}

// TestFailedRemake checks that the reason reaches the readers through the remakes between them.
func TestFailedRemake(t *testing.T) {
	for want, end := range map[string]func(m *machine, remake Key){
		"ValueError: no":   func(m *machine, remake Key) { m.ok(fail(remake, m.start(remake))) },
		"reason cancelled": func(m *machine, remake Key) { m.ok(cancel(remake.String())) },
	} {
		m := heldChain(t)
		m.lose(k(4), k(3))
		m.lose(m.remakeOf(k(3)), k(2))
		end(m, m.remakeOf(k(2)))
		m.lacksValue(want, k(4))
	}
}

// TestImpossibleRemake has what can happen to the lineage of a value while no task waits for it.
func TestImpossibleRemake(t *testing.T) {
	replace := func(m *machine) {
		m.ok(taskDelete("a"), submit(task(3, named("a"), args(`{"x":2}`))))
		m.succeed(k(3), `2`)
	}
	for name, c := range map[string]struct {
		story func(m *machine)
		want  string
	}{
		"removed release": {func(m *machine) {
			m.ok(packPut("p", "2"), packRemove(&PackRemove{Name: "p", Release: "1", Limit: 10}))
		}, "its code was removed"},
		"deleted input":       {func(m *machine) { m.ok(taskDelete("a")) }, "its input a is no longer kept"},
		"input without files": {func(m *machine) { m.ok(deleteFilesOf("a")) }, "its input a is no longer kept"},
		"id used again":       {func(m *machine) { m.clock++; replace(m) }, "its input a is no longer kept"},
		"id used again after the clocks were set back": {
			func(m *machine) { m.ok(clockStep(5000)); replace(m) }, "its input a is no longer kept",
		},
	} {
		t.Run(name, func(t *testing.T) {
			m := graphMachine(t)
			m.ok(packPut("p", "1"), submit(task(1, named("a")), task(2, released("1"), takingIDs("a"), readers(1))))
			m.succeed(k(1), `1`)
			m.hold(k(2), "b")
			c.story(m)
			m.ok(submit(task(9, taking(2))))
			m.lose(k(9), k(2))
			m.lacksValue(c.want, k(9))
		})
	}
}

// TestRemakeWithLateInput checks that an input which was queued after its reader is not taken for another task.
func TestRemakeWithLateInput(t *testing.T) {
	m := graphMachine(t)
	m.ok(submit(task(1, named("a"), delayed(100)), task(2, takingIDs("a"), readers(1)), task(3, taking(2))))
	m.clock += 100
	m.succeed(k(1), `1`)
	m.hold(k(2), "b")
	m.lose(k(3), k(2))
	m.remakeOf(k(2))
}

// TestRemakeOutlivesOriginal purges a value whose reader was cancelled during the remake.
func TestRemakeOutlivesOriginal(t *testing.T) {
	m := heldChain(t)
	m.lose(k(4), k(3))
	remake := m.remakeOf(k(3))
	m.ok(cancel(k(4).String()), taskDelete(k(3).String()))
	m.hold(remake, "c")
	if m.ok(purgeAll()); m.Counts() != (Counts{}) {
		t.Errorf("%+v is left, want nothing", m.Counts())
	}
}

// TestWrongLoss checks that a node cannot have other values made again, or make a step wait for ever.
func TestWrongLoss(t *testing.T) {
	m := heldChain(t)
	m.ok(giveBack(k(4), m.start(k(4)), &LostInput{Key: k(2).Bytes()}, &LostInput{Key: k(99).Bytes()}, &LostInput{}))
	if got := m.remakes(k(2)); len(got) != 0 {
		t.Errorf("got the remakes %v, want none", got)
	}
	m.reads(k(4), "c")
	m.ok(workflow(newStep("a")), runStep(stepTask(0)))
	m.lose(stepTask(0), k(3))
	m.is(Status_PENDING, 1, stepTask(0))
}

func TestUnwanted(t *testing.T) {
	m := graphMachine(t)
	wanted := func(when string, want bool) {
		t.Helper()
		if got, err := m.Unwanted([]Key{k(1)}); err != nil || (len(got) == 0) != want {
			t.Fatalf("%s: got %v, %v; want that the value is wanted: %v", when, got, err, want)
		}
	}
	wanted("without a task", false)
	m.ok(submit(task(1, readers(2)), task(2, taking(1, 1))))
	wanted("while it is made", true)
	m.hold(k(1), "a")
	m.succeed(k(2), `2`)
	wanted("before the second reader is submitted", true)
	m.clock += awaitReaders.Milliseconds()
	m.ok(tick(1))
	wanted("when that has not come", false)
	m.ok(submit(task(3, taking(1))))
	wanted("when it comes late", true)
	m.lose(k(3), k(1))
	m.ok(cancel(k(3).String()))
	wanted("while it is made again", true)
	m.hold(m.remakeOf(k(1)), "a")
	wanted("when all readers have finished", false)
	m.ok(submit(task(4, taking(1))))
	m.lose(k(4), k(1))
	m.ok(cancel(m.remakeOf(k(1)).String()))
	wanted("when it is lost for good", false)
}
