package tasks_test

import (
	"context"
	"encoding/base64"
	"fmt"
	"strings"
	"testing"

	"pytasks/fsm"
	"pytasks/httpapi"
	"pytasks/httpapi/auth"
	"pytasks/httpapi/internal/test/apitest"
	"pytasks/httpapi/wire"
	"pytasks/taskpacks"
)

// fakeMailboxes remembers the last visit.
type fakeMailboxes struct {
	httpapi.Tasks
	last *httpapi.MailboxVisit
}

func (f *fakeMailboxes) Visit(_ context.Context, v *httpapi.MailboxVisit) ([]byte, error) {
	if f.last = v; v.Request != nil {
		return []byte(`{"reply":""}`), nil
	}
	return []byte(`{"requests":[{"id":"a","data":"","task":"t","attempt":1}]}`), nil
}

type atLevel struct {
	httpapi.State
	level uint32
}

func (s atLevel) Level() uint32 { return s.level }

// mailboxSetup has running tasks with the tokens task-call, task-plain and so on.
func mailboxSetup(t *testing.T, level uint32) (*apitest.Setup, *fakeMailboxes) {
	boxes, catalog := new(fakeMailboxes), apitest.NewCatalog()
	catalog.Others = map[string]map[string]*taskpacks.Spec{"1": {
		"lab.call.f": {RunsCode: true}, "lab.celery.f": {RunsCode: true}, "lab.main.f": {}, "lab.call.listed": {},
	}}
	s := apitest.New(func(o *httpapi.Options) {
		boxes.Tasks = o.Tasks
		o.Tasks, o.Catalog, o.State, o.Anonymous = boxes, catalog, atLevel{level: level}, ""
	})
	s.Accounts.Add(t, "ann", []string{auth.PacksWrite}, []string{"*"})
	s.Accounts.Add(t, "bob", nil, []string{"*"})
	for id, task := range map[string]*fsm.Task{
		"call": {Type: "lab.call.f", Owner: "ann"}, "program": {Type: "lab.call.f", Owner: "ann", Program: true},
		"plain": {Type: "lab.main.f", Owner: "ann"}, "celery": {Type: "lab.celery.f", Owner: "ann"},
		"listed": {Type: "lab.call.listed", Owner: "ann"}, "bobs": {Type: "lab.main.f", Owner: "bob"},
		"inner": {Type: "lab.call.f", Owner: "ann", Parent: "call"}, "ofPlain": {Type: "lab.call.f", Owner: "ann", Parent: "plain"},
		"deep": {Type: "lab.call.f", Owner: "ann", Parent: "ofPlain"},
	} {
		task.Key, task.CustomId, task.Release = make([]byte, len(fsm.Key{})), id, "1"
		task.Status, task.Attempt, task.OwnerEpoch = fsm.Status_STARTED, 2, 5
		s.Tasks.Tasks[id] = task
	}
	return s, boxes
}

func TestMailboxPermissions(t *testing.T) {
	s, boxes := mailboxSetup(t, fsm.Level6)
	user := func(name string, scopes ...string) string {
		return strings.TrimPrefix(s.Accounts.Add(t, name, scopes, nil), "Bearer ")
	}
	key := func(key *fsm.ApiKey) (text string) {
		text, key.Hash = auth.NewAPIKey("ann")
		s.Accounts.ByName["ann"].ApiKeys = append(s.Accounts.ByName["ann"].ApiKeys, key)
		return text
	}
	code, all := []string{auth.PacksWrite}, []string{"*"}
	for _, c := range []struct {
		who, token, owner string
		asks, answers     int
	}{
		{"a call", "task-call", "ann", 200, 200},
		{"a submitted program", "task-program", "ann", 403, 200},
		{"a task that may start a pool", "task-plain", "ann", 403, 200},
		{"a task of an adapter", "task-celery", "ann", 403, 200},
		{"a task in a module named call", "task-listed", "ann", 403, 200},
		{"a task that may not start a pool", "task-bobs", "", 403, 403},
		{"a task that has ended", "task-gone", "", 401, 401},
		{"a user who may send calls", user("cat", auth.PacksWrite, auth.TasksWrite), "cat", 403, 200},
		{"a user who may not send code", user("dan", auth.TasksWrite), "", 403, 403},
		{"a user who may not submit", user("eve", auth.PacksWrite), "", 403, 403},
		{"an administrator", user("root", auth.Admin), "root", 403, 200},
		{"a key that may send calls", key(&fsm.ApiKey{Scopes: code, AllowedTasks: all}), "ann", 403, 200},
		{"a key that may not send code", key(&fsm.ApiKey{AllowedTasks: all}), "", 403, 403},
		{"a key that only reads", key(&fsm.ApiKey{Scopes: code, AllowedTasks: all, ReadOnly: true}), "", 403, 403},
		{"nobody", "", "", 401, 401},
	} {
		try := func(path, body string, want int) {
			boxes.last = nil
			w := s.Do("POST", path, body, "Authorization", "Bearer "+c.token)
			if v := boxes.last; w.Code != want || (v != nil) != (want == 200) || v != nil && v.Owner != c.owner {
				t.Errorf("%s at %s: got %d %s and the visit %+v, want %d", c.who, path, w.Code, w.Body, v, want)
			}
		}
		try("/mailboxes/box/requests", `{"id":"a","data":""}`, c.asks)
		try("/mailboxes/box", `{"wait":true}`, c.answers)
	}
}

