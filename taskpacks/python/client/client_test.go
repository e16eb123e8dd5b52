package client

import (
	"context"
	"errors"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"
)

// pythons returns the interpreters on the PATH: python3, and the oldest that the client supports.
func pythons(t *testing.T) (found []string) {
	for _, name := range []string{"python3", "python3.8"} {
		out, err := exec.Command(name, "-I", "-c", "import sys; print(sys.executable)").Output()
		path := strings.TrimSpace(string(out))
		if err == nil && !slices.Contains(found, path) {
			found = append(found, path)
		}
	}
	if found == nil {
		t.Skip("no python3 on PATH")
	}
	if testing.Short() { // .ci/pythons.py covers the oldest one
		return found[:1]
	}
	return found
}

// TestClient runs the tests in Python. They need no cluster.
func TestClient(t *testing.T) {
	files, err := filepath.Glob("tests/test_*.py")
	if err != nil || len(files) == 0 {
		t.Fatalf("found the tests %q, %v", files, err)
	}
	dir := t.TempDir()
	for path, content := range Files() {
		path = filepath.Join(dir, path)
		if err := errors.Join(os.MkdirAll(filepath.Dir(path), 0o700), os.WriteFile(path, content, 0o600)); err != nil {
			t.Fatal(err)
		}
	}
	for _, python := range pythons(t) {
		// The tests start many programs, and each would compile the package again.
		if out, err := exec.Command(python, "-m", "compileall", "-q", dir).CombinedOutput(); err != nil {
			t.Fatalf("%v\n%s", err, out)
		}
		for _, path := range files {
			file := filepath.Base(path)
			t.Run(python+" "+file, func(t *testing.T) {
				ctx, cancel := context.WithTimeout(t.Context(), 2*time.Minute)
				defer cancel()
				cmd := exec.CommandContext(ctx, python, "-B", file)
				cmd.Dir = "tests"
				cmd.Env = append(os.Environ(), "PYTHONPATH="+dir)
				if testing.Short() {
					cmd.Env = append(cmd.Env, "EDIT_PROGRAMS=20")
				}
				if out, err := cmd.CombinedOutput(); err != nil {
					t.Errorf("%v\n%s", err, out)
				}
			})
		}
	}
}
