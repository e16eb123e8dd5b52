package packs

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"pytasks/httpapi"
	"pytasks/node/test/harness"
)

// buildCommand copies a pack of kind command to a new folder and builds its programs there.
func buildCommand(t *testing.T, source string) string {
	t.Helper()
	for _, tool := range []string{"make", "cc"} {
		if _, err := exec.LookPath(tool); err != nil {
			t.Skipf("no %s on the PATH", tool)
		}
	}
	dir := copyToTemp(t, source)
	if out, err := exec.CommandContext(t.Context(), "make", "-B", "-C", dir).CombinedOutput(); err != nil {
		t.Fatalf("make: %v\n%s", err, out)
	}
	return dir
}

// buildModule copies a pack of kind wasm to a new folder and builds its module there.
func buildModule(t *testing.T, source string) string {
	t.Helper()
	if harness.RaceEnabled() {
		t.Skip("compiling WebAssembly takes too long with the race detector")
	}
	dir := copyToTemp(t, source)
	build := exec.CommandContext(t.Context(), "go", "build", "-ldflags=-s -w", "-o", filepath.Join(dir, "main.wasm"),
		".")
	build.Dir = source
	build.Env = append(os.Environ(), "GOOS=wasip1", "GOARCH=wasm")
	if out, err := build.CombinedOutput(); err != nil {
		t.Fatalf("go build: %v\n%s", err, out)
	}
	return dir
}

func copyToTemp(t *testing.T, source string) string {
	t.Helper()
	dir := t.TempDir()
	if err := os.CopyFS(dir, os.DirFS(source)); err != nil {
		t.Fatal(err)
	}
	return dir
}

// TestPackKinds runs packs of every kind on one cluster. Each is installed at one node and runs on
// all, including one that joins later. It also covers code that fails, and a pack that most nodes
// cannot run.
func TestPackKinds(t *testing.T) {
	harness.SkipIfShort(t)
	ps := harness.StartCluster(t, 3, "--cpus", "2")
	ps.WaitAllRunTasks()
	kinds := []struct {
		name, source     string // "" = compiled in
		build            func(t *testing.T, source string) string
		kind, args, want string
	}{
		{"test", "", nil, "test.main.hypot", `{"x":3,"y":4}`, "5.0"},
		{"inc", "../../../taskpacks/command/example", buildCommand, "inc.main.hypot", `{"x":3,"y":4}`, "5"},
		{"numbers", "../../../taskpacks/wasm/example", buildModule, "numbers.main.sentence", `{"values":[1,2,3.5]}`,
			`"3 values from 1.00 to 3.50\n"`},
	}
	installed := map[string]bool{"test": true}
	for i, k := range kinds {
		t.Run(k.name, func(t *testing.T) {
			ps.ReportTo(t)
			if k.build != nil {
				ps[i].CLI("pack", "install", k.build(t, k.source))
				installed[k.name] = true
			}
			ps.WaitPackReady(k.name, 3)
			ps[(i+1)%3].CheckResult(k.kind, k.args, k.want)
			for _, p := range ps {
				ps.CheckResultAt(p, k.kind, k.args, k.want)
			}
		})
	}
	late := harness.NewProcess(t, "n4", ps.JoinFlags()...)
	late.Env = append(late.Env, "PATH="+programDir(t, "surely-elsewhere",
		"#!/bin/sh\necho '\"here\"'\n")+":"+os.Getenv("PATH"))
	all := append(ps, late)
	late.Start()
	late.WaitReady()
	t.Run("a node that joins later", func(t *testing.T) {
		all.ReportTo(t)
		for _, k := range kinds {
			if installed[k.name] {
				all.WaitPackReady(k.name, 4)
				ps.CheckResultAt(late, k.kind, k.args, k.want)
			}
		}
	})
	t.Run("programs that fail", func(t *testing.T) {
		if all.ReportTo(t); !installed["inc"] {
			t.Skip("the pack was not built")
		}
		testFail(t, ps)
	})
	t.Run("modules that misbehave", func(t *testing.T) {
		all.ReportTo(t)
		ps[1].CLI("pack", "install", buildModule(t, filepath.Join("..", "testdata", "packs", "wild")))
		testMisbehaving(t, ps)
	})
	t.Run("a pack that only one node can run", func(t *testing.T) {
		all.ReportTo(t)
		testIneligible(t, ps, late)
	})
}

