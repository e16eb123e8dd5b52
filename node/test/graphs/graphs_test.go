package graphs

import (
	"context"
	"crypto/sha256"
	"encoding/json"
	"fmt"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"pytasks/httpapi/event"
	"pytasks/httpapi/wire"
	"pytasks/node/test/harness"
)

func TestMain(m *testing.M) { harness.Main(m) }

// site is a cluster with the pack flow. Each node has its name in the label "at".
type site struct {
	*harness.Process // gets the requests, with the admin's token
	nodes            harness.Cluster
}

func startSite(t *testing.T, size int) *site {
	harness.NeedPython(t)
	var flags [][]string
	for i := range size {
		flags = append(flags, flagsOf(fmt.Sprint("n", i+1)))
	}
	ps := harness.StartClusterWith(t, flags...)
	s := &site{ps[0], ps}
	s.Token = s.Login("admin", ps.AdminPassword())
	s.CLI("pack", "install", filepath.Join("testdata", "flow"), "--addr", s.URL)
	return s
}

func flagsOf(name string) []string { return []string{"--cpus", "1", "--label", "at=" + name} }

func (s *site) run(t *testing.T, name string, test func(*testing.T)) {
	t.Run(name, func(t *testing.T) {
		s.nodes.ReportTo(t)
		test(t)
	})
}

// call returns a task of the pack for a node. options are further JSON fields.
func call(function, node, args string, options ...string) string {
	return fmt.Sprintf(`{"type":"flow.main.%s","where":{"at":%q},"args":%s%s}`, function, node, args,
		strings.Join(append([]string{""}, options...), ","))
}

func echo(value string, options ...string) string {
	return fmt.Sprintf(`{"type":"test.main.echo","args":{"value":%s}%s}`, value, strings.Join(append([]string{""}, options...), ","))
}

func inputs(ids ...string) string {
	list, _ := json.Marshal(ids)
	return `"inputs":` + string(list)
}

const (
	oneReader   = `"readers":1`
	first       = `{"$from":0}`
	firstValue  = `{"value":{"$from":0}}`
	firstText   = `{"texts":[{"$from":0}],"files":[]}`
	textAndFile = `{"texts":[{"$from":0}],"files":[{"$from":1}]}`
)

func batchOf(tasks ...string) string { return `{"tasks":[` + strings.Join(tasks, ",") + `]}` }

func (s *site) post(path, body string, answer any, headers ...string) {
	s.T.Helper()
	if err := json.Unmarshal(s.Request(http.StatusOK, http.MethodPost, path, body, headers...).Body, answer); err != nil {
		s.T.Fatal(err)
	}
}

func (s *site) batch(tasks ...string) []string {
	s.T.Helper()
	var answer struct{ IDs []string }
	s.post("/tasks/batch", batchOf(tasks...), &answer)
	return answer.IDs
}

// ends waits for a task, and checks its status.
func (s *site) ends(id, status string) (t wire.Task) {
	s.T.Helper()
	raw := s.WaitFinished(id, time.Minute).Raw
	if err := json.Unmarshal(raw, &t); err != nil || t.Status != status {
		s.T.Fatalf("got %.2000s, %v; want %s", raw, err, status)
	}
	return t
}

func (s *site) returns(id, want string) {
	s.T.Helper()
	if got := string(s.ends(id, "SUCCESS").Result); got != want {
		s.T.Errorf("task %s has the result %.200s, want %.200s", id, got, want)
	}
}

// content returns what the tasks text and file make of some letters.
func content(letters string) (text string) {
	for _, letter := range letters {
		text += strings.Repeat(string(letter), 200_000)
	}
	return text
}

func digestOf(letters string) string {
	return fmt.Sprintf(`"%x"`, sha256.Sum256([]byte(content(letters))))
}

// remakes returns the tasks that have computed the value of another one again.
func (s *site) remakes(id string) []wire.Task {
	s.T.Helper()
	var page struct{ Items []wire.Task }
	if err := s.GetJSON("/task?consistency=linearizable&parent="+id, &page); err != nil {
		s.T.Fatal(err)
	}
	return page.Items
}

// valuesGo waits until no node has an intermediate value on its disk.
func (s *site) valuesGo() {
	s.T.Helper()
	for _, p := range s.nodes {
		harness.Eventually(s.T, 30*time.Second, p.Name+" removes its values", func() error {
			files, err := os.ReadDir(filepath.Join(p.DataDir(), "values"))
			if len(files) > 0 {
				return fmt.Errorf("it has %v", files)
			}
			return err
		})
	}
}

