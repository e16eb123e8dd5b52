package fsm

import (
	"bytes"
	"errors"
	"testing"

	"github.com/google/uuid"
)

func handled(taskType string) func(*NewTask) {
	return func(n *NewTask) { n.OnAbort = &OnAbort{Type: taskType, TimeoutMs: 7} }
}

func (m *machine) children(id string) []*Task {
	m.t.Helper()
	page, err := m.List(Filter{Parent: id, Bytes: 1 << 20})
	if err != nil {
		m.t.Fatalf("List: %v", err)
	}
	return page.Tasks
}

// TestOnAbort checks after which ends a task gets its handler.
func TestOnAbort(t *testing.T) {
	because := func(reason string) *Command { return fail(k(1), 1, permanent, func(f *Finish) { f.Reason = reason }) }
	running := at(place(1, 1))
	for name, tt := range map[string]struct {
		opt  func(*NewTask)
		end  *Command
		want int
	}{
		"success":         {running, finish(k(1), 1, `1`), 0},
		"error":           {running, because(ReasonError), 0},
		"node's error":    {running, fail(k(1), 1, permanent, func(f *Finish) { f.Aborted = true }), 1},
		"timeout":         {running, because(ReasonTimeout), 1},
		"crash":           {running, because(ReasonCrash), 1},
		"lost":            {running, down(place(1, 1), ReasonWorkerLost, false), 1},
		"invalid again":   {running, runAgain(k(1), 1, &Again{DelayMs: -1}), 1},
		"cancelled":       {delayed(500), cancel("a"), 1},
		"expired":         {expires(&Moment{AfterMs: 100}), tick(10), 1},
		"deadline":        {deadline(&Moment{AfterMs: 100}), tick(10), 1},
		"release removed": {running, packRemove(&PackRemove{Name: "p", Release: "1", Force: true, Limit: 10}), 1},
		"pack removed":    {running, packRemove(&PackRemove{Name: "p", Force: true, Limit: 10}), 0},
	} {
		t.Run(name, func(t *testing.T) {
			m := linkMachine(t)
			m.ok(packPut("p", "1"), packPut("p", "2"))
			m.ok(submit(task(1, named("a"), released("1"), retryOn(), handled("p.undo"), tt.opt)))
			m.clock += 100
			m.do(tt.end, tt.end)
			if got := m.children("a"); len(got) != tt.want || !m.get("a").Status.Final() {
				t.Errorf("%v has the handlers %v, want %d", m.get("a"), got, tt.want)
			}
		})
	}
}

// TestHandler checks what a handler gets from its parent, and that it keeps the parent's record.
func TestHandler(t *testing.T) {
	m := linkMachine(t)
	m.ok(by("ann", submit(task(1, named("a"), large("x", 700), handled("p.undo"), func(n *NewTask) {
		n.Trace, n.Files = &Trace{Traceparent: "00-0a-0b-01"}, []*File{{Blob: blobOf("f", 5)}}
	}))), by("root", cancel("a")), purgeAll())
	h := m.children("a")[0]
	if h.Type != "p.undo" || h.Status != Status_PENDING || h.Owner != "ann" || h.TimeoutMs != 7 || h.Trace == nil ||
		uuid.UUID(h.Key).Version() != 7 || Key(h.Key).CreatedMs() != h.CreatedMs {
		t.Errorf("the handler is %v", h)
	}
	m.is(Status_REVOKED, 0, k(1))
	m.ok(cancel(h.ID()), taskDelete("a"))
	var blobs string
	if err := m.EachBlob(func(digest []byte, _ int64) { blobs += string(digest[:1]) }); err != nil || blobs != "fx" {
		t.Errorf("the blobs are %q, %v; want those of the handler, fx", blobs, err)
	}
	if n := m.Counts().Live; n != 0 {
		t.Errorf("the cancelled handler has left %d tasks, want 0", n)
	}
}

// TestFolder checks that a folder needs level 5, and stays with a task through its attempts and in its handler.
func TestFolder(t *testing.T) {
	version := bytes.Repeat([]byte{0xf0}, 32)
	in := func(folder []byte) func(*NewTask) { return func(n *NewTask) { n.Folder = folder } }
	c := submit(task(1, named("a"), handled("p.undo"), at(place(1, 1)), in(version), func(n *NewTask) {
		n.Retry = &Retry{MaxAttempts: 2}
	}))
	m := linkMachine(t)
	m.ok(levelRaise(Level4))
	if err := m.CheckLevel(c); !errors.Is(err, ErrUpgradeNeeded) {
		t.Errorf("at level 4: got %v, want %v", err, ErrUpgradeNeeded)
	}
	m.ok(levelRaise(Level5), c, fail(k(1), 1), cancel("a"))
	m.is(Status_REVOKED, 1, k(1))
	revoked, err := m.TaskByKey(k(1))
	if err != nil {
		t.Fatal(err)
	}
	if handler := m.children("a")[0]; !bytes.Equal(revoked.Folder, version) || !bytes.Equal(handler.Folder, version) {
		t.Errorf("got the folders %x and %x, want %x", revoked.Folder, handler.Folder, version)
	}
}

// TestHandlerInNewCluster checks that a restore queues the handlers of the tasks that it fails.
func TestHandlerInNewCluster(t *testing.T) {
	m := linkMachine(t)
	m.ok(submit(task(1, named("a"), retryOn(), handled("p.undo"), at(place(1, 1)))))
	if _, err := m.StartNewCluster(); err != nil {
		t.Fatal(err)
	}
	if got := m.children("a"); len(got) != 1 {
		t.Errorf("the handlers are %v, want one", got)
	}
}
