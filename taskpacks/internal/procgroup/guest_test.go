//go:build linux

package procgroup

import (
	"bytes"
	"context"
	"fmt"
	"maps"
	"slices"
	"strconv"
	"testing"

	"pytasks/taskpacks/internal/others"
	"pytasks/taskpacks/internal/procfs"
)

func TestTakenCPUs(t *testing.T) {
	for _, tt := range []struct{ node, machine, wanted, want int }{
		{8, 64, 10, 0}, {8, 64, 60, 4}, {64, 64, 10, 10}, {8, 64, 64, 8}, {8, 2, 0, 0}, {8, 2, 1, 4}, {8, 0, 0, 0},
	} {
		if got := takenCPUs(tt.node, others.Load{CPUs: tt.machine, Wanted: tt.wanted}); got != tt.want {
			t.Errorf("%+v: got %d", tt, got)
		}
	}
}

func TestTakenMemory(t *testing.T) {
	for _, tt := range []struct{ node, held, available, want int64 }{ // in GiB
		{28, 0, 30, 0}, {28, 0, 20, 8}, {28, 10, 20, 0}, {8, 0, 20, 0}, {0, 0, 20, 0},
	} {
		meminfo := fmt.Appendf(nil, "MemFree: 1 kB\nMemAvailable: %d kB\n", tt.available<<20)
		if got := takenMemory(tt.node<<30, tt.held<<30, meminfo); got != tt.want<<30 {
			t.Errorf("%+v: got %d bytes", tt, got)
		}
	}
	if got := takenMemory(1<<30, 0, nil); got != 0 {
		t.Errorf("without /proc: got %d bytes, want 0", got)
	}
}

func TestDivideCPUs(t *testing.T) {
	first, wide, last, asleep := new(Group), new(Group), new(Group), new(Group)
	claims := []claim{{first, 1}, {wide, 100}, {last, 1}, {asleep, 0}}
	for wanted, want := range map[int]map[*Group]float64{0: {}, 1: {wide: 0.5, last: 0}, 4: {first: 0, wide: 0, last: 0}} {
		if got := divideCPUs(claims, others.Load{CPUs: 4, Wanted: wanted}); !maps.Equal(got, want) {
			t.Errorf("others want %d of 4 CPUs: got %v, want %v", wanted, got, want)
		}
	}
}

func TestGuestPriority(t *testing.T) {
	o := newOwner(t, Config{Guest: true})
	shell(t, o, Spec{Resources: Resources{Threads: 1}}, "sleep 1000 & wait")
	eventually(t, "a task and its child have the lowest priority", func() bool {
		_, _, claims := o.measureGroups(map[*Group]int{})
		if len(claims) == 0 {
			return false
		}
		pids := claims[0].group.family()
		return len(pids) == 2 && procfs.ReadStat("/proc", pids[0]).IsIdle && procfs.ReadStat("/proc", pids[1]).IsIdle &&
			string(procfs.Read(pids[0], "oom_score_adj")) == strconv.Itoa(oomIdle)+"\n"
	})
}

// TestPause checks that a pause and its end also reach a child in another session.
func TestPause(t *testing.T) {
	o := newOwner(t, Config{Guest: true})
	shell(t, o, Spec{}, `setsid sh -c "while kill -0 $$ 2>&-; do :; done" & wait`)
	var claims []claim
	eventually(t, "the child wants a CPU", func() bool {
		_, _, claims = o.measureGroups(map[*Group]int{})
		return len(claims) == 1 && claims[0].cpus >= 1 && len(claims[0].group.family()) == 2
	})
	g := claims[0].group
	runs := func(pid int) bool { return !bytes.Contains(procfs.Read(pid, "stat"), []byte(") T ")) }
	period, end := context.WithCancel(t.Context())
	o.Go(func() { g.pauseAfter(period, 0, 0) })
	pids := g.family()
	eventually(t, "both are paused", func() bool { return !slices.ContainsFunc(pids, runs) })
	if got := procfs.ReadStat("/proc", pids[0]).Ticks + procfs.ReadStat("/proc", pids[1]).Ticks; got < setupTicks {
		t.Errorf("they were paused after %d ticks, want at least %d", got, setupTicks)
	}
	end()
	eventually(t, "both continue", func() bool { return runs(pids[0]) && runs(pids[1]) })
}
