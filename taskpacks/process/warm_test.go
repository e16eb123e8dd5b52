//go:build linux

package process

import (
	"context"
	"strconv"
	"testing"
	"time"

	"pytasks/taskpacks"
)

// warmPID waits for a warm worker other than old.
func warmPID(t *testing.T, p *Pool, old int) (pid int) {
	t.Helper()
	eventually(t, "there is a new warm worker", func() bool {
		p.keeper.checkSoon()
		p.mu.Lock()
		defer p.mu.Unlock()
		if w := p.warmWorker(); w != nil && w.spare {
			pid = w.PID
		}
		return pid != 0 && pid != old
	})
	return pid
}

// pidFor returns the worker that a call with one CPU gets.
func pidFor(t *testing.T, p *Pool, env ...string) int {
	t.Helper()
	result, err := p.Call(taskpacks.WithCall(t.Context(), taskpacks.Call{CPU: 1}), Request{Task: "pid", StartEnv: env})
	if err != nil {
		t.Fatal(err)
	}
	pid, _ := strconv.Atoi(string(result))
	return pid
}

func TestKeepWarm(t *testing.T) {
	p := newHost(t, Config{Idle: time.Nanosecond}).NewPool(testProgram(t, "worker"))
	p.KeepWarm(&Warm{CPU: 1, StartEnv: []string{"A=1"}})
	first := warmPID(t, p, 0)
	for range 2 {
		if got := pidFor(t, p, "A=1"); got != first || warmPID(t, p, 0) != first {
			t.Fatalf("a call got the worker %d, want %d, which stays past the idle time", got, first)
		}
	}
	slay(first)
	second := warmPID(t, p, first)

	p.KeepWarm(&Warm{CPU: 1, StartEnv: []string{"A=2"}})
	third := warmPID(t, p, second)
	eventually(t, "the worker with the old variable has ended", func() bool { return !alive(second) })

	slay(third)
	eventually(t, "it is dead", func() bool { return !alive(third) })
	last := pidFor(t, p, "A=2") // must not fail because of the dead one

	p.KeepWarm(nil)
	eventually(t, "the last worker has ended", func() bool { return !alive(last) })
}

func TestCallWaitsForWarmWorker(t *testing.T) {
	h := newHost(t, Config{})
	p := h.NewPool(testProgram(t, "worker"))
	var turns []*turn // hold up the start
	for range h.keeper.starts.limit {
		turns = append(turns, h.keeper.starts.request(h.keeper))
	}
	p.KeepWarm(&Warm{CPU: 1})
	eventually(t, "the start waits", func() bool { return waitingStarts(h) == 1 })
	done := make(chan error)
	go func() {
		_, err := p.Call(taskpacks.WithCall(t.Context(), taskpacks.Call{CPU: 1}), Request{Task: "pid"})
		done <- err
	}()
	eventually(t, "the call waits", func() bool {
		p.mu.Lock()
		defer p.mu.Unlock()
		return p.warm.start.isAwaited
	})
	turns[0].end()
	err := <-done
	if idle, _ := p.Workers(); err != nil || idle != 1 {
		t.Errorf("got %v and %d workers, want one", err, idle)
	}
}

func TestWarmWorkerGivesWay(t *testing.T) {
	const memory = 1 << 30
	h := newHost(t, Config{Memory: memory})
	p := h.NewPool(testProgram(t, "worker"))
	p.KeepWarm(&Warm{CPU: 1})
	first := warmPID(t, p, 0)

	ctx, stop := context.WithCancel(taskpacks.WithCall(t.Context(), taskpacks.Call{CPU: 1, Memory: memory}))
	done := make(chan struct{})
	go func() {
		defer close(done)
		h.RunOnce(ctx, Program{Argv: []string{"/bin/sleep", "3600"}}, nil)
	}()
	eventually(t, "the warm worker has ended", func() bool { h.keeper.checkSoon(); return !alive(first) })
	p.mu.Lock()
	p.warm.notBefore = time.Time{}
	p.mu.Unlock()
	if got := p.checkWarm(h.groups.SpareMemory()); got != 0 {
		t.Errorf("a worker took %d bytes that a task has asked for", got)
	}
	stop()
	<-done
	warmPID(t, p, first)
}

func TestFailingWarmWorkerPauses(t *testing.T) {
	p := newHost(t, Config{}).NewPool(Program{Argv: []string{"/bin/false"}})
	p.KeepWarm(&Warm{CPU: 1})
	for _, want := range []time.Duration{firstWarmPause, 2 * firstWarmPause, 4 * firstWarmPause} {
		eventually(t, "the pause is "+want.String(), func() bool {
			p.keeper.checkSoon()
			p.mu.Lock()
			defer p.mu.Unlock()
			if p.warm.pause < want || p.warm.start != nil {
				return false
			}
			p.warm.notBefore = time.Now().Add(time.Hour)
			return true
		})
		if p.checkWarm(1<<30) != 0 {
			t.Fatal("a worker was started during the pause")
		}
		p.mu.Lock()
		p.warm.notBefore = time.Time{}
		p.mu.Unlock()
	}
}
