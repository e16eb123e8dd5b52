//go:build linux

package process

import (
	"context"
	"encoding/json"
	"errors"
	"strings"
	"sync"
	"testing"
	"time"

	"pytasks/taskpacks"
	"pytasks/taskpacks/internal/workers"
)

func TestStartEnv(t *testing.T) {
	p := newHost(t, Config{}).NewPool(testProgram(t, "worker"))
	run := func(task string, env ...string) string {
		t.Helper()
		result, err := p.Call(t.Context(), Request{Task: task, StartEnv: env})
		if err != nil {
			t.Fatal(err)
		}
		return string(result)
	}
	first := run("pid", "A=1", "B=2")
	if got := run("pid", "B=2", "A=1"); got != first {
		t.Errorf("the same variables got process %s, want %s", got, first)
	}
	if got := run("env", "A=1", "B=3"); !strings.Contains(got, `"B=3"`) {
		t.Errorf("after a change, the worker has %s", got)
	}
	if idle, _ := p.Workers(); idle != 1 {
		t.Errorf("%d workers are idle, want only the one with the new value", idle)
	}
}

func TestAgainAndProgressData(t *testing.T) {
	p := newHost(t, Config{}).NewPool(testProgram(t, "worker"))
	var data string
	ctx := taskpacks.WithCall(t.Context(), taskpacks.Call{
		ProgressData: func(_ float64, _ string, got json.RawMessage) { data = string(got) },
	})
	frames := ""
	for _, text := range []string{`{"progress":[0.5,"half",{"n":1}]}`, `{"error":{"type":"Retry","again":{"delay":1.5}}}`} {
		frames += "\x00\x00\x00" + string(rune(len(text))) + text
	}
	args, _ := json.Marshal(arg{"text": frames})
	_, err := p.Call(ctx, Request{Task: "raw", Args: args})
	failed, ok := errors.AsType[*taskpacks.Error](err)
	if !ok || failed.Again == nil || failed.Again.Delay != 1500*time.Millisecond || data != `{"n":1}` {
		t.Errorf("error %+v, progress data %s", err, data)
	}
}

// A call that is not ready runs no code, and leaves its worker to the next call.
func TestReady(t *testing.T) {
	for _, concurrency := range []int{0, 10} {
		p := newHost(t, Config{}).NewPool(testProgram(t, "worker"))
		refused := errors.New("the task has moved")
		ctx := taskpacks.WithCall(t.Context(), taskpacks.Call{Ready: func() error { return refused }})
		if _, err := p.Call(ctx, Request{Task: "wait", Concurrency: concurrency}); !errors.Is(err, refused) {
			t.Errorf("concurrency %d: error %v, want %v", concurrency, err, refused)
		}
		if idle, _ := p.Workers(); idle != 1 {
			t.Errorf("concurrency %d: %d workers are idle, want 1", concurrency, idle)
		}
	}
}

// The calls that wait for a shared worker get the error of its start, each in a copy of its own.
func TestSharedWorkerDoesNotStart(t *testing.T) {
	p := newHost(t, Config{}).NewPool(testProgram(t, "fatal"))
	var wg sync.WaitGroup
	for range 10 {
		wg.Go(func() {
			_, err := p.Call(t.Context(), Request{Task: "pid", Concurrency: 10})
			failed, ok := errors.AsType[*taskpacks.Error](err)
			if !ok || !failed.Aborted || strings.HasSuffix(failed.Message, "!") {
				t.Errorf("error %+v, want that of the start", err)
				return
			}
			failed.Message += "!"
		})
	}
	wg.Wait()
	if idle, busy := p.Workers(); idle+busy != 0 {
		t.Errorf("%d workers are idle and %d busy, want none", idle, busy)
	}
}

// If the call that starts a shared worker is stopped, the next one starts another.
func TestSharedWorkerOutlastsItsFirstCall(t *testing.T) {
	p := newHost(t, Config{}).NewPool(testProgram(t, "worker"))
	k := kind{concurrency: 2}
	l, _, _ := p.join(k, 1)
	if same, isFirst, _ := p.join(k, 1); same != l || isFirst {
		t.Fatal("the second call has got another lease")
	}
	ctx, cancel := context.WithCancel(t.Context())
	cancel()
	if err := p.begin(ctx, l); !errors.Is(err, context.Canceled) || !errors.Is(l.err, workers.ErrNoSeat) {
		t.Errorf("the first call has the error %v, and the second %v; want it to try again", err, l.err)
	}
	if _, isFirst, _ := p.join(k, 1); !isFirst {
		t.Error("a call has joined a lease without a worker")
	}
}
