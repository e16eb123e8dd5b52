package packs

import (
	"bytes"
	"encoding/json"
	"fmt"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"pytasks/node/test/harness"
)

// TestPacks takes a pack through its life in a cluster. It is installed at one node and runs on the
// others, including one that joins later. Two releases run side by side, the new one is rolled
// back, and the pack is removed.
func TestPacks(t *testing.T) {
	harness.NeedPython(t)
	ps := harness.StartCluster(t, 3, "--cpus", "2")
	ps.WaitAllRunTasks()
	out := ps[0].CLI("pack", "install", filepath.Join("..", "testdata", "packs", "classic"))
	for _, want := range []string{"installed classic, release 1.0", "classic.main.add", "n1 ready", "n2 ready", "n3 ready"} {
		if !strings.Contains(out, want) {
			t.Errorf("install printed %q, want %q in it", out, want)
		}
	}
	ps[1].CheckResult("classic.main.add", `{"x":36028797018963969,"y":1}`, "36028797018963970")
	ps[2].CheckResult("classic.main.hypot", `{"x":3,"y":4}`, "5.0")
	ps[1].CheckResult("classic.main.area", `{"r":2}`, "12.0")

	t.Run("OpenAPI", func(t *testing.T) { // all nodes describe the same working operation for each task type
		ps.ReportTo(t)
		for _, path := range []string{"/openapi.json", "/swagger.json"} {
			first := ps[0].Request(http.StatusOK, http.MethodGet, path, "")
			if !strings.Contains(string(first.Body), `"/run/classic.main.hypot"`) {
				t.Errorf("%s does not describe classic.main.hypot", path)
			}
			for _, p := range ps {
				p.Request(http.StatusNotModified, http.MethodGet, path, "", "If-None-Match", first.Header.Get("ETag"))
			}
		}
		if a := ps[2].Request(http.StatusOK, http.MethodPost, "/run/classic.main.hypot?wait=30s",
			`{"x":3,"y":4}`); !strings.Contains(string(a.Body), `"result":5.0`) {
			t.Errorf("the operation returned %v", a)
		}
	})
	t.Run("invalid requests", func(t *testing.T) {
		ps.ReportTo(t)
		for body, want := range map[string]int{
			`{"type":"classic.main.add","args":{"x":1.5,"y":true,"z":1}}`: http.StatusUnprocessableEntity,
			`{"type":"classic.main.secret","args":{"x":1}}`:               http.StatusUnauthorized,
			`{"type":"classic.main.absent","args":{}}`:                    http.StatusNotFound,
		} {
			if a, err := ps[2].SendPatiently(http.MethodPost, "/task", body); err != nil || a.Status != want {
				t.Errorf("%s: %v, %v; want %d", body, a, err, want)
			}
		}
	})
	t.Run("a node that joins later", func(t *testing.T) {
		ps.ReportTo(t)
		late := harness.NewProcess(t, "n4", ps.JoinFlags()...)
		late.Start()
		late.WaitReady()
		append(ps, late).WaitPackReady("classic", 4)
		ps.CheckResultAt(late, "classic.main.add", `{"x":1,"y":2}`, "3")
		late.Stop()
	})
	t.Run("releases side by side", func(t *testing.T) {
		ps.ReportTo(t)
		old := ps[0].Submit(`{"type":"classic.main.version","args":{},"delay":4}`)
		running := ps[1].Submit(`{"type":"classic.main.wait","args":{"seconds":3}}`)
		ps[1].CLI("pack", "install", harness.CopyPack(t, "classic", `"1.0"`, `"1.1"`))
		ps[2].CheckResult("classic.main.version", `{}`, `"1.1"`)
		for _, id := range []string{old, running} {
			if task := ps[2].WaitFinished(id, time.Minute); string(task.Result) != `"1.0"` {
				t.Errorf("a task queued for 1.0 ended as %s", task.Raw)
			}
		}
		if out := ps[2].CLI("pack", "rollback", "classic"); !strings.Contains(out, "run on release 1.0+") {
			t.Errorf("rollback printed %q", out)
		}
		ps[2].CheckResult("classic.main.version", `{}`, `"1.0"`)
	})
	t.Run("a restart", func(t *testing.T) {
		ps.ReportTo(t)
		for _, p := range ps {
			p.Kill()
		}
		for _, p := range ps {
			p.Start()
		}
		ps.WaitReady()
		ps.WaitPackReady("classic", 3)
		ps[0].CheckResult("classic.main.version", `{}`, `"1.0"`)
	})
	t.Run("removal", func(t *testing.T) {
		ps.ReportTo(t)
		id := ps[0].Submit(`{"type":"classic.main.add","args":{"x":1,"y":2},"delay":3600}`)
		keyed := func(p *harness.Process) string {
			return harness.StringField(p.Request(http.StatusOK, http.MethodPost, "/task",
				`{"type":"classic.main.add","args":{"x":1,"y":2}}`, "Idempotency-Key", "before the removal").Body, "id")
		}
		first := keyed(ps[0])
		ps[0].WaitSucceeded(first, time.Minute)
		if out, err := ps[1].TryCLI("pack", "rm", "classic"); err == nil ||
			!strings.Contains(out, "1 unfinished task") {
			t.Errorf("removing a pack that a task needs printed %q, %v", out, err)
		}
		ps[1].CLI("pack", "rm", "classic", "--force")
		if task := ps[2].WaitFinished(id, time.Minute); task.Status != "FAILURE" || task.Reason != "pack_removed" {
			t.Errorf("the task that needed the pack ended as %s", task.Raw)
		}
		harness.Eventually(t, 30*time.Second, "a task of the removed pack gets 404", func() error {
			a, err := ps[2].Send(http.MethodPost, "/task", `{"type":"classic.main.add","args":{"x":1,"y":2}}`)
			if err == nil && a.Status != http.StatusNotFound { // 503 until this node has applied the removal
				err = fmt.Errorf("%v", a)
			}
			return err
		})
		if again := keyed(ps[2]); again != first {
			t.Errorf("a request from before the removal was answered with task %s, and repeated with %s", first, again)
		}
		if a := ps[2].Request(http.StatusOK, http.MethodGet, "/openapi.json", ""); strings.Contains(string(a.Body),
			"classic.main") {
			t.Error("OpenAPI still describes the removed pack")
		}
		for _, p := range ps {
			harness.Eventually(t, 30*time.Second, "nothing of the pack is left on "+p.Name, func() error {
				if entries, err := os.ReadDir(filepath.Join(p.Dir, "data", "packs")); err != nil || len(entries) > 0 {
					return fmt.Errorf("there are %v, %v", entries, err)
				}
				return nil
			})
		}
	})
}

