package httpapi_test

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"io"
	"log/slog"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"

	"pytasks/fsm"
	"pytasks/httpapi"
	"pytasks/httpapi/auth"
	"pytasks/httpapi/internal/test/apitest"
)

func TestRouteTable(t *testing.T) {
	seen := map[string]bool{}
	for _, rt := range apitest.New().Routes() {
		if rt.Summary == "" || rt.Handle == nil || seen[rt.Method+rt.Pattern] {
			t.Errorf("bad route %s %s", rt.Method, rt.Pattern)
		}
		seen[rt.Method+rt.Pattern] = true
	}
}

func TestPaths(t *testing.T) {
	s := apitest.New()
	for _, tt := range []struct {
		method, path string
		status       int
		allow        string
	}{
		{"GET", "/nope", 404, ""},
		{"GET", "/task/", 404, ""},
		{"POST", "/task/", 404, ""},
		{"GET", "/tasks/", 404, ""},
		{"GET", "/TASKS", 404, ""},
		{"GET", "/task/a/b", 404, ""},
		{"GET", "/task/a%2Fb", 404, ""},
		{"OPTIONS", "/nope", 404, ""},
		{"POST", "/", 405, "GET, HEAD, OPTIONS"},
		{"DELETE", "/task", 405, "GET, HEAD, OPTIONS, POST"},
		{"GET", "/tasks/batch", 405, "OPTIONS, POST"},
		{"GET", "/task/a/cancel", 405, "OPTIONS, POST"},
		{"GET", "/task/a/retry", 405, "OPTIONS, POST"},
		{"GET", "/nodes/a", 405, "DELETE, OPTIONS"},
		{"PUT", "/ping", 405, "GET, HEAD, OPTIONS"},
		{"OPTIONS", "/task", 200, "GET, HEAD, OPTIONS, POST"},
		{"OPTIONS", "/ping", 200, "GET, HEAD, OPTIONS"},
	} {
		w := s.Do(tt.method, tt.path, "")
		if w.Code != tt.status || w.Header().Get("Allow") != tt.allow {
			t.Errorf("%s %s: got %d, Allow %q; want %d, %q", tt.method, tt.path, w.Code, w.Header().Get("Allow"), tt.status, tt.allow)
			continue
		}
		switch tt.status {
		case 200:
			if w.Body.Len() > 0 {
				t.Errorf("%s %s: body %q", tt.method, tt.path, w.Body)
			}
		case 405:
			if a := apitest.Decode(t, w); a.Message != "The method is not allowed for the requested URL." {
				t.Errorf("%s %s: message %q", tt.method, tt.path, a.Message)
			}
		default:
			if a := apitest.Decode(t, w); a.Message == "" {
				t.Errorf("%s %s: no message", tt.method, tt.path)
			}
		}
	}
}

// TestHead: HEAD returns the same status and length as GET, without a body.
func TestHead(t *testing.T) {
	s := apitest.New()
	s.Tasks.Tasks["big"] = &fsm.Task{CustomId: "big", Args: []byte(`{"x":"` + strings.Repeat("x", 10_000) + `"}`), Status: fsm.Status_PENDING}
	server := httptest.NewServer(s)
	defer server.Close()
	client := &http.Client{Transport: &http.Transport{DisableCompression: true}} // which hides lengths
	defer client.CloseIdleConnections()
	for _, path := range []string{"/ping", "/", "/docs/swagger-ui.css", "/openapi.json", "/tasks", "/task/big", "/task/none", "/livez"} {
		get, err := client.Get(server.URL + path)
		if err != nil {
			t.Fatal(err)
		}
		want, _ := io.ReadAll(get.Body)
		get.Body.Close()
		head, err := client.Head(server.URL + path)
		if err != nil {
			t.Fatal(err)
		}
		got, _ := io.ReadAll(head.Body)
		head.Body.Close()
		if head.StatusCode != get.StatusCode || len(got) > 0 || head.ContentLength != int64(len(want)) || get.ContentLength != int64(len(want)) {
			t.Errorf("%s: HEAD %d with length %d and %d bytes; GET %d with length %d and %d bytes", path,
				head.StatusCode, head.ContentLength, len(got), get.StatusCode, get.ContentLength, len(want))
		}
	}
}

