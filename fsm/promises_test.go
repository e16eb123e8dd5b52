package fsm

import (
	"bytes"
	"fmt"
	"math/rand/v2"
	"slices"
	"testing"
)

// program lets the submitted program i succeed.
func (m *machine) program(name string, i int, opts ...func(*Finish)) {
	m.t.Helper()
	m.clock++
	m.ok(submit(task(i, inRun(name, 0), at(place(1, 1)), func(n *NewTask) { n.Program = true })), finish(k(i), 1, `1`, opts...))
}

func fetchedProgram(name string, i int) *Command {
	c := fetched(name)
	c.GetRunReport().ProgramTask = k(i).String()
	return c
}

func TestPromisedResultsStayUntilTheirDay(t *testing.T) {
	m := sharedMachine(t, Level5)
	m.program("before the upgrade", 0, withFile("a", 2000)) // twice the limit
	m.ok(levelRaise(Level6))
	m.namedResults("pool", 1, 4, withFile("b", 600))
	m.program("read", 4, withFile("c", 600))
	m.ok(fetched("read"))
	if p, runs := m.Promised(""); p.Own != p.Total || p.Own.Count != 4 || p.Own.FileBytes != 2600 || runs != 2 {
		t.Errorf("got %+v in %d runs, want 4 tasks with 2600 bytes of files in 2", p, runs)
	}
	got := m.LargestPromised("", 3, func(u Usage) int64 { return u.Count })
	if want := []string{"pool", "before the upgrade"}; !slices.Equal(got, want) {
		t.Errorf("got the runs %q, want %q", got, want)
	}
	m.purgeTo(1)
	m.hasTasks(0, 1, 2, 3)
	m.clock += 29 * dayMs
	m.purgeTo(1)
	m.hasTasks(0, 1, 2, 3)
	m.ok(fetched("pool"))
	m.purgeTo(1)
	m.hasTasks(0)
	m.clock += 2 * dayMs
	m.purgeTo(1)
	m.hasTasks()
	if p, runs := m.Promised(""); p != (Portion{}) || runs != 0 {
		t.Errorf("got %+v in %d runs, want nothing", p, runs)
	}
}

func TestFreshResultsBesidePromisedOnes(t *testing.T) {
	m := sharedMachine(t, Level6)
	m.namedResults("r", 0, 6)
	m.results("", 6, 20)
	m.purgeTo(4)
	m.hasTasks(0, 1, 2, 3, 4, 5, 18, 19)
}

func TestPromisedRunsDoNotCountAsIdle(t *testing.T) {
	m := sharedMachine(t, Level6)
	for i := range MaxIdleRuns + 2 {
		m.program(fmt.Sprint(i), i)
	}
	m.ok(report("new", 1, 0))
	m.purgeTo(1e6)
	if got, want := len(m.runNames("")), MaxIdleRuns+3; got != want {
		t.Errorf("got %d runs, want %d", got, want)
	}
	for i := range MaxIdleRuns + 2 {
		m.ok(taskDelete(k(i).String()))
	}
	m.purgeTo(1e6)
	if got := len(m.runNames("")); got != MaxIdleRuns {
		t.Errorf("got %d runs without results, want %d", got, MaxIdleRuns)
	}
}

func TestFetchedCoversOnlyWhatWasFetched(t *testing.T) {
	m := sharedMachine(t, Level6)
	check := func(step string, want bool) {
		t.Helper()
		if got := m.mustRun("", "r").IsFetched(); got != want || m.IsPromised("", "r") == want {
			t.Errorf("%s: got fetched %t and promised %t, want fetched %t", step, got, m.IsPromised("", "r"), want)
		}
	}
	m.program("r", 0)
	m.program("r", 1)
	m.ok(fetchedProgram("r", 0))
	check("a late report about the first program", false)
	m.ok(report("r", 1, 0), report("r", 2, 0), fetched("r"))
	check("a pool has its own results", false)
	m.ok(fetchedProgram("r", 1))
	check("both are fetched", true)
	m.ok(report("r", 3, 0), fetchedProgram("r", 1))
	check("the program again, but not the next pool", false)
	m.program("r", 2)
	m.ok(fetched("r"))
	check("an older client attaches", true)
}

// TestPromisesAtRandom checks that no promised task is lost, and that a restored node counts and purges the same.
func TestPromisesAtRandom(t *testing.T) {
	for seed := range uint64(10) {
		m, random := sharedMachine(t, Level5), rand.New(rand.NewPCG(seed, 0))
		for i := range 100 {
			owner, name := fmt.Sprint("user", random.IntN(2)), fmt.Sprint("run", random.IntN(6))
			m.clock += []int64{1, 1, 1, freshMs, 5 * dayMs}[random.IntN(5)]
			other := []*Command{report(name, random.Uint64(), 0), fetched(name), taskDelete(k(random.IntN(i + 1)).String())}
			program := func(n *NewTask) { n.Program = random.IntN(4) == 0 }
			m.do(by(owner, submit(task(i, inRun(name, 1), at(place(1, 1)), program))),
				finish(k(i), 1, `1`, withFile(fmt.Sprint(i%20), 100)), by(owner, other[random.IntN(3)]))
			if i%10 != 9 {
				continue
			}
			m.ok(levelRaise(Level6))
			twin, count := m.restored(t), random.Uint64N(20)
			for _, one := range []*machine{m, twin} {
				one.purgeTo(1000)
				before, _ := one.Promised(owner)
				one.purgeTo(count)
				if after, _ := one.Promised(owner); after != before {
					t.Fatalf("seed %d, task %d: got %+v after a purge, want %+v", seed, i, after, before)
				}
			}
			got, gotRuns := twin.Promised(owner)
			want, wantRuns := m.Promised(owner)
			if got != want || gotRuns != wantRuns || !bytes.Equal(snapshotBytes(t, m.State), snapshotBytes(t, twin.State)) {
				t.Fatalf("seed %d, task %d: a restored state differs: got %+v, want %+v", seed, i, got, want)
			}
		}
		m.clock += 31 * dayMs
		m.purgeTo(100)
		m.hasTasks()
		if p, _ := m.Promised("user0"); p != (Portion{}) {
			t.Errorf("seed %d: got %+v, want nothing", seed, p)
		}
	}
}
