package packs

import (
	"encoding/json"
	"fmt"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"pytasks/node/client"
	"pytasks/node/test/harness"
)

// reuseSource has functions that return a new random text each time that they really run.
const reuseSource = `
import os
from pytasks import Retry, current, task

@task(cache=True)
def cached(value):
    return os.urandom(8).hex()

@task(cache=True, secrets=["RATE"])
def rate():
    return os.environ["RATE"]

@task
def paid(value):
    return os.urandom(8).hex()

@task(secrets=["BROKEN"])
def check(n: int):
    assert str(n) != os.environ["BROKEN"]
    return n

@task
def present(values: list):
    return [v for v in values if v is not None]

@task
def poll():
    if current().attempt < 3:
        raise Retry("not yet", after=0.01)
    return current().attempt

@task(max_attempts=1)
def once():
    raise Retry("not yet", after=0.01)
`

// shop is a cluster with reuseSource as the pack "shop".
type shop struct {
	harness.Cluster
	t     *testing.T
	token string // of an administrator
}

func startShop(t *testing.T, nodes int, flags ...string) shop {
	harness.NeedPython(t)
	s := shop{Cluster: harness.StartCluster(t, nodes, append(flags, "--cpus", "2")...), t: t}
	s.token = strings.TrimSpace(s.Cluster[0].CLI("token"))
	dir := filepath.Join(t.TempDir(), "shop")
	if err := os.Mkdir(dir, 0o755); err != nil {
		t.Fatal(err)
	}
	if err := os.WriteFile(filepath.Join(dir, "main.py"), []byte(reuseSource), 0o644); err != nil {
		t.Fatal(err)
	}
	s.Cluster[0].CLI("pack", "install", dir)
	s.WaitPackReady("shop", nodes)
	return s
}

func (s shop) set(name, value string) {
	body := fmt.Sprintf(`{"name":%q,"value":%q,"pack":"shop"}`, name, value)
	s.Cluster[0].Request(200, http.MethodPost, "/env", body, harness.Bearer(s.token)...)
}

func (s shop) start(steps string) string {
	return harness.StringField(s.Cluster[0].Request(200, http.MethodPost, "/workflows", `{"steps":[`+steps+`]}`).Body, "id")
}

// results waits for a workflow, and returns the results of its steps by name. That of a step with parts has one
// element for each.
func (s shop) results(id string) map[string][]string {
	s.t.Helper()
	var w client.Workflow
	harness.Eventually(s.t, 2*time.Minute, "the workflow finishes", func() error {
		w = client.Workflow{}
		return s.Cluster[len(s.Cluster)-1].GetJSON("/workflows/"+id+"?wait=5s", &w) // 202 while it runs
	})
	results := map[string][]string{}
	for _, step := range w.Steps {
		var list []json.RawMessage
		if json.Unmarshal(step.Result, &list) != nil {
			list = []json.RawMessage{step.Result}
		}
		for _, result := range list {
			results[step.Name] = append(results[step.Name], string(result))
		}
	}
	return results
}

func (s shop) call(name, args string) string {
	return string(s.Cluster[0].RunTask("shop.main."+name, args).Result)
}

