package upgrade

import (
	"bytes"
	"encoding/json"
	"errors"
	"flag"
	"fmt"
	"maps"
	"net/http"
	"os"
	"path/filepath"
	"reflect"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"pytasks/fsm"
	"pytasks/node/test/harness"
)

// writeDataDirs is used for each release; see doc.go.
var writeDataDirs = flag.String("datadirs.write", "",
	"save the data directories and a snapshot of the release with this commit in node/test/testdata/datadirs")

// savedFile returns the path of a file that was saved from a release.
func savedFile(name string) string { return filepath.Join("..", "testdata", "datadirs", name) }

// keepAll makes nodes keep old records, because the archives may be years old.
var keepAll = []string{"--keep-finished", "876000h", "--keep-audit", "876000h"}

// dataDirs is what the data directories of a cluster contain, as the API showed it when they were
// saved.
type dataDirs struct {
	Secret    string            `json:"secret"`
	Passwords map[string]string `json:"passwords"` // of its users
	Tasks     []json.RawMessage `json:"tasks"`     // finished and scheduled tasks
	Large     string            `json:"large"`     // id of a task whose arguments and result are blobs
	Unended   []string          `json:"unended"`   // ids of tasks that had not finished
	Users     json.RawMessage   `json:"users"`
	Audit     []json.RawMessage `json:"audit"` // without fields that later releases added
	Packs     json.RawMessage   `json:"packs"`
	Labels    map[string]string `json:"labels"`  // of n1
	Drained   string            `json:"drained"` // a node that is drained until it is resumed
	Commit    string            `json:"commit"`  // of the release; "" before cluster level 3
	work
}

// flags returns the flags that nodes need for the data.
func (held *dataDirs) flags(t *testing.T) []string {
	if held.APIKeys == nil { // before level 3
		return nil
	}
	return withModules(t)
}

// largeArgs returns the arguments of the task Large. They compress well.
func largeArgs() string { return `{"value":"` + strings.Repeat("0123456789", 7000) + `"}` }

// TestDataDirs starts three nodes of this program on the data directories that each release has
// left, with different addresses. All records must be unchanged, unfinished tasks finish, packs
// run, users can log in, and new tasks run.
func TestDataDirs(t *testing.T) {
	harness.SkipIfShort(t)
	harness.NeedPython(t)
	if *writeDataDirs != "" {
		saveDataDirs(t, releaseOf(t, *writeDataDirs))
	}
	t.Parallel()
	for _, r := range stableReleases() {
		if _, err := os.Stat(savedFile(r.commit + ".tar.gz")); err != nil {
			t.Errorf("save the data directories of release %s as doc.go says: %v", r.commit, err)
		}
	}
	archives, err := filepath.Glob(savedFile("*.tar.gz"))
	if err != nil || len(archives) == 0 {
		t.Fatalf("there are no saved data directories: %v", err)
	}
	for _, archive := range archives {
		t.Run(strings.TrimSuffix(filepath.Base(archive), ".tar.gz"), func(t *testing.T) { testDataDirs(t, archive) })
	}
}

func testDataDirs(t *testing.T, archive string) {
	var ps harness.Cluster
	for i := range 3 {
		ps = append(ps, harness.NewProcess(t, fmt.Sprintf("n%d", i+1), keepAll...))
	}
	held := readArchive(t, ps, archive)
	for _, p := range ps {
		p.Env = append(p.Env, "PYTASKS_SECRET="+held.Secret)
		p.Flags = slices.Concat(ps.JoinFlags(), p.Flags, held.flags(t))
		p.Start()
	}
	ps.WaitReady()
	ps.WaitVoters(3)

	if got := ps[1].Member("n1").Labels; !maps.Equal(got, held.Labels) {
		t.Errorf("n1 has the labels %v, want %v", got, held.Labels)
	}
	if !ps[1].Member(held.Drained).Drained {
		t.Errorf("%s is not drained", held.Drained)
	}
	ps[1].CLI("node", "resume", held.Drained)
	checkHeld(t, ps, held)
}

// TestSnapshots restores the snapshot that each release has saved, and checks the new cluster like
// one that has started on the data directories.
func TestSnapshots(t *testing.T) {
	harness.SkipIfShort(t)
	harness.NeedPython(t)
	t.Parallel()
	forEach(t, stableReleases(), func(t *testing.T, r release) {
		held := readArchive(t, nil, savedFile(r.commit+".tar.gz"))
		held.restored(r)
		if !r.getsAllChecks() {
			held.Programs = nil // TestDataDirs runs the same pickles
		}
		ps := restore(t, harness.Program(t), savedFile(r.commit+".snapshot"), held.Secret, held.flags(t)...)
		waitShows(ps[0], "/cluster", fmt.Appendf(nil, `{"level":%d}`, fsm.MaxLevel)) // TestDataDirs keeps the old one
		checkHeld(t, ps, held)
	})
}

