package runs

import (
	"bufio"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"pytasks/node/test/harness"
	"pytasks/node/test/libraries"
)

// TestUnfetchedResultsStay: each program alone exceeds the limit. The next run waits and says why, and each advice
// releases it.
func TestUnfetchedResultsStay(t *testing.T) {
	harness.SkipIfShort(t)
	t.Parallel()
	const modelSize, limit = 2 << 20, "--max-finished-file-bytes"
	node, folder := harness.StartCluster(t, 1, "--python", libraries.Python(), limit, "1MiB")[0], t.TempDir()
	command := func(program string, args ...string) *exec.Cmd {
		cmd := exec.CommandContext(t.Context(), program, args...)
		cmd.Dir, cmd.Env = folder, append(os.Environ(), "PYTASKS_ADDR="+node.URL,
			"PYTHONPATH="+filepath.Join(harness.Repository(t), "taskpacks/python/client"))
		return cmd
	}
	pytasks := func(args ...string) string {
		t.Helper()
		out, err := command(node.Program, args...).CombinedOutput()
		if err != nil {
			t.Fatalf("pytasks %s: %v\n%s", args, err, out)
		}
		return string(out)
	}
	submit := func(name, blocker string) {
		t.Helper()
		out := pytasks("submit", "--environment", "nodes", "--detach", "--run", name,
			fmt.Sprintf("head -c %d /dev/urandom > %s.bin", modelSize, name))
		isHeld := strings.Contains(out, "warning: the program is held back")
		if isHeld != (blocker != "") || isHeld && !strings.Contains(out, "runs are "+blocker+".") {
			t.Fatalf("submit of %s says %q, want it to wait for %q", name, out, blocker)
		}
	}
	succeeds := func(name string) {
		t.Helper()
		harness.Eventually(t, time.Minute, name+" succeeds", func() error {
			if out := pytasks("runs", "show", name); !strings.Contains(out, "SUCCESS") {
				return fmt.Errorf("got %s", out)
			}
			return nil
		})
	}
	attach := func(name string) {
		t.Helper()
		pytasks("runs", "attach", name)
		if info, err := os.Stat(filepath.Join(folder, name+".bin")); err != nil || info.Size() != modelSize {
			t.Fatalf("the model of %s: got %v, %v", name, info, err)
		}
	}
	// startHeld returns when a program has said that it waits.
	startHeld := func(cmd *exec.Cmd) *exec.Cmd {
		t.Helper()
		stderr, err := cmd.StderrPipe()
		if err == nil {
			err = cmd.Start()
		}
		for lines := bufio.NewScanner(stderr); err == nil && lines.Scan(); {
			if t.Log(lines.Text()); strings.Contains(lines.Text(), "held back") {
				return cmd
			}
		}
		t.Fatalf("%s has not waited: %v", cmd, err)
		return nil
	}

	submit("first", "")
	succeeds("first")
	submit("second", "first")
	attach("first")
	succeeds("second")

	pool := "import pytasks\nwith pytasks.Pool(run='pool', environment='nodes') as pool: pool.map(abs, range(8))\n"
	if err := os.WriteFile(filepath.Join(folder, "pool.py"), []byte(pool), 0o600); err != nil {
		t.Fatal(err)
	}
	held := []*exec.Cmd{
		startHeld(command(libraries.Python(), "-B", "pool.py")),
		startHeld(command(node.Program, "exec", "--environment", "nodes", "--run", "commands", "true")),
	}
	pytasks("exec", "--environment", "nodes", "true") // it has no name
	pytasks("task", "rm", "--run", "second", "--yes")
	for _, cmd := range held {
		if err := cmd.Wait(); err != nil {
			t.Fatalf("%s: %v", cmd, err)
		}
	}
	if out := pytasks("runs", "show", "commands", "--json"); !strings.Contains(out, `"fetched"`) {
		t.Errorf("got %s, want a fetched run", out)
	}

	submit("third", "")
	succeeds("third")
	submit("fourth", "third")
	node.Stop()
	node.Flags = append(node.Flags, limit, "1GiB")
	node.Start()
	node.WaitReady()
	succeeds("fourth")
	attach("third")
}