// TestQuery: unknown parameters are an error, so that a filter with a typo does not match
// everything. Public routes ignore them, because health checks and browsers add some.
func TestQuery(t *testing.T) {
	s := apitest.New()
	s.Tasks.OnList = func(fsm.Filter) (fsm.Page, error) { return fsm.Page{}, nil }
	s.Tasks.Tasks["a"] = &fsm.Task{CustomId: "a", Args: []byte("{}"), Status: fsm.Status_PENDING}
	token := s.Accounts.Add(t, "ann", []string{auth.Admin}, nil)
	for _, tt := range []struct {
		method, target string
		status         int
		message        string
	}{
		{"GET", "/task?stauts=FAILURE", 400, `unknown query parameter "stauts": GET /task takes id, status, `},
		{"GET", "/task?type=a&type=b", 400, "the query parameter type is given more than once"},
		{"GET", "/task?limit=5;status=FAILURE", 400, "cannot read the query parameters: invalid semicolon separator in query"},
		{"HEAD", "/task?stauts=FAILURE", 400, ""},
		{"POST", "/task?countdown=5", 400, `unknown query parameter "countdown": POST /task takes wait`},
		{"GET", "/task/a?follow=1", 400, `unknown query parameter "follow": GET /task/{id} takes wait, consistency, omit_args`},
		{"GET", "/tasks?pack=test", 400, `unknown query parameter "pack": GET /tasks takes type, fields`},
		{"DELETE", "/users/a?force", 400, `unknown query parameter "force": DELETE /users/{name} takes none`},
		{"GET", "/task?status=FAILURE&_=1700000000", 200, ""}, // jQuery's cache: false
		{"GET", "/task/a?_=1700000000", 200, ""},
		{"GET", "/metrics?name[]=pytasks_http_requests_total&name[]=x", 200, ""},
		{"GET", "/ping?from=balancer", 200, ""},
		{"GET", "/livez?verbose", 200, ""},
		{"GET", "/docs/start.js?v=2", 200, ""},
	} {
		w := s.Do(tt.method, tt.target, "", "Authorization", token)
		apitest.WantStatus(t, w, tt.status)
		if tt.message != "" {
			if a := apitest.Decode(t, w); !strings.HasPrefix(a.Message, tt.message) || a.Code != "bad_request" {
				t.Errorf("%s %s: got %s, want %q", tt.method, tt.target, w.Body, tt.message)
			}
		}
	}
}

func TestPanic(t *testing.T) {
	s := apitest.New()
	s.Tasks.OnTask = func(context.Context, string) (*fsm.Task, error) { panic("secret detail") }
	w := s.Do("GET", "/task/a", "")
	apitest.WantStatus(t, w, 500)
	if a := apitest.Decode(t, w); a.Message != "Internal Server Error" || strings.Contains(w.Body.String(), "secret") {
		t.Errorf("body: %s", w.Body)
	}
	// The next request works.
	apitest.WantStatus(t, s.Do("GET", "/ping", ""), 200)

	s.Tasks.OnTask = func(context.Context, string) (*fsm.Task, error) { panic(http.ErrAbortHandler) }
	defer func() {
		if v := recover(); v != http.ErrAbortHandler {
			t.Errorf("recovered %v, want http.ErrAbortHandler", v)
		}
	}()
	s.Do("GET", "/task/a", "")
}

func TestMetrics(t *testing.T) {
	s := apitest.New()
	s.Tasks.Tasks["a"] = &fsm.Task{CustomId: "a", Args: []byte("{}"), Status: fsm.Status_PENDING}
	s.Tasks.OnTask = nil
	for range 3 {
		s.Do("GET", "/task/a", "")
	}
	s.Do("GET", "/task/b", "")
	s.Do("POST", "/task", "{}")
	s.Do("GET", "/some/path", "")
	s.Do("GET", "/other/path", "")
	s.Tasks.OnTask = func(context.Context, string) (*fsm.Task, error) { panic("x") }
	s.Do("GET", "/task/a", "")

	w := s.Do("GET", "/metrics", "")
	apitest.WantStatus(t, w, 200)
	for _, line := range []string{
		`pytasks_http_requests_total{code="200",method="GET",route="/task/:id"} 3`,
		`pytasks_http_requests_total{code="404",method="GET",route="/task/:id"} 1`,
		`pytasks_http_requests_total{code="500",method="GET",route="/task/:id"} 1`,
		`pytasks_http_requests_total{code="400",method="POST",route="/task"} 1`,
		`pytasks_http_requests_total{code="404",method="any",route="none"} 2`,
		`pytasks_http_request_duration_seconds_count{route="/task/:id"} 5`,
	} {
		if !strings.Contains(w.Body.String(), line+"\n") {
			t.Errorf("no line %s", line)
		}
	}
}

