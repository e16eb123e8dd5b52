package rest_test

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
	"pytasks/httpapi"
	"pytasks/httpapi/auth"
	"pytasks/httpapi/event"
	"pytasks/httpapi/internal/access"
	"pytasks/httpapi/internal/rest"
	"pytasks/httpapi/internal/tasks"
	"pytasks/httpapi/internal/test/apitest"
)

// ending is a setup in which the token of a request ends while the request is open.
type ending struct {
	*apitest.Setup
	events  *apitest.FakeEvents
	token   string
	skipped atomic.Int64 // how far the node's clock is ahead
	private *fsm.Task    // another user's finished task
}

const privateResult = `"private"`

func newEnding(t *testing.T) *ending {
	e := &ending{events: &apitest.FakeEvents{}}
	e.Setup = apitest.New(func(o *httpapi.Options) {
		o.Events, o.Anonymous = e.events, access.AnonymousNone
		o.Now = func() time.Time { return time.Now().Add(time.Duration(e.skipped.Load())) }
	})
	e.token = e.Accounts.Add(t, "eve", []string{auth.TasksRead, auth.TasksWrite}, nil)
	key := fsm.Key{15: 1}
	e.private = &fsm.Task{Key: key[:], Owner: "ann", Status: fsm.Status_SUCCESS, Result: []byte(privateResult)}
	e.Tasks.Tasks[e.private.ID()] = e.private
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
	return w, rest.CatchAbort(func() { e.Raw.ServeHTTP(w, r) })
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
		{"token_revoked", 401, func(e *ending) { delete(e.Accounts.ByName, "eve") }},
		{"token_revoked", 401, func(e *ending) { e.Accounts.ByName["eve"] = &fsm.User{Name: "eve", Epoch: 6} }},
		{"forbidden", 403, func(e *ending) { e.Accounts.ByName["eve"] = &fsm.User{Name: "eve", Epoch: 5} }},
		{"token_key", 401, func(e *ending) { e.Accounts.Keys = auth.NewKeySet(auth.Rules{}) }},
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
				ok = !aborted && w.Code == cause.status && apitest.Decode(t, w).Code == cause.code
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
	e.events.Wait = func() {
		end()
		e.events.Add("ann", "private", "SUCCESS")
	}
	e.Tasks.OnWait = func(context.Context, string) (*fsm.Task, error) {
		end()
		return e.private, nil
	}
	e.Tasks.Each = func(_ context.Context, _ []string, out tasks.TaskReceiver) error {
		_ = out.Flush()
		end()
		_ = out.Finished(e.private)
		return out.Flush()
	}
	e.Tasks.OnLog = func(_ string, _ bool, out func([]byte) error) error {
		_ = out([]byte("early\n"))
		end()
		return out([]byte(privateResult))
	}
	e.Tasks.OnItems = func(_ string, _ bool, out func(uint32, []byte) error) (*fsm.Task, error) {
		_ = out(1, []byte("1\n"))
		end()
		return e.private, out(1, []byte(privateResult+"\n"))
	}
	e.Tasks.Tasks["large"] = &fsm.Task{
		Key: e.private.Key, Status: fsm.Status_SUCCESS, ResultBlob: &fsm.Blob{Size: int64(len(privateResult))},
	}
	e.Tasks.OnBlob = func(*fsm.Blob) (io.ReadCloser, error) {
		return io.NopCloser(io.MultiReader(apitest.CallOnRead(end), strings.NewReader(privateResult))), nil
	}
}

// TestIdleRequestEndsWithToken checks that a request which has nothing to send ends, too.
func TestIdleRequestEndsWithToken(t *testing.T) {
	apitest.TestKey()
	synctest.Test(t, func(t *testing.T) {
		e := newEnding(t)
		e.Tasks.Each = func(ctx context.Context, _ []string, out tasks.TaskReceiver) error {
			_ = out.Flush()
			<-ctx.Done()
			return ctx.Err()
		}
		began := time.Now()
		w, _ := e.request("POST", "/tasks/wait", `{"ids":["a"]}`)
		if took := time.Since(began); !strings.Contains(w.Body.String(), "token_expired") || took < time.Hour || took > time.Hour+rest.RecheckEvery {
			t.Errorf("after %s: %q, want token_expired after an hour", took, w.Body)
		}
	})
}

// TestTaskTokenEndsWithAttempt checks that a process which outlives its task cannot go on waiting.
func TestTaskTokenEndsWithAttempt(t *testing.T) {
	e := newEnding(t)
	e.private.Owner, e.token = "eve", "Bearer task-parent"
	for _, ends := range []bool{false, true} {
		e.Tasks.Tasks["parent"] = &fsm.Task{Key: e.private.Key, Owner: "eve", OwnerEpoch: 5, Status: fsm.Status_STARTED}
		e.endDuringReads(func() {
			if ends {
				delete(e.Tasks.Tasks, "parent")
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
	s := apitest.New(func(o *httpapi.Options) { o.Events = purgedEvents{&apitest.FakeEvents{}} })
	w := s.Do("GET", "/events", "")
	if want := "id: 1-0\n\nevent: error\ndata: {\"code\":\"events_gone\""; w.Code != http.StatusOK || !strings.HasPrefix(w.Body.String(), want) {
		t.Errorf("got %d %q, want %q", w.Code, w.Body, want)
	}
}

type purgedEvents struct{ *apitest.FakeEvents }

func (purgedEvents) Next(_ context.Context, after fsm.EventID) ([]*event.Item, fsm.EventID, error) {
	return nil, after, fsm.ErrEventsGone
}
