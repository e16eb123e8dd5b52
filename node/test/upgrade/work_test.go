package upgrade

import (
	"context"
	"encoding/json"
	"fmt"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"time"

	"pytasks/fsm"
	"pytasks/node/test/harness"
)

// work is what users have left in a cluster of a release. A field is nil if the release lacks that feature.
type work struct {
	Features     *features     `json:"features"`
	Programs     *programs     `json:"programs"`
	APIKeys      *apiKeys      `json:"api_keys"`
	Runs         *runs         `json:"runs"`
	Environments *environments `json:"environments"`
	Invitations  *invitations  `json:"invitations"`
	Folders      *folders      `json:"folders"`
	Ledgers      *ledgers      `json:"ledgers"`
	Submitted    *submitted    `json:"submitted"` // only in saved data: each restart of its node would restart the program
}

// leaveWork uses the features of a release through one of its nodes, and leaves some work unfinished. The Python
// programs take longer than all the rest, so they are optional.
func leaveWork(s session, r release, withPrograms bool) (w work) {
	s.T.Helper()
	if r.level >= fsm.Level2 {
		w.Features = useFeatures(s, "saved")
	}
	if r.level >= fsm.Level3 && withPrograms {
		w.Programs = usePrograms(s, r)
		w.APIKeys = useAPIKeys(s)
	}
	if r.level >= fsm.Level4 && withPrograms {
		w.Runs, w.Environments = useRuns(s, r), useEnvironments(s, r)
	}
	if r.level >= fsm.Level4 && r.getsAllChecks() {
		w.Invitations = useInvitations(s)
	}
	if r.level >= fsm.Level5 && r.getsAllChecks() {
		w.Folders, w.Ledgers = useFolders(s, r, "folder"), useLedgers(s, "saved")
	}
	return w
}

// restored says that the cluster was restored from the snapshot of a release.
func (w work) restored(r release) {
	w.Features.restored()
	if w.Invitations != nil {
		w.Invitations.restored()
	}
	if r.level == fsm.Level5 { // its snapshots have no folders
		w.Folders.isLost, w.Submitted.isLost = true, true
	}
	if r.level >= fsm.Level5 { // a snapshot has no values with one copy
		delete(w.Programs.Waiting, "large")
	}
}

// checkUnchanged checks that a node shows the work as it was left.
func (w work) checkUnchanged(s session) {
	s.T.Helper()
	if w.Features != nil {
		w.Features.checkUnchanged(s)
	}
	if w.Runs != nil {
		w.Runs.Views.check(s)
	}
}

// finish lets the unfinished work of a release run, and checks its results.
func (w work) finish(s session, r release) {
	s.T.Helper()
	if w.Features != nil {
		w.Features.finish(s)
	}
	if w.APIKeys != nil {
		w.APIKeys.finish(s)
	}
	if w.Programs != nil {
		w.Programs.finish(s, r)
	}
	if w.Runs != nil {
		w.Runs.finish(s, r)
		w.Environments.finish(s, r)
	}
	if w.Invitations != nil {
		w.Invitations.finish(s)
	}
	if w.Folders != nil {
		w.Folders.finish(s, current)
		w.Ledgers.finish(s)
	}
	if w.Submitted != nil {
		w.Submitted.finish(s)
	}
}

// session sends requests to one node as the user admin. All of them must succeed.
type session struct {
	*harness.Process
	admin []string
}

func newSession(p *harness.Process, password string) session {
	return session{p, harness.Bearer(p.Login("admin", password))}
}

func (s session) token() string { return strings.TrimPrefix(s.admin[1], "Bearer ") }

func (s session) do(method, path, body string) []byte {
	s.T.Helper()
	return s.Request(http.StatusOK, method, path, body, s.admin...).Body
}

// open gives the node the label NAME=open.
func (s session) open(name string) {
	s.T.Helper()
	s.do(http.MethodPost, "/nodes/"+s.Name+"/labels", `{"`+name+`":"open"}`)
}

// create posts a task or a workflow, and returns its id.
func (s session) create(path, format string, args ...any) string {
	s.T.Helper()
	return harness.StringField(s.do(http.MethodPost, path, fmt.Sprintf(format, args...)), "id")
}

// await waits until the response for a path has everything in the JSON text want.
func (s session) await(path, want string) {
	s.T.Helper()
	waitShows(s.Process, path, []byte(want), s.admin...)
}

// run submits a task, waits for the result want, and returns the id.
func (s session) run(want, format string, args ...any) string {
	s.T.Helper()
	id := s.create("/task", format, args...)
	s.awaitResult(id, want)
	return id
}

// awaitResult waits until a task has finished, and checks that its result has everything in want.
func (s session) awaitResult(id, want string) {
	s.T.Helper()
	task := s.WaitFinished(id, time.Minute)
	if why := difference(task.Raw, []byte(`{"status":"SUCCESS","result":`+want+`}`)); why != "" {
		s.T.Fatalf("%s: %s", why, task.Raw)
	}
	// The result may have come from the leader. The next requests expect that this node has it.
	s.do(http.MethodGet, "/task/"+id+"?consistency=linearizable", "")
}

// command returns a command that runs in a copy of a folder in testdata, and uses this node with the Python client of
// a release.
func (s session) command(r release, folder string, argv ...string) *exec.Cmd {
	t := s.T
	t.Helper()
	dir := t.TempDir() // outside of our repository, which the client would take for the program's project
	must(t, os.CopyFS(dir, os.DirFS(filepath.Join("testdata", folder))))
	client := r.client(t)
	ctx, cancel := context.WithTimeout(t.Context(), 5*time.Minute)
	t.Cleanup(cancel)
	cmd := exec.CommandContext(ctx, argv[0], argv[1:]...)
	cmd.Dir = dir
	cmd.Env = append(os.Environ(), "PYTASKS_ADDR="+s.URL, "PYTASKS_TOKEN="+s.token(),
		"IPYTHONDIR="+t.TempDir(), "XDG_CACHE_HOME="+t.TempDir(), "PYTHONDONTWRITEBYTECODE=1",
		"PYTHONPATH="+client+":"+filepath.Join(dir, "shop"))
	return cmd
}

// views are responses that must not change, by path.
type views map[string]json.RawMessage

// keep records the response for a path, without the fields that change by themselves.
func (v views) keep(s session, path string, changing ...string) {
	s.T.Helper()
	var view map[string]json.RawMessage
	must(s.T, json.Unmarshal(s.do(http.MethodGet, path, ""), &view))
	for _, field := range changing {
		delete(view, field)
	}
	text, err := json.Marshal(view)
	must(s.T, err)
	v[path] = text
}

// check waits until a node shows all views.
func (v views) check(s session) {
	s.T.Helper()
	for path, view := range v {
		s.await(path, string(view))
	}
}
