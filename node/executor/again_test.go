package executor

import (
	"context"
	"encoding/json"
	"errors"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"google.golang.org/protobuf/proto"

	"pytasks/fsm"
	"pytasks/taskpacks"
)

// funcsOf has one func for all task types.
type funcsOf struct{ code *taskpacks.Func }

func (f funcsOf) Func(string, string) (*taskpacks.Func, error) { return f.code, nil }

// use makes run the code of all tasks. It takes a string x.
func (h *harness) use(run func(ctx context.Context) error) *taskpacks.Func {
	spec := taskpacks.Spec{Params: []taskpacks.Param{{Name: "x", Type: taskpacks.Type{Kind: taskpacks.KindStr}}}}
	code := taskpacks.NewFunc(spec, func(ctx context.Context, _ json.RawMessage) (json.RawMessage, error) {
		return json.RawMessage("1"), run(ctx)
	})
	h.cfg.Funcs = funcsOf{&code}
	return &code
}

func againError(t *testing.T, frame string) error {
	t.Helper()
	again := new(taskpacks.Again)
	if err := json.Unmarshal([]byte(frame), again); err != nil {
		t.Fatal(err)
	}
	return taskpacks.Permanent(&taskpacks.Error{Reason: fsm.ReasonError, Message: "key of another task", Again: again})
}

func TestAgain(t *testing.T) {
	large := `{"x":"` + strings.Repeat("x", testMaxInline) + `"}`
	for name, c := range map[string]struct {
		frame   string
		want    *fsm.Again
		refusal string
	}{
		"unchanged": {frame: `{"args":null}`, want: &fsm.Again{}},
		"everything": {
			frame: `{"delay":1.5,"args":{"x":"of another task"},"after":["a"],"priority":0,"where":{},"timeout":0.0001}`,
			want: &fsm.Again{
				DelayMs: 1500, Args: []byte(`{"x":"of another task"}`), After: []string{"a"}, SetPriority: true,
				SetWhere: true, TimeoutMs: 1,
			},
		},
		"in the past":  {frame: `{"delay":-3}`, want: &fsm.Again{}},
		"large":        {frame: `{"args":` + large + `}`, want: &fsm.Again{ArgsBlob: &fsm.Blob{Size: int64(len(large))}}},
		"far away":     {frame: `{"delay":1e300}`, refusal: "100 years"},
		"bad priority": {frame: `{"priority":10}`, refusal: "priority 10"},
		"bad label":    {frame: `{"where":{"a":"b,c=d"}}`, refusal: "label"},
		"bad args":     {frame: `{"args":{"x":1}}`, refusal: "param x"},
	} {
		t.Run(name, func(t *testing.T) {
			testExecutor(t, 1, func(t *testing.T, h *harness) {
				h.use(func(context.Context) error { return againError(t, c.frame) })
				task := newTask(1, "f", 1)
				task.OnAbort = &fsm.OnAbort{}
				h.assign(task)
				h.wantReports(1, 0)
				f := h.finished[0]
				if blob := f.Again.GetArgsBlob(); blob != nil && h.blobs[string(blob.Digest)] == large {
					blob.Digest = nil
				}
				refused := c.want == nil
				if !proto.Equal(f.Again, c.want) || f.Permanent != refused || f.Aborted != refused ||
					!strings.Contains(f.Error.Message, c.refusal) || !refused && f.Error.Message != "key ***" {
					t.Errorf("got %v, want again %v and the refusal %q", f, c.want, c.refusal)
				}
			})
		})
	}
}

func TestAgainAfterStop(t *testing.T) {
	timeout := func(*harness) { time.Sleep(2 * time.Hour) }
	drain := func(h *harness) { h.StopRunning(fsm.ReasonDrain) }
	for name, c := range map[string]struct {
		stop   func(*harness)
		heldUp error
		want   string
	}{
		"timeout":          {timeout, nil, fsm.ReasonTimeout},
		"timeout, held up": {timeout, taskpacks.ErrHeldUp, fsm.ReasonAgain},
		"drain":            {drain, nil, fsm.ReasonAgain},
		"drain, held up":   {drain, taskpacks.ErrHeldUp, fsm.ReasonDrain},
	} {
		t.Run(name, func(t *testing.T) {
			testExecutor(t, 1, func(t *testing.T, h *harness) {
				h.use(func(ctx context.Context) error {
					<-ctx.Done()
					return errors.Join(c.heldUp, againError(t, `{}`))
				})
				h.assign(newTask(1, "f", 1))
				c.stop(h)
				if got := h.firstReason(); got != c.want {
					t.Errorf("the attempt ended with %q, want %q", got, c.want)
				}
			})
		})
	}
}

