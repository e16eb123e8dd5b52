package rest_test

import (
	"context"
	"errors"
	"io"
	"net/http"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"pytasks/fsm"
	"pytasks/httpapi"
	"pytasks/httpapi/event"
	"pytasks/httpapi/internal/packs"
	"pytasks/httpapi/internal/rest"
	"pytasks/httpapi/internal/tasks"
	"pytasks/httpapi/internal/test/apitest"
	"pytasks/httpapi/wire"
)

// resumingTasks has a log with positions.
type resumingTasks struct{ tasks.Tasks }

func (resumingTasks) LogAfter(_ context.Context, _, after string, _ bool, out func([]byte, string) error) error {
	switch after {
	case "":
		return errors.Join(out(nil, ""), out([]byte("one\n"), "a"), out([]byte("\xff"), "b"))
	case "a":
		return out([]byte("\xff"), "b")
	}
	return tasks.ErrLogPosition
}

func (resumingTasks) WaitEach(_ context.Context, _ []string, out tasks.TaskReceiver) error {
	return out.Flush()
}

func TestLogLines(t *testing.T) {
	s := apitest.New(func(o *httpapi.Options) { o.Tasks = resumingTasks{o.Tasks} })
	const end = `{"after":"b","base64":"/w=="}` + "\n" + `{"end":true}` + "\n"
	for after, want := range map[string]string{"": "\n" + `{"after":"a","text":"one\n"}` + "\n" + end, "a": end} {
		w := s.Do("GET", "/task/x/logs?follow=1&after="+after, "", "Accept", rest.TypeLines[0])
		if w.Body.String() != want || w.Header().Get("Content-Type") != rest.TypeLines[0] {
			t.Errorf("after %q: got %q as %s, want %q", after, w.Body, w.Header().Get("Content-Type"), want)
		}
	}
	apitest.WantStatus(t, s.Do("GET", "/task/x/logs?after=z", "", "Accept", rest.TypeLines[0]), http.StatusBadRequest)
	apitest.WantStatus(t, s.Do("GET", "/task/x/logs?after=a", ""), http.StatusBadRequest)
}

// TestStreamsAreNotBuffered checks for the header without which nginx holds back parts of an answer.
func TestStreamsAreNotBuffered(t *testing.T) {
	s := apitest.New(func(o *httpapi.Options) { o.Tasks, o.Events = resumingTasks{o.Tasks}, &apitest.FakeEvents{} })
	s.Tasks.OnItems = func(string, bool, func(uint32, []byte) error) (*fsm.Task, error) { return &fsm.Task{}, nil }
	for _, r := range [][3]string{
		{"GET", "/events"}, {"GET", "/task/x/logs?follow=1"}, {"GET", "/task/x/items?follow=1"},
		{"POST", "/tasks/wait", `{"ids":["x"]}`},
	} {
		if w := s.Do(r[0], r[1], r[2], "Accept", rest.TypeLines[0]); w.Header().Get("X-Accel-Buffering") != "no" {
			t.Errorf("%s: got %d with the headers %v, want X-Accel-Buffering: no", r[1], w.Code, w.Header())
		}
	}
}

// quietEvents has no events until its second wait is over. Then it ends.
type quietEvents struct {
	*apitest.FakeEvents
	waits int
}

func (q *quietEvents) Next(ctx context.Context, after fsm.EventID) ([]*event.Item, fsm.EventID, error) {
	if q.waits++; q.waits > 2 {
		return nil, after, fsm.ErrNoLeader
	}
	<-ctx.Done()
	return nil, fsm.EventID{Index: after.Index + 1}, nil
}

// TestEventStreamSendsPosition: a browser knows where to continue before any event has matched its filter.
func TestEventStreamSendsPosition(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := apitest.New(func(o *httpapi.Options) { o.Events = &quietEvents{FakeEvents: &apitest.FakeEvents{}} })
		got, want := s.Do("GET", "/events?status=FAILURE", "").Body.String(), "id: 1-0\n\nid: 2-0\n\nid: 3-0\n\n"
		if got != want {
			t.Errorf("got %q, want %q", got, want)
		}
	})
}

// slowPacks takes its time to receive an archive, and to install it.
type slowPacks struct {
	packs.Packs
	takes time.Duration
	err   error
}

func (p slowPacks) Install(_ context.Context, from packs.PackSource) (wire.Pack, error) {
	time.Sleep(time.Minute)
	_, err := io.Copy(io.Discard, from.Archive)
	time.Sleep(p.takes)
	return wire.Pack{Name: "p"}, errors.Join(err, p.err)
}

func TestSlowInstallPulses(t *testing.T) {
	const slow = 2*rest.AnswerPulse + time.Second
	broken := &packs.PackError{Message: "no"}
	for _, tt := range []struct {
		packs  slowPacks
		accept string
		status int
		begins string
	}{
		{slowPacks{takes: slow}, rest.TypeLines[0], 200, "\n\n" + `{"name":"p",`},
		{slowPacks{takes: slow, err: broken}, rest.TypeLines[0], 200, "\n\n" + `{"status":422,"message":"no","code":"bad_pack"`},
		{slowPacks{takes: time.Second, err: broken}, rest.TypeLines[0], 422, `{"message":"no"`},
		{slowPacks{takes: slow, err: broken}, "*/*", 422, `{"message":"no"`},
	} {
		synctest.Test(t, func(t *testing.T) {
			s := apitest.New(func(o *httpapi.Options) { o.Packs = tt.packs })
			w := s.Local("POST", "/packs", "application/zip", "PK", "Accept", tt.accept)
			if w.Code != tt.status || !strings.HasPrefix(w.Body.String(), tt.begins) {
				t.Errorf("%+v: got %d %q", tt, w.Code, w.Body)
			}
		})
	}
}
