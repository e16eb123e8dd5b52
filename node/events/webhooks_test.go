package events

import (
	"context"
	"encoding/base64"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net/http"
	"net/url"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"pytasks/fsm"
	"pytasks/httpapi/event"
)

// TestSign checks a signature against an example from the Standard Webhooks specification.
func TestSign(t *testing.T) {
	key, err := base64.StdEncoding.DecodeString("MfKQ9r8GKYqrTwjUPD8ILPZIo2LaLaSw")
	if err != nil {
		t.Fatal(err)
	}
	const want = "v1,g0hM9SsE+OTPJTGt/tmIKtSyZlE3uFJELVlNIOLJ1OE="
	if got := sign(key, "msg_p5jXN8AQM9LWM0D4loKWxJek", "1614265330", []byte(`{"test": 2432232314}`)); got != want {
		t.Errorf("got %s, want %s", got, want)
	}
}

// TestLongError: the cluster refuses to store very long errors. If they were not cut, a webhook could
// not save its progress, and would send the same events again and again.
func TestLongError(t *testing.T) {
	names := errors.New("x509: certificate is valid for " + strings.Repeat("a.example, ", 1000))
	if got := plainError(&url.Error{Err: names}).Error(); len(got) > 510 || !strings.HasPrefix(got, "x509: ") {
		t.Errorf("the error has %d bytes: %.100s", len(got), got)
	}
}

// plainKeys stores the keys of webhooks without encrypting them.
type plainKeys struct{}

func (plainKeys) SealWebhookKey(key []byte) (string, []byte)    { return "", key }
func (plainKeys) OpenWebhookKey(w *fsm.Webhook) ([]byte, error) { return w.Sealed, nil }

// received is a request that a webhook got.
type received struct {
	host, id string
	Type     string `json:"type"`
	Data     event.Event
}

// internet plays the servers of all webhooks. answer returns the HTTP status for a host and a task, or 0
// to never respond.
type internet struct {
	mu       sync.Mutex
	requests []received // guarded by mu
	answer   func(host string, task string) int
	header   http.Header // of all answers
}

func (n *internet) RoundTrip(r *http.Request) (*http.Response, error) {
	body, err := io.ReadAll(r.Body)
	if err != nil {
		return nil, err
	}
	got := received{host: r.URL.Host, id: r.Header.Get("webhook-id")}
	if want := sign([]byte("key"), got.id, r.Header.Get("webhook-timestamp"), body); r.Header.Get("webhook-signature") != want {
		return nil, fmt.Errorf("the signature is %s, want %s", r.Header.Get("webhook-signature"), want)
	}
	if err := json.Unmarshal(body, &got); err != nil {
		return nil, err
	}
	n.mu.Lock()
	n.requests = append(n.requests, got)
	n.mu.Unlock()
	status := n.answer(r.URL.Host, got.Data.Task)
	if status == 0 { // it never answers
		<-r.Context().Done()
		return nil, r.Context().Err()
	}
	return &http.Response{StatusCode: status, Header: n.header, Body: io.NopCloser(strings.NewReader("")), Request: r}, nil
}

// tasks returns how many requests a webhook got, for each task and in total.
func (n *internet) tasks(host string) (accepted map[string]int, requests int) {
	n.mu.Lock()
	defer n.mu.Unlock()
	accepted = map[string]int{}
	for _, r := range n.requests {
		if r.host == host {
			requests++
			accepted[r.Data.Task]++
		}
	}
	return accepted, requests
}

// hooked runs a test in virtual time. lead starts a leader, which sends the webhooks until stop is
// called.
func hooked(t *testing.T, test func(t *testing.T, l *log, n *internet, w *Webhooks, lead func() (stop func()))) {
	synctest.Test(t, func(t *testing.T) {
		l, n := newLog(t), &internet{answer: func(string, string) int { return 200 }}
		queue := fsm.NewQueue(l, slog.New(slog.DiscardHandler))
		ctx, stop := context.WithCancel(context.Background())
		var running sync.WaitGroup
		running.Go(func() { _ = queue.Run(ctx) })
		defer running.Wait()
		defer stop()
		w := NewWebhooks(WebhooksConfig{
			Feed: l.feed, State: l.state, Queue: queue, Keys: plainKeys{}, Now: time.Now, Logger: slog.New(slog.DiscardHandler),
		})
		w.http = &http.Client{Transport: n, Timeout: requestTimeout}
		l.observe = w.Observe
		test(t, l, n, w, func() func() {
			term, end := context.WithCancel(ctx)
			done := make(chan struct{})
			go func() { _ = w.Lead(term, 1); close(done) }()
			return func() { end(); <-done }
		})
	})
}

func (w *Webhooks) mustPut(t *testing.T, name string, f event.Filter) {
	t.Helper()
	if err := w.Put(t.Context(), name, "https://"+name, f, []byte("key")); err != nil {
		t.Fatal(err)
	}
}

// short describes the progress of a webhook. It only counts the events that wait for a retry.
func short(p *fsm.WebhookProgress) string {
	p = p.Clone()
	waiting := len(p.Retries)
	p.Retries = nil
	return fmt.Sprintf("%d events wait, %v", waiting, p)
}