func TestGraphs(t *testing.T) {
	harness.SkipIfShort(t)
	s := startSite(t, 2)
	s.nodes = append(s.nodes, s.nodes.StartTemporary("light", flagsOf("light")...), s.nodes.StartInvited("invited", flagsOf("invited")...))
	s.run(t, "bad requests", s.badRequests)
	s.run(t, "other users", s.otherUsers)
	s.run(t, "held values", s.heldValues)
	s.run(t, "passing on", s.passingOn)
	s.run(t, "checkpoint", s.checkpoint)
	s.run(t, "retry", s.retry)
	s.run(t, "retry of many", s.retryMany)
	s.run(t, "lost values", s.lostValues)
	s.run(t, "copy of a reader", s.copyOfReader)
}

func (s *site) badRequests(t *testing.T) {
	id := s.Submit(echo(`{"a":[1]}`))
	for task, want := range map[string]string{
		echo(first, `"inputs":"a"`):                             "a list of ids",
		echo(first, `"inputs":[1]`):                             "positions of earlier tasks",
		echo(first, `"inputs":[-1]`):                            "positions of earlier tasks",
		echo(first, `"inputs":[0.5]`):                           "positions of earlier tasks",
		echo(first, `"inputs":[null]`):                          "positions of earlier tasks",
		echo(first, `"inputs":["no id"]`):                       "a list of ids",
		echo(first, `"inputs":["unknown"]`):                     "you have no task with this id",
		echo(first, `"inputs":["own"]`, `"id":"own"`):           "its own input",
		echo(`{"$from":1}`, inputs(id)):                         "from 0 to 0",
		echo(`{"$from":"0"}`, inputs(id)):                       "from 0 to 0",
		echo(`{"$from":0,"more":1}`, inputs(id)):                "has only",
		echo(`{"$from":0,"path":1}`, inputs(id)):                "has only",
		echo(`1`, `"readers":0`):                                "readers",
		call("text", "n1", `{"wrong":{"$from":0}}`, inputs(id)): "letter",
	} {
		a, err := s.SendPatiently(http.MethodPost, "/tasks/batch", batchOf(echo(`1`), task))
		if err != nil || a.Status/100 != 4 || !strings.Contains(string(a.Body), want) {
			t.Errorf("%s: got %v, %v; want a refusal with %q", task, a, err, want)
		}
	}
	s.returns(s.Submit(echo(`{"$from":0,"path":"/a/0"}`, inputs(id))), "1")
	for task, want := range map[string]string{
		echo(`{"$from":0,"path":"/b"}`, inputs(id)):                                      "has no",
		`{"type":"test.main.sleep","args":{"seconds":` + first + `},` + inputs(id) + `}`: "seconds",
	} {
		if got := s.ends(s.Submit(task), "FAILURE"); !strings.Contains(got.Error.Message, want) {
			t.Errorf("%s: got the error %+v, want %q", task, got.Error, want)
		}
	}
	// A result is data, even if it looks like a reference.
	ids := s.batch(echo(`{"$from":1}`), echo(first, `"inputs":[0]`), echo(first, `"inputs":[1]`))
	var got map[string]int
	if err := json.Unmarshal(s.ends(ids[2], "SUCCESS").Result, &got); err != nil || got["$from"] != 1 {
		t.Errorf("got %v, %v; want the value of the first task", got, err)
	}
}

// otherUsers checks that nobody gets the result of another user's task, not even by retrying its reader.
func (s *site) otherUsers(t *testing.T) {
	const password = "correct horse battery staple"
	s.post("/users", `{"name":"ann","password":"`+password+`","scopes":["tasks:read","tasks:write"]}`, new(any))
	ann := harness.Bearer(s.Login("ann", password))
	private := s.Submit(echo(`"private"`))
	refusal := func(id string) string {
		a := s.Request(http.StatusConflict, http.MethodPost, "/task", echo(first, inputs(id)), ann...)
		return strings.ReplaceAll(harness.StringField(a.Body, "message"), id, "ID")
	}
	if got, want := refusal(private), refusal("unknown"); got != want {
		t.Errorf("got %s, want the same as for a task that does not exist: %s", got, want)
	}
	var anns struct{ IDs []string }
	s.post("/tasks/batch", batchOf(echo(`1`), echo(first, `"inputs":[0]`, `"tags":["ann"]`)), &anns, ann...)
	s.returns(anns.IDs[1], "1")
	var retried wire.Retried
	if s.post("/tasks/retry?tag=ann&status=SUCCESS", "", &retried); retried.Retried != 0 || len(retried.Skipped) != 1 {
		t.Errorf("the admin's retry gave %+v, want it skipped", retried)
	}
}