// TestPackFails runs code that fails in many ways. Each failure must end with its own message, and
// harm neither the node nor other tasks.
func TestPackFails(t *testing.T) {
	harness.SkipIfShort(t)
	harness.NeedPython(t)
	ps := harness.StartCluster(t, 1, "--cpus", "2", "--task-max-memory", "256MiB", "--max-result", "1MiB",
		"--max-file", "1MiB")
	p := ps[0]
	ps.WaitAllRunTasks()
	if n := strings.Count(p.Log(), "memory of tasks is bounded"); n != 1 {
		t.Errorf("the node logged %d times how it limits the memory of tasks, want once", n)
	}
	p.CLI("pack", "install", filepath.Join("..", "testdata", "packs", "modern"))
	p.CheckResult("modern.main.scale", `{"point":{"x":1.5},"by":3}`, `{"x":4.5,"y":0.0,"unit":"m","note":null}`)
	p.CheckResult("modern.main.later", `{"n":1}`, "2")
	p.CheckResult("modern.main.fail", `{"how":"nan"}`, `{"a":[1,null]}`)
	for _, tt := range []struct {
		how, reason, kind, message string
	}{
		{"raise", "error", "KeyError", "absent"},
		{"exit", "error", "SystemExit", "sys.exit"},
		{"die", "crash", "WorkerDied", "status 4"},
		{"segfault", "crash", "WorkerDied", "signal 11"},
		{"object", "error", "ResultError", `result["a"][1] is an object`},
		{"large", "error", "", "--max-file"},
		{"memory", "memory", "", "--task-max-memory"},
	} {
		t.Run(tt.how, func(t *testing.T) {
			ps.ReportTo(t)
			task := p.RunTask("modern.main.fail", fmt.Sprintf(`{"how":%q}`, tt.how))
			if task.Status != "FAILURE" || task.Reason != tt.reason || task.Error == nil ||
				!strings.Contains(task.Error.Message, tt.message) || tt.kind != "" && task.Error.Type != tt.kind {
				t.Errorf("it ended as %.2000s, want FAILURE (%s) %s: %s", task.Raw, tt.reason, tt.kind, tt.message)
			}
			if out := p.CLI("task", "logs", task.ID); !strings.Contains(out, "about to fail: "+tt.how) {
				t.Errorf("its log is %.300q", out)
			}
		})
	}
	t.Run("loop", func(t *testing.T) {
		ps.ReportTo(t)
		task := p.RunTask("modern.main.fail", `{"how":"loop"}`, `"timeout":0.5`)
		if task.Status != "FAILURE" || task.Reason != "timeout" {
			t.Errorf("it ended as %s", task.Raw)
		}
	})
	t.Run("stubborn", func(t *testing.T) {
		ps.ReportTo(t)
		id := p.Submit(`{"type":"modern.main.stubborn","args":{}}`)
		harness.Eventually(t, time.Minute, "it runs", func() error {
			if out := p.CLI("task", "logs", id); out != "begun\n" {
				return fmt.Errorf("its log is %q", out)
			}
			return nil
		})
		p.Request(http.StatusOK, http.MethodPost, "/task/"+id+"/cancel", "")
		harness.Eventually(t, time.Minute, "its slot is free", func() error {
			if a, err := p.Send(http.MethodGet, "/metrics", ""); err != nil ||
				!bytes.Contains(a.Body, []byte("pytasks_node_slots_busy 0")) {
				return fmt.Errorf("a slot is busy, %v", err)
			}
			return nil
		})
	})
	t.Run("print", func(t *testing.T) {
		ps.ReportTo(t)
		task := p.RunTask("modern.main.fail", `{"how":"print"}`)
		out := p.CLI("task", "logs", task.ID)
		if task.Status != "SUCCESS" || len(out) > 65<<10 || !strings.Contains(out, "bytes are left out here") {
			t.Errorf("it ended as %s with a log of %d bytes, want the beginning and end of 100 MB of output",
				task.Status, len(out))
		}
	})
	t.Run("children", func(t *testing.T) {
		ps.ReportTo(t)
		start := time.Now()
		p.CheckResult("modern.main.fail", `{"how":"children"}`, `"left one behind"`)
		if took := time.Since(start); took > 50*time.Second {
			t.Errorf("it took %v, want it not to wait for its child process", took)
		}
	})
	t.Run("environment", func(t *testing.T) {
		ps.ReportTo(t)
		task := p.RunTask("modern.main.where", `{}`)
		var where struct {
			Dir   string
			Files []string
			Env   map[string]string
		}
		if err := json.Unmarshal(task.Result, &where); err != nil {
			t.Fatalf("%s: %v", task.Raw, err)
		}
		if len(where.Files) > 0 || where.Env["PYTASKS_TASK_ID"] != task.ID {
			t.Errorf("it ran in %s with %v, %v; want an empty folder and its id", where.Dir, where.Files, where.Env)
		}
		for key := range where.Env {
			if strings.HasPrefix(key, "GO") && key != "GOMAXPROCS" || strings.Contains(key, "SECRET") || key == "XDG_RUNTIME_DIR" {
				t.Errorf("it can read %s from the node's environment", key)
			}
		}
	})
	p.CheckResult("modern.main.later", `{"n":2}`, "3")
}