// TestWebhookGetsEvents checks that webhooks get the events that match their filter at once, even if
// another webhook never answers.
func TestWebhookGetsEvents(t *testing.T) {
	hooked(t, func(t *testing.T, l *log, n *internet, w *Webhooks, lead func() func()) {
		n.answer = func(host, _ string) int { return map[string]int{"all": 200, "some": 204}[host] }
		l.submit(0, 3) // before there are webhooks
		defer lead()()
		w.mustPut(t, "all", event.Filter{})
		w.mustPut(t, "some", event.Filter{Status: []string{"REVOKED"}})
		w.mustPut(t, "dead", event.Filter{})
		l.submit(3, 103)
		cancelled := taskKey(7)
		l.do(&fsm.Command{Kind: &fsm.Command_Cancel{Cancel: &fsm.Cancel{Id: cancelled.String()}}})
		time.Sleep(time.Second)
		synctest.Wait()
		if got, requests := n.tasks("all"); len(got) != 100 || requests != 101 || got[cancelled.String()] != 2 {
			t.Errorf("the first webhook got %d events about %d tasks, want 101 about 100", requests, len(got))
		}
		if got, requests := n.tasks("some"); requests != 1 || got[cancelled.String()] != 1 {
			t.Errorf("the second webhook got %v, want one event", got)
		}
		for _, r := range n.requests {
			if r.host == "some" && (r.Type != "task.revoked" || r.Data.Type != "t.f" || r.Data.Reason != fsm.ReasonCancelled || !strings.HasPrefix(r.id, r.Data.ID+"-")) {
				t.Errorf("the message is %+v", r)
			}
		}
		if p := w.Webhook("all").Progress; p.Accepted != 101 || len(p.Retries) != 0 || p.FailingMs != 0 {
			t.Errorf("the progress is %s", short(p))
		}
		time.Sleep(time.Minute)
		synctest.Wait()
		if p := w.Webhook("dead").Progress; p.FailingMs == 0 || p.Error != "it did not answer within 15s" || len(p.Retries) == 0 {
			t.Errorf("the progress of a webhook that never answers is %s", short(p))
		}
	})
}

// TestWebhookRetries checks that an event that a webhook refuses is sent again without delaying others,
// and is dropped after a day. A webhook that was down gets everything it has missed.
func TestWebhookRetries(t *testing.T) {
	hooked(t, func(t *testing.T, l *log, n *internet, w *Webhooks, lead func() func()) {
		refused := taskKey(5).String()
		var works atomic.Bool
		n.answer = func(_, task string) int {
			if works.Load() && task != refused {
				return 200
			}
			return 500
		}
		defer lead()()
		w.mustPut(t, "a", event.Filter{})
		l.submit(0, 150)
		time.Sleep(30 * time.Minute)
		synctest.Wait()
		if p := w.Webhook("a").Progress; len(p.Retries) != fsm.MaxWebhookRetries || p.Accepted != 0 || p.Error != "it answered 500 Internal Server Error" {
			t.Errorf("after half an hour: %s", short(p))
		}
		if _, requests := n.tasks("a"); requests > 10*fsm.MaxWebhookRetries {
			t.Errorf("%d requests in half an hour", requests)
		}
		works.Store(true)
		time.Sleep(maxRetry + time.Minute)
		synctest.Wait()
		if p := w.Webhook("a").Progress; len(p.Retries) != 1 || p.Accepted != 149 {
			t.Errorf("once it works again: %s", short(p))
		}
		for i := range 25 { // it accepts other events all the time
			l.submit(300+i, 301+i)
			time.Sleep(time.Hour)
		}
		synctest.Wait()
		if p := w.Webhook("a").Progress; len(p.Retries) != 0 || p.Dropped != 1 || p.Disabled {
			t.Errorf("a day later: %s", short(p))
		}
	})
}

// TestWebhookDisabled checks that a webhook is disabled after it has accepted nothing for a day. When it
// is enabled again, it also gets the events it has missed.
func TestWebhookDisabled(t *testing.T) {
	hooked(t, func(t *testing.T, l *log, n *internet, w *Webhooks, lead func() func()) {
		var status atomic.Int32
		status.Store(302)
		n.answer = func(string, string) int { return int(status.Load()) }
		defer lead()()
		w.mustPut(t, "a", event.Filter{})
		l.submit(0, 2)
		time.Sleep(giveUpAfter + time.Hour)
		synctest.Wait()
		p := w.Webhook("a").Progress
		if !p.Disabled || p.Error != "it answered 302 Found; redirects are not followed" {
			t.Errorf("after a day: %s", short(p))
		}
		_, before := n.tasks("a")
		l.submit(2, 4)
		time.Sleep(giveUpAfter)
		if _, requests := n.tasks("a"); requests != before {
			t.Errorf("a disabled webhook got %d more requests", requests-before)
		}
		status.Store(200)
		w.mustPut(t, "a", event.Filter{})
		time.Sleep(time.Second)
		synctest.Wait()
		if got, _ := n.tasks("a"); len(got) != 4 || w.Webhook("a").Progress.Disabled {
			t.Errorf("after it was enabled, it has events of %d tasks, want 4", len(got))
		}
	})
}

// TestWebhookAcrossLeaders checks that a webhook gets every event even if the leader keeps changing, and
// only a few of them twice.
func TestWebhookAcrossLeaders(t *testing.T) {
	hooked(t, func(t *testing.T, l *log, n *internet, w *Webhooks, lead func() func()) {
		w.mustPut(t, "a", event.Filter{})
		const tasks, leaders = 1000, 10
		n.answer = func(string, string) int { time.Sleep(10 * time.Millisecond); return 200 }
		for i := range leaders {
			stop := lead()
			l.submit(i*tasks/leaders, (i+1)*tasks/leaders)
			time.Sleep(time.Duration(20+7*i) * time.Millisecond)
			stop()
		}
		defer lead()()
		time.Sleep(time.Minute)
		synctest.Wait()
		if got, requests := n.tasks("a"); len(got) != tasks || requests > tasks+leaders*batchSize {
			t.Errorf("the webhook got events of %d tasks in %d requests, want %d", len(got), requests, tasks)
		}
	})
}
