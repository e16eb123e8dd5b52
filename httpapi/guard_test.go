package httpapi

import (
	"context"
	"io"
	"net/http"
	"net/http/httptest"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"pytasks/fsm"
	"pytasks/httpapi/auth"
	"pytasks/httpapi/event"
)

// ending is a setup in which the token of a request ends while the request is open.
type ending struct {
	*setup
	events  *fakeEvents
	token   string
	skipped atomic.Int64 // how far the node's clock is ahead
	private *fsm.Task    // another user's finished task
}

const privateResult = `"private"`

func newEnding(t *testing.T) *ending {
	e := &ending{events: &fakeEvents{}}
	e.setup = newSetup(func(o *Options) {
		o.Events, o.Anonymous = e.events, AnonymousNone
		o.Now = func() time.Time { return time.Now().Add(time.Duration(e.skipped.Load())) }
	})
	e.token = e.accounts.add(t, "eve", []string{auth.TasksRead, auth.TasksWrite}, nil)
	key := fsm.Key{15: 1}
	e.private = &fsm.Task{Key: key[:], Owner: "ann", Status: fsm.Status_SUCCESS, Result: []byte(privateResult)}
	e.tasks.tasks[e.private.ID()] = e.private
	return e
}

// request returns the answer, and whether the node closed the connection.
func (e *ending) request(method, target, body string, headers ...string) (w *httptest.ResponseRecorder, aborted bool) {
	r := httptest.NewRequest(method, target, strings.NewReader(body))
	r.Header.Set("Content-Type", "application/json")
	r.Header.Set("Authorization", e.token)
	for i := 0; i < len(headers); i += 2 {
		r.Header.Set(headers[i], headers[i+1])
	}
	w = httptest.NewRecorder()
	return w, catchAbort(func() { e.raw.ServeHTTP(w, r) })
}

// TestRequestsEndWithToken checks each way in which a token can end against each kind of long request.
func TestRequestsEndWithToken(t *testing.T) {
	id := fsm.Key{15: 1}.String()
	causes := []struct {
		code   string
		status int
		end    func(e *ending)
	}{
		{"token_expired", 401, func(e *ending) { e.skipped.Store(int64(time.Hour)) }},
		{"token_revoked", 401, func(e *ending) { delete(e.accounts.users, "eve") }},
		{"token_revoked", 401, func(e *ending) { e.accounts.users["eve"] = &fsm.User{Name: "eve", Epoch: 6} }},
		{"forbidden", 403, func(e *ending) { e.accounts.users["eve"] = &fsm.User{Name: "eve", Epoch: 5} }},
		{"token_key", 401, func(e *ending) { e.accounts.keys = auth.NewKeySet(auth.Rules{}) }},
	}
	const closed, refused = "closed", "refused"
	for _, tt := range []struct {
		method, target, body, accept string
		want                         string // how the answer ends: CODE stands for the cause
	}{
		{"GET", "/events", "", "", "event: error\ndata: {\"code\":\"CODE\""},
		{"GET", "/events", "", "application/x-ndjson", "\n{\"code\":\"CODE\""},
		{"GET", "/events?wait=1m", "", "", refused},
		{"GET", "/task/" + id + "?wait=1m", "", "", refused},
		{"GET", "/task/" + id + "/logs?follow=1", "", "", closed},
		{"GET", "/task/" + id + "/items?follow=1", "", "", closed},
		{"GET", "/task/large", "", "", closed},
		{"POST", "/tasks/wait", `{"ids":["` + id + `"]}`, "", "\n{\"code\":\"CODE\""},
		{"POST", "/task?wait=1m", `{"type":"test.main.add","args":{"x":1,"y":2}}`, "", `"status":"PENDING"}`},
	} {
		for _, cause := range causes {
			e := newEnding(t)
			e.endDuringReads(func() { cause.end(e) })
			w, aborted := e.request(tt.method, tt.target, tt.body, "Accept", tt.accept)
			body, ok := w.Body.String(), aborted
			switch tt.want {
			case refused:
				ok = !aborted && w.Code == cause.status && decode(t, w).Code == cause.code
			case closed:
			default:
				ok = !aborted && w.Code < 300 && strings.Contains(body, strings.Replace(tt.want, "CODE", cause.code, 1))
			}
			if !ok || strings.Contains(body, "private") {
				t.Errorf("%s %s after %s: got %d, closed %t, %q; want %q", tt.method, tt.target, cause.code, w.Code, aborted, body, tt.want)
			}
		}
	}
}

