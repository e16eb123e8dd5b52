package scaffold

import (
	"encoding/json"
	"fmt"
	"log/slog"
	"os"
	"os/exec"
	"path/filepath"
	"runtime/debug"
	"slices"
	"strings"
	"testing"

	"go.uber.org/goleak"

	"pytasks/node/test/tiers"
	"pytasks/taskpacks"
	"pytasks/taskpacks/packdir"
)

func TestMain(m *testing.M) { goleak.VerifyTestMain(m) }

// scaffold writes a pack named hello.
func scaffold(t *testing.T, kind string) string {
	t.Helper()
	dir := filepath.Join(t.TempDir(), "hello")
	if err := Write(dir, "hello", kind); err != nil {
		t.Fatal(err)
	}
	return dir
}

// open opens a pack as a node does.
func open(t *testing.T, dir string) (*packdir.Opened, error) { return openWith(t, dir, "") }

// openWith is like open, but uses this Python interpreter.
func openWith(t *testing.T, dir, python string) (*packdir.Opened, error) {
	t.Helper()
	r, err := packdir.New(packdir.Config{
		WorkDir: t.TempDir(), EnvDir: t.TempDir(), Python: python, Logger: slog.New(slog.DiscardHandler),
	})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { r.Close() })
	p, err := r.Open(t.Context(), dir, "", nil)
	if err == nil {
		t.Cleanup(func() { p.Close() })
	}
	return p, err
}

// check opens a pack and calls its funcs. The keys of calls are a func and its arguments, and the
// values are the results.
func check(t *testing.T, dir string, calls map[string]string) *packdir.Opened {
	t.Helper()
	p, err := open(t, dir)
	if err != nil {
		t.Fatal(err)
	}
	checkCalls(t, p, calls)
	return p
}

func checkCalls(t *testing.T, p *packdir.Opened, calls map[string]string) {
	t.Helper()
	r, err := taskpacks.NewRegistry(p.Pack)
	if err != nil {
		t.Fatal(err)
	}
	for call, want := range calls {
		name, args, _ := strings.Cut(call, " ")
		fn, ok := r.Func("hello.main." + name)
		if !ok {
			t.Fatalf("the pack has no func %s", name)
		}
		if got, err := fn.Call(t.Context(), json.RawMessage(args)); string(got) != want || err != nil {
			t.Errorf("%s = %s, %v, want %s", call, got, err, want)
		}
	}
}

// run runs a command in dir, as the author of the pack would.
func run(t *testing.T, dir string, env []string, argv ...string) {
	t.Helper()
	program, err := exec.LookPath(argv[0])
	if err != nil {
		t.Skipf("no %s on PATH", argv[0])
	}
	cmd := exec.CommandContext(t.Context(), program, argv[1:]...)
	cmd.Dir, cmd.Env = dir, append(os.Environ(), env...)
	if out, err := cmd.CombinedOutput(); err != nil {
		t.Fatalf("%v: %v\n%s", argv, err, out)
	}
}

// pythons returns the interpreters on this machine by version, such as "3.8". It looks on the PATH
// and in pyenv.
func pythons() map[string]string {
	names := []string{"python3"}
	if root, err := exec.Command("pyenv", "root").Output(); err == nil {
		installed, _ := filepath.Glob(strings.TrimSpace(string(root)) + "/versions/3.*/bin/python3")
		names = append(names, installed...)
	} else {
		for minor := 8; minor < 20; minor++ {
			names = append(names, fmt.Sprintf("python3.%d", minor))
		}
	}
	found := map[string]string{}
	for _, name := range names {
		const probe = "import sys; assert sys.version_info >= (3, 8); print('%d.%d' % sys.version_info[:2], end='')"
		if version, err := exec.Command(name, "-I", "-c", probe).Output(); err == nil {
			found[string(version)] = name
		}
	}
	return found
}

// TestPython opens a new pack with every version of Python on this machine. The docs promise 3.8
// and later.
func TestPython(t *testing.T) {
	found := pythons()
	if len(found) == 0 {
		t.Skip("no python3 on PATH")
	}
	dir := scaffold(t, taskpacks.PackPython)
	for version, python := range found {
		t.Run(version, func(t *testing.T) {
			if testing.Short() && version != "3.8" && found["3.8"] != "" {
				t.Skip("runs in make test-all")
			}
			p, err := openWith(t, dir, python)
			if err != nil {
				t.Fatal(err)
			}
			checkCalls(t, p, map[string]string{
				`greet {"name": "Ada"}`:         `"Hello, Ada!"`,
				`greet {}`:                      `"Hello, World!"`,
				`average {"values": [1, 2, 6]}`: `{"mean":3.0,"weight":3.0}`,
			})
			var out strings.Builder
			if err := p.Test(t.Context(), &out); err != nil || !strings.Contains(out.String(), "Ran 3 tests") {
				t.Errorf("its tests: %v\n%s", err, &out)
			}
		})
	}
}

func TestCommand(t *testing.T) {
	dir := scaffold(t, taskpacks.PackCommand)
	check(t, dir, map[string]string{
		`greet {"name": "Ada \" $x"}`:   `"Hello, Ada \" $x!"`,
		`greet {}`:                      `"Hello, World!"`,
		`total {"values": [1, 2.5, 1]}`: `{"total": 4.5, "count": 3}`,
	})
	run(t, dir, nil, "sh", "test.sh")
}

