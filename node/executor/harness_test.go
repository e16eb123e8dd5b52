package executor

import (
	"context"
	"crypto/sha256"
	"encoding/json"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"pytasks/fsm"
	"pytasks/fsm/results"
	"pytasks/taskpacks"
)

const (
	testMaxResult = 1 << 20
	testMaxInline = 64 << 10
	// slowStop is how long the code "stops slowly" runs after it was told to stop.
	slowStop = 4 * time.Second
)

// testBoot is the registration of the node under test.
var testBoot = &fsm.NodeBoot{Node: 7, Boot: 3}

// harness is an executor whose surroundings are fakes: the state, the code, the blobs and the
// queue.
type harness struct {
	*Executor
	t       *testing.T
	applied atomic.Uint64

	running    atomic.Int32 // code that runs now
	maxRunning atomic.Int32
	started    atomic.Int32  // code that was started so far
	unblocked  chan struct{} // closed by unblock

	reportErr func(ctx context.Context) error // answers reports; nil means that all succeed
	// results implements Results.
	results func(index uint64, args string, limit int) (*results.Filled, error)

	mu       sync.Mutex
	finished []*fsm.Finish     // reported
	requeued []*fsm.Requeue    // reported
	causes   map[string]error  // why code was cancelled, by task id
	calls    []taskpacks.Call  // of the code "echo" and "blocks"
	blobs    map[string]string // by digest
	saveErr  error
}

// testExecutor runs a test in a synctest bubble, on a registered executor that has just heard from
// the leader. The loop of Run is not started: tests call its steps.
func testExecutor(t *testing.T, cpus int64, test func(t *testing.T, h *harness)) {
	t.Helper()
	testExecutorWith(t, fsm.Amounts{CPU: 1000 * cpus}, test)
}

func testExecutorWith(t *testing.T, capacity fsm.Amounts, test func(t *testing.T, h *harness)) {
	t.Helper()
	synctest.Test(t, func(t *testing.T) {
		h := &harness{t: t, unblocked: make(chan struct{}), causes: map[string]error{}, blobs: map[string]string{}}
		h.Executor = New(Config{
			Node: "n", URL: "http://node", Capacity: capacity, GPUs: []string{"0", "1", "2"}[:capacity.GPUs], Timeout: time.Hour, MaxResult: testMaxResult, MaxInline: testMaxInline,
			Funcs: h.funcs(), Secrets: h, Blobs: h, Files: &slowFiles{}, Results: h, MaxArgs: 64 << 20, Reporter: h, Applied: h.applied.Load,
			Now: func() int64 { return time.Now().UnixMilli() }, Logger: slog.New(slog.DiscardHandler),
		})
		h.begin()
		h.Register(testBoot)
		h.LeaderAnswered(0)
		test(t, h)
		h.unblock()
		h.Close(time.Hour)
	})
}

// registry finds code without regard to releases.
type registry struct{ *taskpacks.Registry }

func (r registry) Func(taskType, _ string) (*taskpacks.Func, error) {
	if f, ok := r.Registry.Func(taskType); ok {
		return f, nil
	}
	return nil, taskpacks.Permanent(errors.New("no func " + taskType))
}