// TestMailboxesOfATask: the calls below an ordinary task reach that task, and never the program of its owner.
func TestMailboxesOfATask(t *testing.T) {
	s, boxes := mailboxSetup(t, fsm.Level6)
	for task, want := range map[string]string{
		"call": "box/", "inner": "box/", "plain": "box/plain", "ofPlain": "box/plain", "deep": "box/plain", "program": "box/program",
	} {
		if w := s.Do("POST", "/mailboxes/box", `{}`, "Authorization", "Bearer task-"+task); w.Code != 200 || boxes.last.Name != want {
			t.Errorf("%s: got %d and the mailbox %q, want %q", task, w.Code, boxes.last.Name, want)
		}
	}
}

func TestMailboxBodies(t *testing.T) {
	s, boxes := mailboxSetup(t, fsm.Level6)
	message := func(id string, size int) string {
		return fmt.Sprintf(`{"id":%q,"data":%q}`, id, base64.StdEncoding.EncodeToString(make([]byte, size)))
	}
	long, largest := strings.Repeat("x", 64), message("a", 1<<20)
	for i, c := range []struct {
		path, body string
		want       int
	}{
		{"box", `{"replies":[` + strings.Repeat(largest+",", 3) + largest + `]}`, 200},
		{"box", `{"replies":[` + strings.Repeat(largest+",", 6) + largest + `]}`, 413},
		{"box", `{"replies":[{"id":"a"}]}`, 400},
		{long + "x", `{}`, 400},
		{"a%20b", `{}`, 400},
		{"box/requests", message("", 1), 400},
		{"box/requests", message(long+"x", 1), 400},
		{"box/requests", message("a", 1<<20+1), 400},
		{"box/requests", `{"id":"a","data":"no base64"}`, 400},
		{"box/requests", `{"id":"a","data":"","task":"other"}`, 400},
		{long + "/requests", message(long, 1<<20), 200},
	} {
		if w := s.Do("POST", "/mailboxes/"+c.path, c.body, "Authorization", "Bearer task-call"); w.Code != c.want {
			t.Errorf("case %d: got %d %s, want %d", i, w.Code, w.Body, c.want)
		}
	}
	if r := boxes.last.Request; boxes.last.Name != long+"/" || r.ID != long || r.Task != "call" || r.Attempt != 2 {
		t.Errorf("got %s from %s, attempt %d, want the sender from the token", r.ID, r.Task, r.Attempt)
	}
}

func TestMailboxesNeedLevel6(t *testing.T) {
	s, _ := mailboxSetup(t, fsm.Level5)
	for path, body := range map[string]string{"box": `{}`, "box/requests": `{"id":"a","data":""}`} {
		w := s.Do("POST", "/mailboxes/"+path, body, "Authorization", "Bearer task-call")
		if got := apitest.Decode(t, w).Code; got != wire.CodeUpgradeNeeded {
			t.Errorf("%s: got %s, want %s", path, w.Body, wire.CodeUpgradeNeeded)
		}
	}
}
