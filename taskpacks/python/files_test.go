package python

import (
	"bytes"
	"crypto/sha256"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"pytasks/taskpacks"
)

// memoryFiles keeps the files of a call in memory, by digest.
type memoryFiles map[string]string

func (m memoryFiles) Open(f taskpacks.File) (io.ReadCloser, error) {
	text, ok := m[f.Digest]
	if !ok {
		return nil, errors.New("no such file")
	}
	return io.NopCloser(strings.NewReader(text)), nil
}

func (m memoryFiles) Save(r io.Reader, name, typ string) (taskpacks.File, error) {
	text, err := io.ReadAll(r)
	digest := fmt.Sprintf("%x", sha256.Sum256(text))
	m[digest] = string(text)
	return taskpacks.File{Digest: digest, Name: name, Size: int64(len(text)), Type: typ}, err
}

// add stores a file and returns how args refer to it.
func (m memoryFiles) add(name, text string) string {
	f, _ := m.Save(strings.NewReader(text), name, "")
	ref, _ := json.Marshal(f)
	return string(ref)
}

// texts replaces the files in a result with their names and contents.
func (m memoryFiles) texts(t *testing.T, result string) string {
	t.Helper()
	out, err := taskpacks.ReplaceFiles(json.RawMessage(result), func(f taskpacks.File) (json.RawMessage, error) {
		return json.Marshal(f.Name + ": " + m[f.Digest])
	})
	if err != nil {
		t.Fatal(err)
	}
	return string(out)
}

// TestFileAsDefault: a pack uploads a File that is a default while it loads, and callers see it.
func TestFileAsDefault(t *testing.T) {
	digest := fmt.Sprintf("%x", sha256.Sum256([]byte("hello")))
	uploads := make(chan string, 1)
	node := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.Method != http.MethodPost {
			http.NotFound(w, r)
			return
		}
		body, _ := io.ReadAll(r.Body)
		uploads <- r.URL.Path + " " + string(body)
		fmt.Fprintf(w, `{"$file":%q}`, digest)
	}))
	defer node.Close()
	p := mustOpen(t, folder(t, "texts", map[string]string{"data.txt": "hello", "main.py": `
import os
from pytasks import File, task

os.environ["PYTASKS_ADDR"] = "` + node.URL + `"

@task
def read(data: File = File(os.path.join(os.path.dirname(__file__), "data.txt"))):
    return data.read_text()
`}))
	want := `{"$file":"` + digest + `","name":"data.txt","size":5,"type":""}`
	if got := string(p.Funcs[0].Params[0].Default); got != want {
		t.Fatalf("the default is %s, want %s", got, want)
	}
	if got := <-uploads; got != "/files hello" {
		t.Errorf("the node got %q", got)
	}
}

// TestFiles: a task reads the files in its arguments, and returns others, anywhere in its result.
func TestFiles(t *testing.T) {
	outside := filepath.Join(t.TempDir(), "secret")
	if err := os.WriteFile(outside, []byte("secret"), 0o600); err != nil {
		t.Fatal(err)
	}
	p := mustOpen(t, folder(t, "plots", map[string]string{"main.py": `
import json, os, sys, tempfile
from typing import List, Optional, Union
from pytasks import File, task

def write(name, text):
    with open(name, "w") as file:
        file.write(text)
    return File(name)

@task
def plot(data: File, more: Optional[List[File]] = None) -> File:
    return write("plot.png", data.name + data.read_text() + "".join(open(f).read() for f in more or ()))

@task
def several(data: File):
    temporary = write(os.path.join(tempfile.mkdtemp(), "t.txt"), "t")
    return {"same": data, "new": [write("a.txt", "a"), temporary], "renamed": [File("a.txt", name="b.txt"), File(data, name="c.csv")]}

@task
def changing():
    for n in range(3):
        yield write("step.txt", str(n))

@task
def either(value: Union[int, File]):
    return value if isinstance(value, int) else value.size

@task
def read_only(data: File):
    return open(data.path, "w")

def without_checks(path):
    """Returns a file as a malicious pack would do it."""
    path = os.path.join(os.getcwd(), path)
    sys.modules["__main__"].worker.send(json.dumps({"files": [path]}))
    return {"$file": "", "path": path}

@task
def path(path: str, link: bool = False):
    if link:
        os.symlink(path, "link")
        path = "link"
    return without_checks(path)

@task
def pipe():
    os.mkfifo("pipe")
    return without_checks("pipe")
`}))
	files := memoryFiles{}
	data := files.add("data.csv", "1,2")
	call := func(name, args string) *call {
		t.Helper()
		return runWith(t.Context(), t, p, name, args, nil, files)
	}
	for _, tt := range []struct{ name, args, want string }{
		{"plot", `{"data":` + data + `}`, `"plot.png: data.csv1,2"`},
		{"plot", `{"data":` + data + `,"more":[` + data + `,` + files.add("../x", "!") + `]}`, `"plot.png: data.csv1,21,2!"`},
		{"several", `{"data":` + data + `}`, `{"same":"data.csv: 1,2","new":["a.txt: a","t.txt: t"],"renamed":["b.txt: a","c.csv: 1,2"]}`},
		{"changing", `{}`, `["step.txt: 0","step.txt: 1","step.txt: 2"]`},
		{"either", `{"value":` + data + `}`, `3`},
		{"either", `{"value":7}`, `7`},
	} {
		c := call(tt.name, tt.args)
		if got := files.texts(t, c.result); c.err != nil || got != tt.want {
			t.Errorf("%s%s = %s, %v; want %s", tt.name, tt.args, got, c.err, tt.want)
		}
	}
	for args, want := range map[string]string{
		`{"path":"/etc/shadow"}`:                  "outside the folders of the task",
		`{"path":"../../../../../../etc/passwd"}`: "outside the folders of the task",
		`{"path":"/etc/passwd","link":true}`:      "cannot be read",
		`{"path":"` + outside + `","link":true}`:  "cannot be read",
		`{"path":"."}`:                            "not a regular file",
		`{"path":"none"}`:                         "cannot be read: no such file",
	} {
		c := call("path", args)
		if f := c.failure(t); f.Type != "FileError" || !strings.Contains(f.Message, want) || !taskpacks.IsPermanent(c.err) {
			t.Errorf("%s: %v, want %q", args, c.err, want)
		}
	}
	if f := call("pipe", `{}`).failure(t); !strings.Contains(f.Message, "not a regular file") {
		t.Errorf("a named pipe: %v", f)
	}
	if os.Geteuid() != 0 { // root can write to read-only files
		if f := call("read_only", `{"data":`+data+`}`).failure(t); f.Type != "PermissionError" {
			t.Errorf("a task changes the file in its arguments: %v", f)
		}
	}
	for digest, text := range files {
		if got := fmt.Sprintf("%x", sha256.Sum256([]byte(text))); got != digest || bytes.Contains([]byte(text), []byte("secret")) {
			t.Errorf("the file %s has %q", digest, text)
		}
	}
}

