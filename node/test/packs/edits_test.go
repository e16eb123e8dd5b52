package packs

import (
	"bytes"
	"encoding/json"
	"os"
	"os/exec"
	"path/filepath"
	"reflect"
	"strings"
	"testing"

	"pytasks/node/test/harness"
)

// programVersion is a line that the client's tests/programs.py prints.
type programVersion struct {
	Files   map[string]string // by path; a path that ends with * is executable
	Answers map[string]string // the JSON that each task returns in a local run
}

// save writes the files into a new folder, and returns it.
func (v programVersion) save(t *testing.T) string {
	t.Helper()
	dir := t.TempDir()
	for name, text := range v.Files {
		name, executable := strings.CutSuffix(name, "*")
		path, mode := filepath.Join(dir, name), os.FileMode(0o600)
		if executable {
			mode = 0o700
		}
		if err := os.MkdirAll(filepath.Dir(path), 0o700); err != nil {
			t.Fatal(err)
		}
		if err := os.WriteFile(path, []byte(text), mode); err != nil {
			t.Fatal(err)
		}
	}
	return dir
}

// TestCacheAfterEdits installs generated programs, and again after each random edit. The answers of their
// cached tasks must be those of a local run. The client's test_edits.py tries thousands of edits without a node.
func TestCacheAfterEdits(t *testing.T) {
	harness.SkipIfShort(t)
	harness.NeedPython(t)
	const seed, programs, edits = "1", "6", "3"
	cmd := exec.CommandContext(t.Context(), "python3", "-B", "tests/programs.py", seed, programs, edits)
	cmd.Dir, cmd.Stderr = "../../../taskpacks/python/client", os.Stderr
	client, err := filepath.Abs(cmd.Dir)
	if err != nil {
		t.Fatal(err)
	}
	cmd.Env = append(os.Environ(), "PYTHONPATH="+client)
	out, err := cmd.Output()
	if err != nil {
		t.Fatal(err)
	}

	p := harness.StartCluster(t, 1)[0]
	var last programVersion
	calls, hits := 0, 0
	for line := range bytes.Lines(out) {
		var v programVersion
		if err := json.Unmarshal(line, &v); err != nil {
			t.Fatal(err)
		}
		p.CLI("pack", "install", v.save(t), "--name", "edited")
		for name, local := range v.Answers {
			task := p.RunTask("edited.main."+name, "{}")
			var got, want any
			if json.Unmarshal(task.Result, &got) != nil || json.Unmarshal([]byte(local), &want) != nil ||
				!reflect.DeepEqual(got, want) {
				t.Errorf("%s returned %s (cached: %t), want %s\nbefore: %q\nafter: %q",
					name, task.Result, task.Cached, local, last.Files, v.Files)
			}
			if calls++; task.Cached {
				hits++
			}
		}
		last = v
	}
	t.Logf("%d calls, %d hits", calls, hits)
	if hits < 5 {
		t.Errorf("only %d of %d calls got a cached result, want at least 5", hits, calls)
	}
}