// restore returns a cluster of one node that a program has restored from a snapshot.
func restore(t *testing.T, program, snapshot, secret string, flags ...string) harness.Cluster {
	t.Helper()
	p := harness.NewProcess(t, "restored", slices.Concat(keepAll, flags)...)
	p.Program, p.Env = program, []string{"PYTASKS_SECRET=" + secret}
	p.CLI("snapshot", "restore", snapshot, "--data-dir", p.DataDir())
	p.Start()
	p.WaitReady()
	return harness.Cluster{p}
}

// codeDigest matches the digest of a task's code in GET /packs. Those of release 2257499 missed some
// edits, so this program replaces them.
var codeDigest = regexp.MustCompile(`,\s*"code": *"[^"]*"`)

// checkHeld checks that a cluster has everything that was saved, and can work with it.
func checkHeld(t *testing.T, ps harness.Cluster, held *dataDirs) {
	for _, id := range held.Unended {
		ps[0].WaitSucceeded(id, time.Minute)
	}
	admin := harness.Bearer(ps[0].Login("admin", held.Passwords["admin"]))
	for _, p := range ps {
		for _, task := range held.Tasks {
			waitShows(p, "/task/"+harness.StringField(task, "id")+"?consistency=linearizable", task)
		}
		ps.CheckEcho(held.Large, largeArgs())
		waitShows(p, "/users", held.Users, admin...)
		lines := bytes.Split(bytes.TrimSpace(p.Request(http.StatusOK, http.MethodGet, "/audit", "", admin...).Body),
			[]byte("\n"))
		if len(lines) < len(held.Audit) {
			t.Fatalf("%s has %d audit records, want at least the %d saved ones", p.Name, len(lines), len(held.Audit))
		}
		for i, want := range held.Audit {
			if why := difference(lines[i], want); why != "" {
				t.Errorf("%s: audit record %s, want %s: %s", p.Name, lines[i], want, why)
			}
		}
	}
	for user, password := range held.Passwords {
		ps[len(ps)-1].Login(user, password)
	}
	checkNewTasks(t, ps)
	ps.WaitPackReady("classic", len(ps))
	var saved struct{ Packs []json.RawMessage }
	if err := json.Unmarshal(codeDigest.ReplaceAll(held.Packs, nil), &saved); err != nil {
		t.Fatal(err)
	}
	for _, pack := range saved.Packs {
		name := harness.StringField(pack, "name")
		if held.Submitted != nil && (name == "exec" || name == "survey") {
			continue // the running program changes these as soon as it restarts or fails
		}
		if harness.StringField(pack, "kind") != "go" { // those belong to the program, not to the data
			waitShows(ps[0], "/packs/"+name, pack)
		}
	}
	for _, p := range ps {
		ps.CheckResultAt(p, "classic.main.add", `{"x":1,"y":2}`, "3")
	}
	for _, p := range ps {
		held.checkUnchanged(session{p, admin})
	}
	var r release // only the work of later releases needs their clients
	if held.Commit != "" {
		r = releaseOf(t, held.Commit)
	}
	held.finish(session{ps[0], admin}, r)
}

// checkNewTasks checks that new tasks run.
func checkNewTasks(t *testing.T, ps harness.Cluster) {
	t.Helper()
	for _, s := range ps.SubmitSums(16, 3, nil) {
		for _, p := range ps {
			p.WaitSucceeded(s.ID, time.Minute)
		}
	}
}

// waitShows waits until the node returns everything in want for a path. It may return more.
func waitShows(p *harness.Process, path string, want []byte, headers ...string) {
	p.T.Helper()
	harness.Eventually(p.T, time.Minute, p.Name+" has "+path, func() error {
		a, err := p.Send(http.MethodGet, path, "", headers...)
		if err != nil || a.Status != http.StatusOK {
			return fmt.Errorf("%v %v", a, err)
		}
		if why := difference(a.Body, want); why != "" {
			return errors.New(why)
		}
		return nil
	})
}

// difference returns the first value of the JSON text want that is missing or different in got, or
// "" if there is none. Objects in got may have additional fields.
func difference(got, want []byte) string {
	var values [2]any
	for i, text := range [][]byte{got, want} {
		d := json.NewDecoder(bytes.NewReader(text))
		d.UseNumber()
		if err := d.Decode(&values[i]); err != nil {
			return fmt.Sprintf("%.200q is not JSON: %v", text, err)
		}
	}
	return valueDifference("", values[0], values[1])
}

func valueDifference(at string, got, want any) string {
	switch want := want.(type) {
	case map[string]any:
		g, ok := got.(map[string]any)
		if !ok {
			return fmt.Sprintf("%s is %v, want an object", at, got)
		}
		for key, w := range want {
			if why := valueDifference(at+"."+key, g[key], w); why != "" {
				return why
			}
		}
	case []any:
		g, ok := got.([]any)
		if !ok || len(g) != len(want) {
			return fmt.Sprintf("%s is %v, want %v", at, got, want)
		}
		for i, w := range want {
			if why := valueDifference(fmt.Sprintf("%s[%d]", at, i), g[i], w); why != "" {
				return why
			}
		}
	default:
		if !reflect.DeepEqual(got, want) {
			return fmt.Sprintf("%s is %v, want %v", at, got, want)
		}
	}
	return ""
}

