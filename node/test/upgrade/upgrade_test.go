package upgrade

import (
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"pytasks/fsm"
	"pytasks/node/client"
	"pytasks/node/config"
	"pytasks/node/test/harness"
)

// buildVersioned builds the program with the given version number.
func buildVersioned(t *testing.T, version string) string {
	t.Helper()
	path := filepath.Join(t.TempDir(), "pytasks")
	args := []string{"build", "-ldflags", "-X pytasks/node.version=" + version, "-o", path}
	if harness.RaceEnabled() {
		args = append(args, "-race")
	}
	if out, err := exec.Command("go", append(args, "pytasks")...).CombinedOutput(); err != nil {
		t.Fatalf("go build: %v\n%s", err, out)
	}
	return path
}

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

// TestRollingReplacement replaces the program of one node after the other with a different version,
// under load and on the same data directories. No request of a client that retries fails, no
// attempt is lost, and cluster status reports that the versions differ.
func TestRollingReplacement(t *testing.T) {
	harness.SkipIfShort(t)
	before, after := buildVersioned(t, "v1.0.0"), buildVersioned(t, "v1.1.0")
	ps := startProgram(t, before)
	waitVersions(ps, "v1.0.0", "v1.0.0", "v1.0.0")
	load := ps.StartLoad(6)
	load.WaitMore(50)
	later := ps.SubmitAll(harness.Repeat(harness.SleepTask(0, `"delay":3`), 20), 5)

	for i, p := range ps {
		p.Stop()
		load.WaitMore(20) // the other two nodes keep working
		p.Program = after
		p.Start()
		p.WaitReady()
		want := slices.Concat(slices.Repeat([]string{"v1.1.0"}, i+1), slices.Repeat([]string{"v1.0.0"}, 2-i))
		waitVersions(ps, want...)
		load.WaitMore(50)
		harness.Eventually(t, 30*time.Second, "cluster status reports whether the versions differ", func() error {
			out, err := ps[1].TryCLI("cluster", "status")
			if mixed := i < 2; mixed != (err != nil) || mixed != strings.Contains(out, "The nodes run different versions") {
				return fmt.Errorf("with the versions %v it printed: %v: %s", want, err, out)
			}
			return nil
		})
	}
	load.Stop()
	for i, id := range later {
		if task := ps[i%3].WaitSucceeded(id, 20*time.Second); len(task.Attempts) > 0 {
			t.Errorf("task %s has earlier attempts: %+v", id, task.Attempts)
		}
	}
}

// waitVersions waits until every node reports the versions want, in the order of the nodes.
func waitVersions(ps harness.Cluster, want ...string) {
	t := ps[0].T
	t.Helper()
	for _, p := range ps {
		harness.Eventually(t, 30*time.Second, p.Name+" knows the versions", func() error {
			var view client.Cluster
			if err := json.Unmarshal([]byte(p.CLI("node", "ls", "--json")), &view); err != nil {
				return err
			}
			got := map[string]string{}
			for _, n := range view.Nodes {
				got[n.Name] = n.Version
			}
			for i, q := range ps {
				if got[q.Name] != want[i] {
					return errors.New(fmt.Sprint(slices.Sorted(maps.Values(got)), ", want ", want))
				}
			}
			return nil
		})
	}
}

// TestUpgrade: under load, a cluster is upgraded from each release one node after the
// other, goes back, and is upgraded again, this time for good. No acknowledged task is lost,
// and no node stops by itself. New commands enter the log only when the last node can apply them.
// After that, the old release refuses to run here and says why.
func TestUpgrade(t *testing.T) {
	harness.SkipIfShort(t)
	harness.NeedPython(t)
	forEach(t, olderLevels(), testUpgrade)
}

