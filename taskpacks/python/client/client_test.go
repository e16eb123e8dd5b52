package client

import (
	"context"
	"io/fs"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"pytasks/node/test/tiers"
)

// TestClient runs the tests in Python. They need no cluster. .ci/pythons.py repeats them with other versions.
// CI uses pytest, as README.md says. make test installs nothing, so it runs each file as a program.
func TestClient(t *testing.T) {
	t.Parallel()
	out, err := exec.Command("python3", "-I", "-c", "import sys; print(sys.executable)").Output()
	if err != nil {
		t.Skip("no python3 on PATH")
	}
	python := strings.TrimSpace(string(out))
	if !tiers.Quick() && exec.Command(python, "-c", "import pytest").Run() == nil {
		runTests(t, ".", python, "-m", "pytest", "--quiet", "-p", "no:cacheprovider")
		return
	}
	files, err := filepath.Glob("tests/test_*.py")
	inner, _ := filepath.Glob("tests/*/test_*.py")
	if err != nil || len(files) == 0 || len(inner) == 0 {
		t.Fatalf("found the tests %q and %q, %v", files, inner, err)
	}
	client, err := os.Getwd()
	if err != nil {
		t.Fatal(err)
	}
	for _, path := range append(inner, files...) {
		t.Run(filepath.Base(path), func(t *testing.T) {
			t.Parallel()
			runTests(t, filepath.Dir(path), "PYTHONPATH="+client, python, "-B", filepath.Base(path))
		})
	}
}

// runTests runs a command in a folder. The command may begin with variables.
func runTests(t *testing.T, dir string, command ...string) {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), 15*time.Minute)
	defer cancel()
	cmd := exec.CommandContext(ctx, "env", command...)
	cmd.Dir, cmd.WaitDelay = dir, time.Minute
	// The last value of a variable counts, so the caller can choose the size of a search.
	cmd.Env = append(searchSizes(), os.Environ()...)
	if out, err := cmd.CombinedOutput(); err != nil {
		t.Errorf("%v\n%s", err, out)
	}
}

// searchSizes returns the variables that say how many random cases the tests try. Their defaults are those of CI.
func searchSizes() []string {
	switch {
	case tiers.Quick():
		return []string{"EDIT_PROGRAMS=5", "ENGINE_SEEDS=60", "SCAN_SEEDS=4", "BLOCKS_SEEDS=4", "RULES_SEEDS=30"}
	case testing.Short():
		return nil
	}
	return []string{"EDIT_PROGRAMS=100"}
}

// TestEveryModuleIsEmbedded checks that nodes hand out the client that TestClient tests.
func TestEveryModuleIsEmbedded(t *testing.T) {
	files := Files()
	err := fs.WalkDir(os.DirFS("."), folder, func(path string, _ fs.DirEntry, err error) error {
		if _, found := files[path]; strings.HasSuffix(path, ".py") && !found {
			t.Errorf("%s is missing; add its folder to go:embed in client.go", path)
		}
		return err
	})
	if err != nil {
		t.Fatal(err)
	}
}
