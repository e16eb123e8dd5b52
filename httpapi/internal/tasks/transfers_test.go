package tasks_test

import (
	"context"
	"crypto/sha256"
	"encoding/binary"
	"fmt"
	"io"
	"net/http/httptest"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"pytasks/httpapi"
	"pytasks/httpapi/internal/test/apitest"
	"pytasks/httpapi/wire"
)

func sized(size int64, content string) string {
	return string(binary.BigEndian.AppendUint64(nil, uint64(size))) + content
}

func digestOf(text string) string { return fmt.Sprintf("%x", sha256.Sum256([]byte(text))) }

// TestBatchesOfFiles: a batch gives no access that single requests would not give.
func TestBatchesOfFiles(t *testing.T) {
	s := apitest.New(apitest.WithFiles(apitest.NewFiles()))
	ann := s.Accounts.Add(t, "ann", []string{"tasks:write"}, nil)
	bob := s.Accounts.Add(t, "bob", []string{"tasks:write"}, nil)
	batch := sized(3, "one") + sized(0, "") + sized(5, "three")
	w := s.Do("POST", "/files/batch", batch, "Authorization", ann)
	if got := w.Body.String(); w.Code != 200 || strings.Count(got, "$file") != 3 || !strings.Contains(got, digestOf("three")) {
		t.Fatalf("got %d %s, want three files", w.Code, got)
	}
	ask := fmt.Sprintf(`{"files":[%q,%q,%q,%q,"x"]}`, digestOf("one"), digestOf(""), digestOf("three"), digestOf("none"))
	none := sized(-1, "")
	for who, want := range map[string]string{ann: batch + none + none, bob: strings.Repeat(none, 5)} {
		if w := s.Do("POST", "/files/read", ask, "Authorization", who); w.Code != 200 || w.Body.String() != want {
			t.Errorf("got %d %q, want %q", w.Code, w.Body, want)
		}
	}
	for _, body := range []string{"short", sized(4, "one"), sized(-1, "one"), strings.Repeat(sized(0, ""), 257)} {
		if w := s.Do("POST", "/files/batch", body); w.Code != 400 {
			t.Errorf("%.20q: got %d %s, want 400", body, w.Code, w.Body)
		}
	}
}

type tightFiles struct{ *apitest.FakeFiles }

func (tightFiles) HasPlenty(context.Context, int64) bool { return false }

func TestBatchNeedsRoom(t *testing.T) {
	files := tightFiles{apitest.NewFiles()}
	s := apitest.New(func(o *httpapi.Options) { o.Files = files })
	if w := s.Do("POST", "/files/batch", sized(3, "one")); apitest.Decode(t, w).Code != wire.CodeUploadQuota {
		t.Errorf("got %d %s, want upload_quota", w.Code, w.Body)
	}
}

// TestUploadContinues: the rest may come while the first request still hangs, but only from its user, and not too late.
func TestUploadContinues(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		files := apitest.NewFiles()
		s := apitest.New(apitest.WithFiles(files))
		ann := s.Accounts.Add(t, "ann", []string{"tasks:write"}, nil)
		bob := s.Accounts.Add(t, "bob", []string{"tasks:write"}, nil)
		head := strings.Repeat("-", 2_000_000) // a light node reads a small body whole before it passes that on
		begin := func(id string) (cut func()) {
			body, line := io.Pipe()
			r := httptest.NewRequest("POST", "/files?name=a.txt", body)
			r.ContentLength = int64(len(head)) + 10
			r.Header["Authorization"], r.Header["Pytasks-Upload"] = []string{ann}, []string{id}
			go s.ServeHTTP(httptest.NewRecorder(), r)
			_, _ = io.WriteString(line, head+"012345")
			synctest.Wait()
			return func() { line.CloseWithError(io.ErrUnexpectedEOF); synctest.Wait() }
		}
		check := func(who, method, id, body string, status int, want string) {
			t.Helper()
			w := s.Do(method, "/uploads/"+id, body, "Authorization", who)
			if w.Code != status || !strings.Contains(w.Body.String(), want) {
				t.Errorf("%s %s %q: got %d %s, want %d %s", method, id, body, w.Code, w.Body, status, want)
			}
		}
		defer begin("hangs")()
		begin("broken")()
		begin("late")()
		for id, rest := range map[string]string{"hangs": "6789", "broken": "3456789"} {
			check(ann, "GET", id, "", 200, `"received":2000006`)
			check(bob, "GET", id, "", 404, "")
			check(bob, "POST", id, rest, 404, "")
			check(ann, "POST", id, "789", 400, "last 4 bytes")
			check(ann, "POST", id, rest, 200, digestOf(head+"0123456789")+`","name":"a.txt"`)
			check(ann, "GET", id, "", 404, "")
		}
		time.Sleep(3 * time.Minute)
		check(ann, "POST", "late", "6789", 404, "")
		if len(files.Content) != 1 {
			t.Errorf("got %d files, want one", len(files.Content))
		}
	})
}
