package failures

import (
	"cmp"
	"encoding/json"
	"fmt"
	"net/http"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"pytasks/node/test/harness"
	"pytasks/node/test/history"
)

// journalCluster starts nodes that write to a journal when a task of the type chaos.main.work starts or
// ends.
func journalCluster(t *testing.T, size int, flags ...string) (ps harness.Cluster, journal string) {
	t.Helper()
	program, journal := filepath.Join(t.TempDir(), "chaosnode"), filepath.Join(t.TempDir(), "journal")
	if err := harness.Build("pytasks/node/test/chaos/chaosnode", program); err != nil {
		t.Fatal(err)
	}
	for i := range size {
		p := harness.NewProcess(t, fmt.Sprintf("n%d", i+1))
		p.Program, p.Env = program, append(p.Env, "CHAOS_JOURNAL="+journal)
		ps = append(ps, p)
	}
	for _, p := range ps {
		p.Flags = slices.Concat(ps.JoinFlags(), flags, []string{"--bootstrap-expect", fmt.Sprint(size)})
	}
	harness.StartAll(ps...)
	ps.WaitReady()
	return ps, journal
}

func readJournal(t *testing.T, path string) []history.Entry {
	t.Helper()
	entries, err := history.ReadJournal(path)
	if err != nil {
		t.Fatal(err)
	}
	return entries
}

// workBatch returns the body of a batch of equal tasks that take some time. options is JSON that is
// added to each task.
func workBatch(tasks int, ms int, options string) string {
	task := fmt.Sprintf(`{"type":"chaos.main.work","args":{"n":1,"ms":%d}%s}`, ms, options)
	return `{"tasks":[` + strings.Repeat(task+",", tasks-1) + task + `]}`
}

// TestLimitHolds runs many tasks with a limit of 3 for their key, and kills the leader twice. The
// journal of the tasks must show that no more than three ever ran at once. In the end, all three slots
// must be free.
func TestLimitHolds(t *testing.T) {
	harness.LeaveToTestAll(t)
	tasks := 10_000
	const option = `,"limit":{"key":"customer-42","running":3}`
	ps, journal := journalCluster(t, 4, "--cpus", "4")
	ps.WaitAllRunTasks()
	ps[0].Request(http.StatusOK, http.MethodPost, "/tasks/batch", workBatch(tasks, 2, option))
	ended := func() (n int) {
		for _, e := range readJournal(t, journal) {
			if e.End == history.EndOK {
				n++
			}
		}
		return n
	}
	killed := map[string][]int64{} // when nodes were killed
	for round := 1; round <= 2; round++ {
		harness.Eventually(t, 10*time.Minute, "more tasks have run", func() error {
			if n := ended(); n < tasks*round/3 {
				return fmt.Errorf("%d of %d tasks have ended", n, tasks)
			}
			return nil
		})
		leader := ps.Leader()
		killed[leader.Name] = append(killed[leader.Name], time.Now().UnixNano())
		leader.Kill()
		leader.Start()
		ps.WaitReady()
	}
	harness.Eventually(t, 10*time.Minute, "all tasks have finished", func() error {
		var counts struct{ Total int }
		if err := ps[0].GetJSON("/tasks/count?status=SUCCESS&type=chaos.*", &counts); err != nil {
			return err
		}
		if counts.Total != tasks {
			return fmt.Errorf("%d of %d tasks have succeeded", counts.Total, tasks)
		}
		return nil
	})
	if most := mostAtOnce(readJournal(t, journal), killed); most != 3 {
		t.Errorf("%d tasks ran at once, want 3", most)
	}
	var ids struct{ IDs []string }
	answer := ps[0].Request(http.StatusOK, http.MethodPost, "/tasks/batch", workBatch(4, 3_600_000, option))
	if err := json.Unmarshal(answer.Body, &ids); err != nil {
		t.Fatal(err)
	}
	for _, id := range ids.IDs[:3] {
		ps[0].WaitStarted(id)
	}
	var why struct{ Reason string }
	if err := ps[0].GetJSON("/task/"+ids.IDs[3]+"/explain", &why); err != nil ||
		why.Reason != "waits for its turn: 3 of 3 tasks with the key customer-42 are running" {
		t.Errorf("the fourth task: got %q, %v", why.Reason, err)
	}
}

// mostAtOnce returns how many attempts ran at the same time. An attempt without an end ran until its
// node was killed.
func mostAtOnce(entries []history.Entry, killed map[string][]int64) (most int) {
	type change struct {
		at int64
		by int
	}
	type attempt struct {
		task   string
		number int
	}
	var changes []change
	ended := map[attempt]bool{}
	for _, e := range entries {
		if e.End != "" {
			ended[attempt{e.Task, e.Attempt}] = true
			changes = append(changes, change{e.At, -1})
		}
	}
	for _, e := range entries {
		if e.End != "" {
			continue
		}
		changes = append(changes, change{e.At, 1})
		if !ended[attempt{e.Task, e.Attempt}] {
			for _, at := range killed[e.Node] {
				if at >= e.At {
					changes = append(changes, change{at, -1})
					break
				}
			}
		}
	}
	slices.SortFunc(changes, func(a, b change) int { return cmp.Or(cmp.Compare(a.at, b.at), cmp.Compare(a.by, b.by)) })
	running := 0
	for _, c := range changes {
		running += c.by
		most = max(most, running)
	}
	return most
}

// TestFairTurns queues 1,000 tasks of ann, and then some of bob. Before each task of bob, at most one
// more task of ann may start.
func TestFairTurns(t *testing.T) {
	ps, journal := journalCluster(t, 1, "--cpus", "1")
	ps.WaitAllRunTasks()
	admin := harness.Bearer(ps[0].Login("admin", ps.AdminPassword()))
	tokens := map[string][]string{}
	for _, user := range []string{"ann", "bob"} {
		const password = "a long password"
		ps[0].Request(http.StatusOK, http.MethodPost, "/users", fmt.Sprintf(`{"name":%q,"password":%q,"scopes":["tasks:write"]}`, user, password), admin...)
		tokens[user] = harness.Bearer(ps[0].Login(user, password))
	}
	ps[0].Request(http.StatusOK, http.MethodPost, "/tasks/batch", workBatch(1000, 100, ""), tokens["ann"]...)
	started := func() int { return len(readJournal(t, journal)) }
	harness.Eventually(t, time.Minute, "some tasks of ann have run", func() error {
		if n := started(); n < 10 {
			return fmt.Errorf("the journal has %d entries", n)
		}
		return nil
	})
	for i, options := range []string{"", `,"cpu":0.9`, `,"memory":"10MB"`} {
		id := fmt.Sprint("bob-", i)
		ps[0].Request(http.StatusOK, http.MethodPost, "/task", fmt.Sprintf(`{"type":"chaos.main.work","args":{"n":2,"ms":100},"id":%q%s}`, id, options), tokens["bob"]...)
		before := started()
		harness.Eventually(t, time.Minute, "the task of bob has started", func() error {
			if !slices.ContainsFunc(readJournal(t, journal), func(e history.Entry) bool { return e.Task == id }) {
				return fmt.Errorf("%d starts and ends", started())
			}
			return nil
		})
		others := 0
		for _, e := range readJournal(t, journal)[before:] {
			if e.Task == id {
				break
			}
			if e.End == "" {
				others++
			}
		}
		if others > 1 {
			t.Errorf("%s: %d tasks of ann started before that of bob, want one at most", options, others)
		}
	}
}
