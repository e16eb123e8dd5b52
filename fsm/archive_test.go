package fsm

import (
	"bytes"
	"fmt"
	"math/rand/v2"
	"testing"
)

func fetched(name string) *Command {
	return &Command{Kind: &Command_RunReport{RunReport: &RunReport{Name: name, Fetched: true}}}
}

// namedResults lets the tasks from .. until-1 succeed in a named run.
func (m *machine) namedResults(name string, from, until int, opts ...func(*Finish)) {
	m.t.Helper()
	for i := from; i < until; i++ {
		m.clock++
		m.ok(report(name, 1, 0), submit(task(i, inRun(name, 1), at(place(1, 1)))), finish(k(i), 1, `1`, opts...))
	}
}

// keeping returns a Purge with the default times.
func (m *machine) keeping(count uint64) *Command {
	return purge(&Purge{
		FinishedBeforeMs: m.clock - dayMs, RunsBeforeMs: m.clock - 30*dayMs,
		MaxCount: count, MaxBytes: 1 << 30, MaxFileBytes: 1000, Limit: 3,
	})
}

// purgeTo repeats a Purge, as the leader does.
func (m *machine) purgeTo(count uint64) {
	for m.gives(Code_OK, m.keeping(count)).Count > 0 {
	}
}

func TestNamedRunKeepsItsTasks(t *testing.T) {
	m, alpha := sharedMachine(t, Level5), at(place(1, 1))
	m.namedResults("r", 0, 4, withFile("f", 10))
	m.ok(submit(task(4, inRun("r", 0), alpha), task(5, inRun("r", 1), alpha), task(6, inRun("unnamed", 1), alpha)),
		fail(k(4), 1), finish(k(6), 1, `1`))
	m.clock += 50 * dayMs
	m.purgeTo(100)
	m.ok(report("r", 2, 0), finish(k(5), 1, `1`), fetched("r"), taskDelete(k(1).String()))
	m.clock += 29 * dayMs
	m.purgeTo(100)
	m.hasTasks(0, 2, 3, 4, 5)
	m.mustFlush()
	if ms, _ := m.Oldest(); ms != 0 || m.HasExpiredRun(m.clock-30*dayMs) {
		t.Errorf("the leader would send further purges; the oldest time is %d", ms)
	}
	m.clock += 2 * dayMs
	m.purgeTo(100)
	if got := m.Kept(); got != (Usage{}) || m.runNames("") != nil {
		t.Errorf("got %+v and the runs %v, want nothing", got, m.runNames(""))
	}
}

func TestUnfetchedResultsGoLast(t *testing.T) {
	m := sharedMachine(t, Level5)
	m.namedResults("old", 0, 2)
	m.namedResults("new", 2, 4)
	m.namedResults("read", 4, 5)
	m.clock += 2 * dayMs
	m.purgeTo(100)
	m.ok(fetched("read"))
	m.results("", 5, 6)
	m.clock += 2 * freshMs
	m.results("", 6, 7)
	for _, want := range [][]int{{0, 1, 2, 3, 5, 6}, {0, 1, 2, 3, 6}, {1, 2, 3, 6}, {3, 6}} {
		m.purgeTo(uint64(len(want)))
		m.hasTasks(want...)
	}
	if got := m.mustRun("", "old").DeletedEarly; got != 2 {
		t.Errorf("got %d tasks that were deleted early, want 2", got)
	}
}

func TestFloodLeavesUnfetchedResults(t *testing.T) {
	m := sharedMachine(t, Level5)
	m.namedResults("r", 0, 2)
	m.results("", 2, 20)
	m.purgeTo(4)
	m.hasTasks(0, 1, 18, 19)
	m.namedResults("large", 20, 21, withFile("f", 2000))
	m.purgeTo(100)
	m.is(Status_SUCCESS, 1, k(0), k(1))
	if got := m.Kept().FileBytes; got != 0 {
		t.Errorf("got %d bytes of files, want none", got)
	}
}

func TestFetchedMark(t *testing.T) {
	m := sharedMachine(t, Level5)
	m.gives(Code_NOT_FOUND, fetched("r"))
	for i, step := range []struct {
		command *Command
		want    bool
	}{
		{report("r", 1, 7), false}, {fetched("r"), true}, {report("r", 0, 7), true}, {report("r", 2, 7), false},
		{fetched("r"), true}, {submit(task(1, inRun("r", 1))), false}, {fetched("r"), false},
		{cancel(k(1).String()), false}, {fetched("r"), true},
	} {
		m.ok(step.command)
		if r := m.mustRun("", "r"); r.Fetched != step.want || r.Program.Total != 7 {
			t.Errorf("step %d: got %v, want the mark %t and 7 calls", i, r.Run, step.want)
		}
	}
}

func TestTooManyNamedRuns(t *testing.T) {
	m := sharedMachine(t, Level5)
	m.namedResults("unread", 0, 1)
	m.namedResults("read", 1, 2)
	m.clock += 2 * dayMs
	m.purgeTo(100)
	m.ok(fetched("read"))
	for i := range MaxIdleRuns - 1 {
		m.ok(report(fmt.Sprint(i), 1, 0))
	}
	m.purgeTo(100)
	m.hasTasks(0)
}

// TestArchivesAtRandom checks that a restored node purges the same tasks, that limits hold, and that nothing leaks.
func TestArchivesAtRandom(t *testing.T) {
	for seed := range uint64(10) {
		m, random := sharedMachine(t, Level5), rand.New(rand.NewPCG(seed, 0))
		for i := range 100 {
			owner, name := fmt.Sprint("user", random.IntN(2)), fmt.Sprint("run", random.IntN(4))
			m.clock += []int64{1, 1, 1, freshMs, 5 * dayMs}[random.IntN(5)]
			other := []*Command{report(name, random.Uint64(), 0), fetched(name), taskDelete(k(random.IntN(i + 1)).String())}
			m.do(by(owner, submit(task(i, inRun(name, 1), at(place(1, 1))))),
				finish(k(i), 1, `1`, withFile(fmt.Sprint(i%20), 100)), by(owner, other[random.IntN(3)]))
			if i%10 != 9 {
				continue
			}
			twin, count := m.restored(t), random.Uint64N(20)
			for _, one := range []*machine{m, twin} {
				one.ok(one.keeping(count), one.keeping(count))
				one.purgeTo(count)
			}
			if !bytes.Equal(snapshotBytes(t, m.State), snapshotBytes(t, twin.State)) {
				t.Fatalf("seed %d, task %d: a restored state differs", seed, i)
			}
			if got := m.Kept(); got.Count > int64(count) || got.FileBytes > 1000 {
				t.Fatalf("seed %d, task %d: got %+v, want at most %d tasks and 1000 bytes of files", seed, i, got, count)
			}
		}
		m.clock += 31 * dayMs
		m.purgeTo(100)
		if m.hasTasks(); m.HasExpiredRun(m.clock) {
			t.Errorf("seed %d: a run is left", seed)
		}
	}
}