// endDuringReads makes each source of data call end, and then deliver something private.
func (e *ending) endDuringReads(end func()) {
	e.events.wait = func() {
		end()
		e.events.add("ann", "private", "SUCCESS")
	}
	e.tasks.wait = func(context.Context, string) (*fsm.Task, error) {
		end()
		return e.private, nil
	}
	e.tasks.each = func(_ context.Context, _ []string, out TaskReceiver) error {
		_ = out.Flush()
		end()
		_ = out.Finished(e.private)
		return out.Flush()
	}
	e.tasks.log = func(_ string, _ bool, out func([]byte) error) error {
		_ = out([]byte("early\n"))
		end()
		return out([]byte(privateResult))
	}
	e.tasks.items = func(_ string, _ bool, out func(uint32, []byte) error) (*fsm.Task, error) {
		_ = out(1, []byte("1\n"))
		end()
		return e.private, out(1, []byte(privateResult+"\n"))
	}
	e.tasks.tasks["large"] = &fsm.Task{
		Key: e.private.Key, Status: fsm.Status_SUCCESS, ResultBlob: &fsm.Blob{Size: int64(len(privateResult))},
	}
	e.tasks.blob = func(*fsm.Blob) (io.ReadCloser, error) {
		return io.NopCloser(io.MultiReader(callOnRead(end), strings.NewReader(privateResult))), nil
	}
}

// callOnRead is an empty reader that calls a function.
type callOnRead func()

func (f callOnRead) Read([]byte) (int, error) {
	f()
	return 0, io.EOF
}

// TestIdleRequestEndsWithToken checks that a request which has nothing to send ends, too.
func TestIdleRequestEndsWithToken(t *testing.T) {
	testKey()
	synctest.Test(t, func(t *testing.T) {
		e := newEnding(t)
		e.tasks.each = func(ctx context.Context, _ []string, out TaskReceiver) error {
			_ = out.Flush()
			<-ctx.Done()
			return ctx.Err()
		}
		began := time.Now()
		w, _ := e.request("POST", "/tasks/wait", `{"ids":["a"]}`)
		if took := time.Since(began); !strings.Contains(w.Body.String(), "token_expired") || took < time.Hour || took > time.Hour+recheckEvery {
			t.Errorf("after %s: %q, want token_expired after an hour", took, w.Body)
		}
	})
}

// TestTaskTokenEndsWithAttempt checks that a process which outlives its task cannot go on waiting.
func TestTaskTokenEndsWithAttempt(t *testing.T) {
	e := newEnding(t)
	e.private.Owner, e.token = "eve", "Bearer task-parent"
	for _, ends := range []bool{false, true} {
		e.tasks.tasks["parent"] = &fsm.Task{Key: e.private.Key, Owner: "eve", OwnerEpoch: 5, Status: fsm.Status_STARTED}
		e.endDuringReads(func() {
			if ends {
				delete(e.tasks.tasks, "parent")
			}
		})
		w, _ := e.request("GET", "/task/"+e.private.ID()+"?wait=1m", "")
		if want := map[bool]string{false: privateResult, true: "token_ended"}[ends]; !strings.Contains(w.Body.String(), want) {
			t.Errorf("got %d %s, want %s", w.Code, w.Body, want)
		}
	}
}

// TestStreamReportsGap checks that an open stream says so if events were purged before it has sent them.
func TestStreamReportsGap(t *testing.T) {
	s := newSetup(func(o *Options) { o.Events = purgedEvents{&fakeEvents{}} })
	w := s.do("GET", "/events", "")
	if want := "id: 1-0\n\nevent: error\ndata: {\"code\":\"events_gone\""; w.Code != http.StatusOK || !strings.HasPrefix(w.Body.String(), want) {
		t.Errorf("got %d %q, want %q", w.Code, w.Body, want)
	}
}

type purgedEvents struct{ *fakeEvents }

func (purgedEvents) Next(_ context.Context, after fsm.EventID) ([]*event.Item, fsm.EventID, error) {
	return nil, after, fsm.ErrEventsGone
}