func testUpgrade(t *testing.T, r release) {
	before, after := r.program(t), harness.Program(t)
	ps := startProgram(t, before, r.flags(t)...)
	password := adminPassword(ps)
	var stored *programs
	var keys *apiKeys
	if r.level >= fsm.Level3 {
		ps.WaitAllRunTasks()
		stored = usePrograms(newSession(ps[0], password), r)
		keys = useAPIKeys(newSession(ps[0], password))
	}
	var used *features
	if r.level >= fsm.Level2 {
		used = useFeatures(newSession(ps[0], password), "old")
	}
	load := ps.StartLoad(4)
	later := ps.SubmitAll(harness.Repeat(harness.SleepTask(0, `"delay":3`), 20), 5)

	replace := func(p *harness.Process, program string) {
		t.Helper()
		p.Stop()
		load.WaitMore(20) // the other two nodes keep working
		p.Program = program
		p.Start()
		p.WaitReady()
		load.WaitMore(50)
	}
	level := func(p *harness.Process) client.Cluster {
		t.Helper()
		var view client.Cluster
		if err := json.Unmarshal([]byte(p.CLI("cluster", "status", "--json")), &view); err != nil {
			t.Fatal(err)
		}
		return view
	}
	keyed := func(p *harness.Process, key int) string {
		t.Helper()
		return harness.StringField(p.Request(http.StatusOK, http.MethodPost, "/task",
			harness.SleepTask(0, `"tags":["keyed"]`), "Idempotency-Key", fmt.Sprint("key ", key)).Body, "id")
	}
	for _, p := range ps {
		replace(p, after)
		harness.Eventually(t, 30*time.Second, p.Name+" reports the pending upgrade", func() error {
			if v := level(p); v.Level != r.level || v.Upgrade == nil {
				return fmt.Errorf("the level is %d, the pending upgrade is %+v", v.Level, v.Upgrade)
			}
			return nil
		})
	}
	for _, p := range ps { // during the delay of a day, each node can go back
		replace(p, before)
	}
	if used != nil {
		used.checkUnchanged(newSession(ps[1], password))
	}
	for i, p := range ps {
		p.Env = append(p.Env, "PYTASKS_UPGRADE_DELAY=0s", "PYTASKS_MAX_IDEMPOTENCY_KEYS=3")
		replace(p, after)
		harness.Eventually(t, 30*time.Second, p.Name+" reports which nodes the upgrade waits for", func() error {
			if v := level(p); i < 2 && (v.Level != r.level || v.Upgrade == nil || len(v.Upgrade.WaitingFor) != 2-i) {
				return fmt.Errorf("after %d of 3 upgrades: the level is %d, the pending upgrade is %+v", i+1, v.Level,
					v.Upgrade)
			}
			return nil
		})
	}
	first := keyed(ps[0], 0)
	for key := 1; key < 10; key++ {
		keyed(ps[0], key)
	}
	harness.Eventually(t, time.Minute, "the first of ten keys is forgotten, which needs level 2", func() error {
		if keyed(ps[1], 0) == first {
			return errors.New("it is still known")
		}
		return nil
	})
	for _, p := range ps {
		harness.Eventually(t, 30*time.Second, p.Name+" has the new level", func() error {
			if v := level(p); v.Level != fsm.MaxLevel || v.Upgrade != nil {
				return fmt.Errorf("level %d, the pending upgrade is %+v", v.Level, v.Upgrade)
			}
			return nil
		})
	}
	load.WaitMore(50)
	if used != nil {
		used.checkUnchanged(newSession(ps[2], password))
		used.finish(newSession(ps[1], password))
	}
	if stored != nil {
		keys.finish(newSession(ps[1], password))
		stored.finish(newSession(ps[1], password), r)
	}

	ps[2].Stop()
	ps[2].Program = before
	ps[2].Start()
	if code := ps[2].WaitExit(time.Minute); code == 0 || !strings.Contains(ps[2].Log(), "a newer release") {
		t.Errorf("the old release ended with %d on data of the new one", code)
	}
	ps[2].Program = after
	ps[2].Start()
	ps[2].WaitReady()
	if r.level < fsm.Level2 { // it took the authority for damage, so this start had to rebuild the state from the log
		replace(ps[2], after)
	} else if strings.Contains(ps[2].Log(), "state discarded") {
		t.Error("the old release has discarded the state, instead of leaving it to the new one")
	}
	for i, p := range ps { // at level 1, the log is in raft.db; it moves at the first start after the upgrade
		segments, err := filepath.Glob(filepath.Join(p.Dir, "data/cluster/raft/log/*"))
		if moved := len(segments) > 0; moved != (i == 2 || r.level >= fsm.Level2) || err != nil {
			t.Errorf("%s: the log is in %v, %v", p.Name, segments, err)
		}
	}
	load.WaitMore(50)
	load.Stop()
	for i, id := range later {
		ps[i%3].WaitSucceeded(id, 20*time.Second)
	}
	for _, p := range ps {
		if _, panicked, found := strings.Cut(p.Log(), "panic:"); found {
			t.Errorf("%s: panic: %.2000s", p.Name, panicked)
		}
	}
}
