package python

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"log/slog"
	"strings"
	"sync"
	"testing"
	"time"

	"pytasks/taskpacks"
	"pytasks/taskpacks/process"
	"pytasks/taskpacks/sandbox"
)

// sharing runs calls of the pack in testdata/shared.
type sharing struct {
	t        *testing.T
	pack     *Pack
	registry *taskpacks.Registry
	calls    int
}

// openSharing opens the pack. A call counts as stuck if it has not stopped after twice the grace.
func openSharing(t *testing.T, grace time.Duration) *sharing {
	t.Helper()
	t.Parallel()
	o := options(t, "testdata/shared")
	box, err := sandbox.Open(sandbox.Config{})
	if err != nil {
		t.Fatal(err)
	}
	o.Host, err = process.New(process.Config{
		Dir: t.TempDir(), Soft: grace, Term: grace, Sandbox: box, Logger: slog.New(slog.DiscardHandler),
	})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { o.Host.Close() })
	s := &sharing{t: t}
	if s.pack, err = Open(t.Context(), o); err != nil {
		t.Fatal(err)
	}
	if s.registry, err = taskpacks.NewRegistry(s.pack.Pack); err != nil {
		t.Fatal(err)
	}
	return s
}

// sharedCall is a call that runs in the background. It is its own context, so that a test can make it time out.
type sharedCall struct {
	context.Context
	call
	id          string
	timeOut     context.CancelFunc
	stack       taskpacks.Stack
	begun, done chan struct{}
}

func (c *sharedCall) Err() error {
	if c.Context.Err() != nil {
		return context.DeadlineExceeded
	}
	return nil
}

// Value hides the inner context, whose error derived contexts would take otherwise.
func (c *sharedCall) Value(any) any { return nil }

// wait returns the call when it has ended.
func (c *sharedCall) wait() *call {
	<-c.done
	return &c.call
}

func (c *sharedCall) logged() string {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.log.String()
}

// awaitStack returns the call's stack trace as soon as it contains a text.
func (c *sharedCall) awaitStack(t *testing.T, want string) (text string) {
	t.Helper()
	for !strings.Contains(text, want) {
		if c.Err() != nil {
			t.Fatalf("the stack never had %q; the last one is:\n%s", want, text)
		}
		text, _ = c.stack.Read(t.Context())
	}
	return text
}

// start returns when a call has reported progress, or has ended.
func (s *sharing) start(name, args string, changes ...func(*taskpacks.Call)) *sharedCall {
	s.calls++
	c := &sharedCall{id: fmt.Sprintf("id%03d", s.calls), begun: make(chan struct{}), done: make(chan struct{})}
	c.Context, c.timeOut = context.WithTimeout(s.t.Context(), time.Minute)
	begin := sync.OnceFunc(func() { close(c.begun) })
	described := taskpacks.Call{
		ID: c.id, Attempt: 1, Owner: "ann", Concurrency: 50, Reservation: 1, Repeatable: true, Log: &c.call, Stack: &c.stack,
		Env: []string{"SECRET=hush", "PYTASKS_TOKEN=token-" + c.id}, Progress: func(float64, string) { begin() },
	}
	for _, change := range changes {
		change(&described)
	}
	fn, _ := s.registry.Func("shared.main." + name)
	go func() {
		defer close(c.done)
		defer begin()
		result, err := fn.Call(taskpacks.WithCall(c, described), json.RawMessage(args))
		c.result, c.err = string(result), err
	}()
	<-c.begun
	return c
}

func (s *sharing) run(name, args string, changes ...func(*taskpacks.Call)) *call {
	return s.start(name, args, changes...).wait()
}

// release lets neighbours finish, and checks that they do so in one process.
func (s *sharing) release(neighbours ...*sharedCall) {
	s.t.Helper()
	pid := s.run("release", `{}`).result
	for _, c := range neighbours {
		if got := c.wait(); got.err != nil || got.result != pid {
			s.t.Errorf("call %s returned %s, %v; want the process %s", c.id, got.result, got.err, pid)
		}
	}
}

func way(name string) string { return `{"way":"` + name + `"}` }

func isHeldUp(err error) bool {
	failed, ok := errors.AsType[*taskpacks.Error](err)
	return ok && failed.Again != nil && errors.Is(err, taskpacks.ErrHeldUp)
}

