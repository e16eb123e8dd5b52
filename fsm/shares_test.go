package fsm

import (
	"fmt"
	"maps"
	"slices"
	"strings"
	"testing"

	"pytasks/fsm/internal/subject/packs"
)

// sharedMachine returns a state with a node, at a level.
func sharedMachine(t *testing.T, level uint32) *machine {
	m := newMachine(t)
	m.ok(levelRaise(level), up("n1", "one", 1))
	return m
}

// results lets the tasks from .. until-1 of a user succeed, one after the other.
func (m *machine) results(owner string, from, until int, opts ...func(*Finish)) {
	m.t.Helper()
	for i := from; i < until; i++ {
		m.clock++
		m.ok(by(owner, submit(task(i, at(place(1, 1))))), finish(k(i), 1, `1`, opts...))
	}
}

// hasTasks checks which of the tasks 0 to 99 have a record.
func (m *machine) hasTasks(want ...int) {
	m.t.Helper()
	var got []int
	for i := range 100 {
		if t, err := m.TaskByKey(k(i)); t != nil || err != nil {
			got = append(got, i)
		}
	}
	if !slices.Equal(got, want) {
		m.t.Errorf("the tasks %v are left, want %v", got, want)
	}
}

func withFile(name string, size int64) func(*Finish) {
	return func(f *Finish) { f.Files = []*File{{Blob: blobOf(name, size)}} }
}

// TestPurgeTakesFromMost checks that the oldest result stays if its owner has little, for each limit.
func TestPurgeTakesFromMost(t *testing.T) {
	const much = 1 << 30
	for name, limits := range map[string]*Purge{
		"count": {MaxCount: 4, MaxBytes: much},
		"bytes": {MaxCount: much, MaxBytes: 4_900},
		"files": {MaxCount: much, MaxBytes: much, MaxFileBytes: 400},
	} {
		t.Run(name, func(t *testing.T) {
			m := sharedMachine(t, Level3)
			for i, owner := range []string{"ann", "bob", "bob", "bob", "bob", "bob", "bob"} {
				m.results(owner, i, i+1, withFile(fmt.Sprint(i), 100), logged(make([]byte, 1000)))
			}
			limits.Limit = 100
			m.ok(purge(limits))
			m.hasTasks(0, 4, 5, 6)
		})
	}
}

// TestPurgeOfEqualUsers checks that users who have equally much lose the oldest results.
func TestPurgeOfEqualUsers(t *testing.T) {
	m := sharedMachine(t, Level3)
	for i, owner := range []string{"eve", "bob", "ann", "dan"} {
		m.results(owner, i, i+1)
	}
	m.ok(purge(&Purge{MaxCount: 2, MaxBytes: 1 << 30, Limit: 100}))
	m.hasTasks(2, 3)
}

// TestPinnedResultsCountApart checks that the parts of an unfinished workflow make no other result go, not
// even one of their owner, and that they count once the workflow has ended.
func TestPinnedResultsCountApart(t *testing.T) {
	m := sharedMachine(t, Level3)
	parts := Key{0: 7}
	m.ok(by("bob", workflow(newStep("parts"), newStep("last", 0))), runParts(stepTask(0), parts, 6, 0, 6))
	for i := range uint32(6) {
		m.ok(assign(parts.At(i), 1, place(1, 1)), finish(parts.At(i), 1, `1`, withFile(fmt.Sprint(i), 1000)))
	}
	m.results("ann", 0, 1)
	m.results("bob", 1, 2)
	limits := purge(&Purge{MaxCount: 3, MaxBytes: 600, MaxFileBytes: 100, Limit: 100})
	m.ok(limits)
	m.hasTasks(0, 1)
	if p, newest := m.Pinned("bob"); p.Own.Count != 7 || p.Own.FileBytes != 6000 || newest != wf {
		t.Errorf("bob has pinned %+v in %s, want 7 tasks with 6000 bytes of files in %s", p.Own, newest, wf)
	}

	m.ok(runStep(stepTask(1)))
	m.run(stepTask(1), true)
	m.ok(limits)
	m.is(Status_SUCCESS, 1, k(0), stepTask(1))
	if kept := m.Kept(); kept.Count > 3 || kept.FileBytes > 0 {
		t.Errorf("%+v is kept after the workflow has ended, want at most 3 tasks, without files", kept)
	}
}

