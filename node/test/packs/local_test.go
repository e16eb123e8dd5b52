package packs

import (
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"pytasks/node/test/harness"
)

// localOrRemote calls its tasks locally, or on the cluster if it has an argument.
const localOrRemote = `# /// script
# [tool.pytasks]
# include = ["prices.csv"]  # the table
# ///
import functools, json, logging, queue, sys
from pytasks import current, task

def call(f, *args):
    return f.remote(*args) if current().id or sys.argv[1:] else f(*args)

def doubled(f):
    return functools.wraps(f)(lambda name: 2 * f(name))

@doubled
@task
def price(name: str):
    logging.info("looking for %s", name)
    return int(dict(line.split(",") for line in open("prices.csv"))[name]) + queue.FEE

@task
def parse(text: str):
    return json.loads(text)

@task
def nested(name: str):
    return call(price, name) + call(parse, name)

@task
def lazy():
    import not_on_any_node

if __name__ == "__main__":
    logging.basicConfig(level=logging.INFO, format="> %(message)s", filename="local.log")
    print(call(price, "tea"))
    for name in "tea", "milk":
        try:
            call(nested, name)
        except json.JSONDecodeError as err:
            print(err, err.doc, err.pos)
        except LookupError as err:
            print(err, err.args)
    if sys.argv[1:]:
        future = price.submit("tea")
        future.result()
        print(future.logs(), lazy.submit().exception())
`

// TestScriptPrintsTheSame runs a tasks.py from Windows, with a module queue.py beside it, locally and on a node.
func TestScriptPrintsTheSame(t *testing.T) {
	harness.SkipIfShort(t)
	harness.NeedPython(t)
	ps := harness.StartCluster(t, 1)
	client, err := filepath.Abs("../../../taskpacks/python/client")
	if err != nil {
		t.Fatal(err)
	}
	dir := t.TempDir()
	for name, text := range map[string]string{
		"tasks.py": "\ufeff" + strings.ReplaceAll(localOrRemote, "\n", "\r\n"), "prices.csv": "tea,3\r\n", "queue.py": "FEE = 1\n",
	} {
		if err := os.WriteFile(filepath.Join(dir, name), []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	run := func(args ...string) string {
		cmd := exec.CommandContext(t.Context(), "python3", append([]string{"-B", "tasks.py"}, args...)...)
		cmd.Dir, cmd.Env = dir, append(os.Environ(), "PYTHONPATH="+client, "PYTASKS_ADDR="+ps[0].URL)
		out, err := cmd.CombinedOutput()
		if err != nil {
			t.Fatalf("%v\n%s", err, out)
		}
		return string(out)
	}
	local := run()
	if want := "8\nExpecting value: line 1 column 1 (char 0) tea 0\n'milk' ('milk',)\n"; local != want {
		t.Fatalf("locally, the program printed %q, want %q", local, want)
	}
	want := local + "> looking for tea\n No module named 'not_on_any_node' (on node " + ps[0].Name + " with Python 3."
	if got := run("remote"); !strings.HasPrefix(got, want) {
		t.Errorf("the program printed\n%s\nwant\n%s", got, want)
	}
}