func TestReuse(t *testing.T) {
	harness.SkipIfShort(t)
	s := startShop(t, 3)
	rerun := func(id, body string) harness.Response {
		return s.Cluster[1].Request(200, http.MethodPost, "/workflows/"+id+"/rerun", body)
	}

	t.Run("steps and parts share the cache with calls", func(t *testing.T) {
		const steps = `
			{"name":"list","type":"test.main.echo","args":{"value":[1,2,1]}},
			{"name":"parts","type":"shop.main.cached","each":{"$from":"list"},"args":{"value":{"$item":""}}},
			{"name":"ref","type":"shop.main.cached","args":{"value":{"$from":"list","path":"/1"}}},
			{"name":"both","type":"shop.main.cached","each":[7],"args":{"value":[{"$item":""},{"$from":"list"}]}},
			{"name":"plain","type":"shop.main.cached","args":{"value":3}}`
		one := s.call("cached", `{"value":1}`)
		id := s.start(steps)
		first, two := s.results(id), s.call("cached", `{"value":2}`)
		for name, want := range map[string][]string{
			"parts": {one, two, one}, "ref": {two}, "both": {s.call("cached", `{"value":[7,[1,2,1]]}`)},
			"plain": {s.call("cached", `{"value":3}`)},
		} {
			if !slices.Equal(first[name], want) {
				t.Errorf("the step %s has %v, want %v", name, first[name], want)
			}
		}
		other := s.results(s.start(strings.Replace(steps, "[1,2,1]", "[1,5,1]", 1)))
		if other["parts"][0] != one || other["ref"][0] == two || other["both"][0] == first["both"][0] {
			t.Errorf("with another list, the results are %v; before, they were %v", other, first)
		}
		rerun(id, `{"from":"list"}`)
		if got := s.results(id); !slices.Equal(got["parts"], first["parts"]) {
			t.Errorf("after a rerun of the step before, the parts have %v, want %v", got["parts"], first["parts"])
		}
		rerun(id, `{"from":"plain"}`)
		if got := s.results(id); got["plain"][0] == first["plain"][0] {
			t.Error("a step that the rerun names got a cached result")
		}
	})

	t.Run("a new value of a variable is a change", func(t *testing.T) {
		for _, value := range []string{"2", "3"} {
			s.set("RATE", value)
			if got := s.call("rate", `{}`); got != `"`+value+`"` {
				t.Errorf("got %s, want %s", got, value)
			}
		}
	})

	t.Run("a rerun repeats no part after the failed step", func(t *testing.T) {
		s.set("BROKEN", "2")
		id := s.start(`
			{"name":"check","type":"shop.main.check","each":[1,2,3,3],"args":{"n":{"$item":""}},"on_failure":"continue"},
			{"name":"good","type":"shop.main.present","args":{"values":{"$from":"check"}}},
			{"name":"pay","type":"shop.main.paid","each":{"$from":"good"},"args":{"value":{"$item":""}}},
			{"name":"mail","type":"shop.main.paid","each":[1],"args":{"value":[{"$item":""},{"$from":"good"}]}}`)
		before := s.results(id)
		rerun(id, "") // the step fails again
		s.results(id)
		s.set("BROKEN", "0")
		harness.CheckContains(t, string(rerun(id, "").Body), "all parts of the step mail run again")
		after := s.results(id)
		if pay := after["pay"]; len(pay) != 4 || !slices.Equal([]string{pay[0], pay[2], pay[3]}, before["pay"]) ||
			slices.Contains(before["pay"], pay[1]) || after["mail"][0] == before["mail"][0] {
			t.Errorf("the results are %v; before the rerun, they were %v", after, before)
		}
	})

	t.Run("code asks for attempts", func(t *testing.T) {
		if got := s.call("poll", `{}`); got != "3" {
			t.Errorf("got %s, want 3", got)
		}
		id := s.Cluster[0].Submit(`{"type":"shop.main.once","args":{}}`)
		if got := s.Cluster[0].WaitFinished(id, time.Minute); got.Status != "FAILURE" || got.Attempt != 1 {
			t.Errorf("with max_attempts=1, the task is %s", got.Raw)
		}
	})

	t.Run("delete", func(t *testing.T) {
		items := "[0" + strings.Repeat(",0", 1100) + "]" // more than one command deletes
		id := s.start(`{"name":"parts","type":"test.main.echo","each":` + items + `,"args":{"value":1},"tags":["gone"]},
			{"name":"last","type":"test.main.echo","after":["parts"],"args":{"value":1},"tags":["gone"]}`)
		s.results(id)
		rerun(id, `{"from":"parts"}`)
		s.results(id)
		harness.CheckContains(t, s.Cluster[2].CLI("workflow", "rm", id), "DELETED")
		for _, p := range s.Cluster {
			p.Request(404, http.MethodGet, "/workflows/"+id+"?consistency=linearizable", "")
			harness.CheckContains(t, string(p.Request(200, http.MethodGet, "/tasks/count?tag=gone&consistency=linearizable", "").Body), `"total":0`)
		}
		id = s.start(`{"name":"a","type":"test.main.echo","args":{"value":1},"where":{"zone":"none"}}`)
		s.Cluster[1].Request(409, http.MethodDelete, "/workflows/"+id, "")
	})
}

// TestRerunAfterRetention checks that a rerun is refused once parts that succeeded are gone.
func TestRerunAfterRetention(t *testing.T) {
	s := startShop(t, 1, "--max-finished", "20")
	p := s.Cluster[0]
	s.set("BROKEN", "9")
	id := s.start(`{"name":"a","type":"shop.main.check","each":[0,1,2,3,4,5,6,7,8,9],"args":{"n":{"$item":""}}}`)
	s.results(id)
	for range 10 { // one finished task too many
		p.RunTask("test.main.echo", `{"value":1}`)
	}
	harness.Eventually(t, time.Minute, "a part is purged", func() error {
		if count := p.Request(200, http.MethodGet, "/tasks/count?workflow="+id, ""); strings.Contains(string(count.Body), `"total":11`) {
			return fmt.Errorf("got %s", count.Body)
		}
		return nil
	})
	harness.CheckContains(t, string(p.Request(422, http.MethodPost, "/workflows/"+id+"/rerun", "").Body), "no longer kept")
}
