package python

import (
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"pytasks/node/test/tiers"
)

// opener opens many packs with one host and one compiled runner, which saves most of the time.
type opener struct{ options Options }

func newOpener(t *testing.T) opener { return opener{options(t, "")} }

func (o opener) open(t *testing.T, dir string) *Pack {
	t.Helper()
	o.options.Dir = dir
	p, err := Open(t.Context(), o.options)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { p.Close() })
	return p
}

// pack opens an installed pack with the name "p".
func (o opener) pack(t *testing.T, files map[string]string) *Pack {
	t.Helper()
	return o.open(t, folder(t, "p", files))
}

// script opens one of some files as a script.
func (o opener) script(t *testing.T, file string, files map[string]string) *Pack {
	t.Helper()
	dir, err := readScript(t, python3(), filepath.Join(folder(t, "work", files), file))
	if err != nil {
		t.Fatal(err, dir)
	}
	return o.open(t, dir)
}

func taskNames(p *Pack) string {
	var names []string
	for _, f := range p.Funcs {
		names = append(names, f.Name)
	}
	slices.Sort(names)
	return strings.Join(names, " ")
}

// answer returns the result of a call as JSON, or its error.
func answer(t *testing.T, p *Pack, name, args string) string {
	t.Helper()
	c := run(t.Context(), t, p, name, args, nil)
	if c.err != nil {
		return "error: " + c.err.Error()
	}
	return c.result
}

const okModule = "value = 'ok'\n"

func TestScriptNames(t *testing.T) {
	t.Parallel()
	tiers.LeaveToCI(t)
	o := newOpener(t)
	// The class must be found again by the name of its module.
	source := "import pickle\nclass Text(str): pass\n" + returning("pickle.loads(pickle.dumps(Text('ok')))")
	for file, want := range map[string]string{
		"tasks.py": "tasks", "test.py": "test", "job.v2.py": "job_v2", "01_load.py": "_01_load", "my job.py": "my_job",
		"größe.py": "gr__e", "json.py": "json", "os.py": "os", "time.py": "time", "queue.py": "queue",
		"runner.py": "runner", "job.pyw": "job", "job": "job", "app/__main__.py": "app",
	} {
		t.Run(file, func(t *testing.T) {
			p := o.script(t, file, map[string]string{file: source})
			if got := taskNames(p) + " " + answer(t, p, "f", `{}`); got != want+`.main.f "ok"` {
				t.Errorf("got %s, want the task %s.main.f and ok", got, want)
			}
		})
	}
}

func TestScriptLayouts(t *testing.T) {
	t.Parallel()
	o := newOpener(t)
	const otherF = "from pytasks import task\n@task\ndef f(): return 'other'\n"
	for name, tt := range map[string]struct {
		file  string
		files map[string]string
		tasks string
	}{
		"a package called tasks": {"tasks/mail.py", map[string]string{
			"tasks/__init__.py": "", "tasks/x.py": okModule, "tasks/mail.py": "from tasks.x import value\n" + returning("value"),
		}, "mail.main.f"},
		"a package with the name of a library": {"code/sim.py", map[string]string{
			"code/__init__.py": "", "code/x.py": okModule,
			"code/sim.py": "import code.x\nfrom . import x\n" + returning("x is code.x and x.value"),
		}, "sim.main.f"},
		"a package with the name of the script": {"shop/shop.py", map[string]string{
			"shop/__init__.py": okModule, "shop/shop.py": "from . import value\n" + returning("value"),
		}, "shop.main.f"},
		"a package beside the script with its name": {"sim.py", map[string]string{
			"sim/__init__.py": okModule, "sim.py": "import sim\n" + returning("sim.value"),
		}, "sim.main.f"},
		"a folder with a dot": {"v1.2/sim.py", map[string]string{
			"v1.2/__init__.py": "", "v1.2/x.py": okModule, "v1.2/sim.py": "import x\n" + returning("x.value"),
		}, "sim.main.f"},
		"the script is an __init__.py": {"app/__init__.py", map[string]string{"app/__init__.py": returning("'ok'")}, "app.main.f"},
		"a member of the package with the name of a library": {"app/sim.py", map[string]string{
			"app/__init__.py": "", "app/json.py": okModule,
			"app/sim.py": "import json\nfrom .json import value\n" + returning("json.loads(json.dumps(value))"),
		}, "sim.main.f"},
		"main.py beside the script": {"sim.py", map[string]string{
			"main.py": otherF, "sim.py": "import main\n" + returning("'ok'"),
		}, "sim.main.f sim.main_py.f"},
		"a new process": {"job.v2.py", map[string]string{
			"json.py": okModule,
			"job.v2.py": "import json, multiprocessing\ndef g(): return json.value\n" +
				returning("multiprocessing.get_context('spawn').Pool(1).apply_async(g).get(60)"),
		}, "job_v2.main.f"},
	} {
		t.Run(name, func(t *testing.T) {
			p := o.script(t, tt.file, tt.files)
			if got := taskNames(p) + " " + answer(t, p, "f", `{}`); got != tt.tasks+` "ok"` {
				t.Errorf("got %s, want %s and ok", got, tt.tasks)
			}
		})
	}
}