// TestPurgeAfterUpgrade checks that the results from before Level3 are also taken from whoever has most.
func TestPurgeAfterUpgrade(t *testing.T) {
	m := sharedMachine(t, Level2)
	m.ok(by("ann", submit(task(0, at(place(1, 1))))), by("bob", submit(task(1, at(place(1, 1))))))
	m.do(finish(k(0), 1, `1`), finish(k(1), 1, `1`)) // in one record
	m.results("bob", 2, 6)
	m.ok(levelRaise(Level3))
	m.results("bob", 6, 7)
	for range 6 {
		m.ok(purge(&Purge{MaxCount: 3, MaxBytes: 1 << 30, Limit: 2}))
	}
	m.hasTasks(0, 5, 6)
}

// TestPurgeKeepsUncountedEvents checks that no limit deletes a task from KeepFromIndex on.
func TestPurgeKeepsUncountedEvents(t *testing.T) {
	m := sharedMachine(t, Level3)
	m.results("ann", 0, 2)
	from := m.index + 1
	m.results("ann", 2, 4)
	m.ok(purge(&Purge{FinishedBeforeMs: m.clock + 1, Limit: 100, KeepFromIndex: from}))
	m.hasTasks(2, 3)
}

// TestKeysOfOthersStay checks that a flood of Idempotency-Keys pushes out only those of its own user.
func TestKeysOfOthersStay(t *testing.T) {
	m := sharedMachine(t, Level3)
	send := func(owner string, key, i int) string {
		m.clock++
		return m.gives(Code_OK, by(owner, keyed(fmt.Sprint(key), "hash", 60_000, task(i)))).Ids[0]
	}
	send("ann", 0, 0)
	for i := 1; i <= 10; i++ {
		send("bob", i, i)
		m.ok(purge(&Purge{MaxKeys: 3, Limit: 100}))
	}
	got := []string{send("ann", 0, 20), send("bob", 8, 21), send("bob", 9, 22)}
	if want := []string{k(0).String(), k(21).String(), k(9).String()}; !slices.Equal(got, want) {
		t.Errorf("the repeated requests have the tasks %v, want %v", got, want)
	}
}

// TestSharedLimitKeys checks when a task that has started holds back another one with the same key.
func TestSharedLimitKeys(t *testing.T) {
	daily, fast := &Rate{Tasks: 1, PerMs: 86_400_000}, &Rate{Tasks: 100, PerMs: 1000}
	for _, tt := range []struct {
		name         string
		first, next  *Limit
		owner        string // of the next task; bob owns the first
		starts       bool
		startsBefore bool // below Level3
	}{
		{"another user's low rate", &Limit{Rate: daily}, &Limit{Rate: fast}, "ann", true, false},
		{"own low rate", &Limit{Rate: daily}, &Limit{Rate: fast}, "bob", true, false},
		{"the same rate", &Limit{Rate: daily}, &Limit{Rate: daily}, "ann", false, false},
		{"another user without a limit", &Limit{}, &Limit{Running: 1}, "ann", true, false},
		{"another user's higher limit", &Limit{Running: 5}, &Limit{Running: 1}, "ann", true, false},
		{"own higher limit", &Limit{Running: 5}, &Limit{Running: 1}, "bob", false, false},
		{"the same limit", &Limit{Running: 1}, &Limit{Running: 1}, "ann", false, false},
		{"room for both", &Limit{Running: 2}, &Limit{Running: 2}, "ann", true, true},
	} {
		for level, want := range map[uint32]bool{Level2: tt.startsBefore, Level3: tt.starts} {
			m := sharedMachine(t, level)
			m.ok(by("bob", submit(task(1, limited(tt.first)))), by(tt.owner, submit(task(2, limited(tt.next)))))
			m.ok(assign(k(1), 1, place(1, 1)))
			m.clock += 1000
			if got := m.do(assign(k(2), 1, place(1, 1)))[0].Code == Code_OK; got != want {
				t.Errorf("%s, at level %d: the next task starts: %t, want %t", tt.name, level, got, want)
			}
		}
	}
}

func limited(l *Limit) func(*NewTask) {
	return func(n *NewTask) { n.Limit = &Limit{Key: "api", Running: l.Running, Rate: l.Rate} }
}

// TestRatesOfOneKey checks that a higher rate does not shorten the wait of a lower one, and that the tasks
// of one user together keep to the highest of their rates.
func TestRatesOfOneKey(t *testing.T) {
	hourly, minutely := limited(&Limit{Rate: &Rate{Tasks: 1, PerMs: 3_600_000}}), limited(&Limit{Rate: &Rate{Tasks: 1, PerMs: 60_000}})
	m := sharedMachine(t, Level3)
	m.ok(by("bob", submit(task(1, hourly), task(2, minutely), task(3, hourly))), assign(k(1), 1, place(1, 1)))
	m.gives(Code_INVALID, assign(k(2), 1, place(1, 1)))
	m.clock += 60_000
	m.ok(assign(k(2), 1, place(1, 1)))
	m.clock += 120_000
	m.gives(Code_INVALID, assign(k(3), 1, place(1, 1)))
	m.clock += 3_600_000 - 180_000
	m.ok(assign(k(3), 1, place(1, 1)))
}

