package python

import (
	"bytes"
	"encoding/json"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"pytasks/taskpacks/archive"
	"pytasks/taskpacks/sandbox"
)

// readScript makes the script of a file, as the command line does, and unpacks it where a node would.
func readScript(t testing.TB, python, file string) (dir string, err error) {
	t.Helper()
	compiled, err := compiledRunner()
	if err != nil {
		t.Fatal(err)
	}
	cmd := exec.Command(python, "-c", "import sys; from pytasks._program.script import main; main(sys.argv[1])", file)
	cmd.Env = append(os.Environ(), "PYTHONPATH="+filepath.Dir(compiled.Runner), "PYTHONDONTWRITEBYTECODE=1")
	var stdout, stderr bytes.Buffer
	cmd.Stdout, cmd.Stderr = &stdout, &stderr
	if err := cmd.Run(); err != nil {
		return stderr.String(), err
	}
	header, zip, _ := bytes.Cut(stdout.Bytes(), []byte("\n"))
	var script struct{ Name, Release string }
	if err := json.Unmarshal(header, &script); err != nil {
		t.Fatal(err)
	}
	dir = filepath.Join(t.TempDir(), script.Name+"@"+script.Release)
	if err := os.Mkdir(dir, 0o755); err != nil {
		t.Fatal(err)
	}
	if _, err := archive.Unpack(bytes.NewReader(zip), int64(len(zip)), dir, archive.Limits{}); err != nil {
		t.Fatal(err)
	}
	return dir, nil
}

const scriptTask = `
from pytasks import task

@task
def f() -> str:
    return %s

if __name__ == "__main__":
    raise SystemExit("only for the laptop")
`

func returning(expression string) string { return strings.Replace(scriptTask, "%s", expression, 1) }

// TestScript sends scripts in several layouts, and runs them. It checks which files are sent.
func TestScript(t *testing.T) {
	t.Parallel()
	for name, tt := range map[string]struct {
		file  string
		files map[string]string
		want  string // the sent files, without package.json
		tasks string
	}{
		"one file":         {"sim.py", map[string]string{"sim.py": returning("'ok'"), "other.py": "", "data.csv": ""}, "sim.py", "sim.main.f"},
		"a name with dash": {"my-sim.py", map[string]string{"my-sim.py": returning("'ok'")}, "my-sim.py", "my_sim.main.f"},
		"main.py":          {"stats/main.py", map[string]string{"stats/main.py": returning("'ok'")}, "main.py", "stats.main.f"},
		"modules beside it": {"sim.py", map[string]string{
			"sim.py": "import os, a\n" + returning("a.b.c.value"), "a.py": "try:\n  from b import c\n  import b\nexcept ImportError: raise",
			"b/__init__.py": "", "b/c.py": "import json; value = 'ok'", "b/unused.py": "", "json/unused.py": "",
		}, "a.py b/__init__.py b/c.py sim.py", "sim.main.f"},
		"modules that only the laptop needs": {"sim.py", map[string]string{
			"sim.py": returning("'ok'") + "    import secret\nelse:\n    import a\n", "secret.py": "", "a.py": "",
		}, "a.py sim.py", "sim.main.f"},
		"tasks in other modules": {"sim.py", map[string]string{
			"sim.py": "import a\n" + returning("a.g()"), "a.py": "from pytasks import task\n@task\ndef g() -> str: return 'ok'",
		}, "a.py sim.py", "sim.a.g sim.main.f"},
		"a module that imports the script": {"sim.py", map[string]string{
			"sim.py": "import a\n" + returning("a.g()"), "a.py": "import sim\ndef g(): return 'ok' if sim.f else ''",
		}, "a.py sim.py", "sim.main.f"},
		"a package": {"p/q/sim.py", map[string]string{
			"p/__init__.py": "", "p/q/__init__.py": "", "p/x.py": "v = 'o'", "p/q/y.py": "v = 'k'",
			"p/q/sim.py": "from .. import x\nfrom . import y\nimport y as z\n" + returning("x.v + z.v"),
		}, "p/__init__.py p/q/__init__.py p/q/sim.py p/q/y.py p/x.py", "sim.main.f"},
		"a package without __init__.py": {"p/sim.py", map[string]string{
			"p/x.py": "v = 'ok'", "p/sim.py": "from p.x import v\n" + returning("v"), "other.py": "",
		}, "p/sim.py p/x.py", "sim.main.f"},
		"data": {"sim.py", map[string]string{
			"sim.py": "# /// script\n# [tool.pytasks]\n# include = [\"d/*.txt\", # why\n#  \"e\"]\n# ///\nimport os\n" +
				returning("open(os.path.join(os.path.dirname(__file__), 'd', 'a.txt')).read()"),
			"d/a.txt": "ok", "d/b.csv": "", "e/f/g": "",
		}, "d/a.txt e/f/g sim.py", "sim.main.f"},
	} {
		t.Run(name, func(t *testing.T) {
			needPython(t)
			dir, err := readScript(t, python3(), filepath.Join(folder(t, "work", tt.files), tt.file))
			if err != nil {
				t.Fatal(err, dir)
			}
			var sent []string
			_ = filepath.WalkDir(dir, func(path string, d os.DirEntry, err error) error {
				if path, _ = filepath.Rel(dir, path); err == nil && !d.IsDir() && path != "package.json" {
					sent = append(sent, filepath.ToSlash(path))
				}
				return err
			})
			if got := strings.Join(sent, " "); got != tt.want {
				t.Errorf("sent %s, want %s", got, tt.want)
			}
			p := mustOpen(t, dir)
			defer p.Close()
			var tasks []string
			for _, f := range p.Funcs {
				tasks = append(tasks, f.Name)
			}
			slices.Sort(tasks)
			if got := strings.Join(tasks, " "); got != tt.tasks {
				t.Errorf("the tasks are %s, want %s", got, tt.tasks)
			}
			if c := run(t.Context(), t, p, "f", `{}`, nil); c.err != nil || c.result != `"ok"` {
				t.Errorf("the task returned %s, %v", c.result, c.err)
			}
		})
	}
}

