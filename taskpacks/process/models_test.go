//go:build linux

package process

import (
	"context"
	"encoding/json"
	"strconv"
	"strings"
	"testing"
	"time"

	"pytasks/taskpacks"
)

// modelPID makes a call that loads a model, and returns its worker and its log. A worker of another start declines it
// at the step with that name.
func modelPID(t *testing.T, p *Pool, owner, start, declinesAt string) (pid int, log string) {
	t.Helper()
	var text strings.Builder
	result, err := p.CallFor(taskpacks.WithCall(t.Context(), taskpacks.Call{CPU: 1, Log: &text}), owner,
		Request{Task: "model", Start: start, Args: json.RawMessage(`{"text":"` + declinesAt + `"}`)})
	if err != nil {
		t.Fatal(err)
	}
	pid, _ = strconv.Atoi(string(result))
	return pid, text.String()
}

func TestWhoGetsAWorkerWithAModel(t *testing.T) {
	for name, c := range map[string]struct {
		owner, declinesAt string
		isReused, isAlive bool
	}{
		"the next start":          {"ann", "", true, true},
		"another user":            {"bob", "", false, true},
		"declined when asked":     {"ann", "ask", false, true},
		"declined with its files": {"ann", "take", false, false},
	} {
		t.Run(name, func(t *testing.T) {
			p := newHost(t, Config{Idle: time.Nanosecond}).NewPool(testProgram(t, "worker"))
			first, _ := modelPID(t, p, "ann", "1", "")
			second, log := modelPID(t, p, c.owner, "2", c.declinesAt)
			if (first == second) != c.isReused || alive(first) != c.isAlive {
				t.Errorf("got the workers %d (alive: %v) and %d, want %+v", first, alive(first), second, c)
			}
			if strings.Contains(log, "it says so") != (c.declinesAt != "") {
				t.Errorf("got the log %q, want the reason only if the worker has declined", log)
			}
		})
	}
}

func TestTwoStartsDoNotTradeAWorker(t *testing.T) {
	p := newHost(t, Config{}).NewPool(testProgram(t, "worker"))
	var got []int
	for _, start := range []string{"1", "2", "1", "2", "1"} {
		pid, _ := modelPID(t, p, "ann", start, "")
		got = append(got, pid)
	}
	if got[0] != got[1] || got[1] != got[3] || got[2] != got[4] || got[2] == got[3] || p.Models() != 2 {
		t.Errorf("got the workers %v and %d models, want a, a, b, a, b and 2", got, p.Models())
	}
}

func TestWorkerWithAModelGivesWay(t *testing.T) {
	const memory = 1 << 30
	h := newHost(t, Config{Memory: memory, Idle: time.Nanosecond})
	p := h.NewPool(testProgram(t, "worker"))
	first, _ := modelPID(t, p, "ann", "1", "")
	ctx, stop := context.WithCancel(taskpacks.WithCall(t.Context(), taskpacks.Call{CPU: 1, Memory: memory}))
	done := make(chan struct{})
	go func() {
		defer close(done)
		h.RunOnce(ctx, Program{Argv: []string{"/bin/sleep", "3600"}}, nil)
	}()
	eventually(t, "the worker has ended", func() bool { wake(h); return !alive(first) && p.Models() == 0 })
	stop()
	<-done
}
