package python

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync"
	"testing"
	"time"

	"go.uber.org/goleak"

	"pytasks/taskpacks"
	"pytasks/taskpacks/process"
	"pytasks/taskpacks/sandbox"
)

// shared is a folder for what all tests use.
var shared = sync.OnceValues(func() (string, error) { return os.MkdirTemp("", "pytasks-python-test-") })

func TestMain(m *testing.M) {
	goleak.VerifyTestMain(m, goleak.Cleanup(func(status int) {
		if dir, err := shared(); err == nil {
			os.RemoveAll(dir)
		}
		os.Exit(status)
	}))
}

// needPython skips the test if there is no interpreter.
func needPython(t testing.TB) {
	t.Helper()
	if _, err := exec.LookPath("python3"); err != nil {
		t.Skip("no python3 on PATH")
	}
}

// newHost returns a Host whose processes may write to some folders.
func newHost(t testing.TB, write ...string) *process.Host {
	t.Helper()
	box, err := sandbox.Open(sandbox.Config{Write: write})
	if err != nil {
		t.Fatal(err)
	}
	return newHostIn(t, box)
}

// newHostIn returns a Host that uses a sandbox, or none if that is nil.
func newHostIn(t testing.TB, box *sandbox.Sandbox) *process.Host {
	t.Helper()
	needPython(t)
	h, err := process.New(process.Config{
		Dir: t.TempDir(), Env: []string{"KEPT=kept"}, Soft: 5 * time.Second, Sandbox: box,
		Logger: slog.New(slog.DiscardHandler),
	})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { h.Close() })
	return h
}

// folder creates a pack's folder with this name and these files, by path.
func folder(t testing.TB, name string, files map[string]string) string {
	t.Helper()
	dir := filepath.Join(t.TempDir(), name)
	for path, text := range files {
		path = filepath.Join(dir, path)
		if err := os.MkdirAll(filepath.Dir(path), 0o755); err != nil {
			t.Fatal(err)
		}
		if err := os.WriteFile(path, []byte(text), 0o644); err != nil {
			t.Fatal(err)
		}
	}
	return dir
}

// python3 returns the path of the interpreter itself. The PATH may lead to a slow wrapper script.
var python3 = sync.OnceValue(func() string {
	out, err := exec.Command("python3", "-I", "-c", "import sys; print(sys.executable)").Output()
	if err != nil {
		return ""
	}
	return strings.TrimSpace(string(out))
})

var compiledRunner = sync.OnceValues(func() (interpreter, error) {
	dir, err := shared()
	if err != nil {
		return interpreter{}, err
	}
	return new(Interpreters).find(context.Background(), python3(), dir)
})

// newEnvs returns a new folder for environments. It has links to the modules of a compiled runner,
// because compiling them takes longer than most tests.
func newEnvs(t testing.TB) string {
	t.Helper()
	needPython(t)
	base, err := compiledRunner()
	if err != nil {
		t.Fatal(err)
	}
	envs, from := t.TempDir(), filepath.Dir(base.Runner)
	err = filepath.WalkDir(from, func(path string, d fs.DirEntry, err error) error {
		to := filepath.Join(envs, strings.TrimPrefix(path, filepath.Dir(from)))
		switch {
		case err != nil || path == base.Runner: // that file contains its path
			return err
		case d.IsDir():
			return os.Mkdir(to, 0o755)
		}
		return os.Link(path, to)
	})
	if err != nil {
		t.Fatal(err)
	}
	return envs
}

func options(t testing.TB, dir string) Options {
	return Options{Dir: dir, Host: newHost(t), Envs: newEnvs(t), Python: python3(), Interpreters: &Interpreters{}}
}

func mustOpen(t testing.TB, dir string) *Pack {
	t.Helper()
	p, err := Open(t.Context(), options(t, dir))
	if err != nil {
		var failed *ImportError
		if errors.As(err, &failed) {
			t.Log(failed.Traceback)
		}
		t.Fatal(err)
	}
	return p
}

// call holds what a call returned, printed and reported.
type call struct {
	result string
	err    error

	mu       sync.Mutex
	log      strings.Builder // guarded by mu
	progress []string        // guarded by mu
}

func (c *call) Write(p []byte) (int, error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.log.Write(p)
}

// run calls the func <pack>.main.<name>, or name if it contains dots. If observe is not nil, it
// gets each progress report.
func run(ctx context.Context, t testing.TB, p *Pack, name, args string, observe func()) *call {
	t.Helper()
	return runWith(ctx, t, p, name, args, observe, nil)
}

// runWith is run for a call with files.
func runWith(
	ctx context.Context, t testing.TB, p *Pack, name, args string, observe func(), files taskpacks.Files,
) *call {
	t.Helper()
	if !strings.Contains(name, ".") {
		name = p.Name + ".main." + name
	}
	registry, err := taskpacks.NewRegistry(p.Pack)
	if err != nil {
		t.Fatal(err)
	}
	fn, ok := registry.Func(name)
	if !ok {
		t.Fatalf("pack %s has no func %s", p.Name, name)
	}
	c := &call{}
	ctx = taskpacks.WithCall(ctx, taskpacks.Call{
		ID: "id", Attempt: 2, Node: "node", Log: c, Files: files, Stack: taskpacks.StackFrom(ctx), Progress: func(f float64, text string) {
			c.mu.Lock()
			c.progress = append(c.progress, fmt.Sprint(f, " ", text))
			c.mu.Unlock()
			if observe != nil {
				observe()
			}
		}})
	result, err := fn.Call(ctx, json.RawMessage(args))
	c.result, c.err = string(result), err
	return c
}

// failure returns the error of a call. The pack's code must have caused it.
func (c *call) failure(t testing.TB) *taskpacks.Error {
	t.Helper()
	var failed *taskpacks.Error
	if !errors.As(c.err, &failed) {
		t.Fatalf("result %s, error %v; want a *taskpacks.Error", c.result, c.err)
	}
	return failed
}

// text returns the string that a call returned as JSON.
func (c *call) text(t testing.TB) (text string) {
	t.Helper()
	if c.err != nil {
		t.Fatal(c.err)
	}
	if err := json.Unmarshal([]byte(c.result), &text); err != nil {
		t.Fatalf("result %s is no string", c.result)
	}
	return text
}
