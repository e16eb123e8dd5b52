package pools

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"pytasks/node/client"
	"pytasks/node/test/harness"
	"pytasks/node/test/libraries"
	"pytasks/node/test/manual"
)

func TestMain(m *testing.M) { harness.Main(m) }

// start returns a cluster whose Python has the libraries.
func start(t *testing.T, nodes int, cpus string) harness.Cluster {
	t.Helper()
	return harness.StartCluster(t, nodes, "--cpus", cpus, "--python", libraries.Python())
}

// program returns the command for a program in testdata. It runs in a copy of that folder, with the
// node's Python.
func program(t *testing.T, p *harness.Process, args ...string) *exec.Cmd {
	t.Helper()
	dir := t.TempDir()
	if err := os.CopyFS(dir, os.DirFS("testdata")); err != nil {
		t.Fatal(err)
	}
	python := p.Flags[slices.Index(p.Flags, "--python")+1]
	cmd := exec.CommandContext(t.Context(), python, append([]string{"-B"}, args...)...)
	cmd.Dir = dir
	cmd.Env = append(os.Environ(), "PYTASKS_ADDR="+p.URL, "OPENBLAS_NUM_THREADS=1", "OMP_NUM_THREADS=1",
		"PYTHONPATH="+filepath.Join(harness.Repository(t), "taskpacks/python/client"))
	return cmd
}

// run runs a program in testdata, which must succeed, and logs the end of its output.
func run(t *testing.T, p *harness.Process, args ...string) {
	t.Helper()
	out, err := program(t, p, args...).CombinedOutput()
	if err != nil {
		t.Fatalf("%v\n%s", err, out)
	}
	t.Log(harness.LastLines(string(out), 30))
}

func TestPool(t *testing.T) {
	p := start(t, 1, "4")[0]
	if harness.Quick() {
		run(t, p, "pool_cases.py", "Basics")
		return
	}
	run(t, p, "pool_cases.py")
}

func TestPoolWithTestsOfCPython(t *testing.T) {
	harness.LeaveToTestAll(t)
	t.Parallel()
	run(t, harness.StartCluster(t, 1, "--cpus", "4", "--python", libraries.Debian)[0], "cpython_suite.py")
}

func TestJoblib(t *testing.T) {
	harness.SkipIfShort(t)
	t.Parallel()
	run(t, start(t, 1, "2")[0], "joblib_cases.py")
}

// TestEstimators compares each estimator of scikit-learn that has n_jobs with joblib's own workers, and logs the counts.
func TestEstimators(t *testing.T) {
	harness.LeaveToTestAll(t)
	t.Parallel()
	run(t, start(t, 1, "3")[0], "estimators.py")
}

func TestJoblibWithItsOwnTests(t *testing.T) {
	harness.LeaveToTestAll(t)
	t.Parallel()
	run(t, start(t, 1, "2")[0], "joblib_suite.py")
}

// TestGridSearchLosesLeader kills the leader, which is also the only node that the program was told
// about. The program compares its results with those of a local search.
func TestGridSearchLosesLeader(t *testing.T) {
	harness.SkipIfShort(t)
	ps := start(t, 3, "1")
	ps.WaitAllRunTasks()
	leader := ps.Leader()
	other := ps.Without(leader)[0]
	fits := func(status string) (tasks []client.Task, err error) {
		var page struct{ Items []client.Task }
		err = other.GetJSON("/task?limit=1000&tag=search&status="+status, &page)
		return page.Items, err
	}

	cmd := program(t, leader, "grid_search.py")
	var out strings.Builder
	cmd.Stdout, cmd.Stderr = &out, &out
	killed, err := cmd.StdinPipe() // the program holds back its last fits until this is closed
	if err == nil {
		err = cmd.Start()
	}
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		if cmd.ProcessState == nil {
			cmd.Wait()
			t.Log(out.String())
		}
	})
	var before []client.Task
	harness.Eventually(t, 2*time.Minute, "some fits have finished", func() (err error) {
		if before, err = fits("SUCCESS"); err == nil && len(before) < 3 {
			err = fmt.Errorf("%d have", len(before))
		}
		return err
	})
	leader.Kill()
	killed.Close()

	if err := cmd.Wait(); err != nil || !strings.Contains(out.String(), "the results are equal") {
		t.Fatalf("%v\n%s", err, out.String())
	}
	after, err := fits("SUCCESS")
	if err != nil || len(after) <= len(before) || !strings.HasSuffix(after[0].Type, "._fit_and_score") {
		t.Errorf("%d fits had finished before the kill, and afterwards there are %+v, %v", len(before), after, err)
	}
}

// TestJoblibPage runs the programs in the manual, which need a Python with scikit-learn.
func TestJoblibPage(t *testing.T) {
	harness.SkipIfShort(t)
	page, err := os.ReadFile(filepath.Join(harness.Repository(t), "docs/guide/joblib.md"))
	if err != nil {
		t.Fatal(err)
	}
	blocks, err := manual.Parse(string(page))
	if err != nil || len(blocks) == 0 || len(blocks)%2 != 0 {
		t.Fatalf("got %d blocks, %v, want pairs of a file and its command", len(blocks), err)
	}
	node := start(t, 1, "2")[0]
	for pair := range slices.Chunk(blocks, 2) {
		file, want := pair[0], pair[1].Output
		cmd := program(t, node, file.File)
		if err := os.WriteFile(filepath.Join(cmd.Dir, file.File), []byte(file.Text), 0o600); err != nil {
			t.Fatal(err)
		}
		if out, err := cmd.CombinedOutput(); err != nil || string(out) != want {
			t.Errorf("%s printed %s, %v, want %s", file.File, out, err, want)
		}
	}
}