func TestSharedCallsKeepTheirLogsAndTokens(t *testing.T) {
	s := openSharing(t, time.Minute)
	var calls []*sharedCall
	for range 3 {
		calls = append(calls, s.start("talk", `{}`), s.start("talk_async", `{}`))
	}
	for i, want := range []string{"released.wait()", "await asyncio.sleep(0.005)"} {
		if text := calls[i].awaitStack(t, want); strings.Count(text, ", in talk") != 1 {
			t.Errorf("the stack must show this call and no other:\n%s", text)
		}
	}
	s.release(calls...)
	for _, c := range calls {
		want := strings.ReplaceAll("print ID token-ID ID\nINFO:root:logging ID\nbuffer ID\nthread ID token-ID ID\n"+
			"pool ID token-ID ID\nchild token-ID\nsystem token-ID hush\n", "ID", c.id)
		if got, _, _ := strings.Cut(c.logged(), "pytasks: this call has blocked"); got != want {
			t.Errorf("the log is %q, want %q", got, want)
		}
	}
	if c := s.start("fork", `{}`); c.wait().result != `"parent"` || !strings.Contains(c.logged(), "fork token-"+c.id) {
		t.Errorf("after a fork: result %s, %v, log %q", c.result, c.err, c.logged())
	}
	first, second := s.run("count_in_thread", `{}`), s.run("count_in_thread", `{}`)
	if first.result != "1" || second.result != "2" {
		t.Errorf("a thread has counted %s, %s; want 1, 2", first.result, second.result)
	}
}

func TestSharedNativeOutputReachesNoOtherUser(t *testing.T) {
	s := openSharing(t, time.Minute)
	if got := s.run("native", `{}`).log.String(); got != "native output\n" {
		t.Errorf("the only call has the log %q", got)
	}
	ann := s.start("hold", `{}`)
	bob := s.start("native", `{}`, func(c *taskpacks.Call) { c.Owner = "bob" })
	bob.wait()
	s.release(ann)
	if got := ann.logged() + bob.logged(); strings.Contains(got, "native output") || !strings.Contains(got, "left out") {
		t.Errorf("the logs have %q, want only a note", got)
	}
}

func TestSharedCallsStopAlone(t *testing.T) {
	s := openSharing(t, time.Minute)
	neighbours := []*sharedCall{s.start("hold", `{}`), s.start("hold_async", `{}`)}
	for _, tt := range []struct{ name, way, stack string }{
		{"wait", "sleep", "sleep(600)"}, {"wait", "spin", "in spin"}, {"wait", "chatter", "in chatter"},
		{"wait", "queue", "in get"}, {"wait", "socket", "in readinto"}, {"wait", "child", "in run"},
		{"wait", "pool", "in result"}, {"wait", "own_loop", "in select"},
		{"wait_async", "await", "asyncio.sleep(600)"}, {"wait_async", "thread", "run_in_executor"},
		{"wait_async", "sleep", "sleep(600)"}, {"wait_async", "spin", "in spin"}, {"wait_async", "chatter", "in chatter"},
	} {
		c := s.start(tt.name, way(tt.way))
		c.awaitStack(t, tt.stack)
		c.timeOut()
		if err := c.wait().err; !errors.Is(err, context.DeadlineExceeded) || !strings.Contains(c.logged(), "cleaned up") {
			t.Errorf("%s %s: error %v, log %.200q; want it to clean up", tt.name, tt.way, err, c.logged())
		}
		if neighbours[0].Err() != nil {
			t.Fatalf("%s %s has not stopped before its neighbours", tt.name, tt.way)
		}
	}
	s.release(neighbours...)
}

// Before Python 3.12, a thread that has not begun would get the stop of its creator. The creator's child would be
// killed all the same, and the call would return as if the child had finished.
func TestSharedCallGoesOnWhenItsThreadHasBegun(t *testing.T) {
	s := openSharing(t, time.Minute)
	if c := s.run("count_begun_threads", `{}`); c.result != "2" {
		t.Errorf("%s threads have begun, error %v; want 2", c.result, c.err)
	}
	s.release()
}

func TestSharedCallThatDoesNotStop(t *testing.T) {
	for _, w := range []string{"lock", "daemon"} {
		t.Run(w, func(t *testing.T) {
			s := openSharing(t, 20*time.Millisecond)
			once := func(c *taskpacks.Call) { c.Repeatable = false }
			neighbour, stuck := s.start("hold", `{}`, once), s.start("wait", way(w))
			stuck.awaitStack(t, `"`+w+`": lambda`)
			stuck.timeOut()
			for !strings.Contains(stuck.logged(), "does not stop") {
				select {
				case <-stuck.done:
					t.Fatalf("the call has returned %v, but its code still runs", stuck.err)
				case <-time.After(5 * time.Millisecond):
				}
			}
			if c := s.run("release", `{}`); c.err != nil { // in a new process, so the neighbour is not released
				t.Fatal(c.err)
			}
			select {
			case <-stuck.done:
				t.Fatalf("the call has returned %v while its code runs", stuck.err)
			case <-neighbour.done:
				t.Fatalf("the neighbour has returned %s, %v", neighbour.result, neighbour.err)
			default:
			}
			neighbour.timeOut()
			if err := stuck.wait().err; !errors.Is(err, context.DeadlineExceeded) {
				t.Errorf("error %v, want a timeout", err)
			}
		})
	}
}

