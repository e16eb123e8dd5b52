package python

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"testing"

	"pytasks/taskpacks"
)

// resumed is a task of the pack in testdata/resume, which keeps its checkpoint between attempts.
type resumed struct{ taskpacks.Call }

func newResumed(concurrency int) *resumed {
	r := &resumed{taskpacks.Call{ID: "id", Files: memoryFiles{}, Concurrency: concurrency}}
	r.Save = func(state []byte) error {
		r.Saved = state
		return nil
	}
	return r
}

// attempt returns the result of the next attempt, or its error.
func (r *resumed) attempt(ctx context.Context, p *Pack, name string) string {
	registry, _ := taskpacks.NewRegistry(p.Pack)
	fn, _ := registry.Func("resume.main." + name)
	r.Items = &taskpacks.Items{}
	result, err := fn.Call(taskpacks.WithCall(ctx, r.Call), []byte("{}"))
	if err != nil {
		return err.Error()
	}
	return string(result)
}

func TestCheckpoints(t *testing.T) {
	t.Parallel()
	here, there := mustOpen(t, "testdata/resume"), mustOpen(t, "testdata/resume")
	for _, concurrency := range []int{0, 4} {
		check := func(ctx context.Context, r *resumed, p *Pack, name, want string) {
			t.Helper()
			if got := r.attempt(ctx, p, name); !strings.Contains(got, want) {
				t.Errorf("%s with concurrency %d: got %s, want %s", name, concurrency, got, want)
			}
		}
		for _, attempts := range [][]string{
			{"values", `[false,[]]`, `[true,[]]`},
			{"files", `null`, `["a.txt","first"]`, `["a.txt","first"]`},
			{"items", `["head",0,"tail"]`, `["head",0,1,"tail"]`, `["head",0,1,2,"tail"]`},
			{"ignores", `[1]`, `[1]`},
			{"forgets", `[null]`, `[null]`},
			{"async_items", `[0,"tail"]`, `[0,1,"tail"]`},
			{"nested", `[null,null]`, `[null,"outer"]`},
			{"threads", `0`, `9000`},
			{"forks", `7`},
			{"generator_object", `state["rng"] is a Random: save its getstate()`},
			{"own_path", `state[0] is a path that only this attempt can see`},
			{"moves_early", `check current().stopping first`},
		} {
			r := newResumed(concurrency)
			for i, want := range attempts[1:] {
				check(t.Context(), r, []*Pack{here, there}[i%2], attempts[0], want)
			}
		}

		r := newResumed(concurrency)
		r.Save = func([]byte) error { return fmt.Errorf("finish the upgrade: %w", errors.ErrUnsupported) }
		check(t.Context(), r, here, "count", "The checkpoint was not saved: finish the upgrade")

		for _, name := range []string{"moves", "moves_async"} {
			r, stopping := newResumed(concurrency), make(chan struct{})
			r.Stopping, r.Progress = stopping, func(float64, string) { close(stopping) }
			check(t.Context(), r, here, name, taskpacks.ErrMove.Error())
			check(t.Context(), r, there, "count", "5")
		}

		// The attempt is stopped while it waits for a save. The reply to that must not count for the next one.
		r = newResumed(concurrency)
		ctx, stop := context.WithCancel(t.Context())
		save := r.Save
		r.Save = func(state []byte) error {
			if ctx.Err() != nil {
				return save(state)
			}
			stop()
			return ctx.Err()
		}
		check(ctx, r, here, "saves_when_stopped", "")
		check(t.Context(), r, there, "count", "5")
	}
}

// TestSaveDoesNotHoldUpNeighbours: during an outage, a save waits for long.
func TestSaveDoesNotHoldUpNeighbours(t *testing.T) {
	t.Parallel()
	p, r := mustOpen(t, "testdata/resume"), newResumed(4)
	reports, neighbour := make(chan struct{}, 20), ""
	r.Progress = func(float64, string) { reports <- struct{}{} }
	r.Save = func([]byte) error {
		for range cap(reports) {
			<-reports
		}
		neighbour = newResumed(4).attempt(t.Context(), p, "async_items")
		return nil
	}
	if got := r.attempt(t.Context(), p, "saves_slowly"); got != "null" || neighbour != `[0,"tail"]` {
		t.Errorf("got %s, and %s from the neighbour; want both results", got, neighbour)
	}
}