// heldValues has readers on each kind of node. The values must be made once, and must never be stored durably.
func (s *site) heldValues(t *testing.T) {
	for _, holder := range []string{"n2", "light"} {
		tasks := []string{call("text", holder, `{"letter":"a"}`, `"readers":4`), call("file", holder, `{"letter":"b"}`, `"readers":4`)}
		for _, p := range s.nodes {
			tasks = append(tasks, call("digest", p.Name, textAndFile, `"inputs":[0,1]`))
		}
		ids := s.batch(tasks...)
		for _, id := range ids[2:] {
			s.returns(id, digestOf("ab"))
		}
		for _, id := range ids[:2] {
			if got := s.ends(id, "SUCCESS"); !got.Held || len(s.remakes(id)) > 0 {
				t.Errorf("got %+v and the remakes %+v, want a held value that was made once", got, s.remakes(id))
			}
		}
	}
	for _, p := range s.nodes {
		for _, text := range []string{`"` + content("a") + `"`, content("b")} {
			if _, err := os.Stat(p.BlobFile(text)); err == nil {
				t.Errorf("%s has stored an intermediate value durably", p.Name)
			}
		}
	}
	ids := s.batch(call("text", "invited", `{"letter":"c"}`, oneReader), call("digest", "n1", firstText, `"inputs":[0]`))
	if s.returns(ids[1], digestOf("c")); s.ends(ids[0], "SUCCESS").Held {
		t.Error("an invited node holds a value")
	}
	s.valuesGo()
}

// download checks the file that a task has returned, after all intermediate values are gone.
func (s *site) download(id, letter string) {
	s.T.Helper()
	digest := harness.StringField(s.ends(id, "SUCCESS").Result, "$file")
	s.valuesGo()
	if got := s.Request(http.StatusOK, http.MethodGet, "/files/"+digest, "").Body; string(got) != content(letter) {
		s.T.Errorf("the file of task %s has %d bytes, which differ from its input", id, len(got))
	}
}

// passingOn returns a held file: as a held value, as a result, and from there as a held value again.
func (s *site) passingOn(*testing.T) {
	for letter, node := range map[string]string{"d": "n1", "e": "light", "f": "invited"} {
		ids := s.batch(call("file", "n2", `{"letter":"`+letter+`"}`, oneReader),
			call("pass_on", "n1", firstValue, `"inputs":[0]`, oneReader), call("pass_on", node, firstValue, `"inputs":[1]`),
			call("pass_on", "light", firstValue, `"inputs":[2]`, oneReader),
			call("digest", "n2", `{"texts":[],"files":[`+first+`]}`, `"inputs":[3]`))
		s.returns(ids[4], digestOf(letter))
		s.download(ids[2], letter)
	}
}

// checkpoint saves a held file on one light node, and returns it on another, which has no durable copy.
func (s *site) checkpoint(t *testing.T) {
	label := func(node, value string) { s.post("/nodes/"+node+"/labels", `{"turn":"`+value+`"}`, new(any)) }
	label("invited", "now")
	ids := s.batch(call("file", "n2", `{"letter":"g"}`, oneReader),
		`{"type":"flow.main.resume","args":`+firstValue+`,"inputs":[0],"where":{"turn":"now"},"retry":{"max_attempts":2,"initial":1}}`)
	s.WaitStarted(ids[1])
	harness.Eventually(t, time.Minute, "the first attempt ends", func() error {
		got, err := s.Task(ids[1])
		if err == nil && len(got.Attempts) == 0 {
			err = fmt.Errorf("it is %s", got.Status)
		}
		return err
	})
	label("invited", "over")
	label("light", "now")
	s.download(ids[1], "g")
}

// failingGraph submits a task that fails until a variable is set, and two readers in a row. It waits for their end.
func (s *site) failingGraph(tag string) (ids []string, mend func()) {
	tag = `"tags":["` + tag + `"]`
	ids = s.batch(call("read_variable", "n1", `{}`, oneReader, tag), echo(first, `"inputs":[0]`, oneReader, tag), echo(first, `"inputs":[1]`, tag))
	if got := s.ends(ids[2], "FAILURE"); got.Reason != "input_failed" || got.FailedInput != ids[0] ||
		!strings.Contains(got.Error.Message, "FLOW_READY") {
		s.T.Errorf("got %+v with %+v, want the error of the first task", got, got.Error)
	}
	return ids, func() {
		t := s.T
		s.post("/env", `{"name":"FLOW_READY","pack":"flow","value":"yes"}`, new(any))
		t.Cleanup(func() { s.Request(http.StatusOK, http.MethodDelete, "/env/FLOW_READY?pack=flow", "") })
	}
}

func (s *site) retry(t *testing.T) {
	ids, mend := s.failingGraph("retry")
	harness.CheckContains(t, s.Request(http.StatusConflict, http.MethodPost, "/task/"+ids[1]+"/retry", "").String(), ids[0])
	mend()
	var retry struct{ ID string }
	for _, id := range ids {
		s.post("/task/"+id+"/retry", "", &retry)
	}
	s.returns(retry.ID, `"yes"`)
}

