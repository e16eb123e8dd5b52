package pools

import (
	"bufio"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"pytasks/node/test/harness"
	"pytasks/node/test/libraries"
)

// spread is like program for `pytasks spread`. Its Python has no pytasks.
func spread(t *testing.T, p *harness.Process, flags []string, args ...string) *exec.Cmd {
	cmd := program(t, p, args...)
	cmd.Path = harness.Program(t)
	cmd.Args = append(append([]string{cmd.Path, "spread", "--addr", p.URL, "--environment", "nodes"}, flags...), cmd.Args...)
	cmd.Env = append(cmd.Env, "PYTHONPATH=", "PYTASKS_ADDR=", "XDG_CACHE_HOME="+t.TempDir())
	return cmd
}

func TestSharedObjects(t *testing.T) {
	harness.SkipIfShort(t)
	t.Parallel()
	run(t, start(t, 1, "2")[0], "sharing_cases.py")
}

func TestSpread(t *testing.T) {
	harness.SkipIfShort(t)
	t.Parallel()
	node := start(t, 1, "3")[0]
	output := func(cmd *exec.Cmd) string {
		t.Helper()
		out, err := cmd.CombinedOutput()
		if err != nil {
			t.Fatalf("%v\n%s", err, out)
		}
		return string(out)
	}
	flags := []string{"--env", "SLOTS=3", "--env", "OUTSIDE=" + filepath.Join(harness.Repository(t), "go.mod")}
	harness.CheckContains(t, output(spread(t, node, flags, "spread_cases.py")), "calls ran on 1 machine; 18 pools stayed on this machine\n")

	const sweep = `import multiprocessing, os
with multiprocessing.Pool(1) as pool:
    print(pool._processes, pool.map(os.getenv, ["COLOUR", "OMP_NUM_THREADS"]))`
	flags = []string{"--workers", "all", "--cpu", "3", "--memory", "1GB", "--timeout", "5m", "--env", "COLOUR=red", "--run", "sweep"}
	harness.CheckContains(t, output(spread(t, node, flags, "-c", sweep)), "1 ['red', '3']\n", "2 calls ran on 1 machine\n")
	flags[1] = "5"
	harness.CheckContains(t, output(spread(t, node, flags, "-c", sweep)), "5 ['red', '3']\n", "2 results came from an earlier start")

	const killed = `import multiprocessing, os, time
started = multiprocessing.Event()
def wait():
    started.set()
    time.sleep(600)
pool = multiprocessing.Pool()
pool.apply_async(wait)
started.wait()
os.kill(os.getpid(), 9)`
	if out, err := spread(t, node, nil, "-c", killed).CombinedOutput(); err == nil || err.Error() != "signal: killed" {
		t.Errorf("got %v, want the program's signal\n%s", err, out)
	}
	harness.CheckContains(t, node.CLI("runs"), "CANCELLED")
}

// TestSpreadIsThin needs no cluster, because the program makes no pool.
func TestSpreadIsThin(t *testing.T) {
	harness.NeedPython(t)
	t.Parallel()
	own := harness.WriteFolder(t, "own", "sitecustomize.py", "print('own site')")
	cmd := exec.CommandContext(t.Context(), harness.Program(t), "spread", "--addr", "http://127.0.0.1:1", "python3", "-uc", `
import multiprocessing.pool, signal, sys, time
signal.signal(signal.SIGTERM, lambda *_: sys.exit(7))
print(input(), sys.argv[1:], "pytasks" in sys.modules)
for _ in range(1200):  # Python misses a signal that comes just before a sleep, until that ends
    time.sleep(0.05)`, "--workers", "a b")
	var stderr strings.Builder
	cmd.Stdin, cmd.Stderr = strings.NewReader("typed\n"), &stderr
	cmd.Env = append(os.Environ(), "PYTHONPATH="+own, "XDG_CACHE_HOME="+t.TempDir())
	stdout, _ := cmd.StdoutPipe()
	if err := cmd.Start(); err != nil {
		t.Fatal(err)
	}
	lines := bufio.NewReader(stdout)
	for _, want := range []string{"own site\n", "typed ['--workers', 'a b'] False\n"} {
		if got, _ := lines.ReadString('\n'); got != want {
			t.Errorf("got %q, want %q", got, want)
		}
	}
	cmd.Process.Signal(syscall.SIGTERM)
	if cmd.Wait(); cmd.ProcessState.ExitCode() != 7 || stderr.String() != "pytasks: the program made no process pool\n" {
		t.Errorf("got %v and %q, want the status 7 and the last line", cmd.ProcessState, stderr.String())
	}
	harness.CheckContains(t, harness.Pytasks(t, 127, "spread", "study.py"), "write python before it")
	harness.CheckContains(t, harness.Pytasks(t, 255, "spread", "--workers", "0", "python3"), "use a number from 1, or all")
	harness.CheckContains(t, harness.Pytasks(t, 255, "submit", "--workers", "2", "python3"), "--workers needs --spread")
}

// TestSharedObjectsLoseNode kills the node of two calls. One holds a lock, and the other has counted.
func TestSharedObjectsLoseNode(t *testing.T) {
	harness.SkipIfShort(t)
	t.Parallel()
	ps := start(t, 3, "2")
	ps.WaitAllRunTasks()
	leader := ps.Leader()
	leader.CLI("node", "label", leader.Name, "doomed=yes")
	cmd := program(t, ps.Without(leader)[0], "lost_holder.py")
	cmd.Stderr = os.Stderr
	killed, _ := cmd.StdinPipe()
	stdout, _ := cmd.StdoutPipe()
	if err := cmd.Start(); err != nil {
		t.Fatal(err)
	}
	lines := bufio.NewReader(stdout)
	if got, _ := lines.ReadString('\n'); got != "ready\n" {
		t.Fatalf("got %q, want ready", got)
	}
	leader.Kill()
	for _, p := range ps.Without(leader) {
		p.CLI("node", "label", p.Name, "doomed=yes")
	}
	killed.Close()
	out, _ := io.ReadAll(lines)
	if err := cmd.Wait(); err != nil {
		t.Errorf("%v\n%s", err, out)
	}
}

// TestSpreadWithTestsOfCPython runs them as they are, and checks that exactly the known ones fail.
func TestSpreadWithTestsOfCPython(t *testing.T) {
	harness.LeaveToTestAll(t)
	t.Parallel()
	node := harness.StartCluster(t, 1, "--cpus", "6", "--python", libraries.Debian)[0]
	out, err := spread(t, node, nil, "spread_suite.py").CombinedOutput()
	if t.Log(harness.LastLines(string(out), 100)); err != nil {
		t.Error(err)
	}
}
