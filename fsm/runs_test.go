package fsm

import (
	"bytes"
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing"

	"google.golang.org/protobuf/proto"
)

// runMachine returns a machine at Level4 with one node.
func runMachine(t *testing.T) *machine {
	m := newMachine(t)
	m.ok(levelRaise(Level4), up("id1", "alpha", 1))
	return m
}

func inRun(name string, calls uint32) func(*NewTask) {
	return func(n *NewTask) { n.Run, n.Calls = name, calls }
}

func retrying(i int) func(*NewTask)   { return func(n *NewTask) { n.RetryOf = k(i).Bytes() } }
func using(u *Measured) func(*Finish) { return func(f *Finish) { f.Usage = u } }

// report says how many calls a run has. Unless start is 0, it starts the run.
func report(name string, start uint64, total int64) *Command {
	return &Command{Kind: &Command_RunReport{RunReport: &RunReport{Name: name, StartId: start, Program: &RunProgram{Total: total}}}}
}

func runCancel(owner, name string, undo bool) *Command {
	return &Command{Kind: &Command_RunCancel{RunCancel: &RunCancel{Owner: owner, Name: name, Undo: undo}}}
}

// counted has the numbers of a run's calls or subtasks.
type counted struct{ Done, Failed, Cancelled, Running, Waiting int }

func countsOf(e *Ended, open Unfinished) counted {
	return counted{int(e.Done), int(e.Failed), int(e.Cancelled), open.Running, open.Waiting}
}

// mustRun returns a run, which must exist.
func (m *machine) mustRun(owner, name string) *RunState {
	m.t.Helper()
	r, err := m.Run(owner, name)
	if err != nil {
		m.t.Fatalf("Run(%q, %q): %v", owner, name, err)
	}
	return r
}

// hasCalls checks the calls of a run without an owner.
func (m *machine) hasCalls(name string, want counted) {
	m.t.Helper()
	r := m.mustRun("", name)
	if got := countsOf(r.Calls, r.OpenCalls); got != want {
		m.t.Fatalf("run %s has the calls %+v, want %+v", name, got, want)
	}
}

// runNames returns the sorted names of a user's runs.
func (m *machine) runNames(owner string) (names []string) {
	all, _ := m.Runs(func(o, name string) bool { return o == owner && name != "" })
	for _, r := range all {
		names = append(names, r.Name)
	}
	slices.Sort(names)
	return names
}

// TestRunCounts follows chunks of calls and a subtask through their lives.
func TestRunCounts(t *testing.T) {
	m, alpha := runMachine(t), at(place(1, 1))
	m.ok(submit(
		task(1, inRun("r", 10), alpha), task(2, inRun("r", 10), alpha, attempts(2)), task(3, inRun("r", 5), typed("p.g")),
		task(4, inRun("r", 0), typed("p.sub"), alpha), task(5),
	), by("ann", submit(task(6, inRun("r", 7)))))
	m.hasCalls("r", counted{Running: 20, Waiting: 5})

	m.ok(finish(k(1), 1, `1`), fail(k(2), 1))
	m.hasCalls("r", counted{Done: 10, Waiting: 15})
	// The fourth call of the chunk fails. The program sends the other six again.
	m.ok(assign(k(2), 2, place(1, 1)), fail(k(2), 2, using(&Measured{Succeeded: 3, Failed: 1})), cancel(k(3).String()))
	m.hasCalls("r", counted{Done: 13, Failed: 1, Cancelled: 5})

	m.ok(fail(k(4), 1))
	r := m.mustRun("", "r")
	if got, want := countsOf(r.Subtasks, r.OpenSubtasks), (counted{Failed: 1}); got != want {
		t.Errorf("the subtasks are %+v, want %+v", got, want)
	}
	if want := []string{"p.f", "p.g"}; !slices.Equal(r.Types, want) {
		t.Errorf("the types are %v, want %v", r.Types, want)
	}
	if got := m.mustRun("ann", "r").OpenCalls.Waiting; got != 7 {
		t.Errorf("ann's run with the same name has %d waiting calls, want 7", got)
	}
	if got, _ := m.pages(Filter{Run: "r", Owned: true, Limit: 3}, func() {}); !slices.Equal(got, []Key{k(4), k(3), k(2), k(1)}) {
		t.Errorf("the run has the tasks %v, want the first four", got)
	}
}

