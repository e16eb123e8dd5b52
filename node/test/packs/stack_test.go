package packs

import (
	"errors"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"pytasks/node/test/harness"
)

// writePack writes a pack with these files, by path, and returns its folder.
func writePack(t *testing.T, name string, files map[string]string) string {
	t.Helper()
	dir := filepath.Join(t.TempDir(), name)
	for path, text := range files {
		path = filepath.Join(dir, path)
		if err := os.MkdirAll(filepath.Dir(path), 0o755); err != nil {
			t.Fatal(err)
		}
		if err := os.WriteFile(path, []byte(text), 0o755); err != nil {
			t.Fatal(err)
		}
	}
	return dir
}

// TestStack: every node can return the stack trace of a task, whichever node runs it.
func TestStack(t *testing.T) {
	harness.SkipIfShort(t)
	harness.NeedPython(t)
	ps := harness.StartCluster(t, 3, "--cpus", "2")
	ps.WaitAllRunTasks()
	ps[0].CLI("pack", "install", writePack(t, "stuck", map[string]string{"main.py": `
import time
from pytasks import task

@task
def sleeps():
    time.sleep(3600)

@task
def waits():
    sleeps.remote()
`}))
	ps[0].CLI("pack", "install", writePack(t, "tool", map[string]string{
		"package.json": `{"name":"tool","version":"1","kind":"command","tasks":{"sleeps":{"argv":["sleep","3600"]}}}`,
	}))
	ps.WaitPackReady("stuck", 3)
	ps.WaitPackReady("tool", 3)

	var ids []string
	for _, tt := range []struct {
		task, args string
		status     int
		want       string // in the answer
	}{
		{"stuck.main.waits", "", 200, "in waits\n    sleeps.remote()\n"},
		{"stuck.main.sleeps", "", 200, "in sleeps\n    time.sleep(3600)\n"},
		{"test.main.sleep", `"seconds":3600`, 200, "taskpacks/test.sleep\n"},
		{"tool.main.sleeps", "", 409, `"code":"no_stack"`},
	} {
		id := ps[0].Submit(`{"type":"` + tt.task + `","args":{` + tt.args + `}}`)
		ids = append(ids, id)
		runs := ps[0].WaitStarted(id).Node
		for _, p := range ps {
			harness.Eventually(t, time.Minute, "the task is where it stays", func() error {
				a, err := p.Send("GET", "/task/"+id+"/stack", "")
				if err == nil && (a.Status != tt.status || !strings.Contains(string(a.Body), tt.want) ||
					a.Status == 200 && !strings.HasPrefix(string(a.Body), "Attempt 1 on node "+runs+" has been running for ")) {
					return errors.New(a.String())
				}
				return err
			})
		}
	}
	for _, id := range ids {
		ps[0].Request(200, "POST", "/task/"+id+"/cancel", "")
		for _, p := range ps {
			if a := p.Request(409, "GET", "/task/"+id+"/stack", ""); a.Code() != "not_running" || harness.StringField(a.Body, "status") != "REVOKED" {
				t.Errorf("after the end: got %v", a)
			}
		}
	}
}