// TestBenchInstall checks that "bench --local" can install a pack and measure its tasks.
func TestBenchInstall(t *testing.T) {
	harness.SkipIfShort(t)
	dir := programDir(t, "one", "#!/bin/sh\necho 1\n")
	text := `{"name":"tiny","version":"1.0","kind":"command","tasks":{"one":{"argv":["./one"]}}}`
	if err := os.WriteFile(filepath.Join(dir, "package.json"), []byte(text), 0o600); err != nil {
		t.Fatal(err)
	}
	code, out := harness.RunProgram(t, "bench", "--local", "1", "--cpus", "1", "--install", dir, "--type",
		"tiny.main.one",
		"--tasks", "5", "--connections", "1", "--wait")
	if code != 0 || !strings.Contains(out, "n1 ready") || !strings.Contains(out, "5 of tiny.main.one") ||
		!strings.Contains(out, "0 (5 checked)") {
		t.Errorf("got exit code %d, %s, want 5 tasks of the pack", code, out)
	}
	if code, out := harness.RunProgram(t, "bench", "--local", "1", "--install",
		filepath.Join(dir, "absent")); code == 0 || !strings.Contains(out, "absent") {
		t.Errorf("with a missing pack: got exit code %d, %s", code, out)
	}
}

// programDir returns a new folder with one program in it.
func programDir(t *testing.T, name, text string) string {
	t.Helper()
	dir := t.TempDir()
	if err := os.WriteFile(filepath.Join(dir, name), []byte(text), 0o755); err != nil {
		t.Fatal(err)
	}
	return dir
}

// testFail checks that only exit status 75 causes a retry, and that standard error appears in the
// error and in the log.
func testFail(t *testing.T, ps harness.Cluster) {
	for status, attempts := range map[int]int{1: 1, 3: 1, 75: 3} {
		task := ps[0].RunTask("inc.main.fail",
			fmt.Sprintf(`{"status":%d,"message":"first line\nthe last one"}`, status),
			`"retry":{"max_attempts":3,"initial":"50ms"}`)
		want := fmt.Sprintf("fail exited with status %d: the last one", status)
		if task.Status != "FAILURE" || len(task.Attempts) != attempts-1 || task.Error == nil || task.Error.Message != want ||
			task.Error.Traceback != "first line\nthe last one\n" {
			t.Errorf("it ended as %s, want a failure after %d attempts: %s", task.Raw, attempts, want)
		}
		if out := ps[1].CLI("task", "logs", task.ID); strings.Count(out, "first line\nthe last one\n") != attempts {
			t.Errorf("its log is %q, want the output of %d attempts", out, attempts)
		}
	}
}

// testMisbehaving runs modules that loop, take too much memory and try to read the machine's files.
// Each ends with a reason, and the node keeps running.
func testMisbehaving(t *testing.T, ps harness.Cluster) {
	for _, id := range ps.SubmitAll(harness.Repeat(`{"type":"wild.main.loop","args":{}}`, 9), 9) { // more tasks than slots
		if task := ps[0].WaitFinished(id, time.Minute); task.Status != "FAILURE" || task.Reason != "timeout" {
			t.Errorf("loop ended as %s, want it to end at its timeout", task.Raw)
		}
	}
	task := ps[1].RunTask("wild.main.hog", `{}`)
	if task.Status != "FAILURE" || task.Reason != "memory" || task.Error == nil ||
		!strings.Contains(task.Error.Message, "67108864 bytes of memory") {
		t.Errorf("hog ended as %s, want a failure with the reason memory", task.Raw)
	}
	if out := ps[2].CLI("task", "logs", task.ID); !strings.Contains(out, "MiB held: 10\n") ||
		strings.Contains(out, "MiB held: 64\n") {
		t.Errorf("its log is %.2000q, want it to have allocated between 10 and 64 MiB", out)
	}
	secret := filepath.Join(t.TempDir(), "secret")
	if err := os.WriteFile(secret, []byte("kept"), 0o644); err != nil {
		t.Fatal(err)
	}
	ps[2].CheckResult("wild.main.outside", fmt.Sprintf(`{"files":[%q,%q,"/etc/passwd","../../../../etc/passwd","/proc/self/environ"]}`,
		secret, ".."+secret), `[]`)
	if text, err := os.ReadFile(secret); string(text) != "kept" {
		t.Errorf("the module wrote to a file of the machine: %q, %v", text, err)
	}
}

