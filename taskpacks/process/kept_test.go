//go:build linux

package process

import (
	"context"
	"strconv"
	"testing"
	"time"

	"pytasks/taskpacks"
)

// workerOf makes a call, and returns the id of its worker.
func workerOf(t *testing.T, p *Pool, owner string, req Request) int {
	t.Helper()
	req.Task = "pid"
	result, err := p.CallFor(taskpacks.WithCall(t.Context(), taskpacks.Call{CPU: 1}), owner, req)
	if err != nil {
		t.Fatal(err)
	}
	pid, _ := strconv.Atoi(string(result))
	return pid
}

func TestWhoGetsAKeptWorker(t *testing.T) {
	for name, c := range map[string]struct {
		owner, secret  string
		keep, isReused bool
	}{
		"the next start":     {"ann", "KEY=1", true, true},
		"another user":       {"bob", "KEY=1", true, false},
		"another secret":     {"ann", "KEY=2", true, false},
		"without the option": {"ann", "KEY=1", false, false},
	} {
		t.Run(name, func(t *testing.T) {
			p := newHost(t, Config{Idle: time.Nanosecond}).NewPool(testProgram(t, "worker"))
			first := workerOf(t, p, "ann", Request{Keep: true, Env: []string{"KEY=1", tokenVariable + "a"}})
			second := workerOf(t, p, c.owner, Request{Keep: c.keep, Env: []string{c.secret, tokenVariable + "b"}})
			if (first == second) != c.isReused || !alive(first) {
				t.Errorf("got the workers %d (alive: %v) and %d, want %+v", first, alive(first), second, c)
			}
		})
	}
}

func TestTwoStartsDoNotTradeAWorker(t *testing.T) {
	first, second := kind{isKept: true, folder: "1"}, kind{isKept: true, folder: "2"}
	w := &worker{kind: first}
	if !w.mayMoveTo(second) {
		t.Fatal("the second start cannot have the worker")
	}
	if w.moveTo(second); w.mayMoveTo(first) {
		t.Error("the first start can take the worker back")
	}
}

func TestKeptWorkerGivesWay(t *testing.T) {
	const memory = 1 << 30
	h := newHost(t, Config{Memory: memory, Idle: time.Nanosecond})
	p := h.NewPool(testProgram(t, "worker"))
	first := workerOf(t, p, "ann", Request{Keep: true})
	ctx, stop := context.WithCancel(taskpacks.WithCall(t.Context(), taskpacks.Call{CPU: 1, Memory: memory}))
	done := make(chan struct{})
	go func() {
		defer close(done)
		h.RunOnce(ctx, Program{Argv: []string{"/bin/sleep", "3600"}}, nil)
	}()
	eventually(t, "the worker has ended", func() bool { h.keeper.checkSoon(); return !alive(first) && p.Models() == 0 })
	stop()
	<-done
}
