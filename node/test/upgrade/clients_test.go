package upgrade

import (
	"archive/zip"
	"bytes"
	"fmt"
	"net/http"
	"os"
	"path/filepath"
	"testing"

	"pytasks/fsm"
	"pytasks/node/test/harness"
)

// pairing is a node, and the command line and Python package of the same or another program.
type pairing struct {
	node  *harness.Process
	tools *harness.Process // its program is the command line, and it serves the Python package
}

// forEachPairing runs a subtest for each way in which a release and this program can meet. Programs
// that were written for the release must work in all of them. Without withToday, it leaves out
// the one in which the release has no part.
func forEachPairing(t *testing.T, r release, withToday bool, test func(*testing.T, pairing)) {
	before, after := r.program(t), harness.Program(t)
	for _, c := range []struct{ name, tools, node string }{
		{"old client, new node", before, after},
		{"new client, new node", after, after},
		{"new client, old node", after, before},
	} {
		if c.tools == c.node && !withToday {
			continue
		}
		t.Run(c.name, func(t *testing.T) {
			if c.tools == after {
				harness.SkipIfShort(t)
			}
			t.Parallel()
			p := pairing{node: harness.StartDev(t, c.node)}
			if p.tools = p.node; c.tools != c.node {
				p.tools = harness.StartDev(t, c.tools)
			}
			test(t, p)
		})
	}
}

// run runs a shell script. $TESTDATA is the folder testdata.
func (p pairing) run(t *testing.T, script string, env ...string) {
	t.Helper()
	testdata, err := filepath.Abs("testdata")
	must(t, err)
	harness.RunScript(t, p.tools.Program, script, append(env, "PYTASKS_ADDR="+p.node.URL, "TESTDATA="+testdata)...)
}

// client returns a folder with the Python package. From the wheel itself, each program would compile it again.
func (p pairing) client(t *testing.T) string {
	t.Helper()
	dir := filepath.Join(p.tools.Dir, "clients", p.tools.Program)
	if _, err := os.Stat(dir); err != nil {
		body := p.tools.Request(http.StatusOK, http.MethodGet, "/simple/pytasks/pytasks.whl", "").Body
		wheel, err := zip.NewReader(bytes.NewReader(body), int64(len(body)))
		must(t, err)
		must(t, os.CopyFS(dir, wheel))
	}
	return dir
}

// runCalls runs testdata/calls.py.
func (p pairing) runCalls(t *testing.T) {
	t.Helper()
	p.run(t, `cp "$TESTDATA/calls.py" .; python3 calls.py`, "PYTHONPATH="+p.client(t))
}

// TestClients runs a Python program and a shell script that check their answers.
func TestClients(t *testing.T) {
	harness.NeedPython(t)
	forEach(t, stableReleases(), func(t *testing.T, r release) {
		forEachPairing(t, r, r.isLatest(), func(t *testing.T, p pairing) {
			t.Run("Python", p.runCalls)
			t.Run("command line", func(t *testing.T) { p.run(t, `. "$TESTDATA/commands.sh"`) })
		})
	})
}

// TestExecutors runs Executor, Pool and joblib between a release and this program. Each side
// must write names that the other one has: see stored.py in the client.
func TestExecutors(t *testing.T) {
	harness.SkipIfShort(t)
	flags := append(withModules(t), "--bootstrap-expect", "1")
	forEach(t, releasesFrom(fsm.Level3), func(t *testing.T, r release) {
		for _, c := range []struct{ name, client, node string }{
			{"old client, new node", r.source(t), harness.Program(t)},
			{"new client, old node", harness.Repository(t), r.program(t)},
		} {
			t.Run(c.name, func(t *testing.T) {
				t.Parallel()
				p := harness.NewProcess(t, "n1", flags...)
				p.Program = c.node
				p.Start()
				p.WaitReady()
				runStored(newSession(p, adminPassword(harness.Cluster{p})), c.client, "live.py")
			})
		}
	})
}

// TestStoredNames checks that the pickles of today's client and today's nodes name no private module.
func TestStoredNames(t *testing.T) {
	harness.SkipIfShort(t)
	ps := harness.StartCluster(t, 1, withModules(t)...)
	s := newSession(ps[0], adminPassword(ps))
	s.await("/cluster", fmt.Sprintf(`{"level":%d}`, fsm.MaxLevel))
	runStored(s, harness.Repository(t), "names.py")
}
