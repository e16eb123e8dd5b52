package sweeps

import (
	"bufio"
	"bytes"
	"encoding/json"
	"io"
	"os/exec"
	"path/filepath"
	"regexp"
	"testing"

	"pytasks/node/test/harness"
	"pytasks/node/test/libraries"
)

// TestOptuna runs Optuna's tests for storages, and those of ours that start few programs.
func TestOptuna(t *testing.T) {
	harness.SkipIfShort(t)
	t.Parallel()
	nodes := harness.StartCluster(t, 1, "--slots", "2", "--python", libraries.Python())
	pytest(t, nodes, "optuna_suite.py", "optuna_studies.py", "-k", "not test_slow")
}

func TestOptunaPrograms(t *testing.T) {
	harness.LeaveToTestAll(t)
	t.Parallel()
	nodes := harness.StartCluster(t, 1, "--slots", "2", "--python", libraries.Python())
	pytest(t, nodes, "optuna_studies.py", "-k", "test_slow")
}

// TestOptunaOnInvitedNode runs the trials on a node that has neither the log nor users, and accepts no connections.
func TestOptunaOnInvitedNode(t *testing.T) {
	harness.LeaveToTestAll(t)
	t.Parallel()
	nodes := harness.StartCluster(t, 1, "--slots", "1", "--python", libraries.Python())
	nodes.StartInvited("guest", "--slots", "1", "--python", libraries.Python()).WaitReady()
	nodes[0].CLI("node", "drain", "n1")
	pytest(t, nodes, "optuna_studies.py::test_pool")
}

// trial is one in the output of search.py.
type trial struct {
	State, Node string
	X, Value    float64
}

// TestStudyOutlivesKills kills the leader and the program while each node and the program have a trial.
func TestStudyOutlivesKills(t *testing.T) {
	harness.LeaveToTestAll(t)
	t.Parallel()
	nodes := harness.StartCluster(t, 3, "--slots", "1", "--python", libraries.Python())
	nodes.WaitAllRunTasks()
	var before, after []trial
	var stderr bytes.Buffer
	first := python(t, nodes, "search.py", "first")
	first.Stderr = &stderr
	stdout, err := first.StdoutPipe()
	if err == nil {
		err = first.Start()
	}
	if err != nil {
		t.Fatal(err)
	}
	err = json.NewDecoder(stdout).Decode(&before)
	leader := nodes.Leader()
	leader.Kill()
	_ = first.Process.Kill()
	if _ = first.Wait(); err != nil {
		t.Fatalf("%v\n%s", err, &stderr)
	}

	second := python(t, nodes.Without(leader), "search.py", "second")
	second.Stderr = &stderr
	out, err := second.Output()
	if err != nil || json.Unmarshal(out, &after) != nil || len(after) < len(before) {
		t.Fatalf("%v\n%s\n%s", err, out, &stderr)
	}
	counts, params := map[string]int{}, map[float64]bool{}
	for i, got := range after {
		counts[got.State]++
		if params[got.X] {
			t.Errorf("trial %d has the parameter of another: %+v", i, got)
		}
		params[got.X] = true
		wasRunning := i < len(before) && before[i].State == "RUNNING"
		if isLost := wasRunning && (got.Node == leader.Name || got.Node == ""); isLost != (got.State == "FAIL") {
			t.Errorf("trial %d is %+v after %s was killed", i, got, leader.Name)
		}
		if i < len(before) && !wasRunning && got != before[i] {
			t.Errorf("trial %d is %+v, want %+v", i, got, before[i])
		}
	}
	t.Log(counts)
	if counts["FAIL"] != 2 || counts["RUNNING"] > 0 || counts["PRUNED"] == 0 || counts["PRUNED"]+counts["COMPLETE"] < 30 {
		t.Errorf("the trials are %v, want 2 that have failed, and 30 that are complete or pruned", counts)
	}
}

// TestSubmittedStudyGrows submits a program to the same run three times. Each adds its trials, as it would locally, and
// the third adds them once although it loses its node.
func TestSubmittedStudyGrows(t *testing.T) {
	harness.LeaveToTestAll(t)
	t.Parallel()
	nodes := harness.StartCluster(t, 1, "--slots", "2", "--python", libraries.Python(), "--isolation", "off")
	laptop := python(t, nodes)
	submit := func(args ...string) *exec.Cmd {
		flags := []string{"submit", "--run", args[0], "--environment", "nodes", "--env", "PYTHONPATH",
			"--shared", filepath.Dir(libraries.Python()), libraries.Python()}
		cmd := exec.CommandContext(t.Context(), harness.Program(t), append(flags, args...)...)
		cmd.Dir, cmd.Env = laptop.Dir, append(laptop.Env, "XDG_CACHE_HOME="+laptop.Dir+"-cache")
		return cmd
	}
	first := run(t, submit("again.py"))
	token := regexp.MustCompile(`token: \w+`).FindString(first)
	harness.CheckContains(t, first, "trials: 2 2 2 2 token: ")
	harness.CheckContains(t, run(t, submit("again.py")), "trials: 4 4 4 4 "+token, "the Optuna study")

	third := submit("again.py", "hang")
	stdout, err := third.StdoutPipe()
	if third.Stderr = t.Output(); err == nil {
		err = third.Start()
	}
	if err != nil {
		t.Fatal(err)
	}
	output := bufio.NewReader(stdout)
	if line, err := output.ReadString('\n'); line != "waiting\n" {
		t.Fatalf("got %q and %v, want the program to wait", line, err)
	}
	nodes[0].Kill()
	nodes[0].Start()
	rest, _ := io.ReadAll(output)
	if err := third.Wait(); err != nil {
		t.Error(err)
	}
	harness.CheckContains(t, string(rest), "trials: 6 6 6 6 "+token)

	run(t, submit("in_memory.py"))
	harness.CheckContains(t, run(t, submit("in_memory.py")), "reused 1 result")
}

// TestSpreadStudyInFile: on the cluster, each call would add its trials to its own copy of the file.
func TestSpreadStudyInFile(t *testing.T) {
	harness.LeaveToTestAll(t)
	t.Parallel()
	nodes := harness.StartCluster(t, 1, "--slots", "2", "--python", libraries.Python())
	const stays = "Optuna study in a file"
	for kind, want := range map[string]string{"journal": stays, "sqlite": stays, "cluster": "2 calls ran on 1 machine"} {
		laptop := python(t, nodes)
		cmd := exec.CommandContext(t.Context(), harness.Program(t), "spread", "--environment", "nodes", "--run", kind,
			libraries.Python(), "in_file.py", kind)
		cmd.Dir, cmd.Env = laptop.Dir, append(laptop.Env, "XDG_CACHE_HOME="+laptop.Dir+"-cache")
		harness.CheckContains(t, run(t, cmd), "10 complete", want)
	}
}
