package upgrade

import (
	"errors"
	"fmt"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"pytasks/fsm"
	"pytasks/node/client"
	"pytasks/node/config"
	"pytasks/node/test/harness"
	pythonclient "pytasks/taskpacks/python/client"
)

// startProgram starts a cluster of three nodes that run the given program.
func startProgram(t *testing.T, program string, flags ...string) harness.Cluster {
	t.Helper()
	var ps harness.Cluster
	for i := range 3 {
		p := harness.NewProcess(t, fmt.Sprintf("n%d", i+1), "--bootstrap-expect", "3", "--drain-timeout", "5s")
		p.Program, p.Flags = program, append(p.Flags, flags...)
		ps = append(ps, p)
	}
	for _, p := range ps {
		p.Flags = append(ps.JoinFlags(), p.Flags...)
		p.Start()
	}
	ps.WaitReady()
	ps.WaitVoters(3)
	return ps
}

// adminPassword waits for the password of the first user. Nodes of the first release are ready
// before they have written it.
func adminPassword(ps harness.Cluster) string {
	harness.Eventually(ps[0].T, 30*time.Second, "a node has the password of admin", func() (err error) {
		for _, p := range ps {
			if _, err = os.Stat(filepath.Join(p.DataDir(), config.PasswordFile)); err == nil {
				break
			}
		}
		return err
	})
	return ps.AdminPassword()
}

// TestUpgrade: under load, a cluster is upgraded from each release one node after the other, goes back, and is upgraded
// again, this time for good. No request of a client that retries fails, no attempt is lost, and no node stops by
// itself. New commands enter the log only when the last node can apply them. After that, the old release refuses to
// run here and says why.
func TestUpgrade(t *testing.T) {
	harness.SkipIfShort(t)
	harness.NeedPython(t)
	t.Parallel()
	forEach(t, olderLevels(), testUpgrade)
}

func testUpgrade(t *testing.T, r release) {
	before, after := r.program(t), harness.Program(t)
	ps := startProgram(t, before, r.flags(t)...)
	password := adminPassword(ps)
	ps.WaitAllRunTasks()
	left := leaveWork(newSession(ps[0], password), r, !testing.Short()) // the saved data has the same programs
	later := ps.SubmitAll(harness.Repeat(harness.SleepTask(0, `"delay":3`), 20), 5)

	trying := ps
	if !r.getsAllChecks() {
		trying = harness.Cluster{ps.Leader()}
	}
	for _, p := range trying {
		replace(ps, p, after, !testing.Short())
		waitView(p, "the pending upgrade", func(v client.Cluster) bool { return v.Level == r.level && v.Upgrade != nil })
		checkVersions(ps, p)
	}
	for _, p := range trying { // during the delay of a day, each node can go back
		replace(ps, p, before, !testing.Short() || r.isLatest() && p == ps[0])
	}
	left.checkUnchanged(newSession(ps[0], password))
	if !r.getsAllChecks() { // the leader goes last, so that the release still leads in checkMixed
		leader := ps.Leader()
		ps = append(ps.Without(leader), leader)
	}
	for i, p := range ps {
		p.Env = append(p.Env, "PYTASKS_UPGRADE_DELAY=0s", "PYTASKS_MAX_IDEMPOTENCY_KEYS=3")
		replace(ps, p, after, r.getsAllChecks() || i == 1) // at the second node, both programs run
		waitView(p, "which nodes the upgrade waits for", func(v client.Cluster) bool {
			return i == 2 || v.Level == r.level && v.Upgrade != nil && len(v.Upgrade.WaitingFor) == 2-i
		})
		if i == 1 && !r.getsAllChecks() {
			checkMixed(ps, r, password)
		}
	}
	for _, p := range ps {
		waitView(p, "the new level", func(v client.Cluster) bool { return v.Level == fsm.MaxLevel && v.Upgrade == nil })
	}
	checkStates(ps, newSession(ps[0], password).admin)
	checkKeysAreForgotten(ps)
	left.checkUnchanged(newSession(ps[2], password))
	left.finish(newSession(ps[1], password), r)

	checkCannotGoBack(ps, r)
	for i, id := range later {
		task := ps[i%3].WaitSucceeded(id, time.Minute)
		// At level 1, a task that is assigned just as its node stops counts as drained.
		if len(task.Attempts) > 0 && (r.level > fsm.Level1 || task.Attempts[0].Reason != fsm.ReasonDrain) {
			t.Errorf("task %s has earlier attempts: %+v", id, task.Attempts)
		}
	}
	for _, p := range ps {
		if _, panicked, found := strings.Cut(p.Log(), "panic:"); found {
			t.Errorf("%s: panic: %.2000s", p.Name, panicked)
		}
	}
}