// TestHigherRatePasses checks that the scheduler sees a task with a corrected rate while those with a
// mistyped one still wait.
func TestHigherRatePasses(t *testing.T) {
	typo, meant := limited(&Limit{Rate: &Rate{Tasks: 1, PerMs: 86_400_000}}), limited(&Limit{Rate: &Rate{Tasks: 1, PerMs: 1000}})
	m := sharedMachine(t, Level3)
	m.ok(submit(task(1, typo), task(2, typo)), assign(k(1), 1, place(1, 1)), submit(task(3, meant)))
	if got := m.pending(); !slices.Equal(got, []Key{k(3)}) {
		t.Errorf("the tasks %v may start, want only %v", got, k(3))
	}
}

// TestLatestRuns checks what makes a version of a script the one that its user has run last.
func TestLatestRuns(t *testing.T) {
	m := sharedMachine(t, Level3)
	m.ok(by("ann", script("p", "good")), by("ann", script("p", "broken")), by("ann", submit(task(1, released("good")))))
	child := submit(task(2, released("broken")))
	child.Actor = &Actor{User: "ann", Addr: "task 7"}
	m.ok(child, by("ann", submit(task(3, released("broken"), named(RetryID("7"))))))
	m.ok(by("bob", submit(task(4, released("broken")))))
	for user, want := range map[string]string{"ann": "good broken", "bob": "broken"} {
		if got := strings.Join(m.Pack("p").LatestRuns(user), " "); got != want {
			t.Errorf("%s has run %q, want %q", user, got, want)
		}
	}
}

// TestScriptsOfOthersStay checks that many versions push out only unneeded scripts of their own user, and that
// a failed task keeps its version for as long as it is kept itself.
func TestScriptsOfOthersStay(t *testing.T) {
	m := sharedMachine(t, Level3)
	still(m.State)
	m.ok(by("ann", script("q", "unused")), by("bob", script("p", "failed")))
	m.ok(by("bob", submit(task(1, released("failed"), at(place(1, 1))))), fail(k(1), 1))
	for i := range packs.KeptScripts + 5 {
		m.ok(by("bob", script("p", fmt.Sprint(i))))
	}
	if p := m.Pack("p"); m.Pack("q") == nil || p.FindRelease("failed") == nil ||
		p.FindRelease("5") != nil || p.FindRelease("6") == nil {
		t.Errorf("ann has %v, and bob has run %v; want her script, and his from 6 on with the failed one",
			m.Pack("q"), p.LatestRuns("bob"))
	}
	m.ok(taskDelete(k(1).String()), by("bob", script("p", "one more")))
	if m.Pack("p").FindRelease("failed") != nil {
		t.Error("the script of a deleted task is still kept")
	}
}

// TestScriptsBesideBusyUser checks that a user can send a script although the tasks of another one need too
// many.
func TestScriptsBesideBusyUser(t *testing.T) {
	m := sharedMachine(t, Level3)
	still(m.State)
	for i := range packs.MaxScripts {
		pack := fmt.Sprint("p", i)
		m.do(by("bob", script(pack, "1")), by("bob", submit(task(i, typed(pack+".f"), released("1")))))
	}
	m.gives(Code_PACK_BUSY, by("bob", script("q", "1")))
	m.ok(by("ann", script("q", "1")))
}

// TestUploaded checks how long a file counts against the quota of its user.
func TestUploaded(t *testing.T) {
	m := sharedMachine(t, Level3)
	file, size := blobOf("a", 1<<20), int64(1<<20)
	has := func(want map[string]int64) {
		t.Helper()
		got := map[string]int64{}
		got["ann"], got["all"] = m.Uploaded("ann")
		if !maps.Equal(got, want) {
			t.Errorf("uploaded: %v, want %v", got, want)
		}
	}
	m.ok(by("ann", filePut(file, 100)), by("bob", filePut(blobOf("empty", 0), 100)))
	m.ok(by("ann", submit(task(1, func(n *NewTask) { n.Files = []*File{{Blob: file}} }))))
	has(map[string]int64{"ann": size, "all": size + MinUploadSize})
	m.clock += 100
	m.ok(purge(&Purge{Limit: 100}))
	has(map[string]int64{"ann": size, "all": size})
	m.ok(cancel(k(1).String()))
	has(map[string]int64{"ann": 0, "all": 0})
}
