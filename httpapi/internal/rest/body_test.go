package rest_test

import (
	"bytes"
	"context"
	"io"
	"net/http"
	"net/http/httptest"
	"os"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"
	"unicode/utf16"

	"pytasks/fsm"
	"pytasks/httpapi"
	"pytasks/httpapi/auth"
	"pytasks/httpapi/internal/rest"
	"pytasks/httpapi/internal/tasks"
	"pytasks/httpapi/internal/test/apitest"
)

const (
	typeMissing = "You need to inform type Missing required parameter in the JSON body"
	argsMissing = "You need to inform args dict Missing required parameter in the JSON body"
)

// TestLargeBodiesWait: a large request waits until other large requests are queued, or gets a 503.
// Small ones do not wait.
func TestLargeBodiesWait(t *testing.T) { synctest.Test(t, testLargeBodiesWait) }

func testLargeBodiesWait(t *testing.T) {
	const size = 600 << 10
	s := apitest.New(func(o *httpapi.Options) { o.MaxBody, o.MaxLargeBodies = 1<<20, 1<<20 })
	entered, leave, result := make(chan struct{}), make(chan struct{}), make(chan struct{})
	s.Tasks.OnSubmit = func(_ context.Context, b *fsm.Submit) (*fsm.Outcome, error) {
		if len(b.Tasks[0].Args) > 1000 {
			entered <- struct{}{}
			<-leave
		}
		return &fsm.Outcome{Ids: tasks.IDsOf(b.Tasks), Status: fsm.Status_PENDING}, nil
	}
	s.Tasks.OnWait = func(context.Context, string) (*fsm.Task, error) {
		<-result
		return nil, fsm.ErrUnknown
	}
	large := `{"type":"test.main.echo","args":{"value":"` + strings.Repeat("x", size) + `"}}`
	post := func(path, body string) <-chan int {
		answered := make(chan int, 1)
		go func() { answered <- s.Do("POST", path, body).Code }()
		return answered
	}
	first := post("/task?wait=2m", large)
	<-entered
	w := s.Do("POST", "/task", large)
	apitest.WantStatus(t, w, 503)
	if a := apitest.Decode(t, w); a.Code != "busy" || w.Header().Get("Retry-After") == "" {
		t.Errorf("a second large body: got %+v, Retry-After %q, want busy", a, w.Header().Get("Retry-After"))
	}
	apitest.WantStatus(t, s.Do("POST", "/task", `{"type":"test.main.none","args":{}}`), 200)

	leave <- struct{}{} // the first task is queued now, and its request waits only for the result
	third := post("/task", large)
	<-entered
	leave <- struct{}{}
	if got := <-third; got != 200 {
		t.Errorf("a large body after the first is queued: got %d, want 200", got)
	}
	select {
	case got := <-first:
		t.Errorf("the first request got %d, want it to wait for the result", got)
	default:
	}
	for _, body := range []string{large[:len(large)-1], large[:len(large)-2] + ",}"} { // invalid requests release their memory too
		apitest.WantStatus(t, s.Do("POST", "/task", body), 400)
	}
	last := post("/task", large)
	<-entered
	leave <- struct{}{}
	if got := <-last; got != 200 {
		t.Errorf("a large body after refused ones: got %d, want 200", got)
	}
	close(result)
	if got := <-first; got != 202 {
		t.Errorf("the first request: got %d, want 202", got)
	}
}

