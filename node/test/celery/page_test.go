package celery

import (
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"pytasks/node/test/harness"
	"pytasks/node/test/manual"
)

// TestCeleryPage runs the part of the manual that needs a Python with Celery.
func TestCeleryPage(t *testing.T) {
	harness.SkipIfShort(t)
	t.Parallel()
	python := pythonWithTickets(t)
	node := harness.StartCluster(t, 1, append(pythonFlags(t, "celery"), "--python", python)...)[0]
	page, err := os.ReadFile(filepath.Join(harness.Repository(t), "docs/migrate/celery.md"))
	if err != nil {
		t.Fatal(err)
	}
	blocks, err := manual.Parse(string(page))
	if err != nil {
		t.Fatal(err)
	}
	script := `set -e; TOP=$PWD; pytasks() { "$PROGRAM" "$@"; }; python3() { "$PYTHON" -B "$@"; }` + "\n"
	var outputs []string
	for _, b := range blocks {
		switch {
		case b.RunBy != t.Name():
		case b.File != "":
			script += `cd "$TOP"; mkdir -p ` + filepath.Dir(b.File) + "; cat > " + b.File + " <<'END'\n" + b.Text + "END\n"
		default:
			script += b.Text
			outputs = append(outputs, strings.Trim(b.Output, "…\n"))
		}
	}
	if len(outputs) == 0 {
		t.Fatal("the page has no commands for this test")
	}
	cmd := exec.CommandContext(t.Context(), "bash", "-c", script)
	cmd.Dir = t.TempDir()
	cmd.Env = append(environment(t), "PYTASKS_ADDR="+node.URL, "PROGRAM="+node.Program, "PYTHON="+python)
	harness.CheckContains(t, run(t, cmd), outputs...)
}

// pythonWithTickets returns a Python that has the libraries, and the application in testdata/installed as an
// installer would leave it.
func pythonWithTickets(t *testing.T) string {
	t.Helper()
	dir, err := os.MkdirTemp("", "pytasks-venv-") // tasks may not enter the parent of t.TempDir
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { os.RemoveAll(dir) })
	const create = `import glob, os, shutil, site, sys, venv
os.chmod(sys.argv[1], 0o755)
venv.create(sys.argv[1], symlinks=True)
packages, = glob.glob(sys.argv[1] + "/lib/python*/site-packages")
shutil.copytree("testdata/installed", packages, dirs_exist_ok=True)
with open(packages + "/libraries.pth", "w") as file:
    print(*site.getsitepackages(), sep="\n", file=file)`
	run(t, pythonCommand(t, ".", nil, "-c", create, dir))
	return filepath.Join(dir, "bin/python3")
}

// A project without a pyproject.toml looks like a pack without tasks. The error's advice must work.
func TestProjectWithoutPyproject(t *testing.T) {
	harness.SkipIfShort(t)
	t.Parallel()
	node := harness.StartCluster(t, 1, append(pythonFlags(t, "celery"), "--python", pythonWithTickets(t))...)[0]
	const script = `mkdir -p shop/proj; cd shop; touch proj/__init__.py README
		printf 'import celery, pytasks.celery\napp = celery.Celery("proj", broker="pytasks://", include=["proj.tasks"])\n' > proj/celery.py
		printf 'from .celery import app\n@app.task\ndef ship(): pass\n' > proj/tasks.py
		"$PROGRAM" pack install . 2>&1 || "$PROGRAM" pack install . --celery proj.celery:app 2>&1`
	cmd := exec.CommandContext(t.Context(), "bash", "-ec", script)
	cmd.Dir, cmd.Env = t.TempDir(), append(environment(t), "PYTASKS_ADDR="+node.URL, "PROGRAM="+node.Program)
	harness.CheckContains(t, run(t, cmd), "pass --celery with its app", "ship")
}