// retryMany retries a whole graph at once. Readers whose input is not among the retries are skipped.
func (s *site) retryMany(t *testing.T) {
	s.failingGraph("all")
	ids, mend := s.failingGraph("part")
	mend()
	var retried wire.Retried
	if s.post("/tasks/retry?status=FAILURE&tag=all", "", &retried); len(retried.IDs) != 3 {
		t.Fatalf("got %+v, want 3 retries", retried)
	}
	s.returns(retried.IDs[2], `"yes"`)
	s.post("/tasks/retry?status=FAILURE&tag=part&type=test.main.echo", "", &retried)
	if len(retried.IDs) != 0 || len(retried.Skipped) != 2 || !strings.Contains(retried.Skipped[0].Message, ids[0]) {
		t.Errorf("got %+v, want the readers skipped because of their input", retried)
	}
}

// lostValues restarts a node between the tasks that make two values and those that read them.
func (s *site) lostValues(t *testing.T) {
	const gate = `"after":["restarted"]`
	ids := s.batch(call("text", "light", `{"letter":"h"}`, oneReader), call("noise", "light", `{}`, `"readers":2`),
		call("digest", "light", firstText, `"inputs":[1]`),
		call("digest", "n1", firstText, `"inputs":[0]`, gate), call("digest", "n1", firstText, `"inputs":[1]`, gate))
	s.ends(ids[0], "SUCCESS")
	s.ends(ids[2], "SUCCESS")
	light := s.nodes[2]
	light.Kill()
	light.Start()
	s.Submit(echo(`1`, `"id":"restarted"`))
	s.returns(ids[3], digestOf("h"))
	if got := s.remakes(ids[0]); len(got) != 1 || got[0].Recomputes != ids[0] {
		t.Errorf("got the remakes %+v, want one", got)
	}
	if got := s.ends(ids[4], "FAILURE"); got.Error.Type != "ValueLost" || got.FailedInput != ids[1] {
		t.Errorf("got %+v with %+v, want ValueLost for the random task", got, got.Error)
	}
	s.valuesGo()

	// A remake changes the record of the original, which must not finish twice.
	ends := map[string][]string{}
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	err := s.ReadEvents(ctx, "0-0", func(e *event.Event) bool {
		if slices.Contains(ids, e.Task) && (e.Status == "SUCCESS" || e.Status == "FAILURE") {
			ends[e.Task] = append(ends[e.Task], e.Status+e.Reason)
		}
		return len(ends) < len(ids)
	})
	for i, want := range []string{"SUCCESS", "SUCCESS", "SUCCESS", "SUCCESS", "FAILUREinput_failed"} {
		if got := strings.Join(ends[ids[i]], " "); got != want || err != nil {
			t.Errorf("task %d has the final events %q, %v; want %q", i, got, err, want)
		}
	}
}

// copyOfReader kills the maker of a random value, which could not be made again, after another node has read it.
func (s *site) copyOfReader(t *testing.T) {
	const gate = `"after":["killed"]`
	ids := s.batch(call("noise", "light", `{}`, `"readers":3`), call("digest", "n2", firstText, `"inputs":[0]`),
		call("digest", "n1", firstText, `"inputs":[0]`, gate), call("digest", "invited", firstText, `"inputs":[0]`, gate))
	want := string(s.ends(ids[1], "SUCCESS").Result)
	s.ends(s.Submit(`{"type":"test.main.sleep","args":{"seconds":2}}`), "SUCCESS") // n2 reports its copy meanwhile
	s.nodes[2].Kill()
	s.Submit(echo(`1`, `"id":"killed"`))
	s.returns(ids[2], want)
	s.returns(ids[3], want)
	if got := s.remakes(ids[0]); len(got) > 0 {
		t.Errorf("got the remakes %+v, want none", got)
	}
}

// TestRestoredBackup: a backup has no intermediate values, so the new cluster computes them again.
func TestRestoredBackup(t *testing.T) {
	harness.LeaveToTestAll(t)
	s := startSite(t, 1)
	ids := s.batch(call("file", "n1", `{"letter":"a"}`, oneReader), call("pass_on", "n1", firstValue, `"inputs":[0]`, oneReader),
		call("pass_on", "n1", firstValue, `"inputs":[1]`, `"after":["restored"]`))
	s.ends(ids[1], "SUCCESS")
	file, password := filepath.Join(t.TempDir(), "snapshot"), s.nodes.AdminPassword()
	s.CLI("snapshot", "save", file, "--addr", s.URL)
	s.Kill()

	p := harness.NewProcess(t, "restored", flagsOf("n1")...)
	harness.Pytasks(t, 0, "snapshot", "restore", file, "--data-dir", p.DataDir())
	p.Start()
	p.WaitReady()
	s, p.Token = &site{p, harness.Cluster{p}}, p.Login("admin", password)
	s.Submit(echo(`1`, `"id":"restored"`))
	s.download(ids[2], "a")
}