// TestRunRetries checks that a retry takes the place of its task in the counts, and of no other task.
func TestRunRetries(t *testing.T) {
	m, alpha := runMachine(t), at(place(1, 1))
	m.ok(submit(task(1, inRun("r", 4), alpha), task(2, inRun("r", 2)), task(3, inRun("r", 1), alpha), task(4, inRun("r", 8))),
		fail(k(1), 1), cancel(k(2).String()), fail(k(3), 1))
	m.ok(submit(task(5, inRun("r", 4), retrying(1), alpha), task(6, inRun("r", 2), retrying(2))), finish(k(5), 1, `1`))
	m.hasCalls("r", counted{Done: 4, Failed: 1, Waiting: 10})

	m.ok(by("bob", submit(task(7, inRun("r", 1), retrying(3)))), submit(task(8, inRun("other", 1), retrying(3))),
		submit(task(9, inRun("r", 0), retrying(4)), task(10, inRun("r", 0), retrying(99))))
	m.hasCalls("r", counted{Done: 4, Failed: 1, Waiting: 10})
}

// TestRetriesInDeletedRun retries tasks that have outlasted the record of their run. The retries begin a new one.
func TestRetriesInDeletedRun(t *testing.T) {
	for _, start := range []uint64{0, 7} {
		m, alpha := runMachine(t), at(place(1, 1))
		m.ok(report("r", start, 0), submit(task(1, inRun("r", 1), alpha), task(2, inRun("r", 1), alpha)), fail(k(1), 1), fail(k(2), 1))
		m.clock += 10
		m.ok(purge(&Purge{FinishedBeforeMs: m.clock})) // without a Limit, it deletes no task
		m.ok(submit(task(3, inRun("r", 1), retrying(1), alpha)), fail(k(3), 1))
		m.ok(submit(task(4, inRun("r", 1), retrying(2), alpha)), finish(k(4), 1, `1`))
		m.hasCalls("r", counted{Done: 1, Failed: 1})
	}
}

// TestCancelledRun submits tasks of each kind into a cancelled run. They must end without ever starting, and leave
// nothing in the index.
func TestCancelledRun(t *testing.T) {
	for name, option := range map[string]func(*NewTask){
		"assigned at once": func(n *NewTask) { n.NodeBoot, n.Unconfirmed = place(1, 1), true },
		"after":            awaiting(k(1).String(), k(2).String(), "later"),
		"cached result":    cached("a"),
		"equal task runs":  cached("b"),
		"on_abort":         handled("p.undo"),
		"limit":            limited(&Limit{Key: "k", Running: 1, Rate: &Rate{Tasks: 1, PerMs: 60_000}}),
		"delay":            delayed(100),
		"expires":          expires(&Moment{AfterMs: 100}),
		"large arguments":  large("a", 700),
		"custom id":        named("mine"),
	} {
		t.Run(name, func(t *testing.T) {
			m := runMachine(t)
			m.ok(submit(task(1, cached("a")), task(2, cached("b"))), assign(k(1), 1, place(1, 1)), finish(k(1), 1, `1`),
				report("r", 0, 0), runCancel("", "r", false))
			out := m.gives(Code_OK, submit(task(3, inRun("r", 5), option), task(4)))
			m.is(Status_REVOKED, 0, k(3))
			m.is(Status_PENDING, 0, k(2), k(4))
			got := m.get(out.Ids[0])
			if out.Status != Status_REVOKED || got.Reason != ReasonRunCancelled || got.NodeBoot != nil || got.Unconfirmed {
				t.Errorf("the outcome is %v, and the task %v", out, got)
			}
			m.hasCalls("r", counted{Cancelled: 5})

			m.clock += 1000
			m.ok(tick(10))
			handlers := m.children(got.ID()) // as for any other cancelled task
			if want := map[bool]int{true: 1}[name == "on_abort"]; len(handlers) != want {
				t.Fatalf("got %d handlers, want %d", len(handlers), want)
			}
			for _, h := range handlers {
				m.ok(cancel(h.ID()))
			}
			m.ok(submit(task(5, cached("a"))), cancel(k(2).String()), cancel(k(4).String()))
			m.hasResult(5, `1`, 1)
			if _, isDue := m.NextDue(); isDue || m.Running(1) > 0 || len(m.State.index.tasks)+len(m.State.index.awaited)+len(m.State.index.calls) > 0 {
				t.Errorf("the index is not empty: %+v", m.State.index)
			}
			m.ok(purgeAll())
			if m.hasBlobs(""); m.Counts() != (Counts{}) {
				t.Errorf("a purge has left %+v", m.Counts())
			}
		})
	}
}

