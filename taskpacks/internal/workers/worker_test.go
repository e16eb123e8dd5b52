//go:build linux

package workers

import (
	"os"
	"strings"
	"testing"

	"pytasks/taskpacks/internal/cgroup"
	"pytasks/taskpacks/internal/launch"
	"pytasks/taskpacks/internal/procgroup"
)

// TestThreadLimitInError checks that only the call which reached the limit is told about it.
func TestThreadLimitInError(t *testing.T) {
	base := t.TempDir()
	fake, err := (&cgroup.Parent{Dir: base, Prefix: "task", Pids: 1024, CPUs: 1, Late: true}).Create(0, 1)
	if err != nil {
		t.Fatal(err)
	}
	fake.CloseDir()
	w := &Worker{Process: &launch.Process{Group: &procgroup.Group{Cgroup: fake}}}
	for _, tt := range []struct {
		events string
		want   bool
	}{{"max 0\n", false}, {"max 3\n", true}, {"max 3\n", false}} {
		if err := os.WriteFile(base+"/task1/pids.events", []byte(tt.events), 0o644); err != nil {
			t.Fatal(err)
		}
		err := w.taskError(&failure{Type: "RuntimeError", Message: "can't start new thread"})
		if strings.Contains(err.Error(), "limit of 512 processes and threads") != tt.want {
			t.Errorf("%q: got %v, want the limit in it: %t", tt.events, err, tt.want)
		}
	}
}
