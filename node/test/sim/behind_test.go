package sim

import (
	"bytes"
	"context"
	"crypto/sha256"
	"encoding/json"
	"fmt"
	"net/http"
	"strings"
	"testing"
	"time"

	"pytasks/fsm"
	"pytasks/taskpacks"
)

// behindPack has tasks whose results show whether a node has used old data.
var behindPack = taskpacks.Pack{Name: "behind", Version: "1.0", Funcs: []taskpacks.Func{
	taskpacks.Define("behind.main.rate", func(ctx context.Context, _ struct{}) (string, error) {
		call, _ := taskpacks.CallFrom(ctx)
		for _, variable := range call.Env {
			if value, ok := strings.CutPrefix(variable, "RATE="); ok {
				return value, nil
			}
		}
		return "", nil
	}, func(s *taskpacks.Spec) { s.Secrets = []string{"RATE"} }),
	taskpacks.Define("behind.main.id", func(ctx context.Context, _ struct{}) (string, error) {
		call, _ := taskpacks.CallFrom(ctx)
		select { // long enough that the slow node sees it running
		case <-time.After(10 * time.Second):
			return call.ID, nil
		case <-ctx.Done():
			return "", context.Cause(ctx)
		}
	}),
	taskpacks.Define("behind.main.report", func(ctx context.Context, _ struct{}) (taskpacks.File, error) {
		time.Sleep(30 * time.Second) // virtual time, long enough that the slow node sees it running
		fmt.Fprint(taskpacks.Log(ctx), "printed")
		return taskpacks.SaveFile(ctx, "report.txt", strings.NewReader("saved"))
	}),
}}

// laggard is a cluster with a follower that takes seconds to write its log.
type laggard struct {
	t            *testing.T
	leader, slow *machine
	token        string
}

// withLaggard runs a test on a cluster whose slow node has the label slow=yes.
func withLaggard(t *testing.T, test func(l laggard)) {
	simulate(t, 3, func(t *testing.T, w *world) {
		w.waitLevel()
		l := laggard{t: t, leader: w.leader(), slow: w.machines[0]}
		if l.slow == l.leader {
			l.slow = w.machines[1]
		}
		l.token = l.leader.adminToken(t)
		l.do(l.leader, http.MethodPost, "/nodes/"+l.slow.name+"/labels", `{"slow":"yes"}`)
		l.slow.setDisk(func(d *disk) { d.latency = 3 * time.Second })
		test(l)
		l.slow.setDisk(func(d *disk) { d.latency = 0 })
	})
}

// do repeats a request after a 503, as clients do, and returns the response. Any other error fails the test.
func (l laggard) do(m *machine, method, path, body string) []byte {
	l.t.Helper()
	for end := time.Now().Add(time.Minute); ; time.Sleep(100 * time.Millisecond) {
		a := m.send(l.t.Context(), method, path, body, l.token)
		if a.Code == http.StatusServiceUnavailable && time.Now().Before(end) {
			continue
		}
		if a.Code != http.StatusOK {
			l.t.Errorf("%s: %s %s: got %d %s, want 200", m.name, method, path, a.Code, a.Body)
		}
		return a.Body.Bytes()
	}
}

// catchUp gives the slow node the time to write and apply the whole log.
func (l laggard) catchUp() { time.Sleep(20 * time.Second) }

// TestVariableOnSlowNode checks that a node that is behind neither runs a task with the old value of a
// variable, nor finds the result for that value in the cache.
func TestVariableOnSlowNode(t *testing.T) {
	withLaggard(t, func(l laggard) {
		set := func(pack, value string) {
			l.do(l.leader, http.MethodPost, "/env", fmt.Sprintf(`{"name":"RATE","pack":%q,"value":%q}`, pack, value))
		}
		const call = `{"type":"behind.main.rate","args":{},"cache":true,"where":{"slow":"yes"}}`
		check := func(what string, at *machine, want string) {
			if got := stringField(l.do(at, http.MethodPost, "/task?wait=30s", call), "result"); got != want {
				l.t.Errorf("%s: got %q, want %q", what, got, want)
			}
			l.catchUp()
		}
		set("*", "shared")
		set("behind", "1")
		check("first call", l.leader, "1")
		set("behind", "2")
		check("run on the slow node", l.leader, "2")
		set("behind", "3")
		check("submitted to the slow node", l.slow, "3")
		set("behind", "4")
		began, batch := time.Now(), `{"tasks":[`+strings.Repeat(call+",", 9)+call+`]}`
		a := l.slow.send(l.t.Context(), http.MethodPost, "/tasks/batch", batch, l.token)
		if took := time.Since(began); a.Code != http.StatusServiceUnavailable || took > 3*time.Second {
			l.t.Errorf("a batch: got %d %s after %s, want 503 within 3s", a.Code, a.Body, took)
		}
		l.do(l.leader, http.MethodDelete, "/env/RATE?pack=behind", "")
		check("removed", l.leader, "shared")
	})
}