// TestRunCancelMark checks which tasks the mark applies to, and what removes it.
func TestRunCancelMark(t *testing.T) {
	m := runMachine(t)
	m.gives(Code_NOT_FOUND, runCancel("", "r", false))
	m.ok(submit(task(1, inRun("r", 1)), task(2, inRun("r", 1))), cancel(k(1).String()), runCancel("", "r", false))
	m.is(Status_PENDING, 0, k(2)) // the sender cancels it
	m.ok(cancel(k(2).String()))
	if before, after := m.get(k(1).String()).Reason, m.get(k(2).String()).Reason; before != ReasonCancelled || after != ReasonRunCancelled {
		t.Errorf("the reason is %q before the mark, and %q after it", before, after)
	}
	m.ok(by("ann", submit(task(3, inRun("r", 1)))), report("r", 0, 9), submit(task(4, inRun("r", 1))))
	m.is(Status_PENDING, 0, k(3))
	m.is(Status_REVOKED, 0, k(4))
	m.ok(runCancel("", "r", true), submit(task(5, inRun("r", 1))),
		runCancel("", "r", false), report("r", 1, 9), submit(task(6, inRun("r", 1))))
	m.is(Status_PENDING, 0, k(5), k(6))
}

// TestRunStartsAgain checks that tasks of an earlier start count only until they finish. The program reports their
// results itself, if it uses them.
func TestRunStartsAgain(t *testing.T) {
	m, alpha := runMachine(t), at(place(1, 1))
	m.ok(report("r", 1, 9), submit(task(1, inRun("r", 2), alpha), task(2, inRun("r", 3), alpha), task(3, inRun("r", 1), alpha)),
		finish(k(1), 1, `1`, using(&Measured{CpuUs: 5})), fail(k(3), 1))
	m.clock += 1000
	m.ok(report("r", 2, 9))
	m.hasCalls("r", counted{Running: 3})
	m.ok(finish(k(2), 1, `1`, using(&Measured{CpuUs: 5})), submit(task(4, inRun("r", 4), alpha), task(5, inRun("r", 1), retrying(3), alpha)),
		finish(k(4), 1, `1`, using(&Measured{CpuUs: 7})), finish(k(5), 1, `1`))
	m.hasCalls("r", counted{Done: 4})
	if r := m.mustRun("", "r"); r.Starts != 2 || r.StartedMs != m.clock || r.Used.CpuUs != 12 {
		t.Errorf("got %v, want the second start at %d, with the CPU time of the tasks that have ended since", r.Run, m.clock)
	}
	if got, _ := m.pages(Filter{Run: "r", Owned: true}, func() {}); len(got) != 5 {
		t.Errorf("the run has the tasks %v, want those of both starts", got)
	}
}

