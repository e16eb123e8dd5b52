package events

import (
	"net/http"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"pytasks/httpapi/event"
)

// requestsAfter lets time pass, and returns how many requests the webhook "a" has got in total.
func (n *internet) requestsAfter(d time.Duration) int {
	time.Sleep(d)
	synctest.Wait()
	_, requests := n.tasks("a")
	return requests
}

// answerWith makes all servers answer with a status that the test can change.
func (n *internet) answerWith(status int32) *atomic.Int32 {
	var current atomic.Int32
	current.Store(status)
	n.answer = func(string, string) int { return int(current.Load()) }
	return &current
}

// TestGoneDisables: after a 410 a webhook gets nothing, also from the next leader, until it is set again. Then it
// gets what it has missed.
func TestGoneDisables(t *testing.T) {
	hooked(t, func(t *testing.T, l *log, n *internet, w *Webhooks, lead func() func()) {
		status := n.answerWith(http.StatusGone)
		stop := lead()
		w.mustPut(t, "a", event.Filter{})
		l.submit(0, 50)
		first := n.requestsAfter(time.Minute)
		if p := w.Webhook("a").Progress; first > parallel || !p.Disabled || p.Error != "it answered 410 Gone" {
			t.Errorf("got %d requests and %s; want a disabled webhook after the first ones", first, short(p))
		}
		stop()
		defer lead()()
		l.submit(50, 60)
		if got := n.requestsAfter(time.Hour); got != first {
			t.Errorf("a disabled webhook got %d requests", got-first)
		}
		status.Store(http.StatusOK)
		w.mustPut(t, "a", event.Filter{})
		n.requestsAfter(time.Minute)
		if p := w.Webhook("a").Progress; p.Disabled || p.Accepted != 60 {
			t.Errorf("after it was set again: %s; want 60 accepted events", short(p))
		}
	})
}

// TestRetryAfter: a busy server gets no event before the time that it names. With another status, only the refused
// event waits.
func TestRetryAfter(t *testing.T) {
	for refusal, wantEarly := range map[int32]int{429: 1, 503: 1, 500: 2} {
		hooked(t, func(t *testing.T, l *log, n *internet, w *Webhooks, lead func() func()) {
			status := n.answerWith(refusal)
			n.header = http.Header{"Retry-After": {"1800"}}
			defer lead()()
			w.mustPut(t, "a", event.Filter{})
			l.submit(0, 1)
			n.requestsAfter(time.Second)
			l.submit(1, 2)
			if got := n.requestsAfter(29 * time.Minute); got != wantEarly {
				t.Errorf("%d: got %d requests before the time, want %d", refusal, got, wantEarly)
			}
			status.Store(http.StatusOK)
			n.requestsAfter(2 * time.Minute)
			if p := w.Webhook("a").Progress; p.Accepted != 2 {
				t.Errorf("%d: after the time: %s; want 2 accepted events", refusal, short(p))
			}
		})
	}
}

func TestParseRetryAfter(t *testing.T) {
	now := time.Date(2030, 1, 2, 12, 0, 0, 0, time.UTC)
	for text, want := range map[string]time.Duration{
		"": 0, "soon": 0, "-5": 0, "90": 90 * time.Second, "86400": time.Hour, "99999999999999999999999": time.Hour,
		"Wed, 02 Jan 2030 12:10:00 GMT": 10 * time.Minute,
		"Wed, 02 Jan 2030 11:00:00 GMT": 0,
		"Fri, 31 Dec 9999 23:59:59 GMT": time.Hour,
	} {
		if got := parseRetryAfter(text, now); got != want {
			t.Errorf("%q: got %s, want %s", text, got, want)
		}
	}
}
