package executor

import (
	"context"
	"encoding/json"
	"slices"
	"testing"
	"time"

	"pytasks/fsm"
	"pytasks/taskpacks"
)

// sleeper is code for all types. It takes as long as its arguments say.
type sleeper struct{}

func (sleeper) Func(name, _ string) (*taskpacks.Func, error) {
	sleep := func(_ context.Context, args json.RawMessage) (json.RawMessage, error) {
		d, err := time.ParseDuration(string(args))
		time.Sleep(d)
		return json.RawMessage("1"), err
	}
	f := taskpacks.NewFunc(taskpacks.Spec{Name: name}, sleep)
	f.InWorker = true
	return &f, nil
}

// sleepers returns tasks with these durations, and a function that returns the sizes of the gathered reports.
func (h *harness) sleepers(durations ...string) (tasks []*fsm.Task, reports func() []int) {
	var sizes []int
	h.cfg.Funcs = sleeper{}
	h.cfg.FinishAll = func(_ context.Context, results []*fsm.Finish) error {
		h.locked(func() { sizes, h.finished = append(sizes, len(results)), append(h.finished, results...) })
		return nil
	}
	for i, d := range durations {
		tasks = append(tasks, newTask(byte(i), "sleeps", 1))
		tasks[i].Args = []byte(d)
	}
	return tasks, func() (got []int) {
		h.locked(func() { got = slices.Clone(sizes) })
		return got
	}
}

func TestResultsGather(t *testing.T) {
	testExecutor(t, 1, func(t *testing.T, h *harness) {
		tasks, reports := h.sleepers(slices.Repeat([]string{"1ms"}, 200)...)
		h.assign(tasks...)
		time.Sleep(200 * time.Millisecond)
		h.wantReports(200, 0) // the last one does not wait
		if got := reports(); len(got) > 16 || slices.Max(got) > 52 {
			t.Errorf("got reports of %v results, want at most 16, each for at most 50 ms", got)
		}
	})
}

func TestResultDoesNotWaitForLongTask(t *testing.T) {
	testExecutor(t, 1, func(t *testing.T, h *harness) {
		tasks, _ := h.sleepers("1ms", "1m", "1ms")
		h.assign(tasks...)
		time.Sleep(time.Millisecond + minGather)
		h.wantReports(1, 0)
	})
}

func TestUrgentResultsDoNotGather(t *testing.T) {
	for name, change := range map[string]func(*fsm.Task){
		"limit":      func(t *fsm.Task) { t.Limit = &fsm.Limit{Key: "k", Running: 1} },
		"runs once":  func(t *fsm.Task) { t.Retry = &fsm.Retry{On: &fsm.RetryOn{}} },
		"has failed": func(t *fsm.Task) { t.Args = []byte("no duration") },
	} {
		testExecutor(t, 1, func(t *testing.T, h *harness) {
			tasks, reports := h.sleepers("1ms", "1s", "1s")
			change(tasks[0])
			h.assign(tasks...)
			time.Sleep(time.Millisecond)
			if h.wantReports(1, 0); len(reports()) > 0 {
				t.Errorf("%s: the result was gathered", name)
			}
		})
	}
}
