package sweeps

import (
	"bytes"
	"encoding/json"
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
