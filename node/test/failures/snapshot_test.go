package failures

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"pytasks/node/test/harness"
)

// feed submits tasks to all nodes until stopped.
type feed struct {
	mu   sync.Mutex
	ids  []string // acknowledged tasks; guarded by mu
	stop atomic.Bool
	wg   sync.WaitGroup
}

// startFeed starts one client for each node. It sends one task after the other.
func startFeed(ps harness.Cluster) *feed {
	f := &feed{}
	for c, p := range ps {
		f.wg.Go(func() {
			for i := 0; !f.stop.Load(); i++ {
				a, err := p.Send(http.MethodPost, "/task",
					fmt.Sprintf(`{"type":"test.main.add","args":{"x":%d,"y":%d},"tags":["feed"]}`, c, i))
				if err == nil && a.Status == http.StatusOK {
					f.mu.Lock()
					f.ids = append(f.ids, harness.StringField(a.Body, "id"))
					f.mu.Unlock()
				}
			}
		})
	}
	return f
}

// acknowledged returns the ids of the tasks acknowledged so far.
func (f *feed) acknowledged() []string {
	f.mu.Lock()
	defer f.mu.Unlock()
	return append([]string(nil), f.ids...)
}

func (f *feed) end() { f.stop.Store(true); f.wg.Wait() }

// contents is what the tests put into the cluster before they save it.
type contents struct {
	acknowledged, running []string
	done, large, delayed  string // task ids
	largeArgs             string
	keyed                 string // id of a task submitted with an Idempotency-Key
	password              string // of the user bob
	cluster               string // the cluster's id
}

const keyedTask = `{"type":"test.main.add","args":{"x":7,"y":8}}`

// fillCluster creates something of every kind that a snapshot holds.
func fillCluster(t *testing.T, ps harness.Cluster) *contents {
	t.Helper()
	pack := filepath.Join(t.TempDir(), "tools")
	ps[0].CLI("pack", "init", pack, "--kind", "command")
	ps[0].CLI("pack", "install", pack)
	o := &contents{largeArgs: harness.EchoArgs(1, 300<<10)}
	o.password = strings.TrimSpace(ps[0].CLI("user", "add", "bob", "--allow", "test.main.myProtectedTask"))
	o.done = ps[1].Submit(`{"type":"test.main.add","args":{"x":1,"y":2},"id":"my-own"}`)
	ps[1].WaitSucceeded(o.done, 30*time.Second)
	o.large = ps[2].SubmitEcho(o.largeArgs)
	ps.CheckEcho(o.large, o.largeArgs)
	o.delayed = ps[0].SubmitEcho(harness.EchoArgs(2, 200<<10), `,"delay":3600`)
	o.keyed = harness.StringField(ps[0].Request(http.StatusOK, http.MethodPost, "/task", keyedTask, "Idempotency-Key",
		"once").Body, "id")
	o.cluster = ps.ID()
	return o
}

// TestSnapshot saves a cluster under load to a file, from a follower. The file is restored into a
// new cluster of three nodes, which has every task that was acknowledged before and continues to
// run them. Nodes of the old cluster cannot join it.
func TestSnapshot(t *testing.T) {
	harness.SkipIfShort(t)
	ps := harness.StartCluster(t, 3, "--cpus", "4")
	o := fillCluster(t, ps)
	file := filepath.Join(t.TempDir(), "cluster.snapshot")
	follower := ps.Without(ps.Leader())[0]

	f := startFeed(ps)
	harness.Eventually(t, time.Minute, "some tasks are acknowledged", func() error {
		if n := len(f.acknowledged()); n < 100 {
			return fmt.Errorf("%d", n)
		}
		return nil
	})
	o.running = ps.SubmitAll(harness.Repeat(harness.SleepTask(10*time.Second, `"retry":{"max_attempts":1}`), 3), 3)
	for _, id := range o.running {
		ps[0].WaitStarted(id)
	}
	o.acknowledged = f.acknowledged()
	out := follower.CLI("snapshot", "save", file)
	after := len(f.acknowledged())
	f.end()
	harness.CheckContains(t, out, "saved the cluster to "+file+" (log index ")
	if after == len(o.acknowledged) {
		t.Error("no task was acknowledged while the snapshot was saved")
	}
	if info, err := os.Stat(file); err != nil || info.Mode().Perm() != 0o600 {
		t.Errorf("%s: %v, %v; want it to be there with the mode 0600", file, info, err)
	}
	if left, _ := filepath.Glob(filepath.Join(ps[0].DataDir(), "work", "snapshot-*")); len(left) > 0 {
		t.Errorf("%v were left behind", left)
	}
	if out, err := follower.TryCLI("snapshot", "save", file); err == nil ||
		!strings.Contains(out, "--force to overwrite") {
		t.Errorf("saved again: got %s, %v; want an error", out, err)
	}
	t.Run("standard output", func(t *testing.T) { ps.ReportTo(t); saveToStdout(t, follower) })
	t.Run("inspect", func(t *testing.T) { inspectFile(t, file, o) })
	for _, p := range ps {
		p.Kill()
	}
	t.Run("damage", func(t *testing.T) { damageFile(t, file) })
	t.Run("restore", func(t *testing.T) { restoreFile(t, file, o, ps) })
}