func TestSharedBlockedLoopCostsNoAttempt(t *testing.T) {
	s := openSharing(t, 500*time.Millisecond)
	s.run("count_async", `{}`) // starts the worker
	began := time.Now()
	again := s.start("hold_async", `{}`)
	once := s.start("hold_async", `{}`, func(c *taskpacks.Call) { c.Repeatable = false })
	blocker := s.start("wait_async", way("sleep"))
	again.awaitStack(t, "Another call blocks the event loop")
	time.Sleep(time.Since(began) / 2) // so that the loop is blocked for more than a tenth of the neighbours' time
	for _, c := range []*sharedCall{again, once} {
		c.timeOut()
	}
	for !strings.Contains(again.logged(), "does not stop") || !strings.Contains(once.logged(), "does not stop") {
		time.Sleep(5 * time.Millisecond) // then the worker has got both stops
	}
	blocker.timeOut()
	if err := again.wait().err; !isHeldUp(err) {
		t.Errorf("a neighbour has the error %v, want it to run again", err)
	}
	for _, c := range []*sharedCall{once, blocker} {
		if err := c.wait().err; isHeldUp(err) || !errors.Is(err, context.DeadlineExceeded) {
			t.Errorf("call %s has the error %v, want a timeout", c.id, err)
		}
	}
}

func TestSharedFrozenProcessCostsNoAttempt(t *testing.T) {
	s := openSharing(t, 100*time.Millisecond)
	neighbour, hog := s.start("hold", `{}`), s.start("wait", way("native"))
	hog.awaitStack(t, "does not answer")
	hog.timeOut()
	if err := hog.wait().err; isHeldUp(err) || !errors.Is(err, context.DeadlineExceeded) {
		t.Errorf("the busy call has the error %v, want a timeout", err)
	}
	if err := neighbour.wait().err; !isHeldUp(err) {
		t.Errorf("its neighbour has the error %v, want it to run again", err)
	}
}

func TestSharedProcessEnds(t *testing.T) {
	s := openSharing(t, time.Minute)
	neighbour := s.start("hold", `{}`)
	for _, c := range []*call{s.run("crash", `{}`), neighbour.wait()} {
		if got := c.failure(t); got.Reason != taskpacks.ReasonCrash || !strings.Contains(got.Message, "2 calls shared") {
			t.Errorf("error %+v, want a crash", got)
		}
	}

	old := s.start("hold", `{}`) // a release in its process would end it
	for name, change := range map[string]func(*taskpacks.Call){
		"reservation": func(c *taskpacks.Call) { c.Reservation = 2 },
		"secret":      func(c *taskpacks.Call) { c.Env[0] = "SECRET=new" },
	} {
		if c := s.run("release", `{}`, change); c.err != nil {
			t.Errorf("a call with another %s: error %v", name, c.err)
		}
	}
	s.pack.Close()
	if err := s.run("release", `{}`).err; !errors.Is(err, taskpacks.ErrClosed) {
		t.Errorf("after Close: error %v", err)
	}
	old.timeOut()
	if got := old.wait().failure(t); got.Type != "TaskStopped" {
		t.Errorf("a call that runs during Close has the error %+v, want it to last until it is stopped", got)
	}
}

func TestSharedValues(t *testing.T) {
	s := openSharing(t, time.Minute)
	neighbour, files := s.start("hold", `{}`), memoryFiles{}
	c := s.run("shout", `{"text":`+files.add("a.txt", "hi")+`}`, func(c *taskpacks.Call) { c.Files = files })
	if c.err != nil {
		t.Fatal(c.err)
	}
	if got, want := files.texts(t, c.result), `["loud.txt: HI","code.txt: `; !strings.HasPrefix(got, want) {
		t.Errorf("got %.100s, want %s...", got, want)
	}
	if c := s.run("large", `{"size":300000}`); len(c.result) != 300002 {
		t.Errorf("a long result has %d bytes, error %v", len(c.result), c.err)
	}
	for name, want := range map[string]string{"leftovers": "[]", "count_async": "[0,1,2]"} {
		if c := s.run(name, `{}`); c.result != want {
			t.Errorf("%s returned %s, %v; want %s", name, c.result, c.err, want)
		}
	}
	for _, tt := range []struct{ name, args, want string }{
		{"write_here", `{}`, "Use the module tempfile"},
		{"large", `{"size":3000000}`, "the limit is 1048576"},
		{"count", `{"size":100000}`, "the limit is 1048576"},
	} {
		if got := s.run(tt.name, tt.args).failure(t).Message; !strings.Contains(got, tt.want) {
			t.Errorf("%s: error %q, want %q", tt.name, got, tt.want)
		}
	}
	s.release(neighbour)
}
