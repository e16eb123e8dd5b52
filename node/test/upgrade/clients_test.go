package upgrade

import (
	"fmt"
	"path/filepath"
	"slices"
	"testing"

	"pytasks/fsm"
	"pytasks/node/test/harness"
)

// pairing is a node, and the command line and Python package of the same or another program.
type pairing struct {
	node           *harness.Process
	server, caller release
}

// forEachPairing runs a subtest for each way in which this program can meet the releases and itself. Programs that were
// written for a release must work in all of them. All callers of a program share one node, which start returns.
func forEachPairing(t *testing.T, list []release, start func(*testing.T, release) *harness.Process,
	test func(*testing.T, pairing),
) {
	all := slices.Concat([]release{current}, list)
	for _, server := range all {
		callers := []release{current}
		if server == current {
			callers = all
		}
		t.Run("node of "+server.commit, func(t *testing.T) {
			if server != current {
				harness.SkipIfShort(t)
			}
			t.Parallel()
			node := start(t, server)
			forEach(t, callers, func(t *testing.T, caller release) {
				harness.Cluster{node}.ReportTo(t)
				test(t, pairing{node, server, caller})
			})
		})
	}
}

func startDev(t *testing.T, r release) *harness.Process { return harness.StartDev(t, r.program(t)) }

// run runs a shell script. $TESTDATA is the folder testdata.
func (p pairing) run(t *testing.T, script string, env ...string) {
	t.Helper()
	testdata, err := filepath.Abs("testdata")
	must(t, err)
	harness.RunScript(t, p.caller.program(t), script, append(env, "PYTASKS_ADDR="+p.node.URL, "TESTDATA="+testdata)...)
}

// runCalls runs testdata/calls.py.
func (p pairing) runCalls(t *testing.T) {
	t.Helper()
	p.run(t, `cp "$TESTDATA/calls.py" .; python3 calls.py`, "PYTHONPATH="+p.caller.client(t))
}

// runValues runs testdata/values.py. Values are converted as in release 2257499 if the client or the node is from it.
// A later client then refuses exact tasks. Between later ones, exact tasks work.
func (p pairing) runValues(t *testing.T) {
	t.Helper()
	p.run(t, `cp "$TESTDATA"/values*.py .; python3 values.py`, "PYTHONPATH="+p.caller.client(t),
		fmt.Sprint("NEW_CLIENT=", p.caller.level >= fsm.Level3), fmt.Sprint("NEW_NODE=", p.server.level >= fsm.Level3))
}

// TestClients runs Python programs and a shell script that check their answers.
func TestClients(t *testing.T) {
	harness.NeedPython(t)
	t.Parallel()
	forEachPairing(t, stableReleases(), startDev, func(t *testing.T, p pairing) {
		t.Run("Python", p.runCalls)
		t.Run("values", p.runValues)
		t.Run("command line", func(t *testing.T) { p.run(t, `. "$TESTDATA/commands.sh"`) })
	})
}

// TestExecutors runs Executor, Pool and joblib between a release and this program. Each side must write names that the
// other one has: see stored.py in the client. Between today's client and node, pickles must name no private module.
func TestExecutors(t *testing.T) {
	harness.SkipIfShort(t)
	t.Parallel()
	start := func(t *testing.T, r release) *harness.Process {
		p := harness.NewProcess(t, "n1", append(withModules(t), "--bootstrap-expect", "1")...)
		p.Program = r.program(t)
		p.Start()
		p.WaitReady()
		return p
	}
	forEachPairing(t, releasesFrom(fsm.Level3), start, func(t *testing.T, p pairing) {
		s, program := newSession(p.node, adminPassword(harness.Cluster{p.node})), "live.py"
		s.await("/cluster", fmt.Sprintf(`{"level":%d}`, p.server.level))
		if p.caller == p.server { // this pairing is the first on its node, so all tasks are its own
			program = "names.py"
		}
		runStored(s, p.caller, program)
	})
}
