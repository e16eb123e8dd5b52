package python

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"pytasks/taskpacks"
)

// If a pack cannot be imported, the error looks like Python's, and the traceback starts at the
// pack's first line.
func TestImportErrors(t *testing.T) {
	t.Parallel()
	o := options(t, "")
	base, err := new(Interpreters).find(t.Context(), o.Python, o.Envs)
	if err != nil {
		t.Fatal(err)
	}
	// decorator returns where a traceback shows the decorator in a line: before Python 3.11, at its definition.
	minor := minorVersion(t)
	decorator := func(line int) string {
		if minor < 11 {
			line++
		}
		return fmt.Sprintf(`main.py", line %d`, line)
	}
	tests := []struct {
		name, main              string
		typ, message, traceback string
	}{
		{"syntax", "def f(:\n", "SyntaxError", "invalid syntax", `main.py", line 1`},
		{"missing", "import math\nimport no_such_module\n", "ModuleNotFoundError", "No module named 'no_such_module'", `main.py", line 2`},
		{"own file", "from .other import x\n", "ModuleNotFoundError", "No module named 'tasks.packs.own_file.other'", `main.py", line 1`},
		{"own module", "from . import nothing\n", "ImportError", "cannot import name 'nothing'", `main.py", line 1`},
		{"no tasks", "def f(): pass\n", "PackError", "the pack has no tasks: add a function with the decorator @task", ""},
		{"old init", "def init(celery_app): pass\n", "TypeError", "init() got an unexpected keyword argument 'authorized_task'", ""},
		{"failing init", "def init(celery_app, **_):\n 1/0\n", "ZeroDivisionError", "division by zero", `main.py", line 2, in init`},
		{"guard", "from pytasks import task\n@task\ndef f(): pass\nf.remote()\n", "RuntimeError", `put such calls below ` + "`if __name__", `main.py", line 4`},
		{"exit", "import sys\nsys.exit(3)\n", "SystemExit", "the pack's import called sys.exit(3)", `main.py", line 2`},
		{"end", "import os, sys\nprint('last words', file=sys.stderr)\nos._exit(4)\n", "ProcessEnded", "with status 4", "last words"},
		{"type", "import typing\nfrom pytasks import task\n@task\ndef f(x: typing.List[memoryview]): pass\n", "PackError", "param x: JSON has no value for the type memoryview: use int, ", ""},
		{"field", "from pytasks import task\nimport dataclasses, typing\n@dataclasses.dataclass\nclass C:\n x: typing.Set[slice]\n@task\ndef f(c: C): pass\n",
			"PackError", "param c: C.x: JSON has no value for the type slice", ""},
		{"twice", "from pytasks import task\n@task\ndef f(): pass\n@task\ndef f(): pass\n", "PackError", "two tasks are named twice.main.f", decorator(4)},
		{"class", "from pytasks import task\n@task\nclass C: pass\n", "TypeError", "@task is for functions", decorator(2)},
		{"method", "from pytasks import task\nclass C:\n @task\n def f(self): pass\n", "TypeError", "not for the method C.f", decorator(3)},
		{"timeout", "from pytasks import task\n@task(timeout='soon')\ndef f(): pass\n", "ValueError", `task f: timeout='soon': use seconds, a timedelta or a text such as "30s"`, decorator(2)},
		{"attempts", "from pytasks import task\n@task(max_attempts=0)\ndef f(): pass\n", "ValueError", "max_attempts=0: use a whole number, 1 or more", ""},
		{"name", "from pytasks import task\n@task(name='other.pack')\ndef f(): pass\n", "ValueError", "one that begins with name.", ""},
		{"secrets", "from pytasks import task\n@task(secrets='API_KEY')\ndef f(): pass\n", "ValueError", `secrets='API_KEY': use a list of names, such as ["API_KEY"]`, ""},
		{"option", "from pytasks import task\n@task(retries=3)\ndef f(): pass\n", "TypeError", "@task does not take retries (use max_attempts, which also counts the first attempt)", ""},
		{"mistyped option", "from pytasks import task\n@task(time_out=3)\ndef f(): pass\n", "TypeError", "@task does not take time_out (use timeout)", ""},
		{"unknown option", "from pytasks import task\n@task(colour=3)\ndef f(): pass\n", "TypeError", "@task does not take colour (use timeout, max_attempts, protected, name, secrets, cpu, memory, gpu, where, retry_on, expires, deadline, schedule, cache, version, exact, priority, limit, release, on_abort, lost_after, concurrency or keep_workers)", ""},
		{"celery options", "from pytasks import task\n@task(bind=True, max_retries=3)\ndef f(self): pass\n", "TypeError",
			"does not take bind (remove it, and call current() for the task's id and attempt), or max_retries (use max_attempts, ", ""},
		{"self", "from pytasks import task\n@task\ndef f(self, x: int): pass\n", "PackError", "task self.main.f: remove the parameter self, and call current()", ""},
	}
	for _, tt := range tests {
		p := &Pack{dir: folder(t, tt.name, map[string]string{"main.py": tt.main}), host: o.Host, base: base}
		p.Name = strings.ReplaceAll(tt.name, " ", "_")
		_, err := p.describe(t.Context())
		var got *ImportError
		if !errors.As(err, &got) {
			t.Errorf("%s: describe = %v, want an *ImportError", tt.name, err)
			continue
		}
		if got.Type != tt.typ || !strings.Contains(got.Message, tt.message) || !strings.Contains(got.Traceback, tt.traceback) {
			t.Errorf("%s: %s: %s\n%s", tt.name, got.Type, got.Message, got.Traceback)
		}
		if strings.Contains(got.Traceback, "runner-") || strings.Contains(got.Traceback, "importlib") {
			t.Errorf("%s: the traceback shows more than the pack:\n%s", tt.name, got.Traceback)
		}
		if hint := strings.Contains(got.Error(), "; add its package to requirements.txt"); hint != (tt.name == "missing") {
			t.Errorf("%s: the error suggests requirements.txt: %v\n%v", tt.name, hint, got)
		}
	}

	celery := &ImportError{Type: "ModuleNotFoundError", Message: "No module named 'celery'"}
	celery.hint = new(Pack).importHint(celery.Message)
	if !strings.Contains(celery.Error(), `'celery'; use "from pytasks import task" instead`) {
		t.Errorf("a pack that imports Celery: %v", celery)
	}

	o.Dir = folder(t, "empty", map[string]string{"README": ""})
	if _, err := Open(t.Context(), o); err == nil || !strings.Contains(err.Error(), "pack empty: the pack has no tasks: add") {
		t.Errorf("Open of an empty folder = %v", err)
	}
	o.Dir = folder(t, "crash", map[string]string{"main.py": "import os\nos.abort()\n"})
	var crash *taskpacks.Error
	if _, err := Open(t.Context(), o); !errors.As(err, &crash) || crash.Reason != taskpacks.ReasonCrash {
		t.Errorf("Open of a pack that aborts = %v, want a crash", err)
	}
	o.Dir = filepath.Join(o.Dir, "nothing")
	if _, err := Open(t.Context(), o); err == nil || !strings.Contains(err.Error(), "does not exist") {
		t.Errorf("Open of no folder = %v", err)
	}
}