// TestC builds the C program and adds it as a task, as the Makefile describes.
func TestC(t *testing.T) {
	dir := scaffold(t, taskpacks.PackCommand)
	for _, tool := range []string{"cc", "uname"} {
		if _, err := exec.LookPath(tool); err != nil {
			t.Skipf("no %s on PATH", tool)
		}
	}
	run(t, dir, nil, "make")
	text, err := os.ReadFile(filepath.Join(dir, "Makefile"))
	if err != nil {
		t.Fatal(err)
	}
	task, _, _ := strings.Cut(string(text), "#\n# make test")
	task = strings.ReplaceAll(task[strings.Index(task, `"hypot"`):], "#", "")
	manifest := `{"name": "hello", "kind": "command", "tasks": {` + task + `}}`
	if err := os.WriteFile(filepath.Join(dir, "package.json"), []byte(manifest), 0o600); err != nil {
		t.Fatal(err)
	}
	check(t, dir, map[string]string{`hypot {"x": 3, "y": 4}`: `5`})
}

func TestWASM(t *testing.T) {
	tiers.LeaveToCI(t) // it compiles Go's library for WebAssembly
	dir := scaffold(t, taskpacks.PackWASM)
	if _, err := open(t, dir); err == nil || !strings.Contains(err.Error(), "main.wasm does not exist: build it") {
		t.Errorf("before the module is built: got %v, want an error that says so", err)
	}
	run(t, dir, []string{"GOWORK=off"}, "go", "test", "./...")
	run(t, dir, []string{"GOWORK=off", "GOOS=wasip1", "GOARCH=wasm"}, "go", "build", "-o", "main.wasm", ".")
	if underRace() {
		t.Skip("the module was built; its compiler takes too long under the race detector")
	}
	check(t, dir, map[string]string{
		`greet {"name": "Ada"}`:         `"Hello, Ada!"`,
		`greet {}`:                      `"Hello, World!"`,
		`total {"values": [1, 2.5, 1]}`: `{"total":4.5,"count":3}`,
	})
}

// underRace reports whether the race detector is on. With it, compiling a module built from Go
// takes tens of seconds.
func underRace() bool {
	info, ok := debug.ReadBuildInfo()
	return ok && slices.Contains(info.Settings, debug.BuildSetting{Key: "-race", Value: "true"})
}

// TestNoTemplate checks that no placeholder is left.
func TestNoTemplate(t *testing.T) {
	for _, kind := range []string{taskpacks.PackPython, taskpacks.PackCommand, taskpacks.PackWASM} {
		dir := scaffold(t, kind)
		err := filepath.WalkDir(dir, func(path string, d os.DirEntry, err error) error {
			if err != nil || d.IsDir() {
				return err
			}
			text, err := os.ReadFile(path)
			if strings.Contains(string(text), "{{") || strings.HasSuffix(path, suffix) {
				t.Errorf("%s is still a template", path)
			}
			return err
		})
		if err != nil {
			t.Error(err)
		}
	}
}

func TestWriteRefuses(t *testing.T) {
	full := t.TempDir()
	if err := os.WriteFile(filepath.Join(full, "mine"), nil, 0o600); err != nil {
		t.Fatal(err)
	}
	tests := []struct{ dir, name, kind, want string }{
		{full, "hello", "python", "already exists and is not empty"},
		{filepath.Join(full, "mine"), "hello", "python", "not a directory"},
		{filepath.Join(full, "new"), "my-pack", "python", `pack "my-pack": use a name of at most 64 letters, digits and underscores`},
		{filepath.Join(full, "new"), "", "python", `pack "": use a name`},
		{filepath.Join(full, "new"), "hello", "perl", `kind "perl": use "python", "command" or "wasm"`},
	}
	for _, tt := range tests {
		if err := Write(tt.dir, tt.name, tt.kind); err == nil || !strings.Contains(err.Error(), tt.want) {
			t.Errorf("Write(%s, %s, %s) = %v, want an error with %q in it", tt.dir, tt.name, tt.kind, err, tt.want)
		}
	}
	if there, err := os.ReadDir(full); len(there) != 1 || err != nil {
		t.Errorf("the folder has %v, %v, want what was in it before", there, err)
	}
	if err := Write(t.TempDir(), "hello", "python"); err != nil {
		t.Errorf("into an empty folder: %v", err)
	}
}

// TestTestsRunAnywhere runs the tests of a new Python pack without a node, as pytest and editors do.
func TestTestsRunAnywhere(t *testing.T) {
	python, err := exec.LookPath("python3")
	if err != nil {
		t.Skip("no python3 on PATH")
	}
	client, err := filepath.Abs("../python/client")
	if err != nil {
		t.Fatal(err)
	}
	cmd := exec.CommandContext(t.Context(), python, "-B", "-m", "unittest", "-v")
	cmd.Dir, cmd.Env = scaffold(t, "python"), append(os.Environ(), "PYTHONPATH="+client)
	if out, err := cmd.CombinedOutput(); err != nil || !strings.Contains(string(out), "test_greet") {
		t.Errorf("%v\n%s", err, out)
	}
}