func TestProgressData(t *testing.T) {
	testExecutor(t, 1, func(t *testing.T, h *harness) {
		h.use(func(ctx context.Context) error {
			for _, bad := range []string{`{`, strings.Repeat("1", taskpacks.MaxProgressData+1)} {
				if taskpacks.ProgressData(ctx, 0, "", json.RawMessage(bad)) == nil {
					t.Errorf("the data %.10q was accepted", bad)
				}
			}
			err := taskpacks.ProgressData(ctx, 0.5, "key of another task", json.RawMessage(`{"key":"of another task"}`))
			<-h.unblocked
			return err
		})
		task := newTask(1, "f", 1)
		h.assign(task)
		want := &fsm.Progress{Fraction: 0.5, Text: "key ***", Data: []byte(`{"key":"of another task"}`)}
		if got := h.ProgressOf(fsm.Key(task.Key), 1); !proto.Equal(got, want) {
			t.Errorf("got the progress %v, want %v", got, want)
		}
		if got := h.ProgressOf(fsm.Key(task.Key), 2); got != nil {
			t.Errorf("another attempt has the progress %v", got)
		}
	})
}

func TestUnconfirmedAttemptWaitsForBegin(t *testing.T) {
	testExecutor(t, 1, func(t *testing.T, h *harness) {
		answers := make(chan error)
		h.cfg.Begin = func(context.Context, *fsm.Begin) error { return <-answers }
		refused, confirmed := newTask(1, "echo", 1), newTask(2, "echo", 1)
		refused.Unconfirmed, confirmed.Unconfirmed = true, true
		h.assign(refused, confirmed)
		answers <- fsm.ErrStale
		h.wantStarted("")
		answers <- nil
		h.wantStarted("c")
		h.wantRequeued(map[byte]string{1: fsm.ReasonNotStarted})
	})
}

func TestLatestReleaseNeedsMorePermissions(t *testing.T) {
	testExecutor(t, 1, func(t *testing.T, h *harness) {
		h.use(func(context.Context) error { return nil }).RunsCode = true
		unchecked, checked := newTask(1, "f", 1), newTask(2, "f", 1)
		unchecked.Latest, checked.Latest, checked.RunsCode = true, true, true
		h.assign(unchecked)
		h.assign(checked)
		h.wantReports(2, 0)
		if !strings.Contains(h.finished[0].Error.GetMessage(), "permission") || h.finished[1].Error != nil {
			t.Errorf("got %v, want that only the first task is refused", h.finished)
		}
	})
}

// TestReady: the time in which a worker starts counts for the deadline, but not for the timeout.
func TestReady(t *testing.T) {
	const start, timeout = time.Minute, time.Second
	for name, c := range map[string]struct {
		deadline time.Duration
		begin    error
		want     string
		wantEnd  time.Duration
	}{
		"timeout":              {time.Hour, nil, fsm.ReasonTimeout, start + timeout},
		"deadline in the call": {start + timeout/2, nil, fsm.ReasonDeadline, start + timeout/2},
		"deadline before it":   {start / 2, nil, fsm.ReasonDeadline, start / 2},
		"refused":              {time.Hour, fsm.ErrStale, fsm.ReasonNotStarted, start},
	} {
		t.Run(name, func(t *testing.T) {
			testExecutor(t, 1, func(t *testing.T, h *harness) {
				began, ended := time.Now(), make(chan time.Duration, 1)
				h.cfg.Begin = func(context.Context, *fsm.Begin) error {
					if time.Since(began) == 0 {
						t.Error("the attempt was confirmed before its worker had started")
					}
					return c.begin
				}
				h.use(func(ctx context.Context) error {
					defer func() { ended <- time.Since(began) }()
					select {
					case <-time.After(start):
					case <-ctx.Done():
					}
					h.failOverdue()
					if err := taskpacks.Ready(ctx); err != nil {
						return err
					}
					<-ctx.Done()
					return ctx.Err()
				}).CallsReady = true
				task := newTask(1, "f", 1)
				task.TimeoutMs, task.Unconfirmed = timeout.Milliseconds(), true
				task.Deadline = &fsm.Moment{TimerMs: began.Add(c.deadline).UnixMilli()}
				h.assign(task)
				if end, got := <-ended, h.firstReason(); got != c.want || end != c.wantEnd {
					t.Errorf("the attempt ended with %q after %v, want %q after %v", got, end, c.want, c.wantEnd)
				}
			})
		})
	}
}

// firstReason returns why the only attempt has ended.
func (h *harness) firstReason() string {
	synctest.Wait()
	switch {
	case len(h.requeued) > 0:
		return h.requeued[0].Reason
	case h.finished[0].Again != nil:
		return fsm.ReasonAgain
	}
	return h.finished[0].Reason
}