// saveToStdout saves a snapshot to the standard output of the program.
func saveToStdout(t *testing.T, p *harness.Process) {
	file := filepath.Join(t.TempDir(), "piped")
	out, err := p.TryCLI("snapshot", "save", "-") // TryCLI also returns standard error, which must be empty
	if err != nil {
		t.Fatal(err)
	}
	if err := os.WriteFile(file, []byte(out), 0o600); err != nil {
		t.Fatal(err)
	}
	harness.CheckContains(t, harness.Pytasks(t, 0, "snapshot", "inspect", file), "All checksums are correct.")
}

// inspectFile checks what "snapshot inspect" prints, without a running node.
func inspectFile(t *testing.T, file string, o *contents) {
	var in struct {
		Format, Users, Blobs, Nodes int
		Cluster, Node               string
		Index, Term, Size           int64
		Tasks                       map[string]int
		Packs                       map[string]string
		Missing                     int `json:"missing_blobs"`
	}
	if err := json.Unmarshal([]byte(harness.Pytasks(t, 0, "snapshot", "inspect", file, "--json")), &in); err != nil {
		t.Fatal(err)
	}
	all := 0
	for _, n := range in.Tasks {
		all += n
	}
	if in.Format != 1 || in.Cluster != o.cluster || in.Users != 2 || in.Blobs != 4 || in.Missing != 0 ||
		in.Nodes != 3 || in.Index == 0 || in.Term == 0 ||
		all < len(o.acknowledged)+7 || in.Tasks["SCHEDULED"] != 1 || in.Packs["tools"] == "" {
		t.Errorf("inspect prints %+v, want everything that fillCluster created and at least %d tasks", in,
			len(o.acknowledged)+7)
	}
	harness.CheckContains(t, harness.Pytasks(t, 0, "snapshot", "inspect", file), o.cluster, "tools 0.1+",
		"blobs    4, ", "All checksums are correct.")
}

// damageFile checks that damaged files are rejected, and that restoring one leaves no files behind.
func damageFile(t *testing.T, file string) {
	whole, err := os.ReadFile(file)
	if err != nil {
		t.Fatal(err)
	}
	flipped := bytes.Clone(whole)
	flipped[len(flipped)/2] ^= 1
	for name, content := range map[string][]byte{
		"cut": whole[:len(whole)-40], "flipped": flipped, "longer": append(bytes.Clone(whole),
			'x'), "empty": {}, "of another format": []byte("PK\x03\x04"),
	} {
		bad := filepath.Join(t.TempDir(), "bad")
		if err := os.WriteFile(bad, content, 0o600); err != nil {
			t.Fatal(err)
		}
		dir := filepath.Join(t.TempDir(), "data")
		want := "the file is damaged at byte "
		if len(content) < 10 {
			want = "the file is not a snapshot of a cluster"
		}
		harness.CheckContains(t, harness.Pytasks(t, 1, "snapshot", "inspect", bad), want)
		harness.CheckContains(t, harness.Pytasks(t, 1, "snapshot", "restore", bad, "--data-dir", dir),
			"restore "+bad+": ", want)
		if _, err := os.Stat(dir); err == nil {
			t.Errorf("%s: %s was left behind", name, dir)
		}
	}
	harness.CheckContains(t, harness.Pytasks(t, 1, "snapshot", "restore", file, "--data-dir", filepath.Dir(file)),
		"is not empty; move its contents away")
}

