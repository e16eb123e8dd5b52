package feed_test

import (
	"context"
	"fmt"
	"net/http"
	"net/http/httptest"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"pytasks/fsm"
	"pytasks/httpapi"
	"pytasks/httpapi/internal/test/apitest"
)

// reporting is a node with one task, "job", which runs for three seconds and reports each of them.
type reporting struct {
	httpapi.Tasks
	httpapi.Events
	start        time.Time
	reads, polls atomic.Int64 // of the record by its id, and of the progress
}

func newReporting() (*reporting, *apitest.Setup) {
	r := &reporting{Events: &apitest.FakeEvents{}, start: time.Now()}
	return r, apitest.New(func(o *httpapi.Options) { o.Tasks, o.Events = r, r })
}

func (r *reporting) Task(context.Context, string, httpapi.Consistency) (*fsm.Task, error) {
	r.reads.Add(1)
	return r.TaskByKey(fsm.Key{})
}

func (r *reporting) TaskByKey(key fsm.Key) (*fsm.Task, error) {
	t := &fsm.Task{Key: key[:], CustomId: "job", Type: "t", Status: fsm.Status_STARTED, Attempt: 1}
	if time.Since(r.start) >= 3*time.Second {
		t.Status, t.Result = fsm.Status_SUCCESS, []byte("[\n1]")
	}
	return t, nil
}

func (r *reporting) Progress(context.Context, *fsm.Task) *fsm.Progress {
	r.polls.Add(1)
	n := min(int(time.Since(r.start)/time.Second), 2)
	return &fsm.Progress{Fraction: float64(n) / 4, Text: fmt.Sprint("step\r\n", n), Data: []byte("{\n}")}
}

func (r *reporting) WatchTask(fsm.Key) (func(context.Context) (bool, error), func()) {
	return func(ctx context.Context) (bool, error) {
		select {
		case <-time.After(3*time.Second - time.Since(r.start)):
			return true, nil
		case <-ctx.Done():
			return false, nil
		}
	}, func() {}
}

func TestProgressInStream(t *testing.T) {
	const started = `{"id":"1-STARTED","kind":"task","time":"1970-01-01T00:00:00Z","task":"job","type":"t","status":"STARTED","attempt":1,"node":"n1"`
	progress := ""
	for n, fraction := range []string{"0", "0.25", "0.5"} {
		progress += fmt.Sprintf("event: progress\ndata: %s,\"progress\":{\"fraction\":%s,\"text\":\"step\\r\\n%d\",\"data\":{}}}\n\n",
			started, fraction, n)
	}
	end := strings.ReplaceAll(started, "STARTED", "SUCCESS") + `,"result":[1]}`
	for _, c := range []struct{ query, accept, want string }{
		{"", "", ":\nid: 1-STARTED\ndata: " + started + "}\n\n" + progress + "id: 1-SUCCESS\ndata: " + end + "\n\n"},
		{"?after=1-STARTED", "", "id: 1-STARTED\n\n" + progress + "id: 1-SUCCESS\ndata: " + end + "\n\n"},
		{"?after=7-STARTED", "", "id: 7-STARTED\n\nid: 1-SUCCESS\ndata: " + end + "\n\n"}, // from before a restore
		{"", "application/x-ndjson", "\n" + started + "}\n" + end + "\n"},
		{"?after=1-STARTED&wait=2s", "", `{"events":[],"after":"1-STARTED"}` + "\n"},
	} {
		synctest.Test(t, func(t *testing.T) {
			_, s := newReporting()
			if got := apitest.Serve(s.Raw, request(c.query, c.accept)).Body.String(); got != c.want {
				t.Errorf("%s as %q: got\n%s\nwant\n%s", c.query, c.accept, got, c.want)
			}
		})
	}
}

func request(query, accept string) *http.Request {
	r := httptest.NewRequest("GET", "http://127.0.0.1/task/job/events"+query, nil)
	r.Header.Set("Accept", accept)
	return r
}

func TestStreamsShareProgress(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const streams = 1000
		r, s := newReporting()
		var all sync.WaitGroup
		for i := range streams {
			all.Go(func() {
				time.Sleep(time.Duration(i) * time.Millisecond) // virtual time
				if body := apitest.Serve(s.Raw, request("", "")).Body.String(); !strings.Contains(body, `step\r\n2`) {
					t.Errorf("stream %d lacks the last report: %s", i, body)
				}
			})
		}
		all.Wait()
		if reads, polls := r.reads.Load(), r.polls.Load(); reads != streams || polls > 3*4+1 {
			t.Errorf("got %d reads and %d polls, want one read per stream and four polls a second", reads, polls)
		}
	})
}
