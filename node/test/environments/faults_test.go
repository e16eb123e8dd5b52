package environments

import (
	"bytes"
	"fmt"
	"io"
	"log"
	"net/http"
	"net/http/httptest"
	"net/http/httputil"
	"net/url"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"pytasks/node/test/harness"
)

// TestKilledWhileUnpacking kills the node that the caller has asked first, while it has only some files of a package.
func TestKilledWhileUnpacking(t *testing.T) {
	t.Parallel()
	harness.SkipIfShort(t)
	nodes := harness.StartClusterWith(t, []string{"--python", python, "--label", "victim=yes"},
		[]string{"--python", python}, []string{"--python", python})
	victim, l := nodes[0], newLaptop(t, python, nodes...)
	const count = 4000
	many := files{"many/__init__.py": ""}
	for i := range count {
		many[fmt.Sprintf("many/%d.txt", i)] = "x"
	}
	l.install("many", "1", many)
	body := `import many, pathlib; return sum(len(path.read_text()) for path in pathlib.Path(many.__path__[0]).glob("*.txt"))`

	var killer sync.WaitGroup
	killer.Go(func() {
		for t.Context().Err() == nil {
			if found, _ := filepath.Glob(victim.DataDir() + "/unpacked/part-*/site/many"); len(found) > 0 {
				_ = victim.Cmd.Process.Kill()
				return
			}
			time.Sleep(time.Millisecond)
		}
	})
	t.Cleanup(killer.Wait)
	l.prints(l.call(body, local), fmt.Sprint(count))
	victim.WaitExit(time.Minute)
	if found, _ := filepath.Glob(victim.DataDir() + "/shipped/env-*/lib/*/site-packages/many/*.txt"); len(found) == count {
		t.Fatal("the node was killed too late")
	}
	victim.Start()
	l.prints(l.call(body, local+`, where={"victim": "yes"}`), fmt.Sprint(count))
}

func TestFullDisk(t *testing.T) {
	t.Parallel()
	harness.LeaveToTestAll(t)
	if os.Geteuid() != 0 {
		t.Skip("needs root")
	}
	node := harness.NewProcess(t, "small", "--python", python, "--min-free-disk", "8MiB")
	must(t, os.Mkdir(node.DataDir(), 0o700))
	node.Prepare = func(cmd *exec.Cmd) {
		script := `mount -t tmpfs -o size=180m,mode=700 tmpfs "$0" && exec "$@"`
		cmd.Path, _ = exec.LookPath("unshare")
		cmd.Args = append([]string{"unshare", "--mount", "sh", "-c", script, node.DataDir()}, cmd.Args...)
	}
	node.Start()
	node.WaitReady()
	l := newLaptop(t, python, node)
	run := l.call("import big; return len(open(big.__path__[0] + '/data').read())", local)
	install := func(megabytes int) {
		l.install("big", "1", files{"big/__init__.py": "", "big/data": strings.Repeat("x", megabytes<<20)})
	}
	install(150)
	l.fails(run, "node small needs", "its disk is too full")
	for _, megabytes := range []int{70, 71} { // the second takes the place of the first
		install(megabytes)
		l.prints(run, fmt.Sprint(megabytes<<20))
	}

	// These fit as a tar file, but each takes 4 KiB of the disk.
	many := files{"many/__init__.py": ""}
	for i := range 20_000 {
		many[fmt.Sprintf("many/%d", i)] = "x"
	}
	l.install("many", "1", many)
	l.fails(l.call("import many", local), "unpack the package many", "disk")
	harness.Cluster{node}.CheckResultAt(node, "test.main.add", `{"x": 1, "y": 2}`, "3")
}

func TestChangedDuringUpload(t *testing.T) {
	t.Parallel()
	node := startAlone(t, nil, "--python", python)
	l := newLaptop(t, python, node)
	target, _ := url.Parse(node.URL)
	forward := httputil.NewSingleHostReverseProxy(target)
	forward.ErrorLog = log.New(io.Discard, "", 0) // the client breaks off its uploads
	changes := make(chan string, 1)
	var breaks atomic.Int32 // how many uploads to break off
	proxy := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.URL.Path == "/environments/check" && r.ContentLength > 100 && len(changes) > 0 { // it lists the parts
			_ = exec.Command("sh", "-c", <-changes, l.site+"/mine.py").Run()
		}
		if r.URL.Path == "/environments/parts" && breaks.Add(-1) >= 0 {
			_, _ = r.Body.Read(make([]byte, 1))
			panic(http.ErrAbortHandler)
		}
		forward.ServeHTTP(w, r)
	}))
	t.Cleanup(proxy.Close)
	l.env = append(l.env, "PYTASKS_ADDR="+proxy.URL,
		"PYTASKS_TOKEN="+node.Login("admin", harness.Cluster{node}.AdminPassword()))
	l.write(l.home, files{"pack/main.py": "import mine\nfrom pytasks import task\n@task\ndef f(): pass"})
	run := l.call("import mine; return mine.x", local)
	for i, change := range []string{`printf 'x = 9' > "$0"`, `echo >> "$0"`, `rm "$0"`} {
		for _, command := range []string{run, "$PYTASKS pack install pack --environment local"} {
			l.install("mine", "1", files{"mine.py": fmt.Sprint("x = ", i)})
			changes <- change
			l.fails(command, "package mine has changed while it was sent")
		}
	}
	l.install("mine", "1", files{"mine.py": "x = 5"})
	l.prints(run, "5")
	for i := range 12 {
		l.install(fmt.Sprint("more", i), "1", nil)
	}
	breaks.Store(3)
	l.prints("$PYTASKS exec --environment local -q python -c 'import mine; print(mine.x)'", "5")
}

