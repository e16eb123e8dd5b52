package tasks

import (
	"bufio"
	"bytes"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"pytasks/node/test/harness"
)

// clientProgram returns a command that runs a program in Python, which can import the client and the
// packs in packs. Addresses of nodes are its PYTASKS_ADDR.
func clientProgram(t *testing.T, program, packs string, nodes ...*harness.Process) *exec.Cmd {
	t.Helper()
	client, err := filepath.Abs("../../../taskpacks/python/client")
	if err != nil {
		t.Fatal(err)
	}
	var addrs []string
	for _, p := range nodes {
		addrs = append(addrs, p.URL)
	}
	cmd := exec.CommandContext(t.Context(), "python3", "-B", "-c", program)
	cmd.Env = append(os.Environ(), "PYTHONPATH="+client+":"+packs, "PYTASKS_ADDR="+strings.Join(addrs, ","))
	return cmd
}

// TestMapSurvivesLeader kills the leader while a program takes the results of many tasks from it.
func TestMapSurvivesLeader(t *testing.T) {
	harness.SkipIfShort(t)
	harness.NeedPython(t)
	count := 10_000
	ps := harness.StartCluster(t, 3, "--slots", "4")
	leader := ps.Leader()
	others := ps.Without(leader)
	cmd := clientProgram(t, fmt.Sprintf(`
from itertools import repeat
from pytasks import cluster

results = cluster.test.main.add.map(range(%d), repeat(1), window=500)
first = [next(results) for _ in range(%d)]
print("kill the leader", flush=True)
assert first + list(results) == list(range(1, %d)), "the results are wrong"
`, count, count/4, count+1), "", leader, others[0], others[1])
	var errors bytes.Buffer
	cmd.Stderr = &errors
	out, err := cmd.StdoutPipe()
	if err != nil {
		t.Fatal(err)
	}
	if err := cmd.Start(); err != nil {
		t.Fatal(err)
	}
	if line, err := bufio.NewReader(out).ReadString('\n'); err != nil || line != "kill the leader\n" {
		t.Errorf("the program printed %q, %v", line, err)
	}
	leader.Kill()
	if _, err := io.Copy(io.Discard, out); err != nil {
		t.Error(err)
	}
	if err := cmd.Wait(); err != nil {
		t.Fatalf("%v\n%s", err, errors.String())
	}
	harness.Eventually(t, 10*time.Second, "no task was queued twice", func() error {
		var view struct{ Tasks map[string]int }
		if err := others[0].GetJSON("/cluster", &view); err != nil {
			return err
		}
		if len(view.Tasks) == 0 || view.Tasks["SUCCESS"] != count {
			return fmt.Errorf("got %v, want %d", view.Tasks, count)
		}
		return nil
	})
}

// TestClientInTasks calls tasks that call other tasks, from a program that imports their pack.
func TestClientInTasks(t *testing.T) {
	harness.NeedPython(t)
	ps := harness.StartCluster(t, 1, "--slots", "8")
	pack := harness.CopyPack(t, "caller")
	ps[0].CLI("pack", "install", pack)
	ps.WaitPackReady("caller", 1)
	out, err := clientProgram(t, `
from caller.main import double, leave, total
from pytasks import TaskFailed

assert double(2) == double.remote(2) == 4
assert total.remote(10) == 90
leave.remote(200)
try:
    leave.remote(100, fail=True)
except KeyError:
    pass
try:
    double.remote(-1)
except ValueError as err:
    assert isinstance(err, TaskFailed), err
    print(err.__cause__)
`, filepath.Dir(pack), ps[0]).CombinedOutput()
	if err != nil || !strings.Contains(string(out), `File "main.py", line 9, in double`) {
		t.Fatalf("%v\n%s", err, out)
	}
	harness.Eventually(t, 30*time.Second, "the tasks that nobody waits for have run", func() error {
		var page struct{ Items []struct{ Status string } }
		if err := ps[0].GetJSON("/task?tag=left&status=success&limit=1000", &page); err != nil {
			return err
		}
		if len(page.Items) != 300 {
			return fmt.Errorf("%d of 300", len(page.Items))
		}
		return nil
	})
}