// TestLogsAndProgress checks that every node shows the output and the progress of a running task.
func TestLogsAndProgress(t *testing.T) {
	harness.NeedPython(t)
	dir := t.TempDir()
	ps := harness.StartCluster(t, 3, "--task-read", dir)
	ps.WaitAllRunTasks()
	ps[0].CLI("pack", "install", filepath.Join("..", "testdata", "packs", "modern"))
	seen := filepath.Join(dir, "seen") // the task runs until all nodes have shown its progress
	id := ps[0].Submit(fmt.Sprintf(`{"type":"modern.main.steps","args":{"n":10,"until":%q}}`, seen))
	logs := make(chan string, len(ps))
	for _, p := range ps {
		go func() {
			out, err := p.TryCLI("task", "logs", "-f", id)
			if err != nil {
				out = err.Error()
			}
			logs <- out
		}()
	}
	for _, p := range ps {
		harness.Eventually(t, time.Minute, p.Name+" shows progress", func() error {
			var view struct {
				Status   string
				Progress struct {
					Fraction float64
					Text     string
				}
			}
			if err := p.GetJSON("/task/"+id, &view); err != nil {
				return err
			}
			if view.Status != "STARTED" || view.Progress.Fraction <= 0 ||
				!strings.HasPrefix(view.Progress.Text, "step ") {
				return fmt.Errorf("it shows %+v", view)
			}
			return nil
		})
	}
	if err := os.WriteFile(seen, nil, 0o600); err != nil {
		t.Fatal(err)
	}
	ps[2].WaitSucceeded(id, time.Minute)
	want := ""
	for i := range 10 {
		want += fmt.Sprintf("step %d\n", i)
	}
	for range ps {
		if got := <-logs; got != want {
			t.Errorf("task logs -f printed %q, want %q", got, want)
		}
	}
	for _, p := range ps {
		if got := p.CLI("task", "logs", id); got != want {
			t.Errorf("after the task has finished %s prints %q, want %q", p.Name, got, want)
		}
	}
}

