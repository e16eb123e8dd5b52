package warm

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"syscall"
	"testing"
	"time"

	"pytasks/node/test/harness"
	"pytasks/node/test/libraries"
)

func TestMain(m *testing.M) { harness.Main(m) }

// runStarts runs some classes of starts.py.
func runStarts(t *testing.T, python string, flags []string, classes ...string) {
	node := harness.StartCluster(t, 1, append(flags, "--python", python)...)[0]
	cmd := exec.CommandContext(t.Context(), python, append([]string{"-B", "testdata/starts.py"}, classes...)...)
	cmd.Env = append(os.Environ(), "PYTASKS_ADDR="+node.URL,
		"PYTHONPATH="+filepath.Join(harness.Repository(t), "taskpacks/python/client"))
	if out, err := cmd.CombinedOutput(); err != nil {
		t.Fatalf("%v\n%s", err, out)
	}
}

func TestSecondStart(t *testing.T) {
	harness.SkipIfShort(t)
	t.Parallel()
	runStarts(t, libraries.Python(), nil, "Kept", "Adapters", "NotKept")
}

// Without a sandbox, the folder is at another path, and the worker tells the node what it writes.
func TestSecondStartWithoutSandbox(t *testing.T) {
	harness.SkipIfShort(t)
	t.Parallel()
	runStarts(t, libraries.Python(), []string{"--isolation", "off"}, "Kept.test_memory_stays_and_the_folder_is_new")
}

func TestWorkersOfAPackStay(t *testing.T) {
	harness.SkipIfShort(t)
	t.Parallel()
	nodes := harness.StartCluster(t, 1, "--python", libraries.Python(), "--worker-idle", "1ms")
	nodes[0].CLI("pack", "install", "testdata/served")
	worker := func(name string) string { return string(nodes[0].RunTask("served.main."+name, "{}").Result) }
	alone, shared, plain := worker("alone"), worker("shared"), worker("plain")
	harness.Eventually(t, time.Minute, "the worker without the option has ended", func() error {
		if pid, err := strconv.Atoi(plain); err != nil || syscall.Kill(pid, 0) == nil {
			return fmt.Errorf("got the worker %q", plain)
		}
		return nil
	})
	if got, want := worker("alone")+" "+worker("shared"), alone+" "+shared; got != want {
		t.Errorf("got the workers %s, want %s", got, want)
	}
}