// upgrade restarts a node with this program. The cluster level rises as soon as all nodes have it.
func upgrade(p *harness.Process) {
	p.T.Helper()
	p.Env = append(p.Env, "PYTASKS_UPGRADE_DELAY=0s")
	restart(p, harness.Program(p.T))
}

func restart(p *harness.Process, program string) {
	p.T.Helper()
	p.Stop()
	p.Program = program
	p.Start()
	p.WaitReady()
}

// replace restarts a node with another program. With underLoad, clients meanwhile submit tasks to it and to the next
// one. They take all the CPU that they can get, so they do not run in between.
func replace(ps harness.Cluster, p *harness.Process, program string, underLoad bool) {
	p.T.Helper()
	if !underLoad {
		restart(p, program)
		return
	}
	i := slices.Index(ps, p)
	load := slices.Concat(ps[i:], ps[:i]).StartLoad(2)
	load.WaitMore(10)
	p.Stop()
	load.WaitMore(10) // the other nodes keep working
	p.Program = program
	p.Start()
	p.WaitReady()
	load.WaitMore(20)
	load.Stop()
}

// waitView waits until the cluster, as a node sees it, meets a condition.
func waitView(p *harness.Process, what string, ok func(client.Cluster) bool) {
	p.T.Helper()
	harness.Eventually(p.T, time.Minute, p.Name+" reports "+what, func() error {
		var view client.Cluster
		if err := p.GetJSON("/cluster", &view); err != nil || ok(view) {
			return err
		}
		return fmt.Errorf("the level is %d, the pending upgrade is %+v, the nodes are %+v", view.Level, view.Upgrade, view.Nodes)
	})
}

// checkVersions checks that a node knows the version of each, and that cluster status fails while they differ.
func checkVersions(ps harness.Cluster, p *harness.Process) {
	p.T.Helper()
	waitView(p, "which nodes have its version", func(v client.Cluster) bool {
		return !slices.ContainsFunc(ps, func(other *harness.Process) bool {
			m := v.Member(other.Name)
			return m == nil || (m.Version == pythonclient.PackageVersion()) != (other.Program == p.Program)
		})
	})
	mixed := slices.ContainsFunc(ps, func(other *harness.Process) bool { return other.Program != p.Program })
	harness.Eventually(p.T, time.Minute, "cluster status reports whether the versions differ", func() error {
		out, err := p.TryCLI("cluster", "status")
		if mixed != (err != nil) || mixed != strings.Contains(out, "The nodes run different versions") {
			return fmt.Errorf("it printed: %v: %s", err, out)
		}
		return nil
	})
}

// checkKeysAreForgotten checks that the nodes enforce their limit of three Idempotency-Keys, which needs level 2.
func checkKeysAreForgotten(ps harness.Cluster) {
	keyed := func(p *harness.Process, key int) string {
		return harness.StringField(p.Request(http.StatusOK, http.MethodPost, "/task",
			harness.SleepTask(0, `"tags":["keyed"]`), "Idempotency-Key", fmt.Sprint("key ", key)).Body, "id")
	}
	first := keyed(ps[0], 0)
	for key := 1; key < 10; key++ {
		keyed(ps[0], key)
	}
	harness.Eventually(ps[0].T, time.Minute, "the first of ten keys is forgotten", func() error {
		if keyed(ps[1], 0) == first {
			return errors.New("it is still known")
		}
		return nil
	})
}

// checkCannotGoBack checks that a release refuses the data of an upgraded cluster, and leaves it intact.
func checkCannotGoBack(ps harness.Cluster, r release) {
	p, t := ps[2], ps[2].T
	p.Stop()
	p.Program = r.program(t)
	p.Start()
	if code := p.WaitExit(time.Minute); code == 0 || !strings.Contains(p.Log(), "a newer release") {
		t.Errorf("the old release ended with %d on data of the new one", code)
	}
	p.Program = harness.Program(t)
	p.Start()
	p.WaitReady()
	if r.level < fsm.Level2 { // it took the authority for damage, so this start had to rebuild the state from the log
		replace(ps, p, p.Program, false)
	} else if strings.Contains(p.Log(), "state discarded") {
		t.Error("the old release has discarded the state, instead of leaving it to the new one")
	}
	for _, other := range ps { // at level 1, the log is in raft.db; it moves at the first start after the upgrade
		segments, err := filepath.Glob(filepath.Join(other.Dir, "data/cluster/raft/log/*"))
		if moved := len(segments) > 0; moved != (other == p || r.level >= fsm.Level2) || err != nil {
			t.Errorf("%s: the log is in %v, %v", other.Name, segments, err)
		}
	}
	checkNewTasks(t, ps)
}