// saveDataDirs makes a cluster of a release do a bit of everything, saves a snapshot, kills the
// cluster while it works, and saves its data directories.
func saveDataDirs(t *testing.T, r release) {
	ps := startProgram(t, r.program(t), slices.Concat([]string{"--cpus", "1"}, keepAll, withModules(t))...)
	ps.WaitAllRunTasks()
	held := &dataDirs{Secret: harness.DefaultSecret().Text(), Passwords: map[string]string{"admin": ps.AdminPassword()}}
	admin := harness.Bearer(ps[0].Login("admin", held.Passwords["admin"]))
	held.Passwords["ann"] = "correct horse battery staple"
	ps[0].Request(http.StatusOK, http.MethodPost, "/users",
		`{"name":"ann","password":"`+held.Passwords["ann"]+`","scopes":["tasks:read"],"allowed_tasks":["classic.main.secret"]}`, admin...)
	ps[0].CLI("pack", "install", filepath.Join("..", "testdata", "packs", "classic"))
	ann := harness.Bearer(ps[0].Login("ann", held.Passwords["ann"]))

	ps[1].CLI("node", "label", "n1", "zone=eu", "gpu=yes")

	ended := []string{
		ps[2].Submit(harness.SleepTask(0, `"where":{"zone":"eu"}`)),
		ps[0].Submit((&harness.Sum{Number: 5}).Body()),
		ps[1].Submit(harness.SleepTask(0, `"id":"nightly","priority":9,"tags":["a","b"]`)),
		ps[2].Submit(`{"type":"test.main.fail","args":{"message":"no luck"},"retry":{"max_attempts":2,"initial":"10ms"}}`),
		ps[0].Submit(`{"type":"classic.main.add","args":{"x":1,"y":2}}`),
		harness.StringField(ps[1].Request(http.StatusOK, http.MethodPost, "/task", (&harness.Sum{Number: 6}).Body(),
			ann...).Body, "id"),
	}
	held.Large = ps[1].SubmitEcho(largeArgs())
	ps.CheckEcho(held.Large, largeArgs())
	for _, id := range ended {
		ps[0].WaitFinished(id, 20*time.Second)
	}
	revoked := ps[0].Submit(harness.SleepTask(0, `"delay":3600`))
	ps[0].Request(http.StatusOK, http.MethodPost, "/task/"+revoked+"/cancel", "")
	scheduled := ps[0].Submit(harness.SleepTask(0, `"eta":"2999-12-31T00:00:00Z"`))
	for _, id := range append(ended, revoked, scheduled) {
		held.Tasks = append(held.Tasks, ps[0].Request(http.StatusOK, http.MethodGet,
			"/task/"+id+"?consistency=linearizable", "", admin...).Body)
	}
	held.Commit, held.work = r.commit, leaveWork(session{ps[1], admin}, r, true)
	held.Users = ps[0].Request(http.StatusOK, http.MethodGet, "/users", "", admin...).Body
	held.Labels, held.Drained = map[string]string{"zone": "eu", "gpu": "yes"}, "n3"
	ps[1].CLI("node", "drain", held.Drained)
	harness.Eventually(t, 5*time.Second, "n1 has its labels", func() error {
		if got := ps[0].Member("n1").Labels; !maps.Equal(got, held.Labels) {
			return fmt.Errorf("got %v", got)
		}
		return nil
	})
	if r.level >= fsm.Level5 { // after the drain, which would move the program
		held.Submitted = useSubmit(session{ps[1], admin}, r)
	}
	held.Packs = packsOf(t, ps[0].Request(http.StatusOK, http.MethodGet, "/packs", "").Body)
	for line := range bytes.Lines(ps[0].Request(http.StatusOK, http.MethodGet, "/audit", "", admin...).Body) {
		held.Audit = append(held.Audit, bytes.TrimSpace(line))
	}
	for _, p := range ps { // make sure that all nodes have the same records on disk
		for _, task := range held.Tasks {
			waitShows(p, "/task/"+harness.StringField(task, "id")+"?consistency=stale", task)
		}
	}
	held.Unended = ps.SubmitAll(harness.Repeat(harness.SleepTask(500*time.Millisecond), 12), 12)
	ps[0].CLI("snapshot", "save", savedFile(r.commit+".snapshot"))
	for _, p := range ps {
		_ = p.Cmd.Process.Kill()
	}
	for _, p := range ps {
		<-p.Ended
	}
	writeArchive(t, ps, savedFile(r.commit+".tar.gz"), held)
}

// packsOf returns the response to GET /packs without status and nodes, which change while nodes
// open the packs.
func packsOf(t *testing.T, body []byte) json.RawMessage {
	t.Helper()
	var view struct {
		Packs []map[string]json.RawMessage `json:"packs"`
	}
	if err := json.Unmarshal(body, &view); err != nil || len(view.Packs) == 0 {
		t.Fatalf("GET /packs: %s, %v", body, err)
	}
	for _, p := range view.Packs {
		delete(p, "nodes")
		delete(p, "status")
	}
	text, err := json.Marshal(view)
	if err != nil {
		t.Fatal(err)
	}
	return text
}
