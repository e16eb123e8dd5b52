package packs

import (
	"bytes"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"pytasks/node/test/harness"
)

// writeScript writes sim.py, whose task f returns a value from a module beside it.
func writeScript(t *testing.T, dir, value string, lines ...string) (file string) {
	t.Helper()
	source := strings.Join(lines, "\n") + `
import settings
from pytasks import task

@task
def f(x: int = 0) -> str:
    return settings.VALUE + str(x)

if __name__ == "__main__":
    raise SystemExit("only for the laptop")
`
	for name, text := range map[string]string{"sim.py": source, "settings.py": fmt.Sprintf("VALUE = %q\n", value)} {
		if err := os.WriteFile(filepath.Join(dir, name), []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	return filepath.Join(dir, "sim.py")
}

// runScript runs a task of a script with `pytasks run`, and returns what the command printed. The command
// tries the nodes in the order of ps.
func runScript(ps harness.Cluster, args ...string) (string, error) {
	var urls []string
	for _, p := range ps {
		urls = append(urls, p.URL)
	}
	cmd := exec.CommandContext(ps[0].T.Context(), ps[0].Program, append([]string{"run", "--wait"}, args...)...)
	cmd.Env = append(os.Environ(), "PYTASKS_ADDR="+strings.Join(urls, ","))
	var errs bytes.Buffer
	cmd.Stderr = &errs
	out, err := cmd.Output()
	if err != nil {
		err = fmt.Errorf("%w: %s", err, &errs)
	}
	return strings.TrimSpace(string(out)), err
}

// releases returns the names of the releases of the pack sim.
func releases(p *harness.Process) (names []string) {
	p.T.Helper()
	var pack struct{ Releases []struct{ Release string } }
	if err := p.GetJSON("/packs/sim", &pack); err != nil {
		p.T.Fatal(err)
	}
	for _, r := range pack.Releases {
		names = append(names, r.Release)
	}
	return names
}

// TestScripts runs scripts from several folders. All are named sim.py, and each must get its own code.
func TestScripts(t *testing.T) {
	harness.NeedPython(t)
	ps := harness.StartCluster(t, 3)
	ps.WaitAllRunTasks()
	check := func(ps harness.Cluster, file, want string) {
		t.Helper()
		if out, err := runScript(ps, file+"::f", "x=1"); err != nil || out != `"`+want+`1"` {
			t.Errorf("%s returned %s, %v; want %s", file, out, err, want)
		}
	}
	ann, bob := t.TempDir(), t.TempDir()
	check(ps, writeScript(t, ann, "a"), "a")
	first := releases(ps[0])
	check(ps[1:], filepath.Join(ann, "sim.py"), "a")
	if got := releases(ps[0]); len(got) != 1 {
		t.Errorf("an unchanged script was sent again: %q", got)
	}
	check(ps, writeScript(t, ann, "changed"), "changed")

	// Two people run their scripts at the same time, through different nodes.
	writeScript(t, ann, "ann")
	writeScript(t, bob, "bob")
	harness.InParallel(6, func(i int) {
		if i%2 == 0 {
			check(ps[i/2:], filepath.Join(ann, "sim.py"), "ann")
		} else {
			check(ps[i/2:], filepath.Join(bob, "sim.py"), "bob")
		}
	})

	// A pack with the same name is installed. Scripts run their own code, and other callers get the pack.
	pack := t.TempDir()
	text := "from pytasks import task\n@task\ndef f(x: int) -> str: return 'installed'\n"
	if err := os.WriteFile(filepath.Join(pack, "main.py"), []byte(text), 0o600); err != nil {
		t.Fatal(err)
	}
	ps[0].CLI("pack", "install", pack, "--name", "sim")
	check(ps, filepath.Join(ann, "sim.py"), "ann")
	check(ps, writeScript(t, bob, "new"), "new")
	ps.CheckResultAt(ps[2], "sim.main.f", `{"x":1}`, `"installed"`)

	// A script that the cluster has removed is sent again.
	ps[0].CLI("pack", "rm", "sim", "--release", first[0])
	check(ps, writeScript(t, ann, "a"), "a")
}

// TestScriptProgram starts a script with Python, as people do. Its tasks call each other on the cluster, and
// the program works again after the cluster has removed the script.
func TestScriptProgram(t *testing.T) {
	harness.SkipIfShort(t)
	harness.NeedPython(t)
	ps := harness.StartCluster(t, 1, "--slots", "4")
	client, err := filepath.Abs("../../../taskpacks/python/client")
	if err != nil {
		t.Fatal(err)
	}
	file := filepath.Join(t.TempDir(), "sim.py")
	const program = `
from pytasks import task

@task
def square(x: int) -> int:
    return x * x

@task
def total(n: int) -> int:
    return sum(square.map(range(n)))

if __name__ == "__main__":
    print(square.remote(3), list(square.map(range(5))), total.remote(4))
    try:
        square.remote("x")
    except TypeError as err:
        print(err)
`
	if err := os.WriteFile(file, []byte(program), 0o600); err != nil {
		t.Fatal(err)
	}
	for range 2 {
		cmd := exec.CommandContext(t.Context(), "python3", "-B", file)
		cmd.Env = append(os.Environ(), "PYTHONPATH="+client, "PYTASKS_ADDR="+ps[0].URL)
		out, err := cmd.CombinedOutput()
		if err != nil || !strings.HasPrefix(string(out), "9 [0, 1, 4, 9, 16] 14\n") || !strings.Contains(string(out), "int") {
			t.Errorf("the program printed %s, %v", out, err)
		}
		ps[0].CLI("pack", "rm", "sim")
	}
}

// TestScriptErrors checks what people see if a node cannot use their script.
func TestScriptErrors(t *testing.T) {
	harness.SkipIfShort(t)
	harness.NeedPython(t)
	ps := harness.StartCluster(t, 1)
	for source, want := range map[string]string{
		"x = 1\n":          "sim.py has no tasks: add the decorator @task",
		"x = = 1\n":        "sim.py, line 1: invalid syntax",
		"import missing\n": "sim.py cannot be imported: ModuleNotFoundError: No module named 'missing'",
		"# /// script\n# dependencies = [\"./missing\"]\n# ///\n": "install the dependencies of sim.py",
	} {
		file := filepath.Join(t.TempDir(), "sim.py")
		if err := os.WriteFile(file, []byte(source), 0o600); err != nil {
			t.Fatal(err)
		}
		if out, err := runScript(ps, file); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%q: got %q, %v; want %s", source, out, err, want)
		}
	}
}

// TestScriptLosesLeader kills the leader while it opens a new script. The client sends the script to
// another node.
func TestScriptLosesLeader(t *testing.T) {
	harness.SkipIfShort(t)
	harness.NeedPython(t)
	ps := harness.StartCluster(t, 3)
	ps.WaitAllRunTasks()
	leader := ps.Leader()
	nodes := append(harness.Cluster{leader}, ps.Without(leader)...)
	file := writeScript(t, t.TempDir(), "ok", "import time", "time.sleep(1)")
	done := make(chan error, 1)
	go func() {
		out, err := runScript(nodes, file+"::f")
		if err == nil && out != `"ok0"` {
			err = errors.New("got the result " + out)
		}
		done <- err
	}()
	harness.Eventually(t, time.Minute, "the leader opens the script", func() error {
		found, err := filepath.Glob(filepath.Join(leader.DataDir(), "packs", "sim@script+*"))
		if err == nil && len(found) == 0 {
			err = errors.New("it has no folder for it")
		}
		return err
	})
	leader.Kill()
	if err := <-done; err != nil {
		t.Error(err)
	}
}
