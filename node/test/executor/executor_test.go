package executor

import (
	"bufio"
	"bytes"
	"cmp"
	"net/http"
	"net/http/httptest"
	"net/http/httputil"
	"net/url"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"pytasks/node/test/harness"
	"pytasks/node/test/libraries"
)

// program returns the command for a program in testdata that uses these nodes.
func program(t *testing.T, python string, nodes harness.Cluster, file string, args ...string) *exec.Cmd {
	t.Helper()
	var addrs []string
	for _, p := range nodes {
		addrs = append(addrs, p.URL)
	}
	bin := t.TempDir() // for pytasks.local
	if err := os.Symlink(harness.Program(t), filepath.Join(bin, "pytasks")); err != nil {
		t.Fatal(err)
	}
	cmd := exec.CommandContext(t.Context(), python, append([]string{"-B", file}, args...)...)
	cmd.Dir = "testdata"
	cmd.Env = append(os.Environ(), "PYTASKS_ADDR="+strings.Join(addrs, ","),
		"PATH="+bin+":"+os.Getenv("PATH"),
		"PYTHONPATH="+filepath.Join(harness.Repository(t), "taskpacks/python/client"))
	return cmd
}

func run(t *testing.T, cmd *exec.Cmd) {
	t.Helper()
	out, err := cmd.CombinedOutput()
	if err != nil {
		t.Fatalf("%v\n%s", err, out)
	}
	t.Logf("%s", out)
}

// TestCallerWithAnotherPython compares values and exceptions with those of local calls. .ci/pythons.py sets
// PYTASKS_TEST_CALLER, so that the program has another Python than the node.
func TestCallerWithAnotherPython(t *testing.T) {
	harness.SkipIfShort(t)
	harness.NeedPython(t)
	caller := libraries.Caller("python3")
	nodes := harness.StartCluster(t, 1, "--python", cmp.Or(os.Getenv("PYTASKS_TEST_PYTHON"), "python3"))
	run(t, program(t, caller, nodes, "values.py"))
}

// TestExecutor runs the other programs in testdata, which are tests in Python.
func TestExecutor(t *testing.T) {
	t.Parallel()
	harness.SkipIfShort(t)
	files := []string{
		"differences.py", "engine.py", "futures.py", "interface.py", "large.py", "printing.py", "programs.py",
	}
	for _, file := range files {
		t.Run(file, func(t *testing.T) {
			t.Parallel()
			ps := harness.StartCluster(t, 1, "--slots", "8", "--python", libraries.Python())
			run(t, program(t, libraries.Python(), ps, file))
		})
	}
}

// TestWorkerNumbers has more nodes than a pool has workers, so that calls move between them.
func TestWorkerNumbers(t *testing.T) {
	t.Parallel()
	harness.SkipIfShort(t)
	harness.NeedPython(t)
	ps := harness.StartCluster(t, 3, "--slots", "2", "--python", libraries.Python())
	ps.WaitAllRunTasks()
	run(t, program(t, libraries.Python(), ps, "worker_numbers.py"))
}

// TestOpenTasks talks to one follower, so that most requests go on to another node.
func TestOpenTasks(t *testing.T) {
	t.Parallel()
	harness.SkipIfShort(t)
	harness.NeedPython(t)
	ps := harness.StartCluster(t, 3, "--slots", "1")
	ps.WaitAllRunTasks()
	run(t, program(t, "python3", ps.Without(ps.Leader())[:1], "open_tasks.py"))
}

// TestBehindProxy has a proxy that refuses bodies above 1 MiB with a page of its own, as nginx does by default.
func TestBehindProxy(t *testing.T) {
	harness.LeaveToTestAll(t)
	t.Parallel()
	p := harness.StartCluster(t, 1, "--slots", "2", "--python", libraries.Python())[0]
	node, err := url.Parse(p.URL)
	if err != nil {
		t.Fatal(err)
	}
	forward := httputil.NewSingleHostReverseProxy(node)
	proxy := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.ContentLength > 1<<20 {
			http.Error(w, "<html>Request Entity Too Large</html>", http.StatusRequestEntityTooLarge)
			return
		}
		forward.ServeHTTP(w, r)
	}))
	defer proxy.Close()
	cmd := program(t, libraries.Python(), harness.Cluster{{URL: proxy.URL}}, "behind_proxy.py")
	cmd.Env = append(cmd.Env, "PYTASKS_TOKEN="+p.Login("admin", harness.Cluster{p}.AdminPassword()))
	run(t, cmd)
}

// TestExecutorWithTestsOfCPython has enough slots that no call waits for that of another test.
func TestExecutorWithTestsOfCPython(t *testing.T) {
	harness.LeaveToTestAll(t)
	t.Parallel()
	ps := harness.StartCluster(t, 1, "--slots", "32", "--python", libraries.Debian)
	run(t, program(t, libraries.Debian, ps, "cpython.py"))
}

// TestCallOutlastsDefaultTimeout has a node of its own: on a busy machine, no other task could finish there.
func TestCallOutlastsDefaultTimeout(t *testing.T) {
	t.Parallel()
	harness.SkipIfShort(t)
	harness.NeedPython(t)
	const code = "import pytasks, time; pytasks.Executor().submit(time.sleep, 1.5).result()"
	run(t, program(t, "python3", harness.StartCluster(t, 1, "--task-timeout", "1s"), "-c", code))
}

// TestExecutorSurvivesLeader kills the leader, which also runs calls and is the node that the program talks to.
func TestExecutorSurvivesLeader(t *testing.T) {
	t.Parallel()
	harness.SkipIfShort(t)
	harness.NeedPython(t)
	ps := harness.StartCluster(t, 3, "--slots", "2")
	ps.WaitVoters(3)
	leader := ps.Leader()
	cmd := program(t, "python3", append(harness.Cluster{leader}, ps.Without(leader)...), "failover.py")
	var stderr bytes.Buffer
	cmd.Stderr = &stderr
	stdout, err := cmd.StdoutPipe()
	if err != nil {
		t.Fatal(err)
	}
	if err := cmd.Start(); err != nil {
		t.Fatal(err)
	}
	var got []string
	for lines := bufio.NewScanner(stdout); lines.Scan(); {
		if got = append(got, lines.Text()); len(got) == 1 {
			leader.Kill()
		}
	}
	if err := cmd.Wait(); err != nil || strings.Join(got, ", ") != "kill the leader, equal" {
		t.Errorf("got the lines %q, %v; want equal results\n%s", got, err, &stderr)
	}
}
