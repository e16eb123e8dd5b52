package events

import (
	"context"
	"errors"
	"fmt"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"pytasks/fsm"
	"pytasks/httpapi/event"
)

func (l *log) raise(level uint32) {
	l.do(&fsm.Command{Kind: &fsm.Command_LevelRaise{LevelRaise: &fsm.LevelRaise{Level: level}}})
}

// finish queues tasks in one log entry, and cancels them in the next.
func (l *log) finish(from, until int) {
	l.submit(from, until)
	var cmds []*fsm.Command
	for i := from; i < until; i++ {
		cmds = append(cmds, &fsm.Command{Kind: &fsm.Command_Cancel{Cancel: &fsm.Cancel{Id: taskKey(i).String()}}})
	}
	l.do(cmds...)
}

// purge keeps the newest finished tasks, as a leader does.
func (l *log) purge(keep uint64) {
	l.do(&fsm.Command{Kind: &fsm.Command_Purge{Purge: &fsm.Purge{
		MaxCount: keep, MaxBytes: 1 << 30, Limit: 100_000, KeepFromIndex: l.state.UncountedEvents(),
	}}})
}

func taskNumber(id string) int {
	key, _ := fsm.ParseKey(id)
	return int(key[14])<<8 + int(key[15])
}

func pass(d time.Duration) {
	time.Sleep(d)
	synctest.Wait()
}

// numbers returns what the record of the webhook "a" says about its events.
func numbers(w *Webhooks) string {
	p, waiting := w.Webhook("a").Progress, 0
	for _, r := range p.Retries {
		waiting += max(int(r.Count), 1)
	}
	return fmt.Sprintf("%d accepted, %d waiting, %d dropped", p.Accepted, waiting, p.Dropped)
}

func wantNumbers(t *testing.T, w *Webhooks, when, want string) {
	t.Helper()
	if got := numbers(w); got != want {
		t.Errorf("%s: got %s, want %s", when, got, want)
	}
}

var revoked = event.Filter{Status: []string{"REVOKED"}}

// TestRefusedEventsHoldUpNothing checks that accepted events arrive at once and only once, however many others
// are refused, and that the next leader still knows the refused ones.
func TestRefusedEventsHoldUpNothing(t *testing.T) {
	for name, tt := range map[string]struct {
		refuses  func(task int) bool
		accepted int
	}{
		"in a row":  {func(task int) bool { return task < 2000 }, 400},
		"every 2nd": {func(task int) bool { return task%2 == 0 }, 1200},
	} {
		t.Run(name, func(t *testing.T) {
			hooked(t, func(t *testing.T, l *log, n *internet, w *Webhooks, lead func() func()) {
				var repaired atomic.Bool
				var got atomic.Int32
				n.answer = func(_, task string) int {
					if tt.refuses(taskNumber(task)) && !repaired.Load() {
						return 500
					}
					got.Add(1)
					return 200
				}
				l.raise(fsm.Level3)
				stop := lead()
				w.mustPut(t, "a", event.Filter{})
				l.submit(0, 2400)
				pass(time.Second)
				wantNumbers(t, w, "at once", fmt.Sprintf("%d accepted, %d waiting, 0 dropped", tt.accepted, 2400-tt.accepted))
				pass(10 * time.Second)
				stop()
				repaired.Store(true)
				defer lead()()
				pass(time.Minute)
				wantNumbers(t, w, "after the repair", "2400 accepted, 0 waiting, 0 dropped")
				if got.Load() != 2400 {
					t.Errorf("the server accepted %d requests, want 2400", got.Load())
				}
			})
		})
	}
}

// TestOutageBeyondRetention checks that a webhook that was down gets all events that are kept, and counts
// exactly the others that match its filter.
func TestOutageBeyondRetention(t *testing.T) {
	for name, status := range map[string]int{"it refuses": 500, "it never answers": 0} {
		t.Run(name, func(t *testing.T) {
			hooked(t, func(t *testing.T, l *log, n *internet, w *Webhooks, lead func() func()) {
				var answer atomic.Int32
				answer.Store(int32(status))
				n.answer = func(string, string) int { return int(answer.Load()) }
				l.raise(fsm.Level3)
				w.mustPut(t, "a", revoked)
				for i := 0; i < 500; i += 50 {
					l.finish(i, i+50)
					l.purge(100) // before any leader has seen these events
					stop := lead()
					pass(20 * time.Second)
					stop()
					l.purge(100)
				}
				l.feed.Observe(fsm.Changes{Deleted: true}) // empties the cache
				answer.Store(200)
				n.requests = nil
				defer lead()()
				pass(maxRetry + time.Minute)
				wantNumbers(t, w, "after the outage", "100 accepted, 0 waiting, 400 dropped")
				got, _ := n.tasks("a")
				for i := 400; i < 500; i++ {
					if id := taskKey(i).String(); got[id] != 1 {
						t.Fatalf("got %d events of the kept task %d, want 1", got[id], i)
					}
				}
			})
		})
	}
}

