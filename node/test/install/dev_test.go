package install

import (
	"bufio"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"os"
	"os/exec"
	"os/signal"
	"path/filepath"
	"strconv"
	"strings"
	"syscall"
	"testing"

	"pytasks/node/test/harness"
	"pytasks/node/test/libraries"
)

// withOtherCluster returns the user with the settings for a cluster that must get no request.
func (u *user) withOtherCluster() *user {
	other := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		u.t.Errorf("the other cluster got %s %s", r.Method, r.URL)
		w.WriteHeader(http.StatusBadRequest)
	}))
	u.t.Cleanup(other.Close)
	return u.with("PYTASKS_ADDR="+other.URL, "PYTASKS_TOKEN=other", "PYTASKS_PASSWORD=other",
		"PYTASKS_HTTP="+other.Listener.Addr().String())
}

// TestDevPassesOn: the program has its arguments, input, output and exit status, in a Python without the client.
func TestDevPassesOn(t *testing.T) {
	t.Parallel()
	u := newUser(t).withOtherCluster().with("API_KEY=from the shell")
	u.copy("work.py")
	u.write("my program.py", `import sys, work
print(work.double.remote(input()), sys.argv[1:], work.secret.remote())
print("to stderr", file=sys.stderr)
work.sleep.submit().id
sys.exit(7)
`)
	var stdout, stderr strings.Builder
	cmd := u.command(harness.Program(t), "dev", "--cpus", "1", "my program.py", "--cpus", "--", "a b", "--help")
	cmd.Stdin, cmd.Stdout, cmd.Stderr = strings.NewReader("ab\n"), &stdout, &stderr
	_ = cmd.Run()
	want := "abab ['--cpus', '--', 'a b', '--help'] FROM THE SHELL\n"
	wantErr := "to stderr\nwarning: the development node stops with 1 task unfinished; to let tasks finish, wait for their results\n"
	if got := cmd.ProcessState.ExitCode(); got != 7 || stdout.String() != want || stderr.String() != wantErr {
		t.Errorf("got status %d, %q and %q; want 7, %q and %q", got, &stdout, &stderr, want, wantErr)
	}
	must(t, u.leftovers())
}

// TestDevFailure: the error of a task has its traceback, but no link to the node that has stopped.
func TestDevFailure(t *testing.T) {
	t.Parallel()
	u := newUser(t)
	u.write("fail.py", "from pytasks import task\n@task\ndef f(): return 1 / 0\nif __name__ == '__main__': f.remote()\n")
	out, err := u.command(harness.Program(t), "dev", "fail.py").CombinedOutput()
	if text := string(out); err == nil || !strings.Contains(text, "ZeroDivisionError") || strings.Contains(text, "http://") {
		t.Errorf("got %v and %s, want the exception without a link", err, out)
	}
}

func TestDevRefuses(t *testing.T) {
	t.Parallel()
	u := newUser(t)
	u.write("a.py", "print('it ran')")
	u.write("a.ipynb", "{}")
	for want, args := range map[string][]string{
		"missing.py: no such file": {"missing.py"},
		"pytasks.local()":          {"a.ipynb"},
		"install Python 3.8":       {"--python", "/no/python", "a.py"},
		"--isolation":              {"--isolation", "some", "a.py"},
	} {
		harness.CheckContains(t, u.fails(append([]string{harness.Program(t), "dev"}, args...)...), want)
		must(t, u.leftovers())
	}
}

// running is testdata/waits.py while its task runs.
type running struct {
	*exec.Cmd
	in   io.WriteCloser
	out  *bufio.Scanner
	node int // the process id
}

// start runs a command for waits.py in a process group of its own, as a shell does.
func (u *user) start(argv ...string) *running {
	u.t.Helper()
	u.copy("work.py", "waits.py")
	// Under nohup, or in the background of a script, programs would inherit that these signals are ignored. They get the
	// default for a signal that this process catches.
	for _, s := range []os.Signal{syscall.SIGHUP, syscall.SIGINT} {
		if signal.Ignored(s) {
			signal.Notify(make(chan os.Signal, 1), s)
		}
	}
	r := &running{Cmd: u.command(argv...)}
	r.SysProcAttr, r.Stderr = &syscall.SysProcAttr{Setpgid: true}, u.t.Output()
	out, err := r.StdoutPipe()
	must(u.t, err)
	r.in, err = r.StdinPipe()
	must(u.t, err)
	must(u.t, r.Start())
	r.out = bufio.NewScanner(out)
	r.node, err = strconv.Atoi(r.line())
	must(u.t, err)
	return r
}

func (r *running) line() string {
	r.out.Scan()
	return r.out.Text()
}

// newWitness waits until pytasks is ready for a signal: it has a shell in its process group, other than the
// old one. It returns the process id of that shell.
func (r *running) newWitness(t *testing.T, old string) (pid string) {
	t.Helper()
	harness.Eventually(t, patience, "a new witness", func() error {
		lists, _ := filepath.Glob(fmt.Sprintf("/proc/%d/task/*/children", r.Process.Pid))
		for _, list := range lists {
			children, _ := os.ReadFile(list)
			for _, pid = range strings.Fields(string(children)) {
				if argv, _ := os.ReadFile("/proc/" + pid + "/cmdline"); pid != old && strings.HasPrefix(string(argv), "/bin/sh") {
					return nil
				}
			}
		}
		return errors.New("there is none")
	})
	return pid
}

