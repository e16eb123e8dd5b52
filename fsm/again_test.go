package fsm

import (
	"strings"
	"testing"
)

func runAgain(key Key, attempt uint32, c *Again) *Command {
	return fail(key, attempt, func(f *Finish) { f.Again = c })
}

func begin(key Key, attempt uint32) *Command {
	return &Command{Kind: &Command_Begin{Begin: &Begin{Key: key[:], Attempt: attempt}}}
}

func letFinish(id string) *Command {
	return &Command{Kind: &Command_Cancel{Cancel: &Cancel{Id: id, LetFinish: true}}}
}

// TestAgainChangesTheTask checks each field of Again, and that the first request can still be repeated.
func TestAgainChangesTheTask(t *testing.T) {
	m := linkMachine(t)
	m.ok(submit(task(1, named("a"), large("x", 700), retryOn(), at(place(1, 1))), task(2, named("b"))))
	again := runAgain(k(1), 1, &Again{
		DelayMs: 100, ArgsBlob: blobOf("y", 90), After: []string{"b"}, SetPriority: true, SetWhere: true,
		Where: "zone=eu", TimeoutMs: 7,
	})
	m.ok(again)
	m.gives(Code_STALE, again)
	m.ok(submit(task(3, named("a"), large("x", 700))))
	var blobs string
	if err := m.EachBlob(func(digest []byte, _ int64) { blobs += string(digest[:1]) }); err != nil || blobs != "y" {
		t.Errorf("the blobs are %q, %v; want y", blobs, err)
	}
	m.clock += 100
	m.ok(tick(10))
	m.is(Status_RETRY, 1, k(1))
	m.ok(cancel("b"), tick(10))
	queue := plain("p")
	queue.Where = "zone=eu"
	if got := m.pendingIn(queue); len(got) != 1 || got[0].Priority != 0 {
		t.Errorf("the new queue has %v, want the task with priority 0", got)
	}
	if got := m.get("a"); got.TimeoutMs != 7 || got.PastAttempts[0].Reason != ReasonAgain {
		t.Errorf("got %v, want the new timeout and the reason again", got)
	}
}

// TestAgainIsNoFailure checks that running again uses up no attempts.
func TestAgainIsNoFailure(t *testing.T) {
	m := linkMachine(t)
	m.ok(submit(task(1, attempts(2))))
	const times = 150
	for i := uint32(1); i <= times; i++ {
		m.ok(assign(k(1), i, place(1, 1)), runAgain(k(1), i, &Again{}))
	}
	m.ok(assign(k(1), times+1, place(1, 1)), fail(k(1), times+1))
	m.is(Status_RETRY, times+1, k(1))
}

// TestAgainKeepsItsError checks that a task shows why it runs again until it has another outcome.
func TestAgainKeepsItsError(t *testing.T) {
	m := linkMachine(t)
	for i, end := range []*Command{finish(k(0), 2, `1`), cancel(k(1).String()), fail(k(2), 2)} {
		m.ok(submit(task(i, attempts(2), at(place(1, 1)))), runAgain(k(i), 1, &Again{}), assign(k(i), 2, place(1, 1)))
		if got := m.get(k(i).String()).Error; got.GetType() != "ValueError" {
			t.Errorf("the error is %v, want that of the first attempt", got)
		}
		if m.ok(end); m.get(k(i).String()).Error != nil {
			t.Errorf("after %v, the task is %v, want no error", end, m.get(k(i).String()))
		}
	}
}

// TestAgainFails checks that a task ends with a clear error if it cannot run again.
func TestAgainFails(t *testing.T) {
	m := linkMachine(t)
	for i, tt := range []struct {
		again *Again
		want  string
	}{
		{&Again{After: []string{k(0).String()}}, "cannot wait for itself"},
		{&Again{DelayMs: 1000}, "deadline leaves no time"},
		{&Again{DelayMs: never}, "out of range"},
		{&Again{SetPriority: true, Priority: 10}, "priority"},
		{&Again{SetWhere: true, Where: "="}, "labels"},
		{&Again{ArgsBlob: &Blob{}}, "arguments"},
	} {
		m.ok(submit(task(i, at(place(1, 1)), deadline(&Moment{AfterMs: 1000}))), runAgain(k(i), 1, tt.again))
		if got := m.get(k(i).String()); got.Status != Status_FAILURE || !strings.Contains(got.Error.Message, tt.want) {
			t.Errorf("%v gave %v, want a failure with %q", tt.again, got, tt.want)
		}
	}
}

// TestAgainLeavesTheCache checks that equal tasks do not get the result of other arguments.
func TestAgainLeavesTheCache(t *testing.T) {
	m := linkMachine(t)
	m.ok(submit(task(1, cached("a")), task(2, cached("a"))), assign(k(1), 1, place(1, 1)))
	m.ok(runAgain(k(1), 1, &Again{Args: []byte(`{}`)}), assign(k(1), 2, place(1, 1)), finish(k(1), 2, `1`), tick(10))
	m.is(Status_PENDING, 0, k(2))
}

// TestBegin checks that a task that must not run twice survives its node until it has begun.
func TestBegin(t *testing.T) {
	m := linkMachine(t)
	unconfirmed := func(n *NewTask) { n.NodeBoot, n.Unconfirmed = place(1, 1), true }
	m.ok(submit(task(1, retryOn(), unconfirmed), task(2, retryOn(), unconfirmed)), begin(k(2), 1), begin(k(2), 1))
	m.ok(down(place(1, 1), ReasonWorkerLost, false))
	m.is(Status_PENDING, 1, k(1))
	m.is(Status_FAILURE, 1, k(2))
	m.gives(Code_STALE, begin(k(1), 1))
}

// TestLetFinish checks that a running attempt keeps its outcome, but is the last one.
func TestLetFinish(t *testing.T) {
	m := linkMachine(t)
	for i, tt := range []struct {
		end  *Command
		want Status
	}{
		{finish(k(0), 1, `1`), Status_SUCCESS},
		{fail(k(1), 1, permanent), Status_FAILURE},
		{fail(k(2), 1), Status_REVOKED},
		{runAgain(k(3), 1, &Again{}), Status_REVOKED},
		{release(k(4), 1, ReasonDrain), Status_REVOKED},
	} {
		m.ok(submit(task(i, attempts(5), at(place(1, 1)))), letFinish(k(i).String()))
		m.is(Status_STARTED, 1, k(i))
		m.ok(tt.end)
		m.is(tt.want, 1, k(i))
	}
	m.ok(submit(task(9)), letFinish(k(9).String()))
	m.is(Status_REVOKED, 0, k(9))
}