// restoreFile restores the file into a new cluster of three nodes.
func restoreFile(t *testing.T, file string, o *contents, former harness.Cluster) {
	kept := filepath.Join(t.TempDir(), "backups")
	first := harness.NewProcess(t, "r1", "--cpus", "4", "--backup-every", "1h", "--backup-dir", kept)
	harness.CheckContains(t, harness.Pytasks(t, 0, "snapshot", "restore", file, "--data-dir", first.DataDir()),
		"is now the first node of the new cluster", "queued again", "1 pack, 2 users", "pytasks start --data-dir "+first.DataDir())
	first.Start()
	first.WaitReady()
	ps := harness.Cluster{first}
	for _, name := range []string{"r2", "n3"} { // n3 was also the name of an old node
		p := harness.NewProcess(t, name, append(harness.Cluster{first}.JoinFlags(), "--cpus", "4")...)
		p.Start()
		ps = append(ps, p)
	}
	ps.WaitReady()
	ps.WaitVoters(3)
	// If there is no leader at the first try, the next one follows a minute later.
	harness.Eventually(t, 2*time.Minute, "the scheduled backup is written", func() error {
		found, err := filepath.Glob(filepath.Join(kept, "r1-*Z.snapshot"))
		if err == nil && len(found) != 1 {
			err = fmt.Errorf("there are %v", found)
		}
		if err == nil {
			harness.CheckContains(t, harness.Pytasks(t, 0, "snapshot", "inspect", found[0]), "by node r1",
				"All checksums are correct.")
		}
		return err
	})
	harness.Eventually(t, 30*time.Second, "the metrics have the time of the backup", func() error {
		a, err := first.Send(http.MethodGet, "/metrics", "")
		if err == nil && !bytes.Contains(a.Body, []byte("\npytasks_backup_last_success_timestamp_seconds 1.")) {
			err = errors.New("it is missing")
		}
		return err
	})
	if id := ps.ID(); id == o.cluster {
		t.Errorf("the new cluster has the id %s of the old one", id)
	}

	for _, id := range o.running {
		task := ps[1].WaitSucceeded(id, time.Minute)
		if len(task.Attempts) != 1 || task.Attempts[0].Reason != "restored" ||
			!strings.HasPrefix(task.Attempts[0].Node, "n") {
			t.Errorf("a task that ran while the snapshot was saved ended as %s", task.Raw)
		}
	}
	for _, id := range o.acknowledged {
		ps[0].WaitSucceeded(id, time.Minute)
	}
	if task := ps[2].WaitSucceeded("my-own", 30*time.Second); len(task.Attempts) > 0 || string(task.Result) != "3" {
		t.Errorf("a task that had finished is now %s", task.Raw)
	}
	ps.CheckEcho(o.large, o.largeArgs)
	if task, err := ps[1].Task(o.delayed); err != nil || task.Status != "SCHEDULED" ||
		string(task.Args) != harness.EchoArgs(2, 200<<10) {
		t.Errorf("the delayed large task: %v, %s with %d bytes of arguments", err, task.Status, len(task.Args))
	}
	if id := harness.StringField(ps[2].Request(http.StatusOK, http.MethodPost, "/task", keyedTask, "Idempotency-Key",
		"once").Body, "id"); id != o.keyed {
		t.Errorf("the Idempotency-Key gives task %s, want %s as before", id, o.keyed)
	}
	ps.WaitPackReady("tools", 3)
	for _, p := range ps {
		p.CheckResult("tools.main.greet", `{"name":"Ada"}`, `"Hello, Ada!"`)
	}
	a := ps[1].Request(http.StatusOK, http.MethodPost, "/task?wait=30s",
		`{"type":"test.main.myProtectedTask","args":{"x":20,"y":22}}`, harness.Bearer(ps[1].Login("bob",
			o.password))...)
	if harness.StringField(a.Body, "status") != "SUCCESS" {
		t.Errorf("bob's protected task: %v", a)
	}

	back := former[0]
	back.Flags = ps.JoinFlags()
	back.Start()
	if code := back.WaitExit(time.Minute); code != 1 ||
		!strings.Contains(back.Log(), "restart the nodes of the other with empty data directories") {
		t.Errorf("a node of the old cluster exited with %d, want 1 and a message that says what to do", code)
	}
	again := filepath.Join(t.TempDir(), "again")
	ps[2].CLI("snapshot", "save", again)
	harness.CheckContains(t, harness.Pytasks(t, 0, "snapshot", "inspect", again), ps.ID(), "All checksums are correct.")
}