func TestToken(t *testing.T) {
	s := apitest.New()
	for _, tt := range []struct {
		body, field string
		status      int
		message     string
	}{
		{``, "user", 400, "Input payload validation failed"},
		{`[]`, "user", 400, "Input payload validation failed"},
		{`{"password":"p"}`, "user", 400, "Input payload validation failed"},
		{`{"user":"u"}`, "password", 400, "Input payload validation failed"},
		{`{"user":"testuser","password":"testpass"}`, "", 401, "Your credentials are invalid."},
		{`{"user":null,"password":5}`, "", 401, "Your credentials are invalid."},
	} {
		for _, method := range []string{"GET", "POST"} {
			w := s.Do(method, "/token", tt.body)
			apitest.WantStatus(t, w, tt.status)
			a := apitest.Decode(t, w)
			if a.Message != tt.message {
				t.Errorf("%s %s: message %q, want %q", method, tt.body, a.Message, tt.message)
			}
			if tt.field != "" && !strings.HasPrefix(a.Fields(t)[tt.field], "You need to inform "+tt.field+" Missing required parameter in the JSON body") {
				t.Errorf("%s %s: errors %s", method, tt.body, a.Errors)
			}
		}
	}
	for token, message := range map[string]string{
		"":         "This endpoint requires the 'Authorization: Bearer JWT_token' header.",
		"Bearer":   "This token is invalid",
		"Bearer x": "This token is invalid",
	} {
		w := s.Do("GET", "/protected", "", "Authorization", token)
		apitest.WantStatus(t, w, 401)
		if a := apitest.Decode(t, w); a.Message != message || !strings.HasPrefix(w.Header().Get("WWW-Authenticate"), "Bearer") {
			t.Errorf("token %q: %q", token, a.Message)
		}
	}
}

// TestRequestID: every error has a request id in the body and in a header. Internal errors have it
// in the log too. Clients can choose the id.
func TestRequestID(t *testing.T) {
	var log bytes.Buffer
	s := apitest.New(func(o *httpapi.Options) { o.Logger = slog.New(slog.NewTextHandler(&log, nil)) })
	s.Tasks.OnTask = func(_ context.Context, id string) (*fsm.Task, error) {
		switch id {
		case "broken":
			return nil, errors.New("private details")
		case "panics":
			panic("private details")
		}
		return nil, fsm.ErrNotFound
	}
	seen := map[string]bool{}
	for _, path := range []string{"/task/none", "/task/broken", "/task/panics", "/nothing", "/task/none?wait=x"} {
		for _, given := range []string{"", "my-id:1", "not one\x01", strings.Repeat("x", 65)} {
			w := s.Do("GET", path, "", "X-Request-Id", given)
			var body struct {
				ID string `json:"request_id"`
			}
			if err := json.Unmarshal(w.Body.Bytes(), &body); err != nil || body.ID == "" || body.ID != w.Header().Get("X-Request-Id") {
				t.Fatalf("%s: got %s with the header %q, %v", path, w.Body, w.Header().Get("X-Request-Id"), err)
			}
			if own := given == "my-id:1"; own != (body.ID == given) || !own && seen[body.ID] {
				t.Errorf("%s with the id %q: got %q", path, given, body.ID)
			}
			seen[body.ID] = true
			if logged := strings.Contains(log.String(), "request="+body.ID); logged != (w.Code == 500) {
				t.Errorf("%s: %d, logged with its id: %t", path, w.Code, logged)
			}
			log.Reset()
		}
	}
}
