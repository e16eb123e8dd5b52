package python

import (
	"encoding/json"
	"fmt"
	"strconv"
	"strings"
	"testing"

	"pytasks/taskpacks"
	"pytasks/taskpacks/process"
)

const writer = `import os
from pytasks import File, task

def write(*names):
    for name in names:
        os.makedirs(os.path.dirname(name) or ".", exist_ok=True)
        open(name, "w").close()
    return name

@task
def do(code: str):
    return eval(code)
`

// The log of a task names the files that it has written and not returned.
func TestWrittenFilesAreNamed(t *testing.T) {
	var many []string
	for i := range 20 {
		many = append(many, fmt.Sprintf("%02d", i))
	}
	tests := []struct{ code, want string }{
		{`1`, ""},
		{`write("table.csv")`, "table.csv"},
		{`2`, ""},
		{`write("b", "out/deep/a.png")`, "b, out/deep/a.png"},
		{`write("a\nb", os.fsdecode(b"\xff")) and 1`, `'a\nb', '\udcff'`},
		{`write("before") and 1 / 0`, "before"},
		{`write(*["%02d" % i for i in range(30)])`, strings.Join(many, ", ") + " and more"},
		{`os.remove(write("gone"))`, ""},
		{`File(write("forgotten", "out/returned"))`, "forgotten"},
		{`(File(write(name)) for name in "ab")`, ""},
		{`File(write("a")).name`, "a"},
		{`os.mkdir("empty"), os.symlink("/usr", "link"), os.mkfifo("pipe")`, ""},
		{`write(os.environ["TMPDIR"] + "/temporary")`, ""},
	}
	header := "# /// script\n# [tool.pytasks]\n# include = [\"a.csv\"]\n# ///\n"
	opener := newOpener(t)
	for kind, files := range map[string]map[string]string{
		"empty folder":   {"tasks.py": writer},
		"included files": {"tasks.py": header + writer, "a.csv": "1"},
	} {
		p := opener.script(t, "tasks.py", files)
		for _, tt := range tests {
			c := runWith(t.Context(), t, p, p.Funcs[0].Name, `{"code":`+strconv.Quote(tt.code)+`}`, nil, memoryFiles{})
			_, got, _ := strings.Cut(c.log.String(), "they are deleted: ")
			if got, _, _ = strings.Cut(got, ". To keep"); got != tt.want {
				t.Errorf("%s, %s: the log is %q, want it to name %q", kind, tt.code, c.log.String(), tt.want)
			}
		}
	}
}

// projectWriter has tasks that reach the private copy of their project, in which the import runs.
const projectWriter = `import os, sqlite3, subprocess, threading
from pytasks import File, progress, task

HOME, gate = os.getcwd(), threading.Event()

def at(name):
    return os.path.join(HOME, name)

def write(*names):
    for name in names:
        os.makedirs(os.path.dirname(at(name)), exist_ok=True)
        with open(at(name), "a") as file:
            file.write("x")
    return at(name)

write("logs/start.log")

@task
def do(code: str):
    return eval(code)
`

// openProjectWriter returns a function that runs an expression, and returns the files that its log names.
func openProjectWriter(t *testing.T, concurrency int, host *process.Host) func(code string, onProgress func()) string {
	dir := folder(t, "shop", map[string]string{
		"jobs.py": projectWriter, "prices.csv": "1",
		taskpacks.ApplicationFile: `{"name":"shop","path":["."],"modules":["jobs"]}`,
	})
	opener := newOpener(t)
	opener.options.Host = host
	var err error
	if opener.options.Manifest, err = taskpacks.ReadManifest(dir, "shop", ""); err != nil {
		t.Fatal(err)
	}
	p := opener.open(t, dir)
	registry, err := taskpacks.NewRegistry(p.Pack)
	if err != nil {
		t.Fatal(err)
	}
	fn, _ := registry.Func("shop.jobs.do")
	return func(code string, onProgress func()) string {
		c := &call{}
		ctx := taskpacks.WithCall(t.Context(), taskpacks.Call{
			ID: "id", Attempt: 1, Concurrency: concurrency, Reservation: 1, Log: c, Files: memoryFiles{},
			Progress: func(float64, string) { onProgress() },
		})
		if _, err := fn.Call(ctx, json.RawMessage(`{"code":`+strconv.Quote(code)+`}`)); err != nil {
			t.Errorf("%s: %v", code, err)
		}
		_, got, _ := strings.Cut(c.log.String(), "the node will delete: ")
		got, _, _ = strings.Cut(got, ". To keep")
		return got
	}
}

func TestFilesInTheCopyOfAProjectAreNamed(t *testing.T) {
	t.Parallel()
	tests := []struct{ code, want string }{
		{`open(at("prices.csv")).read()`, ""},
		{`write("media/a.csv", "b")`, "b, media/a.csv"},
		{`open(at("media/a.csv")).read()`, ""},
		{`write("media/a.csv")`, "media/a.csv"},
		{`write("logs/start.log", "logs/new.log")`, "logs/new.log, logs/start.log"},
		{`os.remove(write("gone")), os.remove(at("b"))`, ""},
		{`os.replace(write("next"), at("prices.csv"))`, "prices.csv"},
		{`subprocess.call(["touch", at("media/child")])`, "media/child"},
		{`sqlite3.connect(at("db")).execute("create table t (x)").close()`, "db"},
		{`File(write("forgotten", "returned"))`, "forgotten"},
		{`[File(write("users/%d/x" % i)) for i in range(70)]`, ""},
		{`write("media/after-many")`, "media/after-many"},
	}
	for _, concurrency := range []int{0, 4} {
		unconfined := openProjectWriter(t, concurrency, newHostIn(t, nil))
		const toSource = `write("prices.csv", os.path.dirname(__file__) + "/new")`
		if got := unconfined(toSource, nil); got != "new, prices.csv" {
			t.Errorf("concurrency %d, without a sandbox: the log names %q, want both files", concurrency, got)
		}
		do := openProjectWriter(t, concurrency, newHost(t))
		for _, tt := range tests {
			if got := do(tt.code, nil); got != tt.want {
				t.Errorf("concurrency %d, %s: the log names %q, want %q", concurrency, tt.code, got, tt.want)
			}
		}
		if concurrency == 0 {
			continue
		}
		for code, want := range map[string]string{`write("slow")`: "slow", `os.system("touch " + at("sh"))`: "sh"} {
			written, slow := make(chan struct{}), make(chan string)
			go func() {
				slow <- do(code+`, gate.clear(), progress(0.5), gate.wait(60)`, func() { close(written) })
			}()
			<-written
			if got := do(`write("quick")`, nil); got != "quick" {
				t.Errorf("beside %s, the log of another call names %q, want only its own file", code, got)
			}
			do(`gate.set()`, nil)
			if got := <-slow; got != want {
				t.Errorf("%s beside other calls: the log names %q, want %q", code, got, want)
			}
		}
	}
}