// TestImportLies checks specs from a pack that writes to the runner's file descriptor. The node
// must refuse invalid ones.
func TestImportLies(t *testing.T) {
	for specs, want := range map[string]string{
		`[{"name": "lies.main.f", "params": [{"name": "x", "type": {"kind": "optional"}}]}]`: "func lies.main.f: param x: an optional type needs",
		`[{"name": "lies.main.f", "params": [{"name": "x", "type": {"kind": "number"}}]}]`:   `unknown type "number"`,
	} {
		_, err := Open(t.Context(), options(t, folder(t, "lies", map[string]string{"main.py": `
import os

text = b'{"specs": ` + specs + `}'
for fd in range(100, 110):
    try:
        os.write(fd, len(text).to_bytes(4, "big") + text)
    except OSError:
        pass
os._exit(0)
`})))
		if err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%s: Open = %v, want %s", specs, err, want)
		}
	}
}

// cancelWriter cancels a context when something is printed.
type cancelWriter func()

func (c cancelWriter) Write(p []byte) (int, error) { c(); return len(p), nil }

func TestImportHangs(t *testing.T) {
	o := options(t, folder(t, "hangs", map[string]string{"main.py": "import time\nprint('here')\ntime.sleep(60)\n"}))
	ctx, cancel := context.WithCancel(t.Context())
	ctx = taskpacks.WithCall(ctx, taskpacks.Call{Log: cancelWriter(cancel)})
	if _, err := Open(ctx, o); !errors.Is(err, context.Canceled) {
		t.Errorf("Open of a pack that hangs = %v, want context.Canceled", err)
	}
}