// A pack has a module for each name in the standard library that a file can hide. Its own code gets these
// modules, while the worker and the client in it keep working.
func TestEveryLibraryNameIsTaken(t *testing.T) {
	t.Parallel()
	o := newOpener(t)
	const list = "import sys; sys.path.insert(0, 'client'); from pytasks._base import stdlib as s; " +
		"print(*s.hidden_by(s.modules_in(s.FOLDER)))"
	out, err := exec.Command(python3(), "-I", "-B", "-c", list).Output()
	names := slices.DeleteFunc(strings.Fields(string(out)), func(name string) bool { return name[0] == '_' })
	if err != nil || len(names) < 100 {
		t.Fatalf("%d names, %v", len(names), err)
	}
	files := map[string]string{"main.py": "import " + strings.Join(names, ", ") + `
from pytasks import Cluster, File, task, workflow
from statistics import value

@task(timeout="1m")
async def f(fail: bool):
    if fail:
        raise KeyError(value)
    return sorted({module.value for module in (` + strings.Join(names, ", ") + `)})
`}
	for _, name := range names {
		files[name+".py"] = okModule
	}
	for _, p := range []*Pack{o.pack(t, files), o.script(t, "main.py", files)} {
		if got := answer(t, p, "f", `{"fail":false}`); got != `["ok"]` {
			t.Errorf("%s: got %s, want only the pack's own modules", p.Name, got)
		}
		failed := run(t.Context(), t, p, "f", `{"fail":true}`, nil).failure(t)
		if !strings.Contains(failed.Traceback, "raise KeyError") || !strings.Contains(string(failed.Exception), `["ok"]`) {
			t.Errorf("%s: got the exception %s and the traceback %s", p.Name, failed.Exception, failed.Traceback)
		}
	}
}