// TestDevSignals: the program gets each signal once, and can still use its node afterwards.
func TestDevSignals(t *testing.T) {
	t.Parallel()
	u := newUser(t)
	r := u.start(harness.Program(t), "dev", "--cpus", "2", "waits.py", "catch")
	witness := r.newWitness(t, "")
	for _, pid := range []int{r.Process.Pid, -r.Process.Pid} {
		for _, s := range []syscall.Signal{syscall.SIGINT, syscall.SIGINT, syscall.SIGTERM, syscall.SIGHUP} {
			must(t, syscall.Kill(pid, s))
			if got, want := r.line(), strconv.Itoa(2*int(s)); got != want {
				t.Fatalf("after %v for %d, the program printed %q, want %s", s, pid, got, want)
			}
			if pid < 0 {
				witness = r.newWitness(t, witness)
			}
		}
	}
	r.in.Close()
	if got := r.line(); got != "" {
		t.Errorf("the program got one more signal, and printed %s", got)
	}
	must(t, r.Wait())
	must(t, u.leftovers())
}

// TestNothingIsLeft ends programs with a running task in several ways. Several nodes run at once.
func TestNothingIsLeft(t *testing.T) {
	harness.SkipIfShort(t)
	t.Parallel()
	dev := []string{harness.Program(t), "dev", "waits.py"}
	for name, tt := range map[string]struct {
		argv        []string
		signal      syscall.Signal
		group, node bool // who else gets the signal
	}{
		"Ctrl-C":             {argv: dev, signal: syscall.SIGINT, group: true},
		"kill":               {argv: dev, signal: syscall.SIGTERM},
		"kill -9":            {argv: dev, signal: syscall.SIGKILL},
		"kill -9 everything": {argv: dev, signal: syscall.SIGKILL, group: true, node: true},
		"local":              {argv: []string{"python3", "waits.py", "local"}, signal: syscall.SIGKILL},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			u := newUser(t).withClient()
			r := u.start(tt.argv...)
			if tt.node {
				must(t, syscall.Kill(r.node, tt.signal))
			}
			pid := r.Process.Pid
			if tt.group {
				pid = -pid
			}
			must(t, syscall.Kill(pid, tt.signal))
			// Wait would close the program's input, which ends it, too.
			state, err := r.Process.Wait()
			must(t, err)
			if got := state.Sys().(syscall.WaitStatus).Signal(); got != tt.signal {
				t.Errorf("got %v, want death by %v", state, tt.signal)
			}
			if tt.signal == syscall.SIGKILL {
				harness.Eventually(t, patience, "nothing is left", u.leftovers)
			}
			must(t, u.leftovers())
			_ = r.Wait() // for the goroutine that copies standard error
		})
	}
}

// TestDevPackages: the program and its tasks use the user's Python, and import the same packages.
func TestDevPackages(t *testing.T) {
	harness.SkipIfShort(t)
	t.Parallel()
	u := newUser(t)
	u.write("which.py", `import importlib, sys
from pytasks import task

@task
def where(name: str) -> list:
    return [sys.prefix, importlib.import_module(name).__file__]

if __name__ == "__main__":
    for name in sys.argv[1:]:
        assert where.remote(name) == where(name), name
    print(sys.prefix)
`)
	program := harness.Program(t)
	for _, name := range []string{"env", "active"} {
		u.run("python3", "-m", "venv", "--without-pip", name)
	}
	packages, _ := filepath.Rel(u.dir, u.only("env/lib/*/site-packages"))
	u.write(packages+"/installed.py", "")
	u.write(packages+"/editable.pth", u.path("src"))
	u.write("src/editable.py", "")
	u.write("lib/on_path.py", "")
	must(t, os.Symlink(program, u.path("env/bin/pytasks")))
	active := u.with("VIRTUAL_ENV="+u.path("active"), "PYTHONPATH=lib")
	for _, isolation := range []string{"off", "default"} {
		active.want(u.path("env")+"\n",
			"env/bin/pytasks", "dev", "--isolation", isolation, "which.py", "installed", "editable", "on_path")
	}
	active.want(u.path("active")+"\n", program, "dev", "which.py", "on_path")

	u = u.with("PYTHONUSERBASE=" + u.path("home"))
	packages, _ = filepath.Rel(u.dir, strings.TrimSpace(u.run(libraries.Debian, "-m", "site", "--user-site")))
	u.write(packages+"/numpy.py", "") // hides the system's
	u.write(packages+"/editable.pth", u.path("src"))
	u.want("/usr\n", program, "dev", "--python", libraries.Debian, "which.py", "numpy", "editable")
}

// withClient returns the user with the client of the checkout, and the program on the PATH.
func (u *user) withClient() *user {
	return u.with("PYTHONPATH="+filepath.Join(harness.Repository(u.t), "taskpacks/python/client"),
		"PYTHONDONTWRITEBYTECODE=1", "PATH="+filepath.Dir(harness.Program(u.t))+":"+os.Getenv("PATH"))
}

// TestLocal runs the tests of pytasks.local() with pytest.
func TestLocal(t *testing.T) {
	harness.SkipIfShort(t)
	t.Parallel()
	u := newUser(t).withClient().withOtherCluster()
	u.copy("work.py", "test_local.py")
	u.run(libraries.Python(), "-m", "pytest", "-W", "error", "--tb", "short", "--basetemp", "pytest", "test_local.py")
	must(t, u.leftovers())
}