func TestLeftOut(t *testing.T) {
	o := options(t, folder(t, "edge", map[string]string{"main.py": `
def init(celery_app, **_):
    @celery_app.task(name="somewhere.else")
    def named(): pass

    @celery_app.task
    def only(x, /): pass

    @celery_app.task(time_limit=1, acks_late=True)
    def twice(): return 1

    @celery_app.task(name="tasks.packs.edge.main.twice")
    def again(): return 2

    celery_app.task(twice, name="tasks.packs.edge.direct")
`}))
	p, err := Open(t.Context(), o)
	if err != nil {
		t.Fatal(err)
	}
	compareSpecs(t, p, []string{`{"name":"edge.main.twice","params":[]}`, `{"name":"edge.direct","params":[]}`})
	for _, want := range []string{
		"task somewhere.else is left out: its name does not start with tasks.packs.edge.",
		"task edge.main.only is left out: param x is positional-only, but tasks get their arguments by name: remove the /",
		"task tasks.packs.edge.main.twice is defined twice: the second definition is ignored",
		"task edge.main.twice: these options have no effect: acks_late, time_limit",
	} {
		if !slices.Contains(p.Warnings, want) {
			t.Errorf("the warnings are %q, want %q", p.Warnings, want)
		}
	}
}

func TestNotEligible(t *testing.T) {
	o := options(t, "testdata/inpackage")
	for _, script := range []string{"", "#!/bin/sh\necho 'Python 3.7 is too old' >&2\nexit 1\n", "#!/bin/sh\necho hello\n"} {
		o.Python = filepath.Join(t.TempDir(), "python3")
		if script != "" {
			if err := os.WriteFile(o.Python, []byte(script), 0o755); err != nil {
				t.Fatal(err)
			}
		}
		if _, err := Open(t.Context(), o); !errors.Is(err, taskpacks.ErrNotEligible) {
			t.Errorf("Open with the interpreter %q = %v, want ErrNotEligible", script, err)
		}
	}
}

func TestOptions(t *testing.T) {
	needPython(t)
	if _, err := Open(t.Context(), Options{}); err == nil {
		t.Error("Open takes empty Options")
	}
	o := options(t, "testdata/inpackage")
	o.Manifest = &taskpacks.Manifest{Name: "other", Version: "1.2"}
	p, err := Open(t.Context(), o)
	if err != nil {
		t.Fatal(err)
	}
	if p.Name != "other" || p.Version != "1.2" || p.Funcs[0].Name != "other.double" {
		t.Errorf("pack %s %s with %s; the manifest says other 1.2", p.Name, p.Version, p.Funcs[0].Name)
	}
	if err := p.Test(t.Context(), io.Discard); err != nil {
		t.Errorf("Test of a pack without tests: %v", err)
	}
}
