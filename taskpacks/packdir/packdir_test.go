package packdir

import (
	"encoding/json"
	"errors"
	"log/slog"
	"os"
	"os/exec"
	"path/filepath"
	"pytasks/taskpacks"
	"strings"
	"testing"

	"go.uber.org/goleak"
)

func TestMain(m *testing.M) { goleak.VerifyTestMain(m) }

// emptyModule is a WASI command that does nothing. It has one page of memory and an empty _start.
const emptyModule = "\x00asm\x01\x00\x00\x00" + "\x01\x04\x01\x60\x00\x00" + "\x03\x02\x01\x00" + "\x05\x03\x01\x00\x01" +
	"\x07\x13\x02\x06memory\x02\x00\x06_start\x00\x00" + "\x0a\x04\x01\x02\x00\x0b"

// open opens a pack with these files as a node would.
func open(t *testing.T, name string, files map[string]string) (*Opened, error) {
	t.Helper()
	r, err := New(Config{WorkDir: t.TempDir(), EnvDir: t.TempDir(), Logger: slog.New(slog.DiscardHandler)})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { r.Close() })
	dir := filepath.Join(t.TempDir(), "folder")
	if err := os.Mkdir(dir, 0o700); err != nil {
		t.Fatal(err)
	}
	for name, text := range files {
		if err := os.WriteFile(filepath.Join(dir, name), []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	return r.Open(t.Context(), dir, name, nil)
}

// TestRequire checks that a node that must isolate tasks, but cannot, runs only WebAssembly.
func TestRequire(t *testing.T) {
	r, err := New(Config{
		WorkDir: t.TempDir(), EnvDir: t.TempDir(), Require: true, Logger: slog.New(slog.DiscardHandler),
	})
	if err != nil {
		t.Fatal(err)
	}
	defer r.Close()
	for manifest, eligible := range map[string]bool{
		`{"name": "a"}`: false,
		`{"name": "a", "kind": "command", "tasks": {"f": {"argv": ["true"]}}}`: false,
		`{"name": "a", "kind": "wasm", "tasks": {"f": {"module": "f.wasm"}}}`:  true,
	} {
		dir := t.TempDir()
		if err := os.WriteFile(filepath.Join(dir, "package.json"), []byte(manifest), 0o600); err != nil {
			t.Fatal(err)
		}
		if _, err := r.Open(t.Context(), dir, "", nil); errors.Is(err, taskpacks.ErrNotEligible) == eligible {
			t.Errorf("%s: got %v, want that the node is eligible: %v", manifest, err, eligible)
		}
	}
}

func TestOpen(t *testing.T) {
	tests := []struct {
		kind  string
		files map[string]string
		want  string // name, version and first func
		tests bool   // whether Opened.Test is set
		call  string // the result of the first func
	}{
		{"python", map[string]string{"main.py": "from pytasks import task\n\n@task\ndef f() -> int:\n    return 1\n"},
			"folder 0 folder.main.f", true, `1`},
		{"command", map[string]string{"package.json": `{"name": "a", "version": "2", "kind": "command", "tasks": {"f": {"argv": ["true"], "output": "text"}}}`},
			"a 2 a.main.f", false, `""`},
		{"wasm", map[string]string{
			"package.json": `{"name": "b", "kind": "wasm", "tasks": {"f": {"module": "f.wasm", "output": "text"}}}`, "f.wasm": emptyModule},
			"b 0 b.main.f", false, `""`},
	}
	for _, tt := range tests {
		t.Run(tt.kind, func(t *testing.T) {
			if _, err := exec.LookPath("python3"); err != nil && tt.kind == "python" {
				t.Skip("no python3 on PATH")
			}
			p, err := open(t, "", tt.files)
			if err != nil {
				t.Fatal(err)
			}
			if got := p.Pack.Name + " " + p.Pack.Version + " " + p.Pack.Funcs[0].Name; got != tt.want || p.Manifest.Kind != tt.kind {
				t.Errorf("got %s of kind %s, want %s", got, p.Manifest.Kind, tt.want)
			}
			if got := p.Test != nil; got != tt.tests {
				t.Errorf("has tests: got %v, want %v", got, tt.tests)
			}
			if got, err := p.Pack.Funcs[0].Call(t.Context(), json.RawMessage(`{}`)); string(got) != tt.call || err != nil {
				t.Errorf("got %s, %v, want %s", got, err, tt.call)
			}
			for range 2 {
				if err := p.Close(); err != nil {
					t.Errorf("close: %v", err)
				}
			}
			if p, err = open(t, "other", tt.files); err != nil {
				t.Fatal(err)
			}
			defer p.Close()
			if got := p.Pack.Funcs[0].Name; got != "other.main.f" {
				t.Errorf("under another name: got %s, want other.main.f", got)
			}
		})
	}
}

func TestOpenProblems(t *testing.T) {
	tests := []struct{ manifest, want string }{
		{`{`, "package.json: line 1, column 1: not valid JSON: unexpected end of JSON input"},
		{`{"kind": "perl"}`, `pack folder: kind "perl": use "python", "command" or "wasm"`},
		{`{"kind": "command"}`, `must list its tasks in package.json`},
		{`{"kind": "command", "tasks": {"f": {}}}`, `pack folder: task f: it has no program`},
		{`{"kind": "wasm", "tasks": {"f": {"module": "f.wasm"}}}`, `pack folder: task f: f.wasm does not exist: build it`},
	}
	for _, tt := range tests {
		_, err := open(t, "", map[string]string{"package.json": tt.manifest})
		if err == nil || !strings.Contains(err.Error(), tt.want) {
			t.Errorf("%s: got %v, want an error with %q in it", tt.manifest, err, tt.want)
		}
	}
}

func TestNameOf(t *testing.T) {
	for folder, want := range map[string]string{
		"pytasks-physicsjs-master": "pytasks_physicsjs", "hello-main": "hello", "hello": "hello", "": "",
	} {
		if got := NameOf(folder); got != want {
			t.Errorf("NameOf(%q) = %q, want %q", folder, got, want)
		}
	}
}
