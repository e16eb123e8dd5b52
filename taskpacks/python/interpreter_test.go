package python

import (
	"context"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"pytasks/node/test/tiers"
)

// With Run, find does not wait for the modules. They follow, and tasks of other users can read them.
func TestCompileLater(t *testing.T) {
	needPython(t)
	t.Setenv(sharedBytecode, "")
	dir := newEnvs(t)
	folders, err := filepath.Glob(dir + "/runner-*/pytasks/__pycache__")
	if err != nil || len(folders) != 1 {
		t.Fatalf("got the folders %q, want one; %v", folders, err)
	}
	must(t, os.RemoveAll(folders[0]))
	i := Interpreters{later: make(chan func(context.Context), 1)}
	found, err := i.find(t.Context(), python3(), dir)
	if err != nil || !exists(found.Runner) || exists(folders[0]) || len(i.later) != 1 {
		t.Fatalf("find must compile only %s, and leave the rest for later; %v", found.Runner, err)
	}
	(<-i.later)(t.Context())
	compiled, _ := filepath.Glob(folders[0] + "/__init__.*.pyc")
	if len(compiled) != 1 {
		t.Fatalf("got %q, want one compiled file", compiled)
	}
	for _, path := range append(compiled, folders[0]) {
		if info, err := os.Stat(path); err != nil || info.Mode()&0o044 != 0o044 {
			t.Errorf("other users cannot read %s; %v", path, err)
		}
	}
}

// A node that gets the compiled runner from another node runs it under its own paths.
func TestSharedBytecode(t *testing.T) {
	tiers.LeaveToCI(t)
	needPython(t)
	shared := t.TempDir()
	t.Setenv(sharedBytecode, shared)
	first := t.TempDir()
	_, err := new(Interpreters).find(t.Context(), python3(), first)
	must(t, err, os.RemoveAll(first))

	// The second node must copy this file instead of compiling it.
	versions, err := filepath.Glob(shared + "/*/runner-*/pytasks/__pycache__/_version.*.pyc")
	if err != nil || len(versions) != 1 {
		t.Fatalf("the first node left %q, want one file; %v", versions, err)
	}
	code, err := os.ReadFile(versions[0])
	must(t, err, os.WriteFile(versions[0], []byte(strings.Replace(string(code), "EARLIER", "CHANGED", 1)), 0o644))

	second, err := new(Interpreters).find(t.Context(), python3(), t.TempDir())
	must(t, err)
	folder := filepath.Dir(second.Runner)
	const program = "import sys; sys.path.insert(0, sys.argv[1]); import pytasks._version as v; " +
		"print(hasattr(v, 'CHANGED'), v.__loader__.get_code(v.__name__).co_filename, end='')"
	got, err := exec.Command(python3(), "-I", "-B", "-c", program, folder).CombinedOutput()
	if want := "True " + folder + "/pytasks/_version.py"; err != nil || string(got) != want {
		t.Errorf("got %s, %v; want %s", got, err, want)
	}
}