// funcs returns the code that tests can run.
func (h *harness) funcs() registry {
	pack := taskpacks.Pack{Name: "p"}
	add := func(name string, f taskpacks.Run) {
		counted := func(ctx context.Context, args json.RawMessage) (json.RawMessage, error) {
			h.started.Add(1)
			n := h.running.Add(1)
			defer h.running.Add(-1)
			h.maxRunning.Store(max(h.maxRunning.Load(), n))
			return f(ctx, args)
		}
		spec := taskpacks.Spec{Name: "p." + name}
		if strings.HasPrefix(name, "secret") {
			spec.Secrets = []string{"KEY"}
		}
		if name == "takes x" {
			spec.Params = []taskpacks.Param{{Name: "x", Type: taskpacks.Type{Kind: taskpacks.KindInt}, Required: true}}
		}
		pack.Funcs = append(pack.Funcs, taskpacks.NewFunc(spec, counted))
	}
	add("echo", func(ctx context.Context, args json.RawMessage) (json.RawMessage, error) {
		call, _ := taskpacks.CallFrom(ctx)
		h.locked(func() { h.calls = append(h.calls, call) })
		return args, nil
	})
	add("takes x", func(_ context.Context, args json.RawMessage) (json.RawMessage, error) { return args, nil })
	add("blocks", func(ctx context.Context, _ json.RawMessage) (json.RawMessage, error) {
		call, _ := taskpacks.CallFrom(ctx)
		h.locked(func() { h.calls = append(h.calls, call) })
		select {
		case <-h.unblocked:
			return json.RawMessage("1"), nil
		case <-ctx.Done():
			h.locked(func() { h.causes[call.ID] = context.Cause(ctx) })
			return nil, context.Cause(ctx)
		}
	})
	// Like a process that must be killed.
	add("stops slowly", func(ctx context.Context, _ json.RawMessage) (json.RawMessage, error) {
		<-ctx.Done()
		time.Sleep(slowStop)
		return nil, context.Cause(ctx)
	})
	add("moves", func(ctx context.Context, _ json.RawMessage) (json.RawMessage, error) {
		call, _ := taskpacks.CallFrom(ctx)
		select {
		case <-call.Stopping:
		case <-h.unblocked:
		}
		return nil, taskpacks.ErrMove
	})
	add("never stops", func(context.Context, json.RawMessage) (json.RawMessage, error) {
		<-h.unblocked
		return json.RawMessage("1"), nil
	})
	add("fails", func(context.Context, json.RawMessage) (json.RawMessage, error) {
		return nil, errors.New(strings.Repeat("no ", 4000))
	})
	add("fails permanently", func(context.Context, json.RawMessage) (json.RawMessage, error) {
		return nil, taskpacks.Permanent(errors.New("never"))
	})
	add("asks for a retry", func(context.Context, json.RawMessage) (json.RawMessage, error) {
		return nil, taskpacks.Retry(errors.New("busy"), time.Minute)
	})
	add("needs too much memory", func(context.Context, json.RawMessage) (json.RawMessage, error) {
		return nil, &taskpacks.Error{Reason: taskpacks.ReasonMemory, Message: "too much"}
	})
	add("panics", func(context.Context, json.RawMessage) (json.RawMessage, error) { panic("oops") })
	add("secret", func(ctx context.Context, _ json.RawMessage) (json.RawMessage, error) {
		call, _ := taskpacks.CallFrom(ctx)
		text := call.Env[0] + " of another task"
		fmt.Fprint(call.Log, text[:8])
		fmt.Fprint(call.Log, text[8:])
		call.Progress(0.5, text)
		defer call.Stack.Show(func(context.Context) (string, error) { return text, nil })()
		<-h.unblocked
		return nil, &taskpacks.Error{Type: "E", Message: text, Traceback: text}
	})
	pack.Funcs[len(pack.Funcs)-1].Stacks = true
	add("large", func(context.Context, json.RawMessage) (json.RawMessage, error) {
		return json.RawMessage(`"` + strings.Repeat("x", testMaxResult) + `"`), nil
	})
	offline := taskpacks.NewFunc(taskpacks.Spec{Name: "p.offline"}, pack.Funcs[0].Call)
	offline.Offline = true
	pack.Funcs = append(pack.Funcs, offline)
	funcs, err := taskpacks.NewRegistry(pack)
	if err != nil {
		h.t.Fatal(err)
	}
	return registry{funcs}
}

// unblock lets all code return that blocks.
func (h *harness) unblock() {
	select {
	case <-h.unblocked:
	default:
		close(h.unblocked)
	}
}

func (h *harness) locked(f func()) {
	h.mu.Lock()
	defer h.mu.Unlock()
	f()
}

// Secrets implements Secrets. The variable KEY is set once the state has applied the log up to
// index 9.
func (h *harness) Secrets(_ context.Context, index uint64, taskType string, names []string) ([]string, error) {
	if taskType != "p.secret" || !slices.Equal(names, []string{"KEY"}) {
		return nil, fmt.Errorf("%s asks for %v", taskType, names)
	}
	if index < 9 {
		return nil, taskpacks.Permanent(errors.New("KEY is not set"))
	}
	return []string{"KEY=hunter22"}, nil
}

// Known implements Secrets.
func (h *harness) Known(string) []string { return []string{"of another task"} }

// Args implements Results.
func (h *harness) Args(_ context.Context, index uint64, _ *fsm.Task, args []byte, limit int) (*results.Filled, error) {
	return h.results(index, string(args), limit)
}

// Finish implements Reporter.
func (h *harness) Finish(ctx context.Context, f *fsm.Finish) error {
	h.locked(func() { h.finished = append(h.finished, f) })
	return h.answer(ctx)
}

// Requeue implements Reporter.
func (h *harness) Requeue(ctx context.Context, r *fsm.Requeue) error {
	h.locked(func() { h.requeued = append(h.requeued, r) })
	return h.answer(ctx)
}

