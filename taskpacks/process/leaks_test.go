//go:build linux

package process

import (
	"testing"

	"pytasks/node/test/tiers"
)

func TestOnlyLeakingWorkerIsReplaced(t *testing.T) {
	tests := []struct {
		name, task string
		arg        arg
		replaced   bool
	}{
		{"no leak", "pid", nil, false},
		{"memory", "allocate", arg{"n": 128 << 10}, true},
		{"files", "open", nil, true},
		{"failures", "error", nil, true},
	}
	h := newHost(t, Config{})
	for _, tt := range tests {
		t.Run(tt.name, func(t *testing.T) {
			if tt.task != "pid" && tt.task != "open" {
				tiers.LeaveToCI(t)
			}
			p := h.NewPool(testProgram(t, "worker"))
			defer p.Close()
			call(t, p, "allocate", arg{"n": 32 << 20})
			first := call(t, p, "pid", nil)
			for range 1100 { // minCalls + checkEvery of package workers
				if _, err := p.Call(t.Context(), Request{Task: tt.task, Args: args(t, tt.arg)}); (err != nil) != (tt.task == "error") {
					t.Fatalf("got the error %v", err)
				}
			}
			if last := call(t, p, "pid", nil); (last != first) != tt.replaced {
				t.Errorf("workers %s and %s, want replaced = %v", first, last, tt.replaced)
			}
		})
	}
}
