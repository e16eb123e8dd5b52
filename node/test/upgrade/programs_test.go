package upgrade

import (
	"encoding/json"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"testing"

	"pytasks/fsm"
	"pytasks/node/test/libraries"
)

// withModules returns the flags with which a node can run the programs in testdata/stored. Debian has their modules in
// the versions that wrote the saved pickles.
func withModules(t *testing.T) []string {
	t.Helper()
	const find = `import importlib.util, sys; sys.exit(not all(map(importlib.util.find_spec, sys.argv[1:])))`
	modules := []string{"celery", "cloudpickle", "IPython", "joblib", "numpy"}
	if exec.Command(libraries.Debian, append([]string{"-c", find}, modules...)...).Run() != nil {
		t.Skipf("%s lacks one of the modules %v", libraries.Debian, modules)
	}
	return []string{"--python", libraries.Debian}
}

// flags returns the flags that nodes need for everything that the tests do with the release.
func (r release) flags(t *testing.T) []string {
	if r.level < fsm.Level3 {
		return nil
	}
	return withModules(t)
}

// programs is what usePrograms has left in a cluster. It is saved with the data directories of each
// release, so its fields can only be added to.
type programs struct {
	Python   string              `json:"python"`   // the version that compiled the lambdas, such as 3.11
	Finished map[string][]string `json:"finished"` // ids of tasks, by their case in testdata/stored/results.py
	Waiting  map[string][]string `json:"waiting"`  // likewise; they wait for the label programs=open
	Resuming string              `json:"resuming"` // id of a waiting task that has a checkpoint
}

// usePrograms runs the programs in testdata/stored with the Python client of a release: calls of
// Executor, Pool and joblib, a notebook, Celery, and a task with a checkpoint. It needs level 3.
func usePrograms(s session, r release) *programs {
	t := s.T
	t.Helper()
	p := &programs{Finished: map[string][]string{}, Waiting: map[string][]string{}}
	p.Python = pythonVersion(t)
	p.useCheckpoint(s)
	s.CLI("pack", "install", filepath.Join("testdata", "stored", "shop"), "--addr", s.URL)
	for _, program := range []string{"work.py", "cells.py", "messages.py"} {
		path := filepath.Join(t.TempDir(), "ids.json")
		runStored(s, r, program, "IDS="+path)
		text, err := os.ReadFile(path)
		must(t, err)
		var cases map[string]struct{ Finished, Waiting []string }
		must(t, json.Unmarshal(text, &cases))
		for name, ids := range cases {
			p.Finished[name], p.Waiting[name] = ids.Finished, ids.Waiting
		}
	}
	if r.level >= fsm.Level4 {
		delete(p.Finished, "large") // its Executor has deleted the result, which it had received
	}
	p.checkResults(s, r, p.Finished)
	return p
}

// useCheckpoint lets a task save a checkpoint, and then takes its node away.
func (p *programs) useCheckpoint(s session) {
	node := "/nodes/" + s.Name
	s.CLI("pack", "install", filepath.Join("testdata", "stored", "trainer"), "--addr", s.URL)
	s.do(http.MethodPost, node+"/labels", `{"programs":"open"}`)
	p.Resuming = s.create("/task", `{"type":"trainer.main.train","args":{},"where":{"programs":"open"}}`)
	s.await("/task/"+p.Resuming, `{"status":"STARTED","checkpoint":{}}`)
	s.do(http.MethodPost, node+"/drain", "")
	s.await("/task/"+p.Resuming, `{"status":"PENDING","checkpoint":{}}`)
	s.do(http.MethodPost, node+"/labels", `{"programs":"closed"}`)
	s.do(http.MethodDelete, node+"/drain", "")
}

// finish lets the waiting work run. Today's client must read all results, and the release's client
// those that this program has computed: a caller may wait through an upgrade.
func (p *programs) finish(s session, r release) {
	t := s.T
	t.Helper()
	s.await("/task/"+p.Resuming, `{"status":"PENDING","checkpoint":{}}`)
	s.open("programs")
	s.awaitResult(p.Resuming, `"[1, 2] (3, 4) 2020 halfway"`)
	p.checkResults(s, current, p.Finished, p.Waiting)
	p.checkResults(s, r, p.Waiting)
}

// checkResults reads results with the Python client of a release.
func (p *programs) checkResults(s session, r release, groups ...map[string][]string) {
	s.T.Helper()
	text, err := json.Marshal(groups)
	must(s.T, err)
	runStored(s, r, "results.py", "IDS="+string(text), "SAVED_PYTHON="+p.Python)
}

// runStored runs a program in testdata/stored with the Python client of a release.
func runStored(s session, r release, program string, env ...string) {
	s.T.Helper()
	cmd := s.command(r, "stored", libraries.Debian, program)
	cmd.Env = append(cmd.Env, env...)
	outputOf(s.T, cmd)
}