// TestScriptRefused checks errors that the client finds before it sends anything.
func TestScriptRefused(t *testing.T) {
	needPython(t)
	for want, files := range map[string]map[string]string{
		"sim.py, line 2: ": {"sim.py": "x = 1\ndef\n"},
		"larger than 60 MB. The largest are big.csv (60.0 MB), small.csv (1.": {
			"sim.py":  "# /// script\n# [tool.pytasks]\n# include = [\"small.csv\", \"big.csv\"]\n# ///\n",
			"big.csv": strings.Repeat("x", 60<<20), "small.csv": strings.Repeat("x", 1<<20),
		},
		"there is no such file": {"sim.py": "# /// script\n# [tool.pytasks]\n# include = [\"*.csv\"]\n# ///\n"},
		"No such file":          {"other.py": ""},
	} {
		if out, err := readScript(t, python3(), filepath.Join(folder(t, "work", files), "sim.py")); err == nil || !strings.Contains(out, want) {
			t.Errorf("got %v and %s, want %s", err, out, want)
		}
	}
}

// TestScriptErrors checks what the author of a script sees if a node cannot open it.
func TestScriptErrors(t *testing.T) {
	t.Parallel()
	o := pipOptions(t, "", sandbox.Config{})
	for source, want := range map[string]string{
		"x = 1\n":                           "sim.py has no tasks: add the decorator @task",
		"import missing\n" + returning("1"): "sim.py cannot be imported: ModuleNotFoundError: No module named 'missing'; to give tasks the packages",
		"1/0\n":                             "sim.py cannot be imported: ZeroDivisionError",
		"import sys\nn = sys.argv[1]\n":     "sim.py cannot be imported: IndexError",
		"# /// script\n# requires-python = \">=4\"\n# ///\n" + returning("1"):      "sim.py requires Python >=4, and this node has",
		"# /// script\n# dependencies = [\"./missing\"]\n# ///\n" + returning("1"): "install the dependencies of sim.py",
	} {
		dir, err := readScript(t, python3(), filepath.Join(folder(t, "work", map[string]string{"sim.py": source}), "sim.py"))
		if err != nil {
			t.Fatal(err, dir)
		}
		o.Dir = dir
		if _, err := Open(t.Context(), o); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("got the error %v, want %s", err, want)
		}
	}
}

// TestScriptDependencies installs the packages that a script declares, from wheels that it brings along.
func TestScriptDependencies(t *testing.T) {
	needPython(t)
	const block = "# /// script\n# dependencies = [\"greeting\"]\n# [tool.pytasks]\n# include = [\"wheels/*\"]\n# ///\nimport greeting\n"
	dir, err := readScript(t, python3(), filepath.Join(folder(t, "work", map[string]string{
		"sim.py": block + returning("greeting.TEXT"), "wheels/greeting-1.0-py3-none-any.whl": wheel(t, "1.0", "hello"),
	}), "sim.py"))
	if err != nil {
		t.Fatal(err, dir)
	}
	p := openPack(t, pipOptions(t, dir, sandbox.Config{}))
	if got := run(t.Context(), t, p, "f", `{}`, nil).text(t); got != "hello" || !slices.Equal(p.Packages, []string{"greeting==1.0"}) {
		t.Errorf("the task returned %q with the packages %q", got, p.Packages)
	}
}
