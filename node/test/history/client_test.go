package history

import (
	"errors"
	"io"
	"net"
	"net/http"
	"strings"
	"testing"
	"testing/iotest"
	"time"
)

// canned returns the same response to every request.
type canned struct {
	status int
	body   string
	err    error  // instead of a response
	cut    bool   // the body is incomplete
	retry  string // the header Retry-After
	again  bool   // the response is to a second try
}

func (c canned) RoundTrip(r *http.Request) (*http.Response, error) {
	if c.again {
		_, _ = r.GetBody()
	}
	if c.err != nil {
		return nil, c.err
	}
	var body io.Reader = strings.NewReader(c.body)
	if c.cut {
		body = io.MultiReader(body, iotest.ErrReader(io.ErrUnexpectedEOF))
	}
	return &http.Response{StatusCode: c.status, Header: http.Header{"Retry-After": {c.retry}},
		Body: io.NopCloser(body)}, nil
}

func (c canned) client() *client {
	return &client{http: &http.Client{Transport: c}, timeout: time.Second, rec: NewRecorder(time.Now)}
}

// TestSubmitOutcome checks what responses to a submit mean. If an unknown outcome counted as a
// rejection, the checks would report false violations. The other way round they would miss real
// ones.
func TestSubmitOutcome(t *testing.T) {
	dial := &net.OpError{Op: "dial", Err: errors.New("refused")}
	for _, c := range []struct {
		name string
		canned
		key     string
		outcome Outcome
		code    string
		id      string
	}{
		{"queued", canned{status: 200, body: `{"id":"a","status":"PENDING"}`}, "", OK, "", "a"},
		{"queued and not finished in time", canned{status: 202, body: `{"id":"a","status":"STARTED"}`}, "", OK, "",
			"a"},
		{"no leader", canned{status: 503, body: `{"code":"no_leader"}`}, "", Refused, "no_leader", ""},
		{"no leader on the second try", canned{status: 503, body: `{"code":"no_leader"}`, again: true}, "k", Unknown,
			"no_leader", ""},
		{"queue full", canned{status: 429, body: `{"code":"queue_full"}`}, "", Refused, "queue_full", ""},
		{"unknown", canned{status: 503, body: `{"code":"unknown","id":"a"}`}, "", Unknown, "unknown", "a"},
		{"a server error", canned{status: 500, body: `{"code":"internal"}`}, "", Unknown, "internal", ""},
		{"a proxy error", canned{status: 502, body: `<html>`}, "", Unknown, "http_502", ""},
		{"incomplete", canned{status: 200, body: `{"id":"a"`, cut: true}, "", Unknown, "io", ""},
		{"nonsense", canned{status: 200, body: `hello`}, "", Unknown, "io", ""},
		{"no connection", canned{err: dial}, "", Refused, "io", ""},
		{"no connection, but maybe sent before", canned{err: dial}, "k", Unknown, "io", ""},
		{"no response", canned{err: io.ErrUnexpectedEOF}, "", Unknown, "io", ""},
	} {
		t.Run(c.name, func(t *testing.T) {
			k := c.client()
			op, _ := k.submit(t.Context(), Node{"n1", "http://n1"}, &request{tasks: []Task{{N: 1}}, key: c.key}, 0)
			if op.Outcome != c.outcome || op.Code != c.code || op.Tasks[0].ID != c.id {
				t.Errorf("got %s, %q, id %q, want %s, %q, id %q", op.Outcome, op.Code, op.Tasks[0].ID, c.outcome,
					c.code, c.id)
			}
			if h := k.rec.History(); len(h.Ops) != 1 || h.Ops[0].Code != c.code {
				t.Errorf("got %v recorded, want this operation", h.Ops)
			}
		})
	}
}

// TestReadOutcome checks that a missing task counts as a result and an error does not.
func TestReadOutcome(t *testing.T) {
	for _, c := range []struct {
		name string
		canned
		outcome Outcome
		status  string // "" means nothing was read
	}{
		{"a record", canned{status: 200, body: `{"id":"a","status":"STARTED"}`}, OK, "STARTED"},
		{"no such task", canned{status: 404, body: `{"code":"not_found"}`}, OK, Absent},
		{"no such path", canned{status: 404, body: `{"code":"no_such_path"}`}, Refused, ""},
		{"no leader", canned{status: 503, body: `{"code":"no_leader"}`}, Refused, ""},
		{"no record", canned{status: 200, body: `{}`}, Unknown, ""},
	} {
		t.Run(c.name, func(t *testing.T) {
			op, _ := c.client().read(t.Context(), Node{"n1", "http://n1"}, "a", Default, 0)
			status := ""
			if op.Record != nil {
				status = op.Record.Status
			}
			if op.Outcome != c.outcome || status != c.status {
				t.Errorf("got %s, %q, want %s, %q", op.Outcome, status, c.outcome, c.status)
			}
		})
	}
}

// TestPause checks that a client waits as long as Retry-After says, up to a limit.
func TestPause(t *testing.T) {
	for retry, want := range map[string]time.Duration{"1": time.Second, "0": 0, "3600": maxRetryAfter, "-1": 0,
		"soon": 0, "": 0} {
		c := canned{status: 503, body: `{"code":"no_leader"}`, retry: retry}
		if _, a := c.client().cancel(t.Context(), Node{"n1", "http://n1"}, "a"); a.retryAfter != want {
			t.Errorf("Retry-After %q: got %s, want %s", retry, a.retryAfter, want)
		}
	}
}
