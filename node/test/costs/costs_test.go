// Package costs counts what a task costs. Heartbeats and small entries add to the counts when other tests take the
// CPU, so .ci/test runs this package alone.
package costs

import (
	"net/http"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"testing"

	"pytasks/node/test/harness"
)

func TestMain(m *testing.M) { harness.Main(m) }

// costs are counts of all nodes together.
type costs struct{ allocations, allocatedBytes, logBytes, entries, syncs float64 }

// TestCostOfTask catches changes that make every task more expensive. It counts instead of measuring time.
// If a feature must raise a budget, show its effect with make compare.
func TestCostOfTask(t *testing.T) {
	harness.SkipIfShort(t)
	harness.NeedPython(t)
	ps := harness.StartCluster(t, 3, "--cpus", "1")
	pack := filepath.Join(t.TempDir(), "work")
	if err := os.Mkdir(pack, 0o755); err != nil {
		t.Fatal(err)
	}
	code := "from pytasks import task\n\n@task\ndef nothing() -> int:\n    return 1\n"
	if err := os.WriteFile(filepath.Join(pack, "main.py"), []byte(code), 0o644); err != nil {
		t.Fatal(err)
	}
	ps[0].CLI("pack", "install", pack)
	ps.WaitPackReady("work", 3)

	for _, c := range []struct {
		name   string
		tasks  int
		flags  string
		budget costs
	}{
		{"one call after the other", 300, "--connections 1 --wait", costs{1200, 110_000, 460, 6.1, 6.1}},
		{"one Python call after the other", 300, "--connections 1 --wait --type work.main.nothing", costs{1300, 128_000, 550, 6.1, 6.1}},
		{"batches", 20_000, "--connections 2 --batch 100", costs{105, 19_000, 350, 0.08, 0.08}},
		{"Python in batches", 6000, "--connections 1 --batch 1000 --type work.main.nothing", costs{185, 34_000, 350, 0.07, 0.06}},
	} {
		// A busy machine only adds to the counts, with heartbeats and smaller entries. So the best run counts.
		fits := false
		for try := 0; try < 5 && !fits; try++ {
			leader, before := ps.Leader(), costsOf(ps)
			leader.CLI(strings.Fields("bench --verify none --tasks " + strconv.Itoa(c.tasks) + " " + c.flags)...)
			after, n := costsOf(ps), float64(c.tasks)
			got := costs{
				(after.allocations - before.allocations) / n, (after.allocatedBytes - before.allocatedBytes) / n,
				(after.logBytes - before.logBytes) / n, (after.entries - before.entries) / n,
				(after.syncs - before.syncs) / n,
			}
			t.Logf("%s: %+.5v", c.name, got)
			if min(got.allocations, got.allocatedBytes, got.logBytes, got.entries, got.syncs) <= 0 {
				t.Fatal("a metric is missing")
			}
			fits = got.logBytes <= c.budget.logBytes && got.entries <= c.budget.entries && got.syncs <= c.budget.syncs &&
				got.allocations <= c.budget.allocations && got.allocatedBytes <= c.budget.allocatedBytes
		}
		if !fits && !harness.RaceEnabled() { // the race detector allocates, and makes short tasks long
			t.Errorf("%s: want at most %+v for each task", c.name, c.budget)
		}
	}
}

func costsOf(ps harness.Cluster) (sum costs) {
	fields := map[string]*float64{
		"go_memstats_mallocs_total":         &sum.allocations,
		"go_memstats_alloc_bytes_total":     &sum.allocatedBytes,
		"pytasks_raft_appended_bytes_total": &sum.logBytes,
		"pytasks_raft_last_index":           &sum.entries,
		"pytasks_raft_store_seconds_count":  &sum.syncs,
	}
	for _, p := range ps {
		for line := range strings.Lines(string(p.Request(http.StatusOK, "GET", "/metrics", "").Body)) {
			if name, text, _ := strings.Cut(strings.TrimSpace(line), " "); fields[name] != nil {
				value, _ := strconv.ParseFloat(text, 64)
				*fields[name] += value
			}
		}
	}
	return sum
}
