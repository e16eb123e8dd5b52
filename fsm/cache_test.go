package fsm

import (
	"bytes"
	"strings"
	"testing"
	"time"
)

// cached lets tasks with the same letter share their result.
func cached(letter string, opts ...func(*Cache)) func(*NewTask) {
	c := &Cache{Key: bytes.Repeat([]byte(letter), 32)}
	for _, opt := range opts {
		opt(c)
	}
	return func(n *NewTask) { n.Cache = c }
}

func maxAge(age time.Duration) func(*Cache) {
	return func(c *Cache) { c.MaxAgeMs = age.Milliseconds() }
}

func renew(c *Cache) { c.Renew = true }

// cacheMachine returns a state at Level2 with a node.
func cacheMachine(t *testing.T) *machine {
	m := newMachine(t)
	m.ok(levelRaise(Level2), up("n1", "one", 1))
	return m
}

// hasResult checks the result of a task, and which task computed it.
func (m *machine) hasResult(i int, result string, from int) {
	m.t.Helper()
	got := m.get(k(i).String())
	if got.Status != success || string(got.Result) != result || !bytes.Equal(got.Cache.GetSource(), k(from).Bytes()) {
		m.t.Errorf("task %d is %v with the result %s of %x; want %s of task %d", i, got.Status, got.Result, got.Cache.GetSource(), result, from)
	}
}

// TestCache checks that a task gets the result of an equal one, but never that of another user's task,
// and that Renew computes the result again.
func TestCache(t *testing.T) {
	m := cacheMachine(t)
	m.ok(submit(task(1, cached("a"))))
	m.run(k(1), true)
	if out := m.gives(Code_OK, submit(task(2, cached("a")))); out.Status != success {
		t.Errorf("an equal task is %v, want SUCCESS", out.Status)
	}
	m.hasResult(2, "1", 1)
	m.ok(submit(task(3, cached("b"))), by("ann", submit(task(4, cached("a")))), submit(task(5)))
	m.is(pending, 0, k(3), k(4), k(5)) // other arguments, another user, and no cache

	m.ok(submit(task(6, cached("a", renew))))
	m.is(pending, 0, k(6))
	m.ok(assign(k(6), 1, place(1, 1)), finish(k(6), 1, "2"), submit(task(7, cached("a"))))
	m.hasResult(7, "2", 6)
}

// TestCacheWithFilesOfNodes checks that a task gets such a result only if a node has read or compared the files after
// the task became ready.
func TestCacheWithFilesOfNodes(t *testing.T) {
	m := newMachine(t)
	m.ok(levelRaise(Level6), up("n1", "one", 1))
	compute := func(i int, result string) *Command {
		c := finish(k(i), 1, result)
		c.GetFinish().Usage = &Measured{Outside: "name\n" + result}
		return c
	}
	unchanged := func(i int) *Command {
		return &Command{Kind: &Command_Requeue{Requeue: &Requeue{
			Key: k(i).Bytes(), Attempt: 1, Reason: ReasonNotStarted, Unchanged: true,
		}}}
	}
	hasOffer := func(i int, want string) {
		t.Helper()
		if got := m.get(k(i).String()); got.Status != pending || got.Cache.Outside != want {
			t.Errorf("task %d is %v with the offer %q, want PENDING and %q", i, got.Status, got.Cache.Outside, want)
		}
	}
	equal := func(i int, opts ...func(*Cache)) *Command { return submit(task(i, cached("a", opts...))) }

	m.ok(equal(1), equal(2), assign(k(1), 1, place(1, 1)), equal(3), equal(4), compute(1, "1"), tick(10))
	m.hasResult(2, "1", 1)
	hasOffer(3, "name\n1")
	m.ok(assign(k(3), 1, place(1, 1)), unchanged(3), tick(10))
	m.hasResult(3, "1", 1)
	m.hasResult(4, "1", 1)

	// A file has changed.
	m.ok(equal(5))
	hasOffer(5, "name\n1")
	m.ok(assign(k(5), 1, place(1, 1)), compute(5, "2"))

	// The result is replaced while a node compares its files.
	m.ok(equal(6, renew), assign(k(6), 1, place(1, 1)), equal(7))
	hasOffer(7, "name\n2")
	m.ok(assign(k(7), 1, place(1, 1)), compute(6, "3"), unchanged(7))
	hasOffer(7, "name\n3")
}

// TestCacheFromBeforeWatching checks that a node decides once whether a result from before Level6 is used.
func TestCacheFromBeforeWatching(t *testing.T) {
	m := newMachine(t)
	equal := func(i int) *Command { return submit(task(i, cached("a"))) }
	m.ok(levelRaise(Level5), up("n1", "one", 1), equal(1), assign(k(1), 1, place(1, 1)), finish(k(1), 1, "1"), equal(2))
	m.hasResult(2, "1", 1)
	m.ok(levelRaise(Level6), equal(3))
	if got := m.get(k(3).String()); got.Status != pending || got.Cache.Outside != BeforeWatching {
		t.Fatalf("task 3 is %v with the offer %q, want PENDING and BeforeWatching", got.Status, got.Cache.Outside)
	}
	take := &Requeue{Key: k(3).Bytes(), Attempt: 1, Reason: ReasonNotStarted, Unchanged: true}
	m.ok(assign(k(3), 1, place(1, 1)), &Command{Kind: &Command_Requeue{Requeue: take}}, equal(4))
	m.hasResult(3, "1", 1)
	m.hasResult(4, "1", 1)
}