func TestLimits(t *testing.T) {
	t.Parallel()
	harness.SkipIfShort(t)
	// The caller names another platform, so its interpreter does not count.
	node := startAlone(t, nil, "--python", python, "--max-environment", "3MiB", "--environment-quota", "5MiB")
	l := newLaptop(t, python, node)
	l.env = append(l.withIndex("").env, "MACHINE=riscv64")
	l.write(l.home, files{"late.py": `import os, types, pytasks
@pytasks.task
def read() -> str:
    import big
    return big.x[0]
if __name__ == "__main__":
    os.uname = lambda: types.SimpleNamespace(machine="riscv64")
    pytasks.connect(environment="local")
    print(read.options(where={"late": "yes"}).submit().id)
`})
	install := func(letter string, megabytes int) {
		l.install("big", "1", files{"big.py": "x = '" + strings.Repeat(letter, megabytes<<20) + "'"})
	}
	run := l.call("import big; return big.x[0]", local)
	install("a", 4)
	l.fails(run, "the limit is 3072 KiB (--max-environment)", "The largest is big")

	install("a", 2)
	first, _ := l.sh(true, "python late.py")
	for _, letter := range []string{"b", "c"} { // the second takes the place of the first
		install(letter, 2)
		l.prints(run, letter, "sending")
	}
	install("d", 2)
	second, _ := l.sh(true, "python late.py")
	install("e", 2)
	l.fails(run, "the quota is 5120 KiB (--environment-quota)")

	// The waiting tasks have kept their packages, also over a restart.
	node.Stop()
	node.Flags = append(node.Flags, "--label", "late=yes")
	node.Start()
	node.WaitReady()
	for id, want := range map[string]string{first: `"a"`, second: `"d"`} {
		if got := node.WaitSucceeded(id, time.Minute).Result; !bytes.Equal(got, []byte(want)) {
			t.Errorf("got %s, want %s", got, want)
		}
	}
	l.prints(run, "e")
}

func TestBadRequests(t *testing.T) {
	t.Parallel()
	node := startAlone(t, nil)
	node.Token = node.Login("admin", harness.Cluster{node}.AdminPassword())
	for _, c := range []struct {
		status           int
		path, body, want string
	}{
		{400, "/environments/parts", "", "gzip"},
		{400, "/environments/parts", "this is no gzip file", "gzip"},
		{400, "/environments/parts", harness.ArchiveOf(t, "a", "b")[:40], "gzip"},
		{400, "/environments/check", `{"part": []}`, "parts"},
		{422, "/environments/check", `{"parts": [{"name": "x", "sha256": "12", "size": 1}]}`, "no valid SHA-256"},
		{422, "/environments/check", `{"parts": [` + strings.Repeat("{},", 2000) + `{}]}`, "the limit is 2000"},
	} {
		harness.CheckContains(t, string(node.Request(c.status, "POST", c.path, c.body).Body), c.want)
	}
	for manifest, want := range map[string]string{
		`[`: "unexpected end", `{}`: "is no version of Python",
		`{"python": {"version": "3.11.0", "executable": "../../bin/sh"}}`:     "outside of the environment",
		`{"python": {"version": "3.11.0"}, "parts": [{"name": "--upgrade"}]}`: "is not valid",
		`{"python": {"version": "3.11.0"}, "prefixes": [""]}`:                 "is no absolute path",
		`{"python": {"version": "3.11.0"}, "variables": {"A=B": "c"}}`:        "is not valid",
	} {
		archive := harness.ArchiveOf(t, "main.py", "", "pytasks-environment.json", manifest)
		harness.CheckContains(t, string(node.Request(422, "POST", "/packs?name=x", archive, "Content-Type", "application/gzip").Body), want)
	}
}

// TestInterrupt presses Ctrl-C during an upload that would take minutes.
func TestInterrupt(t *testing.T) {
	t.Parallel()
	harness.LeaveToTestAll(t)
	node := startAlone(t, nil, "--python", python)
	l := newLaptop(t, python, node)
	l.install("big", "1", files{"big/__init__.py": "", "big/data": harness.LargeText(1, 60<<20)})
	l.call("import big", local)
	l.write(l.home, files{"interrupt.py": `import runpy, signal, threading, time, pytasks._environment.sending as sending
signal.signal(signal.SIGINT, signal.default_int_handler)
count = sending.Transfer.count
def slowly(*args, once=[]):
    if not once:
        once.append(signal.pthread_kill(threading.main_thread().ident, signal.SIGINT))
    time.sleep(0.5)
    count(*args)
sending.Transfer.count = slowly
runpy.run_path("call.py", run_name="__main__")
`})
	l.fails("python interrupt.py", "KeyboardInterrupt", "pytasks: stopped after")
}
