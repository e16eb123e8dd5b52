package command

import (
	"bytes"
	"crypto/sha256"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"strings"
	"sync"
	"testing"

	"pytasks/taskpacks"
)

// memoryFiles stores files of up to 100 kB.
type memoryFiles struct{ contents sync.Map }

func (m *memoryFiles) Open(f taskpacks.File) (io.ReadCloser, error) {
	content, ok := m.contents.Load(f.Digest)
	if !ok {
		return nil, errors.New("no such file")
	}
	return io.NopCloser(bytes.NewReader(content.([]byte))), nil
}

func (m *memoryFiles) Save(r io.Reader, name, _ string) (taskpacks.File, error) {
	content, err := io.ReadAll(io.LimitReader(r, 100_001))
	if len(content) > 100_000 {
		err = errors.New("too large")
	}
	f := taskpacks.File{Digest: fmt.Sprintf("%x", sha256.Sum256(content)), Name: name, Size: int64(len(content))}
	m.contents.Store(f.Digest, content)
	return f, err
}

// put returns the JSON of a new file.
func (m *memoryFiles) put(name, content string) string {
	f, _ := m.Save(strings.NewReader(content), name, "")
	text, _ := json.Marshal(f)
	return string(text)
}

// show replaces each file in a result with its name and content.
func (m *memoryFiles) show(result json.RawMessage) string {
	shown, _ := taskpacks.ReplaceFiles(result, func(f taskpacks.File) (json.RawMessage, error) {
		content, _ := m.contents.Load(f.Digest)
		return fmt.Appendf(nil, "%s:%q", f.Name, content), nil
	})
	return string(shown)
}

func TestFiles(t *testing.T) {
	files := &memoryFiles{}
	ctx, host := taskpacks.WithCall(t.Context(), taskpacks.Call{Files: files}), newHost(t)
	a, other := files.put("-a.txt", "A"), files.put("../-a.txt", "B")
	for _, test := range []struct{ script, paramType, value, more, want string }{
		{`echo "$1"; cat "$1"`, "File", a, `"output": "text"`, `"./-a.txt\nA"`},
		{`echo "$@"; cat "$@"`, "list[File]", "[" + a + "," + other + "]", `"output": "text"`, `"./-a.txt ./2/-a.txt\nAB"`},
		{`echo $#`, "list[File]", "[]", `"output": "json"`, `0`},
		{`echo "$1"`, "File | None", "null", `"output": "text"`, `"null\n"`},
		{`printf %s "$1"`, "Any", a, `"output": "json"`, `-a.txt:"A"`}, // only params of the type File become paths
		{`cat "$1"; printf '\377'`, "File", a, `"output": "file"`, `t.out:"A\xff"`},
		{`mkdir d; cp "$1" d/b; : >empty; echo log`, "File", a, `"output": "files"`, `{"d/b":d/b:"A","empty":empty:""}`},
		{`cp -p "$1" b; printf B >"$1"; touch -r b "$1"; rm b`, "File", a, `"output": "files"`, `{"-a.txt":-a.txt:"B"}`},
		{`ln -s /etc/passwd b`, "File", a, `"output": "files"`, `cannot return the output: "b"`},
		{`yes`, "File", a, `"output": "file"`, "too large"},
		{`echo no >&2; exit 3`, "File", a, `"output": "files"`, "t exited with status 3: no"},
	} {
		m := manifest(t, fmt.Sprintf(`{"t": {"argv": ["sh", "-c", %q, "sh", "{f}"], "input": "argv", %s,
			"params": [{"name": "f", "type": %q}]}}`, test.script, test.more, test.paramType))
		pack, err := Open(t.TempDir(), m, host)
		if err != nil {
			t.Fatal(err)
		}
		result, err := pack.Funcs[0].Call(ctx, []byte(`{"f":`+test.value+`}`))
		if got := files.show(result); got != test.want && (err == nil || !strings.Contains(err.Error(), test.want)) {
			t.Errorf("%s: got %s, %v, want %s", test.script, got, err, test.want)
		}
	}

	m := manifest(t, `{"t": {"argv": ["cat"], "params": [{"name": "f", "type": "dict[str, File]"}, {"name": "n", "type": "float"}]}}`)
	pack, err := Open(t.TempDir(), m, host)
	if err != nil {
		t.Fatal(err)
	}
	got, err := pack.Funcs[0].Call(ctx, []byte(`{"f":{"k":`+a+`},"n":1.50}`))
	if want := `{"f":{"k":"./-a.txt"},"n":1.50}`; string(got) != want {
		t.Errorf("JSON input: got %s, %v, want %s", got, err, want)
	}
}

func TestShell(t *testing.T) {
	files := &memoryFiles{}
	pack, err := Open("", &taskpacks.Manifest{Name: "exec", Kind: taskpacks.PackCommand, Calls: true}, newHost(t))
	if err != nil || !pack.Funcs[0].RunsCode {
		t.Fatalf("got %v, want a pack whose task runs code", err)
	}
	ctx := taskpacks.WithCall(t.Context(), taskpacks.Call{Files: files})
	for _, test := range []struct{ args, outcome, err string }{
		{`{"command": "printf 'a\\377'; echo $A >&2", "env": ["A=b"]}`, `{"exit":0,"stdout":{"text":{"base64":"Yf8="}},"stderr":{"text":"b\n"}}`, ""},
		{`{"command": "rm ../a; mkdir b", "dir": "x/y", "umask": "077", "files": {"entries": [{"path": "../a"}]}}`,
			`{"exit":0,"files":{"entries":[{"path":"b","kind":"folder","mode":448},{"path":"../a","kind":"deleted"}]}}`, ""},
		{`{"command": "echo a > >(sleep 0.1; cat)"}`, `{"exit":0,"stdout":{"text":"a\n"}}`, ""},
		{`{"command": "echo a; exit 3"}`, `{"exit":3,"stdout":{"file":stdout:"a\n"}}`, "exited with status 3"},
		{`{"command": "echo a; kill $$"}`, `{"exit":143,"signal":15,"stdout":{"file":stdout:"a\n"}}`, "signal 15"},
		{`{"command": "echo a; head -c 200000 /dev/zero >big"}`, `{"exit":0,"stdout":{"file":stdout:"a\n"}}`, "big: too large"},
		{`{"command": "true", "files": {"entries": [{"path": "../a"}]}}`, "", "create the input file"},
		{`{"command": "true", "dir": ".."}`, "", "use a relative path"},
		{`{"command": "true", "umask": "0; id"}`, "", "octal"},
		{`{"command": 1}`, "", "read the arguments"},
	} {
		result, err := pack.Funcs[0].Call(ctx, []byte(test.args))
		if failure, ok := errors.AsType[*taskpacks.Error](err); ok {
			result = failure.Exception
		}
		if got := files.show(result); got != test.outcome || (err == nil) != (test.err == "") || !strings.Contains(fmt.Sprint(err), test.err) {
			t.Errorf("%s: got %s, %v, want %s, %q", test.args, got, err, test.outcome, test.err)
		}
	}
}
