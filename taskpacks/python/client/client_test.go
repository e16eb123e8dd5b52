package client

import (
	"context"
	"errors"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"
)

// TestClient runs the tests in Python. They need no cluster. .ci/pythons.py repeats them with other versions.
func TestClient(t *testing.T) {
	out, err := exec.Command("python3", "-I", "-c", "import sys; print(sys.executable)").Output()
	if err != nil {
		t.Skip("no python3 on PATH")
	}
	python := strings.TrimSpace(string(out))
	files, err := filepath.Glob("tests/test_*.py")
	inner, _ := filepath.Glob("tests/*/test_*.py")
	if err != nil || len(files) == 0 || len(inner) == 0 {
		t.Fatalf("found the tests %q and %q, %v", files, inner, err)
	}
	dir := t.TempDir()
	for path, content := range Files() {
		path = filepath.Join(dir, path)
		if err := errors.Join(os.MkdirAll(filepath.Dir(path), 0o700), os.WriteFile(path, content, 0o600)); err != nil {
			t.Fatal(err)
		}
	}
	// The tests start many programs, and each would compile the package again.
	if out, err := exec.Command(python, "-m", "compileall", "-q", dir).CombinedOutput(); err != nil {
		t.Fatalf("%v\n%s", err, out)
	}
	for _, path := range append(files, inner...) {
		file := filepath.Base(path)
		t.Run(file, func(t *testing.T) {
			ctx, cancel := context.WithTimeout(t.Context(), 2*time.Minute)
			defer cancel()
			cmd := exec.CommandContext(ctx, python, "-B", file)
			cmd.Dir = filepath.Dir(path)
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
