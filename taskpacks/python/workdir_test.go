package python

import (
	"strconv"
	"strings"
	"testing"
)

const includes = `# /// script
# [tool.pytasks]
# include = ["a.csv", 'data/']  # the tables
# ///
import glob, os, shutil
from pytasks import task

FIRST = open("a.csv").read()
with open("made.txt", "w") as made:
    made.write("3")

@task
def look():
    return FIRST + "".join(" %s=%s" % (p, open(p).read()) for p in sorted(glob.glob("**/*.*", recursive=True)))

@task
def do(code: str):
    exec(code)
`

// Each call finds the included files as they were sent, whatever the call before has done to them.
func TestIncludedFiles(t *testing.T) {
	windows := "\ufeff" + strings.ReplaceAll(includes, "\n", "\r\n")
	p := newOpener(t).script(t, "tasks.py", map[string]string{"tasks.py": windows, "a.csv": "1", "data/b.csv": "2", "c.csv": ""})
	for _, code := range []string{
		"pass", "open('a.csv', 'w').write('9')", "open('data/b.csv', 'a').write('9'); open('data/new.csv', 'w')",
		"os.remove('a.csv'); os.mkdir('a.csv')", "shutil.rmtree('data'); open('data', 'w')", "os.rename('data/b.csv', 'a.csv')",
		"os.makedirs('x/y'); open('x/y/z.txt', 'w'); os.chdir('x')", "os.chmod('a.csv', 0)",
		"shutil.rmtree('data'); os.symlink(os.path.dirname(__file__), 'data')",
	} {
		if got := answer(t, p, "do", `{"code":`+strconv.Quote(code)+`}`); got != "null" {
			t.Fatalf("%s: %s", code, got)
		}
		if got, want := answer(t, p, "look", `{}`), `"1 a.csv=1 data/b.csv=2 made.txt=3"`; got != want {
			t.Errorf("after %s, the task sees %s, want %s", code, got, want)
		}
	}
	answer(t, p, "do", `{"code":"shutil.rmtree(os.getcwd())"}`)
	if got := answer(t, p, "look", `{}`); !strings.Contains(got, "a.csv=1 data/b.csv=2") {
		t.Errorf("after a task has removed the folder, the next one sees %s", got)
	}
	failed := run(t.Context(), t, p, "do", `{"code":"open('c.csv')"}`, nil).failure(t)
	if !strings.Contains(failed.Traceback, `If c.csv is on your machine, pass folder="."`) {
		t.Errorf("for a file that is not included, the traceback is %s", failed.Traceback)
	}
}

func TestRelativePathInPack(t *testing.T) {
	p := newOpener(t).pack(t, map[string]string{"main.py": returning("open('a.csv').read()"), "a.csv": ""})
	if failed := run(t.Context(), t, p, "f", `{}`, nil).failure(t); !strings.Contains(failed.Traceback, "relative to __file__") {
		t.Errorf("the traceback does not say where the file is: %s", failed.Traceback)
	}
}