// TestSlowBodies: incomplete bodies do not use up the memory for large bodies, whether or not they
// declare their length.
func TestSlowBodies(t *testing.T) {
	const most = 1 << 20
	s := apitest.New(func(o *httpapi.Options) {
		o.MaxBody, o.MaxLargeBodies, o.WriteTimeout, o.WorkDir = most, most, 50*time.Millisecond, t.TempDir()
	})
	var slow sync.WaitGroup
	defer slow.Wait()
	begin := func(length int64, sent int) (end func()) { // returns when the server has read everything that was sent
		r, w := io.Pipe()
		slow.Go(func() {
			req := httptest.NewRequest("POST", "/task", r)
			req.Header.Set("Content-Type", "application/json")
			req.ContentLength = length
			s.ServeHTTP(httptest.NewRecorder(), req)
			r.Close()
		})
		w.Write(make([]byte, sent))
		return func() { w.CloseWithError(io.ErrUnexpectedEOF) }
	}
	large := `{"type":"test.main.echo","args":{"value":"` + strings.Repeat("x", most-1000) + `"}}`
	for range 8 {
		defer begin(-1, 2*rest.SmallBody)()
		defer begin(most, 2*rest.SmallBody)()
	}
	apitest.WantStatus(t, s.Do("POST", "/task", large), 200)

	for range 4 { // together they reach the limit on incomplete bodies
		defer begin(-1, most-100)()
	}
	w := s.Do("POST", "/task", large)
	apitest.WantStatus(t, w, 503)
	if a := apitest.Decode(t, w); a.Code != "busy" || w.Header().Get("Retry-After") == "" {
		t.Errorf("got %+v, Retry-After %q", a, w.Header().Get("Retry-After"))
	}
	apitest.WantStatus(t, s.Do("POST", "/task", `{"type":"test.main.none","args":{}}`), 200)
}

// TestLargeBodiesLeaveNothing: large bodies leave no files behind, and release their memory.
func TestLargeBodiesLeaveNothing(t *testing.T) {
	const most = 1 << 20
	dir := t.TempDir()
	s := apitest.New(func(o *httpapi.Options) {
		o.MaxBody, o.MaxLargeBodies, o.WriteTimeout, o.WorkDir = most, most, 50*time.Millisecond, dir
	})
	large := `{"type":"test.main.echo","args":{"value":"` + strings.Repeat("x", most-1000) + `"}}`
	for range 10 {
		apitest.WantStatus(t, s.Do("POST", "/task", large), 200)
	}
	if left, err := os.ReadDir(dir); err != nil || len(left) > 0 {
		t.Errorf("left behind: %v, %v", left, err)
	}
}

// TestLargeBodyOnFullDisk: a node that is short of disk space refuses large bodies.
func TestLargeBodyOnFullDisk(t *testing.T) {
	s := apitest.New(func(o *httpapi.Options) {
		o.WorkDir = t.TempDir()
		o.CheckSpace = func(size int64) error {
			if size > 2*rest.SmallBody {
				return fsm.ErrDiskFull
			}
			return nil
		}
	})
	for size, want := range map[int]int{rest.SmallBody + 1: 200, 3 * rest.SmallBody: 503} {
		w := s.Do("POST", "/task", `{"type":"test.main.echo","args":{"value":"`+strings.Repeat("x", size)+`"}}`)
		apitest.WantStatus(t, w, want)
		if a := apitest.Decode(t, w); want == 503 && (a.Code != "disk_full" || w.Header().Get("Retry-After") == "") {
			t.Errorf("got %+v, Retry-After %q", a, w.Header().Get("Retry-After"))
		}
	}
}

