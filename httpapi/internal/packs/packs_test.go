package packs_test

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http/httptest"
	"strings"
	"testing"

	"pytasks/fsm"
	"pytasks/httpapi"
	"pytasks/httpapi/internal/access"
	"pytasks/httpapi/internal/packs"
	"pytasks/httpapi/internal/test/apitest"
	"pytasks/httpapi/wire"
)

func packSetup(f *apitest.FakePacks) *apitest.Setup {
	return apitest.New(func(o *httpapi.Options) { o.Packs, o.MaxPack = f, 10 })
}

// TestPackForSubmitters: callers who may submit tasks without a token see the arguments of tasks,
// but nothing about the nodes.
func TestPackForSubmitters(t *testing.T) {
	list := []wire.Pack{{
		Name: "hello", Tasks: []wire.PackTask{{Type: "hello.main.greet", Schema: json.RawMessage(`{"title":"args"}`)}},
		Nodes: []wire.PackNode{{Name: "ada", Status: wire.PackFailed, Error: "no Python"}}, Releases: []wire.PackRelease{{Release: "1.0+abc"}},
		Packages: []string{"numpy==2.1.0"},
	}}
	for mode, want := range map[access.Anonymous][4]bool{access.AnonymousSubmit: {true}, access.AnonymousRead: {true, true, true, true}, access.AnonymousNone: {}} {
		s := apitest.New(func(o *httpapi.Options) { o.Anonymous, o.Packs = mode, &apitest.FakePacks{StoredList: list} })
		body := s.Do("GET", "/packs/hello", "").Body.String()
		got := [4]bool{strings.Contains(body, `"title":"args"`), strings.Contains(body, "ada"), strings.Contains(body, "1.0+abc"), strings.Contains(body, "numpy")}
		if got != want {
			t.Errorf("%s: arguments, nodes, releases, packages: got %v, want %v: %s", mode, got, want, body)
		}
	}
}

func TestInstallPack(t *testing.T) {
	const zip, js = "application/zip", "application/json"
	for _, tt := range []struct {
		target, kind, body string
		status             int
		want               string // the call of Packs, or a part of the answer
	}{
		{"/packs", zip, "PK", 200, "install url= index= name= sha256="},
		{"/packs?name=other&sha256=00", "application/gzip", "gz", 200, "install url= index= name=other sha256=00"},
		{"/packs", zip, "PK345678901", 413, "larger than 10 bytes"},
		{"/packs", js, `{"url":"https://example.com/p.zip","sha256":"ab"}`, 200, "install url=https://example.com/p.zip index= name= sha256=ab"},
		{"/packs", js, `{"name":"hello"}`, 200, "install url= index=hello name= sha256="},
		{"/packs", js, `{"url":"https://example.com/p.zip","name":"mine"}`, 200, "install url=https://example.com/p.zip index= name=mine sha256="},
		{"/packs", js, `{}`, 400, "does not say which pack"},
		{"/packs", js, `{"uri":"x"}`, 400, `unknown field \"uri\"`},
		{"/packs", js, `{"url":1}`, 400, "the field url must be a string"},
		{"/packs", "text/plain", `x`, 400, "content type"},
	} {
		f := &apitest.FakePacks{}
		w := packSetup(f).Local("POST", tt.target, tt.kind, tt.body)
		if got := f.LastCall + w.Body.String(); w.Code != tt.status || !strings.Contains(got, tt.want) {
			t.Errorf("%s %s: got %d, %s; want %d, %s", tt.target, tt.body, w.Code, got, tt.status, tt.want)
		}
		if tt.status == 200 && tt.kind != js && f.Archive != tt.body {
			t.Errorf("%s: the archive came as %q", tt.target, f.Archive)
		}
	}
}

