package celery

import (
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"pytasks/node/test/harness"
	"pytasks/node/test/libraries"
	"pytasks/node/test/ports"
)

func TestMain(m *testing.M) { harness.Main(m) }

// patience limits each wait. Only a test that fails waits that long.
const patience = 3 * time.Minute

// pythonFlags returns the flags for a node whose tasks can import the modules.
func pythonFlags(t *testing.T, modules ...string) []string {
	t.Helper()
	const folders = `import importlib.util, os, sys
for name in sys.argv[1:]:
    print(os.path.dirname(os.path.dirname(importlib.util.find_spec(name).origin)))`
	out, err := exec.Command(libraries.Python(), append([]string{"-c", folders}, modules...)...).Output()
	if err != nil {
		t.Fatalf("%s lacks one of the modules %v: %v", libraries.Python(), modules, err)
	}
	flags := []string{"--python", libraries.Python()}
	for folder := range strings.Lines(string(out)) {
		flags = append(flags, "--task-read", strings.TrimSpace(folder))
	}
	return flags
}

// pythonCommand returns a command that runs in dir and can import the client, but reaches no cluster unless env
// names one.
func pythonCommand(t *testing.T, dir string, env []string, args ...string) *exec.Cmd {
	t.Helper()
	cmd := exec.CommandContext(t.Context(), libraries.Python(), append([]string{"-B"}, args...)...)
	cmd.Dir, cmd.Env = dir, append(environment(t), env...)
	return cmd
}

func environment(t *testing.T) []string {
	client := filepath.Join(harness.Repository(t), "taskpacks/python/client")
	return append(os.Environ(), "PYTHONPATH="+client, "PYTASKS_ADDR="+unusedURL(t))
}

func run(t *testing.T, cmd *exec.Cmd) string {
	t.Helper()
	out, err := cmd.CombinedOutput()
	if err != nil {
		t.Fatalf("%s: %v\n%s", cmd, err, out)
	}
	return string(out)
}

// copyProject returns a copy of a folder in testdata.
func copyProject(t *testing.T, name string) string {
	t.Helper()
	dir := filepath.Join(t.TempDir(), name)
	if err := os.CopyFS(dir, os.DirFS(filepath.Join("testdata", name))); err != nil {
		t.Fatal(err)
	}
	return dir
}

func unusedURL(t *testing.T) string { return "http://" + ports.Free(t, 1)[0] }
