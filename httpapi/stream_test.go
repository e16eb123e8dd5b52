package httpapi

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
	"pytasks/httpapi/event"
	"pytasks/httpapi/wire"
)

// resumingTasks has a log with positions.
type resumingTasks struct{ Tasks }

func (resumingTasks) LogAfter(_ context.Context, _, after string, _ bool, out func([]byte, string) error) error {
	switch after {
	case "":
		return errors.Join(out(nil, ""), out([]byte("one\n"), "a"), out([]byte("\xff"), "b"))
	case "a":
		return out([]byte("\xff"), "b")
	}
	return ErrLogPosition
}

func (resumingTasks) WaitEach(_ context.Context, _ []string, out TaskReceiver) error {
	return out.Flush()
}

func TestLogLines(t *testing.T) {
	s := newSetup(func(o *Options) { o.Tasks = resumingTasks{o.Tasks} })
	const rest = `{"after":"b","base64":"/w=="}` + "\n" + `{"end":true}` + "\n"
	for after, want := range map[string]string{"": "\n" + `{"after":"a","text":"one\n"}` + "\n" + rest, "a": rest} {
		w := s.do("GET", "/task/x/logs?follow=1&after="+after, "", "Accept", typeLines[0])
		if w.Body.String() != want || w.Header().Get("Content-Type") != typeLines[0] {
			t.Errorf("after %q: got %q as %s, want %q", after, w.Body, w.Header().Get("Content-Type"), want)
		}
	}
	wantStatus(t, s.do("GET", "/task/x/logs?after=z", "", "Accept", typeLines[0]), http.StatusBadRequest)
	wantStatus(t, s.do("GET", "/task/x/logs?after=a", ""), http.StatusBadRequest)
}

// TestStreamsAreNotBuffered checks for the header without which nginx holds back parts of an answer.
func TestStreamsAreNotBuffered(t *testing.T) {
	s := newSetup(func(o *Options) { o.Tasks, o.Events = resumingTasks{o.Tasks}, &fakeEvents{} })
	s.tasks.items = func(string, bool, func(uint32, []byte) error) (*fsm.Task, error) { return &fsm.Task{}, nil }
	for _, r := range [][3]string{
		{"GET", "/events"}, {"GET", "/task/x/logs?follow=1"}, {"GET", "/task/x/items?follow=1"},
		{"POST", "/tasks/wait", `{"ids":["x"]}`},
	} {
		if w := s.do(r[0], r[1], r[2], "Accept", typeLines[0]); w.Header().Get("X-Accel-Buffering") != "no" {
			t.Errorf("%s: got %d with the headers %v, want X-Accel-Buffering: no", r[1], w.Code, w.Header())
		}
	}
}

// quietEvents has no events until its second wait is over. Then it ends.
type quietEvents struct {
	*fakeEvents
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
		s := newSetup(func(o *Options) { o.Events = &quietEvents{fakeEvents: &fakeEvents{}} })
		got, want := s.do("GET", "/events?status=FAILURE", "").Body.String(), "id: 1-0\n\nid: 2-0\n\nid: 3-0\n\n"
		if got != want {
			t.Errorf("got %q, want %q", got, want)
		}
	})
}

// slowPacks takes its time to receive an archive, and to install it.
type slowPacks struct {
	Packs
	takes time.Duration
	err   error
}

func (p slowPacks) Install(_ context.Context, from PackSource) (wire.Pack, error) {
	time.Sleep(time.Minute)
	_, err := io.Copy(io.Discard, from.Archive)
	time.Sleep(p.takes)
	return wire.Pack{Name: "p"}, errors.Join(err, p.err)
}

func TestSlowInstallPulses(t *testing.T) {
	const slow = 2*answerPulse + time.Second
	broken := &PackError{Message: "no"}
	for _, tt := range []struct {
		packs  slowPacks
		accept string
		status int
		begins string
	}{
		{slowPacks{takes: slow}, typeLines[0], 200, "\n\n" + `{"name":"p",`},
		{slowPacks{takes: slow, err: broken}, typeLines[0], 200, "\n\n" + `{"status":422,"message":"no","code":"bad_pack"`},
		{slowPacks{takes: time.Second, err: broken}, typeLines[0], 422, `{"message":"no"`},
		{slowPacks{takes: slow, err: broken}, "*/*", 422, `{"message":"no"`},
	} {
		synctest.Test(t, func(t *testing.T) {
			s := newSetup(func(o *Options) { o.Packs = tt.packs })
			w := s.local("POST", "/packs", "application/zip", "PK", "Accept", tt.accept)
			if w.Code != tt.status || !strings.HasPrefix(w.Body.String(), tt.begins) {
				t.Errorf("%+v: got %d %q", tt, w.Code, w.Body)
			}
		})
	}
}