func (h *harness) answer(ctx context.Context) error {
	if h.reportErr == nil {
		return nil
	}
	return h.reportErr(ctx)
}

// Load implements Blobs.
func (h *harness) Load(_ context.Context, b *fsm.Blob) (content []byte, err error) {
	h.locked(func() {
		text, ok := h.blobs[string(b.Digest)]
		if content = []byte(text); !ok {
			err = fsm.ErrNoBlob
		}
	})
	return content, err
}

// Save implements Blobs.
func (h *harness) Save(content []byte) (*fsm.Blob, error) {
	d := sha256.Sum256(content)
	var err error
	h.locked(func() {
		h.blobs[string(d[:])] = string(content)
		err = h.saveErr
	})
	return &fsm.Blob{Digest: d[:], Size: int64(len(content))}, err
}

// newTask returns a task that is assigned to the node under test. Its id is a letter: "b" for 1.
func newTask(number byte, code string, attempt uint32) *fsm.Task {
	return &fsm.Task{
		Key: slices.Concat(make([]byte, 15), []byte{number}), CustomId: string('a' + rune(number)), Type: "p." + code,
		Args: []byte(`{"x":1}`), Status: fsm.Status_STARTED, Attempt: attempt, NodeBoot: testBoot,
	}
}

// assign applies the assignment of tasks to the state, then waits until the executor is idle or
// blocked.
func (h *harness) assign(tasks ...*fsm.Task) {
	for _, task := range tasks {
		h.apply(nil, task)
	}
	synctest.Wait()
}

// setStatus applies a new status of a task to the state.
func (h *harness) setStatus(task *fsm.Task, status fsm.Status) {
	h.apply(task, &fsm.Task{
		Key: task.Key, CustomId: task.CustomId, Type: task.Type, Status: status,
		Attempt: task.Attempt, NodeBoot: task.NodeBoot,
	})
}

func (h *harness) apply(old, task *fsm.Task) {
	h.applied.Add(1)
	h.Observe(fsm.Changes{Index: h.applied.Load(), Tasks: []fsm.Change{{Old: old, New: task}}})
}

// notify announces tasks that the log assigns at the given index.
func (h *harness) notify(index uint64, tasks ...*fsm.Task) {
	h.AcceptNotice(&fsm.AssignmentNotice{Index: index, Tasks: tasks})
	synctest.Wait()
}

// wantReports checks how many attempts were reported as finished and as requeued so far.
func (h *harness) wantReports(finished, requeued int) {
	h.t.Helper()
	synctest.Wait()
	h.locked(func() {
		if len(h.finished) != finished || len(h.requeued) != requeued {
			h.t.Fatalf("%d attempts were finished and %d requeued, want %d and %d",
				len(h.finished), len(h.requeued), finished, requeued)
		}
	})
}

// wantRequeued checks which first attempts were requeued so far, and for which reasons.
func (h *harness) wantRequeued(reasons map[byte]string) {
	h.t.Helper()
	h.locked(func() {
		if len(h.requeued) != len(reasons) {
			h.t.Fatalf("%d attempts were requeued, want %d: %v", len(h.requeued), len(reasons), h.requeued)
		}
		for _, r := range h.requeued {
			if want := reasons[r.Key[15]]; r.Reason != want || r.Attempt != 1 {
				h.t.Errorf("task %d: requeued attempt %d for %q, want attempt 1 for %q",
					r.Key[15], r.Attempt, r.Reason, want)
			}
		}
	})
}

// wantHeld checks how many attempts run, and how many attempts the executor remembers.
func (h *harness) wantHeld(busy, attempts int) {
	h.t.Helper()
	synctest.Wait()
	h.Executor.mu.Lock()
	defer h.Executor.mu.Unlock()
	if h.room.running != busy || len(h.attempts) != attempts {
		h.t.Fatalf("%d attempts run and %d are held, want %d and %d", h.room.running, len(h.attempts), busy, attempts)
	}
}

// cancelCause returns why the code "blocks" of a task was cancelled, or nil if it was not.
func (h *harness) cancelCause(id string) (err error) {
	synctest.Wait()
	h.locked(func() { err = h.causes[id] })
	return err
}

// callOf returns what the code of a task was told about its call.
func (h *harness) callOf(id string) (call taskpacks.Call) {
	h.t.Helper()
	h.locked(func() {
		i := slices.IndexFunc(h.calls, func(c taskpacks.Call) bool { return c.ID == id })
		if i < 0 {
			h.t.Fatalf("the code of task %s was not called", id)
		}
		call = h.calls[i]
	})
	return call
}