// testIneligible installs a pack whose program exists only on the node late. The other nodes report
// why they cannot run it, and its tasks wait for that node.
func testIneligible(t *testing.T, ps harness.Cluster, late *harness.Process) {
	dir := t.TempDir()
	write := func(argv string) {
		t.Helper()
		text := fmt.Sprintf(`{"name":"elsewhere","version":"1.0","kind":"command","tasks":{"where":{"argv":[%q]}}}`,
			argv)
		if err := os.WriteFile(filepath.Join(dir, "package.json"), []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	write("bin/plan9-{arch}/where")
	if out, err := ps[0].TryCLI("pack", "install", dir); err == nil || !strings.Contains(out, "is not in the pack") {
		t.Errorf("install of a pack without its program printed %q, %v", out, err)
	}
	write("surely-elsewhere")
	const why = "the program surely-elsewhere is not on the PATH of this node"
	if out, err := ps[0].TryCLI("pack", "install", dir); err == nil || !strings.Contains(out, why) {
		t.Errorf("install at a node that cannot run the pack printed %q, %v", out, err)
	}
	late.CLI("pack", "install", dir)
	harness.Eventually(t, time.Minute, "the nodes report whether they can run it",
		func() error { return checkPackError(ps, "elsewhere", why, late.Name) })
	if task := ps[1].RunTask("elsewhere.main.where", `{}`); task.Node != late.Name || string(task.Result) != `"here"` {
		t.Errorf("it ended as %s, want it to run on %s", task.Raw, late.Name)
	}
	late.Stop()
	id := ps[2].Submit(`{"type":"elsewhere.main.where","args":{}}`)
	for _, p := range ps { // tasks of other packs still run
		ps.CheckResultAt(p, "test.main.hypot", `{"x":3,"y":4}`, "5.0")
		if task, err := p.Task(id); err != nil || task.Status != "PENDING" || task.Attempt > 0 {
			t.Errorf("%s shows %+v, %v; want the task to wait for a node that can run it", p.Name, task, err)
		}
	}
	harness.Eventually(t, time.Minute, "the remaining nodes report why they cannot run it",
		func() error { return checkPackError(ps, "elsewhere", why, "") })
	late.Start()
	if task := ps[0].WaitSucceeded(id, time.Minute); task.Node != late.Name {
		t.Errorf("it ended as %s, want it to run on %s", task.Raw, late.Name)
	}
}

// checkPackError returns nil if every node shows the pack as ineligible for the reason why, except
// for the node ready, if that is not "".
func checkPackError(ps harness.Cluster, pack, why, ready string) error {
	for _, p := range ps {
		var view struct {
			Nodes []struct{ Name, Status, Error string }
		}
		if err := p.GetJSON("/packs/"+pack, &view); err != nil {
			return err
		}
		want := len(ps)
		if ready != "" {
			want++
		}
		if len(view.Nodes) != want {
			return fmt.Errorf("%s shows %+v, want %d nodes", p.Name, view.Nodes, want)
		}
		for _, n := range view.Nodes {
			if n.Name == ready && n.Status != httpapi.PackReady ||
				n.Name != ready && (n.Status != httpapi.PackIneligible || !strings.Contains(n.Error, why)) {
				return fmt.Errorf("%s shows %+v", p.Name, n)
			}
		}
	}
	return nil
}
