package upgrade

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"net/http"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"pytasks/fsm"
	"pytasks/node/backup/format"
	"pytasks/node/test/harness"
)

// requests lists requests with the cluster level that each needs. Below that level, a node of this
// program must refuse them with upgrade_needed. useFeatures shows that those of level 2 work there.
var requests = []struct {
	level              uint32
	method, path, body string
}{
	{1, "POST", "/nodes/n1/labels", `{"zone":"eu"}`},
	{1, "POST", "/task?wait=20s", harness.SleepTask(0, `"where":{"zone":"eu"},"retry":{"max_attempts":2}`)},
	{1, "POST", "/task?wait=20s", `{"type":"test.main.echo","args":` + harness.EchoArgs(1, 100_000) + `}`},
	{1, "POST", "/users", `{"name":"USER","password":"correct horse battery staple","scopes":["tasks:read"]}`},
	{1, "DELETE", "/users/USER", ""},
	{1, "POST", "/keys/rotate", ""},
	{2, "POST", "/task", harness.SleepTask(0, `"cpu":0.5`)},
	{2, "POST", "/task", harness.SleepTask(0, `"limit":{"key":"k","running":1}`)},
	{2, "POST", "/task", harness.SleepTask(0, `"cache":true`)},
	{2, "POST", "/task", harness.SleepTask(0, `"expires":"10m"`)},
	{2, "POST", "/task", harness.SleepTask(0, `"deadline":"10m"`)},
	{2, "POST", "/task", harness.SleepTask(0, `"retry":{"max_attempts":2,"on":["timeout"]}`)},
	{2, "POST", "/workflows", `{"steps":[{"name":"a","type":"test.main.sleep","args":{"seconds":0}}]}`},
	{2, "POST", "/schedules", `{"name":"s","cron":"@hourly","task":` + harness.SleepTask(0) + `}`},
	{2, "PUT", "/webhooks/h", `{"url":"http://127.0.0.1:1/","tag":"unused"}`},
	{2, "PUT", "/limits/test.main.sleep", `{"running":5}`},
	{2, "POST", "/env", `{"name":"A","pack":"*","value":"x"}`},
	{2, "POST", "/files?name=a.csv", "x,y"},
	{2, "GET", "/events?wait=0s", ""},
	{4, "POST", "/apikeys", `{"name":"reader","read_only":true}`},
	{4, "POST", "/task", harness.SleepTask(0, `"readers":1`)},
	{4, "POST", "/task", harness.SleepTask(0, `"inputs":["a"]`)},
	{5, "POST", "/ledgers/study", `{"entry":"trial"}`},
	{5, "POST", "/ledgers/study/read", `{}`},
}

// TestMixedReleases: while a release and this program run together, an upgraded node accepts what
// both can do, and refuses new features. The nodes always have the same state, whichever of the two
// the leader runs. When the last node is upgraded, the cluster level rises. For the releases that
// do not get all checks, TestUpgrade calls checkMixed instead.
func TestMixedReleases(t *testing.T) {
	harness.SkipIfShort(t)
	harness.NeedPython(t)
	t.Parallel()
	forEach(t, withAllChecks(olderLevels()), testMixedReleases)
}

