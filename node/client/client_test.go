package client

import (
	"encoding/json"
	"errors"
	"io"
	"net/http"
	"net/http/httptest"
	"slices"
	"strings"
	"testing"

	"pytasks/httpapi"
	"pytasks/node/client/clienttest"
)

func newTestClient(t *testing.T, addrs ...string) *Client {
	t.Helper()
	c, err := New(Options{Addrs: addrs})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(c.http.CloseIdleConnections)
	return c
}

func TestTriesNextAddress(t *testing.T) {
	api, url := clienttest.New(t)
	c := newTestClient(t, clienttest.DeadAddr(t), url)
	task, err := c.Submit(t.Context(), &Submission{Type: "test.main.add", Args: map[string]json.RawMessage{"x": json.RawMessage("1"), "y": json.RawMessage("2")}}, "")
	if err != nil {
		t.Fatalf("got %v, want the second address to answer", err)
	}
	if task, err = c.Await(t.Context(), task.ID); err != nil || string(task.Result) != "3" {
		t.Fatalf("got %+v, %v, want the result 3", task, err)
	}
	if got := int(c.preferred.Load()); got != 1 {
		t.Errorf("begins with address %d, want 1, which answered", got)
	}
	if got := api.Requests(); len(got) != 2 {
		t.Errorf("got requests %q, want two", got)
	}
}

func TestUnreachable(t *testing.T) {
	a, b := clienttest.DeadAddr(t), clienttest.DeadAddr(t)
	_, err := newTestClient(t, a, b).Types(t.Context())
	var unreachable *UnreachableError
	if !errors.As(err, &unreachable) {
		t.Fatalf("got %v, want an UnreachableError", err)
	}
	for _, part := range []string{a, b, "connection refused", "pytasks dev"} {
		if !strings.Contains(err.Error(), part) {
			t.Errorf("got %q, want %q in it", err, part)
		}
	}
}

// TestStale: the client reports answers that a node without a majority has marked as possibly out
// of date.
func TestStale(t *testing.T) {
	node := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.URL.Path == "/users" {
			w.Header().Set(httpapi.StaleHeader, "true")
		}
		io.WriteString(w, "{}")
	}))
	defer node.Close()
	c := newTestClient(t, node.URL)
	var stale []string
	c.OnStale = func(addr string) { stale = append(stale, addr) }
	for _, path := range []string{"/tasks", "/users"} {
		if _, err := c.do(t.Context(), request{method: http.MethodGet, path: path}); err != nil {
			t.Fatal(err)
		}
	}
	if !slices.Equal(stale, []string{node.URL}) {
		t.Errorf("got stale answers from %q, want one from %s", stale, node.URL)
	}
}

// TestRepeatsOnlyIdempotentRequests: if a connection breaks, the node may have done the request.
// The client sends it again only if it has an idempotency key.
func TestRepeatsOnlyIdempotentRequests(t *testing.T) {
	breaks := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) { panic(http.ErrAbortHandler) }))
	defer breaks.Close()
	api, url := clienttest.New(t)
	s := &Submission{Type: "test.main.add", Args: map[string]json.RawMessage{}}

	_, err := newTestClient(t, breaks.URL, url).Submit(t.Context(), s, "")
	if err == nil || !strings.Contains(err.Error(), "may have carried out the request") {
		t.Errorf("without a key: got %v, want an error that says that the outcome is unknown", err)
	}
	if got := api.Requests(); len(got) != 0 {
		t.Errorf("without a key: got %q sent again, want nothing", got)
	}
	task, err := newTestClient(t, breaks.URL, url).Submit(t.Context(), s, "k")
	if err != nil || task.ID == "" {
		t.Errorf("with a key: got %v, want the second address to answer", err)
	}
}

// TestRetriesWithoutLeader: the client retries after 503, but not after other errors such as 429.
func TestRetriesWithoutLeader(t *testing.T) {
	api, url := clienttest.New(t)
	refusals := 2
	api.Override = func(w http.ResponseWriter, _ *http.Request) bool {
		if refusals--; refusals >= 0 {
			clienttest.AnswerError(w, http.StatusServiceUnavailable, "no_leader", "no leader")
			return true
		}
		return false
	}
	if _, err := newTestClient(t, url).Types(t.Context()); err != nil {
		t.Errorf("got %v, want the third answer", err)
	}

	refusals = 1000
	c := newTestClient(t, url)
	c.RetryFor = 0
	_, err := c.Types(t.Context())
	var refused *APIError
	if !errors.As(err, &refused) || refused.Code != "no_leader" || refused.Status != 503 {
		t.Errorf("without patience: got %v, want the refusal", err)
	}

	api.Override = func(w http.ResponseWriter, _ *http.Request) bool {
		clienttest.AnswerError(w, http.StatusTooManyRequests, "queue_full", "the queue is full")
		return true
	}
	before := len(api.Requests())
	_, err = newTestClient(t, url).Types(t.Context())
	if !errors.As(err, &refused) || refused.Code != "queue_full" || len(api.Requests()) != before+1 {
		t.Errorf("queue full: got %v after %d requests, want the refusal after one", err, len(api.Requests())-before)
	}
}

func TestAPIError(t *testing.T) {
	for _, tt := range []struct {
		status int
		body   string
		want   string
	}{
		{422, `{"message": "first. ", "code": "invalid_task", "errors": [{"message": "first. "}, {"message": "second"}]}`, "first; second"},
		{422, `{"message": "p.", "errors": [{"message": "p doesnt match.", "got": "<class 'str'> at [0]"}]}`, "p doesnt match (got <class 'str'> at [0])"},
		{422, `{"message": "only", "errors": [{"message": "only"}]}`, "only"},
		{400, `{"message": "Input payload validation failed", "errors": {"type": "x"}, "detail": "no type"}`, "Input payload validation failed: no type"},
		{502, `<html>`, "returned 502 Bad Gateway: the proxy gets no answer from a node; " +
			"check that the nodes run, and that it has their addresses"},
		{404, `{"message": "there is nothing at this path", "code": "no_such_path"}`,
			"cannot do this, probably because it runs an older release; use --addr to ask an upgraded node"},
	} {
		server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
			w.WriteHeader(tt.status)
			w.Write([]byte(tt.body))
		}))
		c := newTestClient(t, server.URL)
		c.RetryFor = 0
		_, err := c.Types(t.Context())
		server.Close()
		if err == nil || !strings.HasSuffix(err.Error(), tt.want) {
			t.Errorf("%s: got %v, want %q", tt.body, err, tt.want)
		}
	}
}

func TestBaseURL(t *testing.T) {
	for addr, want := range map[string]string{
		"127.0.0.1:8080": "http://127.0.0.1:8080", "http://a:1/": "http://a:1", "https://a/pytasks/": "https://a/pytasks",
		"": "", "ftp://a": "", "http://": "", "http://a?x=1": "", "http://a b": "",
	} {
		if got, err := BaseURL(addr); got != want || (err == nil) != (want != "") {
			t.Errorf("%q: got %q, %v, want %q", addr, got, err, want)
		}
	}
}

// TestMarshalKeepsEmptyFields checks that programs which print a task as JSON get the keys of the releases.
func TestMarshalKeepsEmptyFields(t *testing.T) {
	for key, v := range map[string]any{`"node":""`: Task{}, `"reruns":0`: Workflow{}, `"parts":null`: Step{}} {
		if text, err := json.Marshal(v); err != nil || !strings.Contains(string(text), key) {
			t.Errorf("got %s, %v; want it to contain %s", text, err, key)
		}
	}
}
