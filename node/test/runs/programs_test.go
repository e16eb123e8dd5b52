package runs

import (
	"context"
	"os"
	"os/exec"
	"strings"
	"testing"
	"time"

	"pytasks/node/test/harness"
)

// submitter returns a function that runs pytasks submit, and returns its output and its exit status.
func submitter(t *testing.T, node *harness.Process) func(args ...string) (string, int) {
	folder := t.TempDir()
	return func(args ...string) (string, int) {
		ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
		defer cancel()
		cmd := exec.CommandContext(ctx, node.Program, append([]string{"submit", "--environment", "nodes"}, args...)...)
		cmd.Dir, cmd.Env, cmd.WaitDelay = folder, append(os.Environ(), "PYTASKS_ADDR="+node.URL), time.Second
		out, _ := cmd.CombinedOutput()
		return string(out), cmd.ProcessState.ExitCode()
	}
}

func TestProgramsPassThoseThatFitNoNode(t *testing.T) {
	harness.SkipIfShort(t)
	t.Parallel()
	head, limited := harness.StartCluster(t, 1)[0], harness.NewProcess(t, "limited")
	limited.Env = append(limited.Env, "TMPDIR="+limited.Dir)
	limited.Run("start", "--temporary", "--join", head.GossipAddr, "--time-limit", "1h", "--label", "job=a")
	submit := submitter(t, head)
	for _, needs := range []string{"--gpu=1", "--timeout=2h", "--timeout=30d"} {
		if out, status := submit("--where=job=a", "--detach", needs, "echo", "large"); status != 0 {
			t.Fatalf("with %s, got the status %d and %q, want 0", needs, status, out)
		}
	}
	if out, status := submit("--where=job=a", "--timeout=1m", "echo", "small"); status != 0 || !strings.Contains(out, "small\n") {
		t.Errorf("got the status %d and %q, want 0 and small", status, out)
	}
}

func TestKillInPipeline(t *testing.T) {
	harness.SkipIfShort(t)
	t.Parallel()
	const killed = `sh -c 'kill -9 $$' | cat`
	submit := submitter(t, start(t, 1)[0])
	for _, test := range []struct {
		args []string
		want int
	}{
		{[]string{killed}, 0},
		{[]string{"set -o pipefail; " + killed}, 137},
		{[]string{"--memory=64MiB", "(head -c 300M /dev/zero; sleep 100) | tail | cat"}, 137},
	} {
		if out, status := submit(test.args...); status != test.want {
			t.Errorf("%q: got the status %d and %q, want %d", test.args, status, out, test.want)
		}
	}
}