// TestLocalToken: the local token works only for programs on the node's machine, not for web pages
// or through a proxy.
func TestLocalToken(t *testing.T) {
	requests := [][2]string{{"POST", "/packs"}, {"DELETE", "/packs/hello"}, {"POST", "/packs/hello/rollback"}}
	for name, tt := range map[string]struct {
		headers []string
		allowed bool
	}{
		"the command line":           {nil, true},
		"IPv6":                       {[]string{"Remote", "[::1]:99", "Host", "[::1]:8080"}, true},
		"localhost":                  {[]string{"Host", "localhost:8080"}, true},
		"the node's own page":        {[]string{"Origin", "http://127.0.0.1:8080"}, true},
		"another token":              {[]string{"Authorization", "Bearer local-other"}, false},
		"no token":                   {[]string{"Authorization", ""}, false},
		"another machine":            {[]string{"Remote", "192.0.2.1:99"}, false},
		"a Unix socket":              {[]string{"Remote", "pipe"}, false},
		"a page of another site":     {[]string{"Origin", "https://example.com"}, false},
		"a sandboxed page":           {[]string{"Origin", "null"}, false},
		"a rebound name":             {[]string{"Host", "evil.example"}, false},
		"a page on a rebound name":   {[]string{"Host", "example.com:8080", "Origin", "http://example.com:8080"}, false},
		"through a proxy":            {[]string{"X-Forwarded-For", "192.0.2.1"}, false},
		"through a standard proxy":   {[]string{"Forwarded", "for=192.0.2.1"}, false},
		"another machine, forwarded": {[]string{"Remote", "192.0.2.1:99", "X-Forwarded-For", "127.0.0.1"}, false},
	} {
		for _, r := range requests {
			f := &apitest.FakePacks{}
			w := packSetup(f).Local(r[0], r[1], "application/zip", "PK", tt.headers...)
			if (w.Code == 200) != tt.allowed || (f.LastCall != "") != tt.allowed || !tt.allowed && w.Code != 401 && w.Code != 403 {
				t.Errorf("%s: %s %s: got %d and asked %q, want it allowed: %v", name, r[0], r[1], w.Code, f.LastCall, tt.allowed)
			}
		}
	}
}

func TestPackRequests(t *testing.T) {
	for target, want := range map[string]string{
		"DELETE /packs/a": "remove a  false",
		"DELETE /packs/a?force=true&release=1.0%2Bab": "remove a 1.0+ab true",
		"POST /packs/a/rollback":                      "use a ",
		"POST /packs/a/rollback?release=1.0%2Bab":     "use a 1.0+ab",
	} {
		f := &apitest.FakePacks{}
		method, path, _ := strings.Cut(target, " ")
		if w := packSetup(f).Local(method, path, "", ""); w.Code != 200 || f.LastCall != want {
			t.Errorf("%s: got %d and asked %q, want %q", target, w.Code, f.LastCall, want)
		}
	}
	s := packSetup(&apitest.FakePacks{StoredList: []wire.Pack{{Name: "a", Nodes: []wire.PackNode{{Name: "n1", Status: "ready"}}}}})
	if body := s.Do("GET", "/packs", "").Body.String(); !strings.HasPrefix(body, `{"packs":[{"name":"a",`) {
		t.Errorf("GET /packs = %s", body)
	}
	if body := s.Do("GET", "/packs/a", "").Body.String(); !strings.Contains(body, `"nodes":[{"name":"n1","status":"ready"}]`) {
		t.Errorf("GET /packs/a = %s", body)
	}
	if w := s.Do("GET", "/packs/b", ""); w.Code != 404 {
		t.Errorf("GET /packs/b = %d, want 404", w.Code)
	}
	if w := s.Local("DELETE", "/packs/a?force=perhaps", "", ""); w.Code != 400 {
		t.Errorf("force=perhaps = %d, want 400", w.Code)
	}
}

func TestPackErrors(t *testing.T) {
	for _, tt := range []struct {
		err    error
		status int
		text   string
	}{
		{&packs.PackError{Message: "the pack has no tasks", Traceback: "File main.py"}, 422, `"detail":"File main.py"`},
		{fmt.Errorf("install: %w", fsm.ErrNoLeader), 503, "no_leader"},
		{fsm.ErrUnknown, 503, "GET /packs"},
		{context.DeadlineExceeded, 503, "GET /packs"},
		{fsm.ErrPackBusy, 409, "pack_busy"},
		{fsm.ErrNotFound, 404, "not_found"},
		{errors.New("disk"), 500, "Internal Server Error"},
	} {
		w := packSetup(&apitest.FakePacks{Err: tt.err}).Local("DELETE", "/packs/a", "", "")
		if w.Code != tt.status || !strings.Contains(w.Body.String(), tt.text) {
			t.Errorf("%v: got %d, %s; want %d, %s", tt.err, w.Code, w.Body, tt.status, tt.text)
		}
	}
}

