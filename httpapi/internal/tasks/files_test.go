package tasks_test

import (
	"bufio"
	"bytes"
	"context"
	"crypto/sha256"
	"encoding/json"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"

	"pytasks/fsm"
	"pytasks/httpapi"
	"pytasks/httpapi/internal/access"
	"pytasks/httpapi/internal/flows"
	"pytasks/httpapi/internal/test/apitest"
	"pytasks/httpapi/wire"
)

// TestFileInArgs checks that the node finds files anywhere in the args of a task, and does not trust
// the size that the caller sends.
func TestFileInArgs(t *testing.T) {
	s := apitest.New(apitest.WithFiles(apitest.NewFiles()))
	ref := s.Send(t, "..%2Fdata%2Fa.csv", "x,y\n1,2\n")
	want := fmt.Sprintf(`{"$file":"%x","name":"a.csv","size":8,"type":"text/csv"}`, sha256.Sum256([]byte("x,y\n1,2\n")))
	if ref != want {
		t.Errorf("the answer to the upload is %s, want %s", ref, want)
	}
	lying := strings.Replace(ref, `"size":8`, `"size":1,"path":"/etc/shadow"`, 1)
	for _, value := range []string{ref, `[1,{"deep":` + lying + `}]`, `[` + ref + `,` + ref + `]`} {
		w := s.Do("POST", "/task", `{"type":"test.main.echo","args":{"value":`+value+`}}`)
		if w.Code != 200 {
			t.Fatalf("%s: %d %s", value, w.Code, w.Body)
		}
		files := s.Tasks.Last(t).Files
		if len(files) != 1 || files[0].Blob.Size != 8 || files[0].Name != "a.csv" || files[0].Type != "text/csv" {
			t.Errorf("%s: the task has the files %v, want a.csv with 8 bytes", value, files)
		}
	}
	for _, value := range []string{`{"$file":"plot.png"}`, `{"$file":5}`, `"$file"`} { // data that only looks like a file
		w := s.Do("POST", "/task", `{"type":"test.main.echo","args":{"value":`+value+`}}`)
		if w.Code != 200 || s.Tasks.Last(t).Files != nil {
			t.Errorf("%s: %d %s, files %v", value, w.Code, w.Body, s.Tasks.Last(t).Files)
		}
	}
}

// TestFileOfOthers: knowing the digest of another user's file does not give access to it.
func TestFileOfOthers(t *testing.T) {
	s := apitest.New(apitest.WithFiles(apitest.NewFiles()), func(o *httpapi.Options) { o.Anonymous = access.AnonymousSubmit })
	ann := s.Accounts.Add(t, "ann", []string{"tasks:write"}, nil)
	bob := s.Accounts.Add(t, "bob", []string{"tasks:write"}, nil)
	ref := s.Send(t, "a.csv", "secret", "Authorization", ann)
	link := fmt.Sprintf("/files/%x", sha256.Sum256([]byte("secret")))
	body := `{"type":"test.main.echo","args":{"value":` + ref + `}}`
	for _, who := range []string{bob, ""} {
		if w := s.Do("GET", link, "", "Authorization", who); w.Code != 404 {
			t.Errorf("another caller reads the file: %d %s", w.Code, w.Body)
		}
		if w := s.Do("POST", "/task", body, "Authorization", who); w.Code != 422 || apitest.Decode(t, w).Code != wire.CodeNoFile {
			t.Errorf("another caller's task refers to the file: %d %s", w.Code, w.Body)
		}
	}
	if w := s.Do("GET", link, "", "Authorization", ann); w.Code != 200 || w.Body.String() != "secret" {
		t.Errorf("the owner gets %d %s", w.Code, w.Body)
	}
	if w := s.Do("POST", "/task", body, "Authorization", ann); w.Code != 200 {
		t.Errorf("the owner's task: %d %s", w.Code, w.Body)
	}
}

// fakeParts is a workflow with a single step, which has these parts.
type fakeParts struct {
	flows.Workflows
	parts []*fsm.Task
}

func (f fakeParts) Part(_ *fsm.Task, part uint32) (*fsm.Task, error) { return f.parts[part], nil }

// TestFilesOfParts: the result of a step with parts is the list of their results, so the files of the
// parts are also files of the step.
func TestFilesOfParts(t *testing.T) {
	files := apitest.NewFiles()
	s := apitest.New(apitest.WithFiles(files))
	s.TaskWithFiles(files, map[string]string{"page.html": "a", "plot.png": "b", "same.txt": "c"})
	step := s.Tasks.Tasks["t"]
	s.Workflows.Workflows = fakeParts{parts: []*fsm.Task{nil, {ResultFiles: step.ResultFiles}}}
	step.ResultFiles, step.Parts = nil, &fsm.StepParts{Total: 2}
	if w := s.Do("GET", "/task/t/files/plot.png", ""); w.Code != 200 || w.Body.String() != "b" {
		t.Errorf("got %d %q, want the file of a part", w.Code, w.Body)
	}
	if w := s.Do("GET", "/task/t/files", ""); strings.Count(w.Body.String(), `"in":"result"`) != 3 {
		t.Errorf("the list is %s, want three files in the result", w.Body)
	}
}

