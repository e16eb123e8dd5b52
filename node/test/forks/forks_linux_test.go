package forks

import (
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"testing"

	"pytasks/node/config"
	"pytasks/node/test/harness"
	"pytasks/node/test/libraries"
	"pytasks/taskpacks/process"
)

func TestMain(m *testing.M) { harness.Main(m) }

// run starts a node, and runs a file of testdata with it. system may be nil.
func run(t *testing.T, system *harness.System, python string, args ...string) {
	t.Helper()
	t.Parallel()
	harness.SkipIfShort(t)
	dir, err := os.MkdirTemp("/var/tmp", "pytasks-forks-") // with a node in /tmp, tasks get no /tmp of their own
	if err != nil || os.Chmod(dir, 0o755) != nil {
		t.Fatal("no folder for the node: ", err)
	}
	t.Cleanup(func() { process.Clear(dir); os.Remove(dir) })
	p := harness.NewProcess(t, "n1", "--cpus", "4", "--bootstrap-expect", "1", "--python", python)
	p.Dir, p.System = dir, system
	if slices.Contains(args, "SwitchedOff") {
		p.Flags = append(p.Flags, "--task-env", "FORK_WORKERS=0")
	}
	p.Start()
	p.WaitReady()
	cmd := exec.CommandContext(t.Context(), python, append([]string{"-B"}, args...)...)
	cmd.Dir = "testdata"
	cmd.Env = append(os.Environ(), "PYTASKS_ADDR="+p.URL, "NODE_LOG="+filepath.Join(p.Dir, "log"),
		"PYTHONPATH="+filepath.Join(harness.Repository(t), "taskpacks/python/client"))
	cmd.Env = append(cmd.Env, "PYTASKS_TOKEN="+p.Login(config.FirstUser, harness.Cluster{p}.AdminPassword()))
	if system != nil && system.Translates {
		cmd.Env = append(cmd.Env, "TRANSLATES=1")
	}
	if system != nil && system.HasLandlock {
		cmd.Env = append(cmd.Env, "LANDLOCK=1")
	}
	if out, err := cmd.CombinedOutput(); err != nil {
		t.Fatalf("%v\n%s\n%s", err, out, harness.LastLines(p.Log(), 20))
	}
}

func TestForks(t *testing.T) {
	t.Parallel()
	root := &harness.System{Name: "root", IsRoot: true, HasLandlock: true}
	user := &harness.System{Name: "user", HasLandlock: true}
	t.Run("off", func(t *testing.T) { run(t, root, libraries.Debian, "test_forks.py", "SwitchedOff") })
	t.Run("hazards", func(t *testing.T) { run(t, user, libraries.Debian, "test_forks.py", "Hazards") })
	for _, system := range append(harness.Systems(), root, user) {
		t.Run(system.Name, func(t *testing.T) {
			if system != root && system != user && system.Name != "ubuntu24" {
				harness.LeaveToTestAll(t)
			}
			run(t, system, libraries.Debian, "test_forks.py", "Workers", "Folders")
		})
	}
}

func TestLibraries(t *testing.T) { run(t, nil, libraries.Python(), "test_libraries.py", "Libraries") }

func TestPyTorch(t *testing.T) {
	harness.LeaveToTestAll(t)
	run(t, nil, libraries.Program("pytorch", "python3"), "test_libraries.py", "PyTorch")
}
