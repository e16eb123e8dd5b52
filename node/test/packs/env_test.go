package packs

import (
	"bytes"
	"fmt"
	"io/fs"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"pytasks/cluster/secret"
	"pytasks/node/test/harness"
)

// countKey is a pack whose task returns the length of its secret, and prints the secret.
const countKey = `{"kind": "command", "tasks": {"count": {
	"argv": ["sh", "-c", "echo \"the key is $TEST_KEY\" >&2; printf %s \"$TEST_KEY\" | wc -c"], "secrets": ["TEST_KEY"]
}}}`

// setKey sets the variable TEST_KEY at a node.
func setKey(p *harness.Process, value string, packs ...string) {
	p.T.Helper()
	cmd := exec.CommandContext(p.T.Context(), p.Program, "env", "set", "TEST_KEY", "--pack", strings.Join(packs, ","))
	cmd.Env = append(os.Environ(), "PYTASKS_ADDR="+p.URL)
	cmd.Stdin = strings.NewReader(value + "\n")
	if out, err := cmd.CombinedOutput(); err != nil {
		p.T.Fatalf("pytasks env set: %v: %s", err, out)
	}
}

// TestEnv sets a secret for the tasks of one pack. All nodes use it, also after it was changed, the
// cluster secret was rotated, the leader was lost, and a snapshot was restored. No other pack gets
// it, and it is nowhere in plain text.
func TestEnv(t *testing.T) {
	harness.SkipIfShort(t)
	ps := harness.StartCluster(t, 3, "--cpus", "2")
	ps.WaitAllRunTasks()
	dir := t.TempDir()
	if err := os.WriteFile(filepath.Join(dir, "package.json"), []byte(countKey), 0o600); err != nil {
		t.Fatal(err)
	}
	for _, name := range []string{"mine", "other"} {
		out := ps[0].CLI("pack", "install", dir, "--name", name)
		harness.CheckContains(t, out, "run `pytasks var set TEST_KEY --pack "+name+"`")
		ps.WaitPackReady(name, 3)
	}
	everywhere := func(ps harness.Cluster, want string) {
		t.Helper()
		for _, p := range ps {
			ps.CheckResultAt(p, "mine.main.count", "{}", want)
		}
	}
	setKey(ps[0], "first-key", "mine")
	everywhere(ps, "9")
	task := ps[1].RunTask("other.main.count", "{}")
	harness.CheckContains(t, string(task.Raw), `"status":"FAILURE"`, "TEST_KEY is not set for the pack other",
		"run `pytasks var set TEST_KEY --pack other`")

	setKey(ps[1], "second-key", "mine")
	for _, task := range ps.RunAll(harness.Repeat(`{"type":"mine.main.count","args":{}}`, 30), 6) {
		if string(task.Result) != "10" {
			t.Errorf("right after the change, a task ended as %s", task.Raw)
		}
		if log := ps[2].CLI("task", "logs", task.ID); log != "the key is ***\n" {
			t.Errorf("the log of a task is %q", log)
		}
	}
	ps[2].CLI("secret", "rotate")
	everywhere(ps, "10")

	lost := ps.Leader()
	lost.Kill()
	rest := ps.Without(lost)
	everywhere(rest, "10")
	setKey(rest[0], "the-third-key", "mine", "other")
	lost.Start()
	lost.WaitReady()
	ps.WaitAllRunTasks()
	everywhere(ps, "13")
	ps[0].CheckResult("other.main.count", "{}", "13")

	file := filepath.Join(t.TempDir(), "cluster.snapshot")
	ps[1].CLI("snapshot", "save", file)
	restored := harness.NewProcess(t, "restored")
	harness.Pytasks(t, 0, "snapshot", "restore", file, "--data-dir", restored.DataDir())
	old, err := secret.Parse(ps[0].CLI("secret", "show", "--data-dir", ps[0].DataDir()))
	if err != nil {
		t.Fatal(err)
	}
	restored.Flags = []string{"--secret-file", harness.WriteSecretFile(t, secret.New(), old)}
	restored.Start()
	restored.WaitReady()
	harness.Cluster{restored}.WaitPackReady("mine", 1)
	restored.CheckResult("mine.main.count", "{}", "13")

	shown := ps[0].CLI("env", "ls") + ps[0].CLI("env", "ls", "--json") + ps[0].CLI("audit")
	harness.CheckContains(t, shown, "TEST_KEY", `"action":"env.put"`)
	for _, key := range []string{"first-key", "second-key", "the-third-key"} {
		if strings.Contains(shown, key) {
			t.Errorf("the command line shows %s", key)
		}
		for _, p := range append(ps, restored) {
			if err := findText(p.Dir, key); err != nil {
				t.Error(err)
			}
		}
	}
	ps[0].CLI("env", "rm", "TEST_KEY")
	if task := ps[2].RunTask("mine.main.count", "{}"); task.Status != "FAILURE" {
		t.Errorf("after the secret was removed, a task ended as %s", task.Raw)
	}
}

// findText returns an error if a file below dir contains a text. That includes the node's log.
func findText(dir, text string) error {
	return filepath.WalkDir(dir, func(path string, entry fs.DirEntry, err error) error {
		if err != nil || !entry.Type().IsRegular() {
			return nil // the node has just removed it
		}
		if content, _ := os.ReadFile(path); bytes.Contains(content, []byte(text)) {
			return fmt.Errorf("%s contains %s", path, text)
		}
		return nil
	})
}