func testMixedReleases(t *testing.T, r release) {
	before, after := r.program(t), harness.Program(t)
	ps := startProgram(t, before, r.flags(t)...)
	password := adminPassword(ps)
	usesFeatures := r.level >= fsm.Level2
	var guest *harness.Process
	if r.level >= fsm.Level4 {
		guest = ps.NewInvited("guest", ps[0].Invite("--temporary", "--pack", "test"), "--label", "guest=yes")
		guest.Program = before
		guest.Start()
		guest.WaitReady()
	}
	old := ps.Leader() // so the old release continues to lead
	upgraded := ps.Without(old)
	for _, p := range upgraded {
		upgrade(p)
	}
	for round, program := range []string{before, after} {
		makeLeader(ps, program, newSession(old, password).admin)
		checkRequests(newSession(upgraded[round], password), r.level, fmt.Sprint("user", round))
		if usesFeatures { // each of the two programs finishes what the other has begun
			for i, pair := range [][2]*harness.Process{{old, upgraded[0]}, {upgraded[1], old}} {
				if i != round && testing.Short() {
					continue
				}
				used := useFeatures(newSession(pair[0], password), fmt.Sprintf("mixed%d%d", round, i))
				used.checkUnchanged(newSession(upgraded[0], password)) // the old node lacks fields that are new
				checkStates(ps, newSession(ps[0], password).admin)
				used.finish(newSession(pair[1], password))
			}
		}
		if r.level >= fsm.Level5 { // each command line uses the node of the other program
			nodes := []session{newSession(old, password), newSession(upgraded[0], password)}
			callers, name := []release{current, r}, fmt.Sprint("mixed", round)
			useFolders(nodes[round], callers[round], name).finish(nodes[1-round], callers[1-round])
			useLedgers(nodes[round], name).finish(nodes[1-round])
			if r.level == fsm.Level5 { // the old node would run the command without its data
				newLaptop(nodes[round]).check(current, `mkdir in; pytasks exec --once --data in true 2>&1 | grep -o 'cannot take data='`,
					"cannot take data=\n")
			}
		}
		// With -short, each client meets only a leader of the other program.
		for i, p := range []pairing{{upgraded[0], current, current}, {old, r, r}} {
			if usesFeatures && (i == round || !testing.Short()) {
				p.runCalls(t)
			}
		}
		// Today's client must not need the next level.
		if r.level >= fsm.Level3 && (round == 1 || !testing.Short()) {
			runStored(newSession(upgraded[round], password), current, "live.py")
		}
		if guest != nil {
			checkGuestWorks(newSession(upgraded[round], password))
		}
		checkStates(ps, newSession(ps[0], password).admin)
	}
	if usesFeatures { // the old release can still read what this program saves
		used := useFeatures(newSession(old, password), "saved")
		snapshot := filepath.Join(t.TempDir(), "snapshot")
		upgraded[0].CLI("snapshot", "save", snapshot)
		restored := restore(t, before, snapshot, harness.DefaultSecret().Text(), r.flags(t)...)[0]
		used.restored()
		used.checkUnchanged(newSession(restored, password))
		restored.Stop()
	}
	s := newSession(upgraded[0], password)
	s.await("/cluster", fmt.Sprintf(`{"level":%d}`, r.level))

	if guest != nil { // its invitation is used up, so it needs the credential that the release has stored
		upgrade(guest)
		checkGuestWorks(s)
	}
	upgrade(old)
	for _, p := range ps {
		newSession(p, password).await("/cluster", fmt.Sprintf(`{"level":%d}`, fsm.MaxLevel))
	}
	checkStates(ps, newSession(ps[0], password).admin)
	for _, p := range ps {
		if strings.Contains(p.Log(), "panic:") {
			t.Errorf("%s panicked", p.Name)
		}
	}
}

// checkMixed checks requests and states under a leader of each program. Only the last node still runs the release.
func checkMixed(ps harness.Cluster, r release, password string) {
	for i, leader := range []release{r, current} {
		s := newSession(ps[i], password)
		makeLeader(ps, leader.program(s.T), s.admin)
		checkRequests(s, r.level, fmt.Sprint("user", i))
		checkStates(ps, s.admin)
	}
}

// checkStates waits until all nodes have the same state.
func checkStates(ps harness.Cluster, admin []string) {
	t := ps[0].T
	t.Helper()
	harness.Eventually(t, 30*time.Second, "all nodes have the same state", func() error { return compareStates(ps, admin) })
}

// makeLeader moves the leadership until a node that runs the program has it.
func makeLeader(ps harness.Cluster, program string, admin []string) {
	harness.Eventually(ps[0].T, time.Minute, "the leader runs "+program, func() error {
		leader := ps.Leader()
		if leader.Program == program {
			return nil
		}
		_, err := leader.Send(http.MethodPost, "/cluster/stepdown", "", admin...)
		return errors.Join(errors.New("another node leads"), err)
	})
}

// checkRequests sends the requests to a node of a cluster at a level. user is an unused name.
func checkRequests(s session, level uint32, user string) {
	s.T.Helper()
	for _, c := range requests {
		path, body := strings.Replace(c.path, "USER", user, 1), strings.Replace(c.body, `"USER"`, `"`+user+`"`, 1)
		if c.level == fsm.Level1 {
			s.do(c.method, path, body)
		} else if c.level > level {
			checkRefused(s, c.method, path, body)
		}
	}
}

func checkRefused(s session, method, path, body string) {
	s.T.Helper()
	if a := s.Request(http.StatusConflict, method, path, body, s.admin...); a.Code() != "upgrade_needed" {
		s.T.Errorf("%s %s: got %v, want upgrade_needed", method, path, a)
	}
}

// compareStates returns an error if the nodes have different states, or have not applied the same
// log entries yet.
func compareStates(ps harness.Cluster, admin []string) error {
	var first []byte
	var indexes []uint64
	for _, p := range ps {
		a, err := p.Send(http.MethodGet, "/snapshot", "", admin...)
		if err != nil {
			return err
		}
		r, err := format.NewReader(bytes.NewReader(a.Body))
		if err != nil {
			return fmt.Errorf("%v: %w", a, err)
		}
		if _, err := r.Next(); err != nil { // the first record is the state
			return err
		}
		state, err := io.ReadAll(r)
		if err != nil {
			return err
		}
		if indexes = append(indexes, r.Header().Index); first == nil {
			first = state
		}
		if !bytes.Equal(state, first) {
			return fmt.Errorf("%s has another state; the nodes are at the log indexes %v", p.Name, indexes)
		}
	}
	if len(slices.Compact(slices.Clone(indexes))) > 1 {
		return fmt.Errorf("the nodes are at the log indexes %v", indexes)
	}
	return nil
}