// TestTaskFiles: a task's files are listed, and each link in the list leads to its file.
func TestTaskFiles(t *testing.T) {
	files := apitest.NewFiles()
	s := apitest.New(apitest.WithFiles(files))
	named := map[string]string{"page.html": "<script>", "plot.png": "0123456789", "same.txt": "first"}
	s.TaskWithFiles(files, named)
	w := s.Do("GET", "/task/t/files", "")
	var list struct {
		Files []struct{ Name, In, URL string }
	}
	if err := json.Unmarshal(w.Body.Bytes(), &list); err != nil || len(list.Files) != 4 {
		t.Fatalf("the list is %s, %v", w.Body, err)
	}
	for _, f := range list.Files {
		want := named[f.Name]
		if f.In == "args" {
			want = "other"
		}
		// The URL contains the task's key, but the fake knows the task only as t.
		link := "/task/t" + f.URL[strings.Index(f.URL, "/files/"):]
		if w := s.Do("GET", link, ""); w.Code != 200 || w.Body.String() != want {
			t.Errorf("%s: %d %q, want %q", f.URL, w.Code, w.Body, want)
		}
	}
	if w := s.Do("GET", "/task/t/files/none", ""); w.Code != 404 {
		t.Errorf("a file that does not exist: %d %s", w.Code, w.Body)
	}
	w = s.Do("GET", "/task/t/files/plot.png", "", "Range", "bytes=2-4")
	if w.Code != 206 || w.Body.String() != "234" {
		t.Errorf("a range: %d %q, want 206 and 234", w.Code, w.Body)
	}
}

// TestFileInBrowser: a browser must never run scripts from a task's file with the origin of the API.
func TestFileInBrowser(t *testing.T) {
	files := apitest.NewFiles()
	s := apitest.New(apitest.WithFiles(files))
	s.TaskWithFiles(files, map[string]string{"page.html": "<script>"})
	for name, disposition := range map[string]string{"page.html": "attachment; filename=page.html", "plot.png": "inline; filename=plot.png"} {
		h := s.Do("GET", "/task/t/files/"+name, "").Header()
		if got := h.Get("Content-Disposition"); got != disposition {
			t.Errorf("%s: Content-Disposition is %q, want %q", name, got, disposition)
		}
		if h.Get("X-Content-Type-Options") != "nosniff" || !strings.HasPrefix(h.Get("Content-Security-Policy"), "sandbox; default-src 'none'") {
			t.Errorf("%s: the headers are %v", name, h)
		}
	}
	for _, f := range s.Tasks.Tasks["t"].ResultFiles {
		for _, code := range []string{"text/javascript", "application/ecmascript", "text/css"} {
			f.Type = code
			if got := s.Do("GET", "/task/t/files/"+f.Name, "").Header().Get("Content-Type"); got != "application/octet-stream" {
				t.Errorf("a file of the type %s: Content-Type is %q, so our pages could run it", code, got)
			}
		}
	}
}

// TestUploadFails checks that a failed upload says why.
func TestUploadFails(t *testing.T) {
	files := apitest.NewFiles()
	s := apitest.New(apitest.WithFiles(files))
	files.Err = fsm.ErrDiskFull
	if w := s.Do("POST", "/files?name=a", "x"); w.Code != 503 || apitest.Decode(t, w).Code != wire.CodeDiskFull {
		t.Errorf("with a full disk: %d %s", w.Code, w.Body)
	}
	r := httptest.NewRequest("POST", "/files?name=a", io.MultiReader(bytes.NewReader([]byte("x")), brokenReader{}))
	w := httptest.NewRecorder()
	s.ServeHTTP(w, r)
	if w.Code != 400 || apitest.Decode(t, w).Code != wire.CodeBadRequest {
		t.Errorf("with a broken connection: %d %s", w.Code, w.Body)
	}
}

type brokenReader struct{}

func (brokenReader) Read([]byte) (int, error) { return 0, io.ErrUnexpectedEOF }

// refusingFiles refuses every upload before reading it.
type refusingFiles struct{ *apitest.FakeFiles }

func (refusingFiles) Upload(context.Context, io.Reader) (*fsm.Blob, error) {
	return nil, fsm.ErrDiskFull
}

// TestUploadRefusedEarly: if the node refuses an upload before reading it, a client that sends the
// whole file first must still get the answer.
func TestUploadRefusedEarly(t *testing.T) {
	s := apitest.New(func(o *httpapi.Options) { o.Files = refusingFiles{apitest.NewFiles()} })
	server := httptest.NewServer(s)
	defer server.Close()
	conn, err := net.Dial("tcp", server.Listener.Addr().String())
	if err != nil {
		t.Fatal(err)
	}
	defer conn.Close()
	const size = 32 << 20 // more than the buffers of the connection
	fmt.Fprintf(conn, "POST /files?name=a HTTP/1.1\r\nHost: %s\r\nContent-Length: %d\r\n\r\n", conn.RemoteAddr(), size)
	if _, err := conn.Write(make([]byte, size)); err != nil {
		t.Fatalf("send the file: %v", err)
	}
	resp, err := http.ReadResponse(bufio.NewReader(conn), nil)
	if err != nil {
		t.Fatal(err)
	}
	defer resp.Body.Close()
	if resp.StatusCode != 503 {
		t.Errorf("the answer has the status %d, want 503", resp.StatusCode)
	}
}