// TestPackBroken checks that installing a pack which cannot be imported prints the traceback and
// leaves nothing behind.
func TestPackBroken(t *testing.T) {
	harness.SkipIfShort(t)
	harness.NeedPython(t)
	t.Parallel() // it mostly waits
	p := harness.StartCluster(t, 1, "--pack-timeout", "20s")[0]
	dir := harness.CopyPack(t, "modern", "import os\n", "import os\nimport surely_absent\n")
	out, err := p.TryCLI("pack", "install", dir)
	if err == nil || !strings.Contains(out, "surely_absent") || !strings.Contains(out, "main.py") {
		t.Errorf("install printed %q, %v; want the traceback", out, err)
	}
	if out := p.CLI("pack", "ls"); strings.Contains(out, "modern") {
		t.Errorf("pack ls lists the broken pack: %q", out)
	}
	harness.Eventually(t, 30*time.Second, "no pack is left", func() error {
		if entries, err := os.ReadDir(filepath.Join(p.Dir, "data", "packs")); err != nil || len(entries) > 0 {
			return fmt.Errorf("there are %v, %v", entries, err)
		}
		return nil
	})

	// Importing a pack has the same time limit when it is installed and when a worker starts.
	p.CLI("pack", "install", harness.CopyPack(t, "modern", "import os\n",
		"import os, sys, time\nif 'serve' in sys.argv: time.sleep(60)\n"))
	task := p.RunTask("modern.main.noop", `{}`)
	if task.Status != "FAILURE" || task.Error == nil || !strings.Contains(task.Error.Message, "not ready after 20s") {
		t.Errorf("a task of a pack that takes a minute to import ended as %s, want it to fail after --pack-timeout",
			task.Raw)
	}
}

// TestInstallWhileLeaderDies kills the leader during an install. The pack must end up on all nodes
// or on none, and match what the command reported.
func TestInstallWhileLeaderDies(t *testing.T) {
	harness.SkipIfShort(t)
	harness.NeedPython(t)
	ps := harness.StartCluster(t, 3)
	rounds := 3
	for round := range rounds {
		leader := ps.Leader()
		at := ps.Without(leader)[0]
		name := fmt.Sprintf("round%d", round)
		dir := harness.CopyPack(t, "modern", `"name": "modern"`, fmt.Sprintf(`"name": %q`, name))
		done := make(chan error, 1)
		go func() {
			_, err := at.TryCLI("pack", "install", dir)
			done <- err
		}()
		time.Sleep(time.Duration(round) * 150 * time.Millisecond) // a different moment of the install each time
		leader.Kill()
		err := <-done
		leader.Start()
		ps.WaitReady()
		if err == nil {
			ps.WaitPackReady(name, 3)
			ps[round%3].CheckResult(name+".main.later", `{"n":1}`, "2")
			continue
		}
		t.Logf("round %d: %v", round, err)
		harness.Eventually(t, 30*time.Second, "all nodes have the pack, or none has", func() error {
			states := map[int]bool{}
			for _, p := range ps {
				a, err := p.Send(http.MethodGet, "/packs/"+name, "")
				if err != nil {
					return err
				}
				states[a.Status] = true
			}
			if len(states) != 1 {
				return fmt.Errorf("got the statuses %v", states)
			}
			return nil
		})
	}
}
