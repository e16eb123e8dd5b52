package generated

import (
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"testing"

	"pytasks/node/test/harness"
	"pytasks/node/test/libraries"
)

func TestMain(m *testing.M) { harness.Main(m) }

func TestGeneratedPrograms(t *testing.T) {
	harness.SkipIfShort(t)
	rounds := 60 // after the first four, each kind of program meets each edit twice
	if testing.Short() {
		rounds = 4 // pools and tasks, each with and without a folder
	}
	first, rounds := setting(t, "GENERATED_SEED", 1), setting(t, "GENERATED_ROUNDS", rounds)

	shared := t.TempDir() // a disk that the programs and the tasks have in common
	if err := errors.Join(os.Chmod(shared, 0o755), os.Chmod(filepath.Dir(shared), 0o755)); err != nil {
		t.Fatal(err)
	}
	// The programs and the node get an environment of their own, in which the seeds install their packages.
	venv := filepath.Join(shared, "venv")
	packages, err := exec.Command(libraries.Python(), "-B", "testdata/make_venv.py", venv).CombinedOutput()
	if err != nil {
		t.Fatalf("%v\n%s", err, packages)
	}
	python := filepath.Join(venv, "bin/python3")
	node := harness.StartCluster(t, 1, "--python", python, "--task-read", shared, "--task-read", string(packages))[0]
	env := append(os.Environ(), "PYTASKS_ADDR="+node.URL, "PYTHONPATH="+node.InstallClient())

	for seed := first; seed < first+rounds; seed++ {
		t.Run(fmt.Sprint("seed=", seed), func(t *testing.T) {
			t.Parallel()
			cmd := exec.CommandContext(t.Context(), python, "-B", "check.py", strconv.Itoa(seed), t.TempDir(), shared)
			cmd.Dir, cmd.Env = "testdata", env
			out, err := cmd.CombinedOutput()
			if err != nil {
				t.Fatalf("%v; to repeat it, set GENERATED_SEED=%d GENERATED_ROUNDS=1\n%s", err, seed, out)
			}
			t.Logf("%s", out)
		})
	}
}

// setting returns the number in an environment variable, or fallback if that is empty.
func setting(t *testing.T, name string, fallback int) int {
	t.Helper()
	if os.Getenv(name) == "" {
		return fallback
	}
	number, err := strconv.Atoi(os.Getenv(name))
	if err != nil {
		t.Fatalf("%s: %v", name, err)
	}
	return number
}