// TestSubmitBadBody: the Python implementation's messages for status 400.
func TestSubmitBadBody(t *testing.T) {
	s := apitest.New()
	for _, tt := range []struct {
		name, body, field, text string
	}{
		{"empty", "", "type", typeMissing},
		{"null", "null", "type", typeMissing},
		{"list", "[]", "type", typeMissing},
		{"list with the text type", `["type"]`, "type", typeMissing},
		{"number", "5", "type", typeMissing},
		{"text", `"type"`, "type", typeMissing},
		{"true", "true", "type", typeMissing},
		{"invalid JSON", "{", "type", typeMissing},
		{"trailing comma", `{"type":"test.main.none","args":{},}`, "type", typeMissing},
		{"text after the object", `{"type":"test.main.none","args":{}} x`, "type", typeMissing},
		{"single quotes", `{'type':'test.main.none'}`, "type", typeMissing},
		{"bad UTF-8", "{\"type\":\"test.main.none\xff\",\"args\":{}}", "type", typeMissing},
		{"NaN", `{"type":"test.main.hypot","args":{"x":NaN,"y":1}}`, "type", typeMissing},
		{"Infinity", `{"type":"test.main.hypot","args":{"x":-Infinity,"y":1}}`, "type", typeMissing},
		{"type absent", `{"args":{}}`, "type", typeMissing},
		{"type and args absent", `{}`, "type", typeMissing},
		{"type not a string", `{"type":5,"args":{}}`, "type", `You need to inform type as a string, such as "test.main.add": got 'int'`},
		{"args absent", `{"type":"test.main.add"}`, "args", argsMissing},
		{"args absent of an unknown type", `{"type":"nope"}`, "args", argsMissing},
		{"args null", `{"type":"test.main.add","args":null}`, "args", "You need to inform args dict 'NoneType' object is not iterable"},
		{"args int", `{"type":"nope","args":5}`, "args", "You need to inform args dict 'int' object is not iterable"},
		{"args float", `{"type":"nope","args":5e1}`, "args", "You need to inform args dict 'float' object is not iterable"},
		{"args bool", `{"type":"nope","args":true}`, "args", "You need to inform args dict 'bool' object is not iterable"},
		{"args pairs", `{"type":"nope","args":[["x",1],["y",2]]}`, "args", "You need to inform args dict 'list' object is not a dict"},
		{"args text", `{"type":"nope","args":""}`, "args", "You need to inform args dict 'str' object is not a dict"},
		{
			"nested", `{"type":"test.main.echo","args":{"value":` + strings.Repeat("[", 100_000) + strings.Repeat("]", 100_000) + `}}`,
			"args", "You need to inform args dict nested at most 100 levels deep",
		},
	} {
		t.Run(tt.name, func(t *testing.T) {
			w := s.Do("POST", "/task", tt.body, "Content-Type", "application/json")
			apitest.WantStatus(t, w, 400)
			a := apitest.Decode(t, w)
			if a.Message != "Input payload validation failed" {
				t.Errorf("message: got %q", a.Message)
			}
			if got := a.Fields(t); len(got) != 1 || got[tt.field] != tt.text {
				t.Errorf("errors: got %v, want %s: %s", got, tt.field, tt.text)
			}
		})
	}
	if len(s.Tasks.Submits) > 0 {
		t.Errorf("%d refused tasks were submitted", len(s.Tasks.Submits))
	}
}

func TestSubmitNesting(t *testing.T) {
	s := apitest.New()
	nest := func(n int) string { // args is the first level
		return `{"type":"test.main.echo","args":{"value":` + strings.Repeat("[", n-1) + strings.Repeat("]", n-1) + `}}`
	}
	apitest.WantStatus(t, s.Do("POST", "/task", nest(100)), 200)
	apitest.WantStatus(t, s.Do("POST", "/task", nest(101)), 400)
}

func TestSubmitContentType(t *testing.T) {
	s := apitest.New()
	for _, tt := range []struct {
		header string
		want   int
	}{
		{"application/json", 200},
		{"Application/JSON; charset=utf-8", 200},
		{"application/vnd.task+json", 200},
		{"application/json; =broken", 200},
		{"", 400},
		{"text/plain", 400},
		{"application/x-www-form-urlencoded", 400},
		{"text/json", 400},
		{"application/jsonp", 400},
	} {
		w := s.Do("POST", "/task", `{"type":"test.main.none","args":{}}`, "Content-Type", tt.header)
		if w.Code != tt.want {
			t.Errorf("%q: got %d, want %d: %s", tt.header, w.Code, tt.want, w.Body)
			continue
		}
		if tt.want == 400 {
			a := apitest.Decode(t, w)
			text := a.Fields(t)["type"]
			if !strings.HasPrefix(text, typeMissing) || !strings.Contains(text, "Content-Type") || !strings.Contains(a.Detail, "application/json") {
				t.Errorf("%q: %q does not give the content type as the reason", tt.header, text)
			}
		}
	}
}