// TestNoSuchPack: the answer says whether a pack does not exist, or exists but cannot be removed.
func TestNoSuchPack(t *testing.T) {
	f := &apitest.FakePacks{Err: fsm.ErrNotFound, StoredList: []wire.Pack{
		{Name: "own", Kind: "go"}, {Name: "a", Releases: []wire.PackRelease{{Release: "1.0+ab"}, {Release: "1.1+cd"}}},
	}}
	for target, want := range map[string]string{
		"DELETE /packs/b":                  "There is no pack b. GET /packs",
		"DELETE /packs/own":                "The pack own is compiled into the nodes' program",
		"POST /packs/own/rollback":         "The pack own is compiled into the nodes' program",
		"DELETE /packs/a?release=1.0":      "The pack a has no release 1.0. Its releases are 1.0+ab, 1.1+cd.",
		"POST /packs/a/rollback?release=2": "The pack a has no release 2. Its releases are 1.0+ab, 1.1+cd.",
	} {
		method, path, _ := strings.Cut(target, " ")
		if w := packSetup(f).Local(method, path, "", ""); w.Code != 404 || !strings.Contains(w.Body.String(), want) {
			t.Errorf("%s: got %d, %s; want 404 and %q", target, w.Code, w.Body, want)
		}
	}
}

// TestSubmitNamesRelease: a task runs on the release that its args were checked with.
func TestSubmitNamesRelease(t *testing.T) {
	catalog := apitest.NewCatalog()
	catalog.Release = "1.0+ab"
	s := apitest.New(func(o *httpapi.Options) { o.Catalog = catalog })
	apitest.WantStatus(t, s.Do("POST", "/task", `{"type":"test.main.add","args":{"x":1,"y":2}}`), 200)
	if got := s.Tasks.Last(t).Release; got != "1.0+ab" {
		t.Errorf("release %q, want 1.0+ab", got)
	}
}

func TestLog(t *testing.T) {
	s := apitest.New()
	s.Tasks.OnLog = func(id string, follow bool, out func([]byte) error) error {
		if id == "absent" {
			return fsm.ErrNotFound
		}
		if id == "silent" {
			return nil
		}
		return errors.Join(out([]byte("one\n")), out(fmt.Appendf(nil, "%v\xff", follow)))
	}
	for target, want := range map[string]string{
		"/task/a/logs": "one\nfalse\xff", "/task/a/logs?follow=1": "one\ntrue\xff", "/task/silent/logs": "",
	} {
		w := s.Do("GET", target, "")
		if w.Code != 200 || w.Body.String() != want || w.Header().Get("X-Content-Type-Options") != "nosniff" {
			t.Errorf("%s: got %d, %q, want %q", target, w.Code, w.Body, want)
		}
	}
	for target, want := range map[string]int{"/task/absent/logs": 404, "/task/a/logs?follow=maybe": 400} {
		if w := s.Do("GET", target, ""); w.Code != want {
			t.Errorf("%s: got %d, want %d", target, w.Code, want)
		}
	}
}

// TestLogCutOff: if a log ends too early, the client gets an error.
func TestLogCutOff(t *testing.T) {
	s := apitest.New()
	s.Tasks.OnLog = func(_ string, _ bool, out func([]byte) error) error {
		return errors.Join(out([]byte("one\n")), fsm.ErrNoLeader)
	}
	server := httptest.NewServer(s)
	defer server.Close()
	resp, err := server.Client().Get(server.URL + "/task/a/logs?follow=1")
	if err != nil {
		t.Fatal(err)
	}
	defer resp.Body.Close()
	if body, err := io.ReadAll(resp.Body); err == nil || string(body) != "one\n" {
		t.Errorf("read %q, %v; want its beginning and an error", body, err)
	}
}

// TestProgress: GET /task/:id shows what a running task has reported.
func TestProgress(t *testing.T) {
	s := apitest.New()
	s.Tasks.Tasks["a"] = &fsm.Task{Key: make([]byte, 16), CustomId: "a", Status: fsm.Status_STARTED, Args: []byte("{}"), Release: "1.0+ab",
		Progress: &fsm.Progress{Fraction: 0.25, Text: "a \"quarter\""}}
	body := s.Do("GET", "/task/a", "").Body.String()
	if !strings.Contains(body, `"progress":{"fraction":0.25,"text":"a \"quarter\""}`) || !strings.Contains(body, `"release":"1.0+ab"`) {
		t.Errorf("got %s", body)
	}
}

func TestUnconfirmedRollback(t *testing.T) {
	for query, want := range map[string]string{"": "would undo the first", "?release=1.0%2Bab": "is safe"} {
		w := packSetup(&apitest.FakePacks{Err: fsm.ErrUnknown}).Local("POST", "/packs/a/rollback"+query, "", "")
		if w.Code != 503 || !strings.Contains(w.Body.String(), want) {
			t.Errorf("%q: got %d, %s; want 503 and %q", query, w.Code, w.Body, want)
		}
	}
}