// TestWorkflowOnSlowNode checks that a node that is behind knows of the start, the end and the rerun of a
// workflow that another node has confirmed.
func TestWorkflowOnSlowNode(t *testing.T) {
	withLaggard(t, func(l laggard) {
		const steps = `{"steps":[{"name":"a","type":"behind.main.id","args":{}}]}`
		path := "/workflows/" + stringField(l.do(l.leader, http.MethodPost, "/workflows", steps), "id")
		result := func(at *machine, query string) string {
			var w struct{ Steps []struct{ Result string } }
			if err := json.Unmarshal(l.do(at, http.MethodGet, path+query, ""), &w); err != nil || len(w.Steps) != 1 {
				l.t.Errorf("got the steps %v, error %v, want one", w.Steps, err)
				return ""
			}
			return w.Steps[0].Result
		}
		rerun := func(at *machine) { l.do(at, http.MethodPost, path+"/rerun", `{"from":"a"}`) }

		for _, query := range []string{"?wait=60s", ""} {
			before := result(l.slow, "?wait=60s")
			l.catchUp()
			rerun(l.leader)
			if got := result(l.slow, query); got == before {
				l.t.Errorf("GET %s: got the result %q of the run before", query, got)
			}
		}
		result(l.leader, "?wait=60s")
		rerun(l.slow)
		result(l.leader, "?wait=60s")
		l.do(l.slow, http.MethodDelete, path, "")
	})
}

// TestWorkflowWithoutLeader checks that a node which is cut off for a moment does not miss a rerun, and that it
// still shows a finished workflow if it stays cut off.
func TestWorkflowWithoutLeader(t *testing.T) {
	withLaggard(t, func(l laggard) {
		l.slow.setDisk(func(d *disk) { d.latency = 0 })
		const steps = `{"steps":[{"name":"a","type":"behind.main.id","args":{}}]}`
		path := "/workflows/" + stringField(l.do(l.leader, http.MethodPost, "/workflows", steps), "id")
		check := func(what, query, want string) {
			if got := stringField(l.do(l.slow, http.MethodGet, path+query, ""), "status"); got != want {
				l.t.Errorf("%s: got %s, want %s", what, got, want)
			}
		}
		check("first run", "?wait=60s", "SUCCESS")
		network := l.slow.w.net
		network.Isolate(l.slow.ip)
		l.do(l.leader, http.MethodPost, path+"/rerun", `{"from":"a"}`)
		time.AfterFunc(600*time.Millisecond, network.HealAll)
		check("cut off for a moment", "", "STARTED")
		check("second run", "?wait=60s", "SUCCESS")
		network.Isolate(l.slow.ip)
		check("cut off for good", "", "SUCCESS")
		network.HealAll()
	})
}

// TestFinishedElsewhere checks that a node has the files and the log of a task as soon as another node has
// reported its end, or answers 503.
func TestFinishedElsewhere(t *testing.T) {
	const report = `"type":"behind.main.report","args":{},"where":{"fast":"yes"}`
	for name, test := range map[string]struct {
		hasParts, isCutOff bool
		path, want         string
	}{
		"file":          {isCutOff: true, path: "/files/report.txt", want: "saved"},
		"file by hash":  {isCutOff: true, path: fmt.Sprintf("/files/%x", sha256.Sum256([]byte("saved"))), want: "saved"},
		"list of files": {isCutOff: true, path: "/files", want: `"report.txt"`},
		"log":           {isCutOff: true, path: "/logs", want: "printed"},
		"file of part":  {hasParts: true, path: "/files/report.txt", want: "saved"},
	} {
		t.Run(name, func(t *testing.T) {
			withLaggard(t, func(l laggard) {
				l.do(l.leader, http.MethodPost, "/nodes/"+l.leader.name+"/labels", `{"fast":"yes"}`)
				step := `{"steps":[{"name":"a",` + report + `}]}`
				if test.hasParts {
					step = `{"steps":[{"name":"a","each":[1],` + report + `}]}`
				}
				id := stringField(l.do(l.leader, http.MethodPost, "/workflows", step), "id")
				key, _ := fsm.ParseKey(id)
				task := "/task/" + key.At(1).String()
				l.catchUp()
				if test.isCutOff {
					l.slow.w.net.Isolate(l.slow.ip)
				}
				l.do(l.leader, http.MethodGet, task+"?wait=60s", "")
				time.AfterFunc(5*time.Second, l.slow.w.net.HealAll)
				if got := l.do(l.slow, http.MethodGet, task+test.path, ""); !bytes.Contains(got, []byte(test.want)) {
					l.t.Errorf("got %q, want %s", got, test.want)
				}
				l.catchUp()
			})
		})
	}
}