func TestSubmitEncodings(t *testing.T) {
	const body = `{"type":"test.main.echo","args":{"value":"ü€😀"}}`
	utf16Body := func(low, high int) string {
		var b bytes.Buffer
		for _, u := range utf16.Encode([]rune(body)) {
			pair := [2]byte{}
			pair[low], pair[high] = byte(u), byte(u>>8)
			b.Write(pair[:])
		}
		return b.String()
	}
	for name, sent := range map[string]string{
		"UTF-8":             body,
		"UTF-8 with a mark": "\xEF\xBB\xBF" + body,
		"UTF-16LE":          utf16Body(0, 1),
		"UTF-16BE":          utf16Body(1, 0),
		"UTF-16LE marked":   "\xFF\xFE" + utf16Body(0, 1),
		"UTF-16BE marked":   "\xFE\xFF" + utf16Body(1, 0),
	} {
		s := apitest.New()
		apitest.WantStatus(t, s.Do("POST", "/task", sent), 200)
		if got, want := string(s.Tasks.Last(t).Args), `{"value":"ü€😀"}`; got != want {
			t.Errorf("%s: args %q, want %q", name, got, want)
		}
	}
	s := apitest.New()
	for name, sent := range map[string]string{
		"odd length":     "\xFF\xFE{\x00}",
		"half a pair":    "\xFF\xFE{\x00\"\x00\x00\xd8",
		"lone surrogate": "\xFF\xFE{\x00\"\x00\x00\xd8\"\x00",
	} {
		if w := s.Do("POST", "/task", sent); w.Code != 400 {
			t.Errorf("%s: got %d, want 400", name, w.Code)
		}
	}
}

func TestSubmitLimits(t *testing.T) {
	s := apitest.New(func(o *httpapi.Options) { o.MaxBody, o.MaxArgs = 200, 100 })
	task := func(n int) string { // args of n bytes
		return `{"type":"test.main.echo","args":{"value":"` + strings.Repeat("x", n-len(`{"value":""}`)) + `"}}`
	}
	apitest.WantStatus(t, s.Do("POST", "/task", task(100)), 200)

	w := s.Do("POST", "/task", task(101))
	apitest.WantStatus(t, w, 413)
	if a := apitest.Decode(t, w); !strings.Contains(a.Message, "the limit is 100") {
		t.Errorf("message %q does not name the limit", a.Message)
	}
	apitest.WantStatus(t, s.Do("POST", "/task", task(100)+strings.Repeat(" ", 200-len(task(100)))), 200)
	for _, known := range []bool{true, false} {
		r, _ := http.NewRequest("POST", "/task", strings.NewReader(strings.Repeat(" ", 201)))
		r.Header.Set("Content-Type", "application/json")
		if !known {
			r.ContentLength = -1 // as with a chunked body
		}
		w := apitest.Serve(s, r)
		apitest.WantStatus(t, w, 413)
		if a := apitest.Decode(t, w); !strings.Contains(a.Message, "200 bytes") {
			t.Errorf("message %q does not name the limit", a.Message)
		}
	}
}

func TestSubmitChunked(t *testing.T) {
	s := apitest.New()
	value := strings.Repeat("x", 100_000) // the buffer has to grow
	r, _ := http.NewRequest("POST", "/task", strings.NewReader(`{"type":"test.main.echo","args":{"value":"`+value+`"}}`))
	r.Header.Set("Content-Type", "application/json")
	r.ContentLength = -1
	apitest.WantStatus(t, apitest.Serve(s, r), 200)
	if got := string(s.Tasks.Last(t).Args); got != `{"value":"`+value+`"}` {
		t.Errorf("args of %d bytes differ", len(got))
	}
}

// TestSmallBodies: requests that are not about tasks have a small limit, so that callers without
// permissions cannot use up the memory for large tasks.
func TestSmallBodies(t *testing.T) {
	s := apitest.New()
	admin := s.Accounts.Add(t, "admin", []string{auth.Admin}, nil)
	for _, path := range []string{"/token", "/users", "/users/admin/password", "/cluster/secret", "/packs"} {
		for _, length := range []int64{4 << 20, -1} { // -1: unknown
			body := &counting{Reader: io.MultiReader(strings.NewReader(`{"user":"`), strings.NewReader(strings.Repeat("x", 4<<20)))}
			r := httptest.NewRequest("POST", path, body)
			r.ContentLength = length
			r.Header.Set("Content-Type", "application/json")
			if path != "/token" {
				r.Header.Set("Authorization", admin)
			}
			w := httptest.NewRecorder()
			s.ServeHTTP(w, r)
			apitest.WantStatus(t, w, http.StatusRequestEntityTooLarge)
			if body.n > 2*rest.SmallBody {
				t.Errorf("%s: %d bytes were read", path, body.n)
			}
		}
	}
	// The limit does not stay with the pooled call: the next request may be large.
	apitest.WantStatus(t, s.Do("POST", "/task", `{"type":"test.main.echo","args":{"value":"`+strings.Repeat("x", 1<<20)+`"}}`), 200)
}