// TestForgottenFile: if a task returns a path or an open file instead of a File, the error says what to write.
func TestForgottenFile(t *testing.T) {
	p := mustOpen(t, folder(t, "forgotten", map[string]string{"main.py": `
import io, pathlib, tempfile
from pytasks import task

class Figure:
    """Like the one of matplotlib."""

@task
def f(what: str):
    path = pathlib.Path("plot.png")
    path.write_text("plot")
    return {"x": {
        "path": lambda: path,
        "absolute": lambda: path.resolve(),
        "open": lambda: path.open(),
        "binary": lambda: open("plot.png", "rb"),
        "temporary": lambda: tempfile.NamedTemporaryFile(prefix="plot"),
        "memory": lambda: io.BytesIO(b"plot"),
        "figure": Figure,
        "other": lambda: [pathlib.Path("/etc/passwd"), pathlib.Path("missing"), pathlib.Path(".")],
    }[what]()}
`}))
	for what, want := range map[string]string{
		"path":      `result["x"] is the path of a file that only this task can see: use pytasks.File('plot.png')`,
		"absolute":  `plot.png')`,
		"open":      `result["x"] is a TextIOWrapper: close it, and use pytasks.File('plot.png')`,
		"binary":    `result["x"] is a BufferedReader: close it, and use pytasks.File('plot.png')`,
		"temporary": `close it, and use pytasks.File(`,
		"memory":    `result["x"] is a BytesIO: use its getvalue()`,
		"figure":    `result["x"] is a Figure: save it, and use pytasks.File with its path`,
	} {
		if err := run(t.Context(), t, p, "f", `{"what":"`+what+`"}`, nil).failure(t); !strings.Contains(err.Message, want) {
			t.Errorf("%s: %s\nwant %s", what, err.Message, want)
		}
	}
	if got := run(t.Context(), t, p, "f", `{"what":"other"}`, nil); got.result != `{"x":["/etc/passwd","missing","."]}` {
		t.Errorf("other paths: %s, %v", got.result, got.err)
	}
}

// TestForgedFiles: the arguments cannot make a task read other files of its machine, or return other files
// of its folder. Many tasks return a part of their arguments.
func TestForgedFiles(t *testing.T) {
	p := mustOpen(t, folder(t, "forged", map[string]string{"main.py": `
from typing import Any, List
from pytasks import File, task

@task
def read(data: List[File]):
    return [file.read_text() if isinstance(file, File) else "data" for file in data]

@task
def echo(value: Any):
    with open("private.txt", "w") as out:
        out.write("private")
    return value

@task
def echo_items(value: Any):
    yield echo(value)
`}))
	files := memoryFiles{}
	data := files.add("data.csv", "1,2")
	forged := `{"\u0024file":"` + strings.Repeat("0", 64) + `","path":"/proc/self/cmdline"}`
	c := runWith(t.Context(), t, p, "read", `{"data":[`+data+`,`+forged+`]}`, nil, files)
	if c.err != nil || c.result != `["1,2","data"]` {
		t.Errorf("the task reads %s, %v", c.result, c.err)
	}
	for _, name := range []string{"echo", "echo_items"} {
		before := len(files)
		c := runWith(t.Context(), t, p, name, `{"value":{"$file":"","path":"private.txt"}}`, nil, files)
		if len(files) > before || !strings.Contains(c.result, `{"$file":"","path":"private.txt"}`) {
			t.Errorf("%s returns %s, %v", name, c.result, c.err)
		}
	}
}
