//go:build linux

package procgroup

import (
	"os"
	"strconv"
	"strings"
	"testing"
)

func TestNiceFor(t *testing.T) {
	for busy, want := range map[int]int{0: 0, 8: 0, 9: 5, 24: 5, 25: 10, 200: 15, 10_000: 19} {
		if got := (&autogroups{crowd: 8}).niceFor(busy); got != want {
			t.Errorf("%d busy groups: got %d, want %d", busy, got, want)
		}
	}
}

// TestCountBusy checks that sleeping tasks are no crowd, and that the work of a child counts.
func TestCountBusy(t *testing.T) {
	o, groups := newOwner(t, Config{}), map[int]*Group{}
	for _, work := range []string{"sleep 1000", "sleep 1000", "while :; do :; done"} {
		g := run(t, o, Spec{}, "sh", "-c", "(echo works; "+work+") & wait")
		groups[g.PID] = g
	}
	eventually(t, "one of three groups is busy", func() bool { return o.countBusy(groups) == 1 })
	if (&autogroups{crowd: 3}).mayBeCrowd(o, groups) || !(&autogroups{}).mayBeCrowd(o, groups) {
		t.Error("the guess does not agree with the count")
	}
}

// TestCrowd checks that tasks get a smaller share of the CPUs while many of them are busy.
func TestCrowd(t *testing.T) {
	if _, err := os.Stat("/proc/self/autogroup"); err != nil {
		t.Skip("the kernel has no autogroups")
	}
	o := newOwner(t, Config{})
	o.autogroups.crowd = 1
	pid := strconv.Itoa(shell(t, o, Spec{}, "exec sleep 1000").PID)
	isNice := func(want string) func() bool {
		return func() bool {
			text, _ := os.ReadFile("/proc/" + pid + "/autogroup")
			return strings.HasSuffix(string(text), " nice "+want+"\n")
		}
	}
	const spin = "while :; do :; done"
	first, second := shell(t, o, Spec{}, spin), shell(t, o, Spec{}, spin)
	eventually(t, "the worker has a smaller share", isNice("5"))
	first.Kill()
	second.Kill()
	eventually(t, "the worker has its full share again", isNice("0"))
}

// TestCrowdElsewhere checks that the load on the CPUs of other jobs does not make a node crowded.
func TestCrowdElsewhere(t *testing.T) {
	for allowed, want := range map[string]bool{"0": true, "1": false, "0-1": false} {
		proc := t.TempDir()
		writeFiles(t, proc, map[string]string{
			"self/status": "Cpus_allowed_list:\t" + allowed + "\n", "stat": "cpu0 20 0 5 75 0\ncpu1 90 0 10 0 0\n",
		})
		if got := new(crowding).isElsewhere(proc); got != want {
			t.Errorf("on the CPUs %s: got %v, want %v", allowed, got, want)
		}
	}
}