// TestOutageAtLevel2 checks that a webhook gets the kept events before all nodes are upgraded, too.
func TestOutageAtLevel2(t *testing.T) {
	hooked(t, func(t *testing.T, l *log, n *internet, w *Webhooks, lead func() func()) {
		w.mustPut(t, "a", revoked)
		for i := 0; i < 300; i += 50 {
			l.finish(i, i+50)
		}
		l.purge(150)
		defer lead()()
		pass(time.Minute)
		if got, _ := n.tasks("a"); len(got) != 150 || w.Webhook("a").Progress.Error == "" {
			t.Errorf("got the events of %d tasks, want 150 and an error: %s", len(got), short(w.Webhook("a").Progress))
		}
	})
}

// TestLongOutageStaysSmall checks that the record does not grow with the events that a webhook misses.
func TestLongOutageStaysSmall(t *testing.T) {
	hooked(t, func(t *testing.T, l *log, n *internet, w *Webhooks, lead func() func()) {
		n.answer = func(string, string) int { return 503 }
		l.raise(fsm.Level3)
		defer lead()()
		w.mustPut(t, "a", event.Filter{})
		for i := range 400 {
			l.submit(i, i+1)
			pass(time.Second)
		}
		wantNumbers(t, w, "during the outage", "0 accepted, 400 waiting, 0 dropped")
		if got := len(w.Webhook("a").Progress.Retries); got > fsm.MaxWebhookRetries+batchSize {
			t.Errorf("the record has %d retries", got)
		}
	})
}

// TestTooManySpans checks that a full backlog gives up the oldest single events, not an outage.
func TestTooManySpans(t *testing.T) {
	b := backlog{{last: fsm.EventID{Index: 1}, count: 500, attempts: 3}}
	for i := range uint64(fsm.MaxWebhookSpans + 1) {
		b = append(b, &span{after: fsm.EventID{Index: 2*i + 2}, last: fsm.EventID{Index: 2*i + 3}, count: 1, attempts: 1})
	}
	if lost := b.shrink(0); lost != 2 || b[0].count != 500 || b[1].last.Index != 7 {
		t.Errorf("lost %d events, and the backlog begins with %+v and %+v", lost, b[0], b[1])
	}
}

// TestAbandonedWebhook checks that a webhook gets nothing after its user was removed or has lost the scope,
// until another administrator sets it.
func TestAbandonedWebhook(t *testing.T) {
	putUser := func(name string, scopes ...string) *fsm.Command {
		return &fsm.Command{Kind: &fsm.Command_UserPut{UserPut: &fsm.UserPut{Name: name, PasswordHash: "h", Scopes: scopes}}}
	}
	for name, change := range map[string]*fsm.Command{
		"removed":    {Kind: &fsm.Command_UserRemove{UserRemove: &fsm.UserRemove{Name: "eve"}}},
		"lost scope": putUser("eve", "tasks:write"),
	} {
		t.Run(name, func(t *testing.T) {
			hooked(t, func(t *testing.T, l *log, n *internet, w *Webhooks, lead func() func()) {
				setAs := func(user string) {
					ctx := fsm.WithActor(t.Context(), &fsm.Actor{User: user})
					if err := w.Put(ctx, "a", "https://a", event.Filter{}, []byte("key")); err != nil {
						t.Fatal(err)
					}
				}
				l.raise(fsm.Level3)
				l.do(putUser("ann", fsm.ScopeAdmin), putUser("eve", fsm.ScopeAdmin))
				defer lead()()
				setAs("eve")
				l.submit(0, 1)
				pass(time.Second)
				l.do(change)
				l.submit(1, 3)
				pass(time.Hour)
				wantNumbers(t, w, "without its user", "1 accepted, 2 waiting, 0 dropped")
				setAs("ann")
				pass(time.Second)
				wantNumbers(t, w, "with another user", "3 accepted, 0 waiting, 0 dropped")
			})
		})
	}
}

// TestGapAfterCachedBlock checks that a reader who has read a cached block learns that later events were purged.
func TestGapAfterCachedBlock(t *testing.T) {
	l := newLog(t)
	after := l.feed.End()
	for i := range 3 * blockEntries {
		l.finish(i, i+1)
	}
	_, after, err := l.feed.Next(t.Context(), after)
	if err != nil {
		t.Fatal(err)
	}
	l.purge(1)
	if events, _, err := l.feed.Next(t.Context(), after); !errors.Is(err, fsm.ErrEventsGone) {
		t.Errorf("got the events of %s and %v, want %v", text(events), err, fsm.ErrEventsGone)
	}
}

// TestWatchTask checks that only its own task wakes a reader, and that the reader loads no events.
func TestWatchTask(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		l := newLog(t)
		wait, stop := l.feed.WatchTask(taskKey(7))
		wantChange := func(when string, want bool) {
			ctx, cancel := context.WithTimeout(t.Context(), time.Second)
			defer cancel()
			if got, err := wait(ctx); got != want || err != nil {
				t.Errorf("%s: got %t and %v, want %t", when, got, err, want)
			}
		}
		l.finish(0, 7)
		wantChange("after other tasks", false)
		l.submit(7, 8)
		wantChange("after its task", true)
		wantChange("after nothing", false)
		stop()
		if len(l.feed.blocks) != 0 || len(l.feed.watches.byKey) != 0 {
			t.Errorf("%d blocks and %d watches are left", len(l.feed.blocks), len(l.feed.watches.byKey))
		}
		wait, stop = l.feed.WatchTask(taskKey(7))
		defer stop()
		wantChange("at the start", true)
	})
}