// TestCacheLargeResult checks that one log entry copies a large result to only a few equal tasks, and
// the next Tick to the others. Otherwise one small request could make the nodes write gigabytes.
func TestCacheLargeResult(t *testing.T) {
	m := cacheMachine(t)
	m.ok(submit(task(0, cached("a"))), assign(k(0), 1, place(1, 1)), finish(k(0), 1, strings.Repeat("1", maxCopied/2)))
	m.ok(submit(task(1, cached("a")), task(2, cached("a")), task(3, cached("a"))))
	m.is(success, 0, k(1), k(2))
	m.is(scheduled, 0, k(3))
	m.ok(tick(10))
	m.is(success, 0, k(3))
}

// TestCacheTogether checks that only one of several equal tasks runs. If it is cancelled, the next one
// runs.
func TestCacheTogether(t *testing.T) {
	m := cacheMachine(t)
	m.ok(submit(task(1, cached("a")), task(2, cached("a")), task(3, cached("a")), task(4, cached("a"))))
	m.is(pending, 0, k(1))
	m.is(scheduled, 0, k(2), k(3), k(4))
	m.gives(Code_INVALID, assign(k(2), 1, place(1, 1)))
	m.ok(assign(k(1), 1, place(1, 1)), cancel(k(1).String()), cancel(k(3).String()), tick(10))
	m.is(pending, 0, k(2))
	m.is(scheduled, 0, k(4))
	m.run(k(2), true)
	if ms, ok := m.NextDue(); !ok || ms > m.now {
		t.Errorf("the next Tick is due at %d, %v; want it now", ms, ok)
	}
	m.ok(tick(10))
	m.hasResult(4, "1", 2)
}

// TestCacheNeeds checks that a task does not wait for an equal one that needs other resources: that one
// may never find a node. If there is a result, both can use it.
func TestCacheNeeds(t *testing.T) {
	m := cacheMachine(t)
	gpu := func(n *NewTask) { n.Resources = &Resources{Gpus: 1} }
	m.ok(submit(task(1, cached("a"), gpu), task(2, cached("a"))))
	m.is(pending, 0, k(1), k(2))
	m.run(k(2), true)
	m.ok(submit(task(3, cached("a"), gpu)))
	m.hasResult(3, "1", 2)
}

// TestCacheFailure checks that when a task fails, the equal tasks that waited for it fail too, but later
// ones run.
func TestCacheFailure(t *testing.T) {
	m := cacheMachine(t)
	m.ok(submit(task(1, cached("a")), task(2, cached("a"))))
	m.run(k(1), false)
	m.ok(tick(10), submit(task(3, cached("a"))))
	m.is(failure, 0, k(2))
	m.is(pending, 0, k(3))
	if e := m.get(k(2).String()).Error; e.GetType() != "ValueError" {
		t.Errorf("the task that waited has the error %v", e)
	}
}

// TestCacheKept checks how long purges keep a result for equal tasks.
func TestCacheKept(t *testing.T) {
	m := cacheMachine(t)
	purgeOld := func() {
		m.clock += time.Hour.Milliseconds()
		m.ok(purge(&Purge{Limit: 100, FinishedBeforeMs: m.clock - 90*time.Minute.Milliseconds(), MaxCount: 1e6, MaxBytes: 1e9}))
	}
	m.ok(submit(task(1, cached("a")), task(2, cached("b", maxAge(5*time.Hour))), task(3, cached("c"))))
	m.run(k(1), true)
	m.run(k(2), true)
	m.run(k(3), true)
	for i := range 4 {
		purgeOld()
		m.ok(submit(task(10+i, cached("a")), task(20+i, cached("b", maxAge(5*time.Hour)))))
		m.hasResult(10+i, "1", 1) // each use keeps it for longer
	}
	m.hasResult(23, "1", 2)
	m.ok(submit(task(30, cached("c")), task(31, cached("b", maxAge(2*time.Hour)))))
	m.is(pending, 0, k(30)) // nobody used the result, so it was purged
	purgeOld()
	m.ok(submit(task(32, cached("b", maxAge(5*time.Hour)))))
	m.is(scheduled, 0, k(32)) // the result is too old, so it waits for task 31
}

// TestCacheTags checks that a task from before Level3 runs itself if the equal one has tags: its readers would
// take them for data.
func TestCacheTags(t *testing.T) {
	m := cacheMachine(t)
	tagged := func(n *NewTask) { n.Tagged = true }
	m.ok(submit(task(1, cached("a"), func(n *NewTask) { n.DelayMs = 1000 })), levelRaise(Level3))
	m.ok(submit(task(2, cached("a"), tagged), task(3, cached("b"), tagged), task(4, cached("b"))))
	m.run(k(2), true)
	m.run(k(3), true)
	m.now += 1000
	m.ok(tick(10))
	m.is(pending, 0, k(1), k(4))
}

// TestCacheWithoutTags checks that a result from before Level3 is computed again: it may lack NaN and infinity.
func TestCacheWithoutTags(t *testing.T) {
	m := cacheMachine(t)
	tagged := func(n *NewTask) { n.Tagged = true }
	m.ok(submit(task(1, cached("a"))))
	m.run(k(1), true)
	m.ok(levelRaise(Level3), submit(task(2, cached("a"), tagged)))
	m.is(pending, 0, k(2))
	m.ok(assign(k(2), 1, place(1, 1)), finish(k(2), 1, "2"), submit(task(3, cached("a"), tagged)))
	m.hasResult(3, "2", 2)
}