// TestRunCommandsTwice applies each command again a little later. That must not change the runs.
func TestRunCommandsTwice(t *testing.T) {
	m, alpha, used := runMachine(t), at(place(1, 1)), using(&Measured{ComputeUs: 3, CpuUs: 2})
	for _, c := range []*Command{
		report("r", 1, 9), submit(task(1, inRun("r", 2), attempts(2)), task(2, inRun("r", 1), alpha), task(3, inRun("r", 1))),
		assign(k(1), 1, place(1, 1)), fail(k(1), 1, used), assign(k(1), 2, place(1, 1)), fail(k(1), 2, used), fail(k(2), 1),
		submit(task(4, inRun("r", 1), retrying(2), alpha)), finish(k(4), 1, `1`, used), report("r", 0, 10),
		runCancel("", "r", false), cancel(k(3).String()), submit(task(5, inRun("r", 1))), runCancel("", "r", true), report("r", 2, 9),
	} {
		m.ok(c)
		want := m.mustRun("", "r")
		m.clock += 10
		m.do(c)
		if got := m.mustRun("", "r"); !sameRun(got, want) {
			t.Fatalf("%v again gives\n  %v, want\n  %v", c, got, want)
		}
	}
}

// TestInvalidRuns checks the commands that Apply refuses. They must not leave a run behind.
func TestInvalidRuns(t *testing.T) {
	m, long := runMachine(t), strings.Repeat("r", 513)
	step := newStep("a")
	step.Task.Run = "r"
	m.ok(schedulePut())
	for _, c := range []*Command{
		submit(task(1, inRun("r", 1)), task(2, inRun(long, 1))),
		submit(task(1, func(n *NewTask) { n.Resume = &Resume{} })),
		submit(task(1, inRun("r", 1), func(n *NewTask) { n.Resume = &Resume{Keys: make([]byte, maxResume)} })),
		report("", 0, 0), report(long, 0, 0), report("r", 0, -1), {Kind: &Command_RunReport{RunReport: &RunReport{Name: "r"}}},
		fire(m.Schedule("nightly").Version, startClock+1000, startClock+2000, task(1, inRun("r", 1))), workflow(step),
	} {
		m.gives(Code_INVALID, c)
	}
	if got := m.runNames(""); got != nil {
		t.Errorf("got the runs %v, want none", got)
	}
	for _, c := range []*Command{
		submit(task(1, inRun("r", 0))), report("r", 0, 0), runCancel("", "r", false), finish(k(1), 1, `1`, using(&Measured{})),
	} {
		if got := RequiredLevel(c); got != Level4 {
			t.Errorf("%v needs level %d, want %d", c, got, Level4)
		}
	}
}

// TestUsageSums checks the sums of a run and of its owner. The phases of a task add up to its time.
func TestUsageSums(t *testing.T) {
	m, alpha := runMachine(t), at(place(1, 1))
	m.ok(by("ann", submit(task(1, inRun("r", 1), alpha, attempts(2)), task(2, alpha))),
		fail(k(1), 1, using(&Measured{ComputeUs: 1, CpuUs: 100, Memory: 900})))
	m.clock += 30
	m.ok(assign(k(1), 2, place(1, 1)))
	m.clock += 70
	last := &Measured{QueuedUs: 1000, EnvironmentUs: 4000, ImportUs: 9000, TransferUs: 2000, ComputeUs: 50_000, CpuUs: 200, Memory: 500}
	m.ok(finish(k(1), 2, ``, using(last), func(f *Finish) { f.ResultBlob = blobOf("r", 1<<20) }),
		finish(k(2), 1, `1`, using(&Measured{ComputeUs: 100_000, CpuUs: 7})))

	// The large result took the other 8 ms of the attempt to reach the other nodes.
	want := &Used{Tasks: 1, WaitingUs: 27_000, EnvironmentUs: 4000, ImportUs: 9000, TransferUs: 10_000, ComputeUs: 50_000, CpuUs: 300, Memory: 900}
	if got := m.mustRun("ann", "r").Used; !proto.Equal(got, want) {
		t.Errorf("the run has used %v, want %v", got, want)
	}
	m.ok(purgeAll())
	want.Tasks, want.ComputeUs, want.CpuUs = 2, 150_000, 307
	if all, _ := m.Runs(func(_, _ string) bool { return true }); len(all) != 1 || !proto.Equal(all[0].Used, want) {
		t.Errorf("after a purge, got %v, want only ann's sums: %v", all, want)
	}
	if _, err := m.Run("ann", ""); !errors.Is(err, ErrNotFound) {
		t.Errorf("the sums as a run: got %v, want %v", err, ErrNotFound)
	}
	m.gives(Code_NOT_FOUND, runCancel("ann", "", false))
}