func TestPackModules(t *testing.T) {
	t.Parallel()
	o := newOpener(t)
	const taskG = "from pytasks import task\n@task\ndef g(): pass\n"
	const counted = "import seen\nseen.runs.append(1)\n" + taskG
	for name, tt := range map[string]struct {
		files                map[string]string
		tasks, want, warning string
	}{
		"a file runs once": {files: map[string]string{
			"seen.py": "runs = []", "a.py": counted, "orders/jobs.py": counted,
			"main.py": "import a, seen, orders.jobs\nfrom . import a as b\nfrom tasks.packs.p.orders import jobs\n" +
				returning("[len(seen.runs), a is b, jobs is orders.jobs]"),
		}, tasks: "p.a.g p.main.f p.orders.jobs.g", want: "[2,true,true]"},
		"modules that import each other": {files: map[string]string{
			"a.py": "import main\n" + taskG, "main.py": "import a\n" + returning("a.main.f is f"),
		}, tasks: "p.a.g p.main.f", want: "true"},
		"a function with the name of its module": {files: map[string]string{
			"lib/__init__.py": "from .area import area", "lib/area.py": "def area(): return 3",
			"main.py": "from . import lib\nimport lib.area\n" + returning("lib.area()"),
		}, tasks: "p.main.f", want: "3"},
		"a module keeps its plain name": {files: map[string]string{
			"shop/models.py": "", "main.py": "import shop.models\n" + returning("shop.models.__name__"),
		}, tasks: "p.main.f", want: `"shop.models"`},
		"a failed import fails again": {files: map[string]string{
			"a.py": "raise ImportError('no')", "main.py": "try:\n from . import a\nexcept ImportError: pass\n" + returning("__import__('a')"),
		}, tasks: "p.main.f", want: "error: no (on node node with Python 3."},
		"tasks.py": {files: map[string]string{
			"tasks.py": okModule + taskG, "x.py": okModule,
			"main.py": "import tasks\nfrom tasks.packs.p import x\n" + returning("tasks.value + x.value"),
		}, tasks: "p.main.f p.tasks.g", want: `"okok"`},
		"tasks.py in a pack that imports itself by its long name": {files: map[string]string{
			"tasks.py": "", "x.py": okModule, "main.py": "import tasks.packs.p.x\n" + returning("tasks.packs.p.x.value"),
		}, tasks: "p.main.f", want: `"ok"`},
		"only a package called tasks": {files: map[string]string{
			"tasks/__init__.py": "from tasks.x import value\n" + strings.Replace(returning("value"), "@task", `@task(name="p.main.f")`, 1),
			"tasks/x.py":        okModule, "README": "",
		}, tasks: "p.main.f", want: `"ok"`},
		"names that are no identifiers": {files: map[string]string{
			"main.py": returning("1"), "my-job.py": taskG, "01_load.py": taskG, "job.v2.py": taskG, "größe.py": taskG,
			"bom.py": "\ufeff" + taskG, "second.py": "from main import task\n@task\ndef g(): pass\n",
			"run once.py": taskG + "g.remote()", "fabfile.py": "from fabric import task\n@task\ndef g(): pass\n",
		}, tasks: "p._01_load.g p.bom.g p.größe.g p.job_v2.g p.main.f p.my_job.g p.second.g", want: "1", warning: "run once.py is left out"},
		"UTF-16": {files: map[string]string{
			"main.py": returning("1"), "wide.py": "\xff\xfe" + strings.Join(strings.Split(taskG, ""), "\x00") + "\x00",
		}, tasks: "p.main.f", want: "1", warning: "UTF-16"},
		"a subfolder that nobody imports": {files: map[string]string{
			"main.py": returning("1"), "orders/jobs.py": taskG,
		}, tasks: "p.main.f", want: "1", warning: "the tasks in orders/jobs.py are left out"},
		"import_module": {files: map[string]string{
			"random.py": okModule, "main.py": "import importlib, tempfile\n" +
				returning("[importlib.import_module('random').value, bool(tempfile.mkdtemp())]"),
		}, tasks: "p.main.f", want: `["ok",true]`},
		"a package does not hide libraries": {files: map[string]string{
			"__init__.py": "", "statistics.py": okModule, "main.py": "import statistics\n" + returning("statistics.mean([1, 3])"),
		}, tasks: "p.main.f", want: "2", warning: "main.py imports the library statistics"},
		"a module that imports the library with its name": {files: map[string]string{
			"csv.py": "import csv\ncsv.reader\n" + taskG, "email.py": taskG,
			"main.py": "from email.message import Message\n" + returning("len(Message())"),
		}, tasks: "p.csv.g p.email.g p.main.f", want: "0", warning: "csv.py imports the library csv"},
		"a task of the old pytasks in a module with a plain name": {files: map[string]string{
			"jobs.py": "def define(app):\n @app.task\n def g(): pass\n",
			"main.py": "import jobs\ndef init(app, **_):\n jobs.define(app)\n @app.task\n def f(): return 1\n",
		}, tasks: "p.jobs.g p.main.f", want: "1"},
	} {
		t.Run(name, func(t *testing.T) {
			p := o.pack(t, tt.files)
			if got := taskNames(p); got != tt.tasks {
				t.Errorf("the tasks are %s, want %s", got, tt.tasks)
			}
			if got := answer(t, p, "f", `{}`); !strings.HasPrefix(got, tt.want) {
				t.Errorf("got %s, want %s", got, tt.want)
			}
			if got := strings.Join(p.Warnings, "\n"); !strings.Contains(got, tt.warning) || tt.warning == "" && got != "" {
				t.Errorf("the warnings are %q, want %q", got, tt.warning)
			}
		})
	}
}

// The tasks of a module that only a function imports can be called, with their decorators.
func TestModuleImportedLater(t *testing.T) {
	o := newOpener(t)
	files := map[string]string{
		"main.py":          "def later():\n from orders.jobs import g\n import orders.broken\n" + returning("1"),
		"orders/jobs.py":   "from pytasks import task\n@task\ndef g(): return 1\ng = (lambda f: lambda: f() + 1)(g)\n",
		"orders/broken.py": "from pytasks import task\n@task\ndef h(): pass\n1 / 0\n",
	}
	for _, p := range []*Pack{o.pack(t, files), o.script(t, "main.py", files)} {
		if got := answer(t, p, p.Name+".orders.jobs.g", `{}`); got != "2" || len(p.Funcs) != 2 {
			t.Errorf("g returned %s, and the tasks are %s; want 2, and only f and g", got, taskNames(p))
		}
		if len(p.Warnings) == 0 || !strings.HasPrefix(p.Warnings[0], "orders/broken.py is left out: ZeroDivisionError") {
			t.Errorf("the warnings are %q", p.Warnings)
		}
	}
}

func TestPackTestsWithTasksModule(t *testing.T) {
	p := newOpener(t).pack(t, map[string]string{"tasks.py": okModule + returning("value"), "test_tasks.py": `
import unittest, unittest.mock
from tasks import f

class Test(unittest.TestCase):
    def test_patch(self):
        with unittest.mock.patch("tasks.value", "patched"):
            self.assertEqual(f(), "patched")
`})
	var out strings.Builder
	if err := p.Test(t.Context(), &out); err != nil || !strings.Contains(out.String(), "Ran 1 test") {
		t.Errorf("%v\n%s", err, &out)
	}
}