// TestRerunForgetsUsage checks that the new task of a step does not begin with what the old one has used.
func TestRerunForgetsUsage(t *testing.T) {
	if got := asNew(&Task{Usage: &Measured{CpuUs: 1}}).Usage; got != nil {
		t.Errorf("got %v, want nil", got)
	}
}

// TestPurgeRuns checks that a run keeps its counts when its first tasks are purged, and goes with its last one.
func TestPurgeRuns(t *testing.T) {
	m := runMachine(t)
	m.ok(submit(task(1, inRun("r", 3), at(place(1, 1))), task(2, inRun("r", 1))), finish(k(1), 1, `1`), report("empty", 0, 5))
	m.clock += 1000
	m.ok(purge(&Purge{FinishedBeforeMs: m.clock, Limit: 10}))
	if got := m.runNames(""); !slices.Equal(got, []string{"r"}) || len(m.kept(2)) != 1 {
		t.Fatalf("the purge has left the runs %v and the tasks %v, want r and its unfinished task", got, m.kept(2))
	}
	m.restored(t).hasCalls("r", counted{Done: 3, Waiting: 1})

	m.ok(cancel(k(2).String()), taskDelete(k(2).String()), purge(&Purge{FinishedBeforeMs: m.clock, Limit: 10}))
	m.hasCalls("r", counted{Done: 3, Cancelled: 1})
	if got, _ := m.Oldest(); got != m.clock { // or else the leader would never send the next Purge
		t.Errorf("the oldest record is of %d, want %d", got, m.clock)
	}
	m.ok(purgeAll())
	m.mustFlush()
	if got, _ := m.Oldest(); got != 0 || m.restored(t).runNames("") != nil {
		t.Errorf("the oldest record is of %d, and the runs are %v; want none", got, m.runNames(""))
	}
}

// TestIdleRuns checks which runs make room for new ones. A state that was opened again, and one from a snapshot, must
// choose the same.
func TestIdleRuns(t *testing.T) {
	m := runMachine(t)
	m.ok(submit(task(1, inRun("busy", 1), at(place(1, 1)))), by("ann", report("anns", 0, 1)))
	for round := range 2 { // those of the first round are older, but have the later names
		var cmds []*Command
		for i := range MaxIdleRuns / 2 {
			name := fmt.Sprintf("%d-%03d", 1-round, i)
			cmds = append(cmds, report("auto"+name, 0, 1), report("named"+name, 1, 1))
		}
		m.do(cmds...)
		m.clock++
	}
	before := m.runNames("")
	if len(before) != 2*MaxIdleRuns+1 {
		t.Fatalf("got %d runs, want %d of each kind and the busy one", len(before), MaxIdleRuns)
	}
	m.mustFlush()
	reopened := openMachine(t, killed(t, m.State, t.TempDir()))
	defer reopened.Close()
	var snapshots [][]byte
	for _, s := range []*machine{m.restored(t), reopened, m} {
		s.clock = m.clock
		loses := func(c *Command, want ...string) {
			t.Helper()
			before := s.runNames("")
			s.ok(c)
			after := s.runNames("")
			gone := slices.DeleteFunc(before, func(name string) bool { _, ok := slices.BinarySearch(after, name); return ok })
			if !slices.Equal(gone, want) {
				t.Fatalf("%v has deleted the runs %v, want %v", c, gone, want)
			}
		}
		loses(report("auto1-000", 0, 2))
		loses(report("new", 0, 1), "auto1-001")
		loses(report("new and named", 1, 1), "named1-000")
		loses(finish(k(1), 1, `1`, using(&Measured{})), "auto1-002")
		s.mustRun("ann", "anns")
		snapshots = append(snapshots, snapshotBytes(t, s.State))
	}
	if !bytes.Equal(snapshots[0], snapshots[2]) || !bytes.Equal(snapshots[1], snapshots[2]) {
		t.Error("the states have different snapshots")
	}
}
