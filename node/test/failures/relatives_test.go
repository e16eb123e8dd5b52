package failures

import (
	"errors"
	"fmt"
	"net/http"
	"strings"
	"sync"
	"testing"
	"time"

	"pytasks/httpapi/wire"
	"pytasks/node/config"
	"pytasks/node/test/harness"
)

const shopPack = `
import time
from pytasks import task

VERSION = %d

@task(release="latest")
def version():
    return VERSION

@task
def submit_child():
    return version.submit().id

@task(on_abort="shop.main.aborted", retry_on=[])
def hang(order: int):
    time.sleep(3600)

@task
def aborted(order: int):
    return order
`

// TestRelativesSurviveTheLeader submits tasks that depend on others and on a release that does not exist yet, and kills
// the leader. The new one must keep all promises, and keep two users apart.
func TestRelativesSurviveTheLeader(t *testing.T) {
	harness.SkipIfShort(t)
	harness.NeedPython(t)
	const trace = "00-5b8aa5a2d2c872e8321cf37308d69df2-051581bf3cb55c13-01"
	ps := harness.StartCluster(t, 3, "--anonymous", "none")
	admin := ps[0].Login(config.FirstUser, ps.AdminPassword())
	for _, p := range ps {
		p.Token = admin
	}
	leader := ps.Leader()
	rest := ps.Without(leader)
	install := func(version int) {
		folder := harness.WriteFolder(t, "shop", "main.py", fmt.Sprintf(shopPack, version))
		rest[0].CLI("pack", "install", folder, "--addr", rest[0].URL)
	}
	install(1)
	ann, bob := newShopper(rest[0], "ann"), newShopper(rest[0], "bob")

	ann.submit("hang?id=hang", `{"order":7}`, "traceparent", trace)
	ann.submit("version?id=last&after=hang&after=late", `{}`)
	ann.submit("version?id=pinned&after=hang&release=current", `{}`)
	bob.submit("version?id=bobs&after=hang", `{}`)
	rest[0].WaitStarted("hang")
	leader.Kill()
	rest.Leader()
	install(2)
	ann.node, bob.node = rest[1], rest[1]

	// Either this aborts the task, or the loss of its node already has.
	if _, err := ann.node.SendPatiently("POST", "/task/hang/cancel", "", ann.token...); err != nil {
		t.Fatal(err)
	}
	if got := ann.result("pinned"); got != "1" {
		t.Errorf("the task with the release current ran version %s, want 1", got)
	}
	handlers := ann.children("hang")
	if len(handlers) != 1 || handlers[0].Type != "shop.main.aborted" || handlers[0].Traceparent != trace || handlers[0].Owner != "ann" {
		t.Fatalf("got the children %+v, want one handler with the trace and the owner of the task", handlers)
	}
	if got := ann.result(handlers[0].ID); got != "7" {
		t.Errorf("the handler got the order %s, want 7", got)
	}
	harness.Eventually(t, time.Minute, "the task says that it waits for late", func() error {
		if got := ann.read("/task/last"); !strings.Contains(got, "waits for 1 of 2 tasks: late (not submitted yet)") {
			return errors.New(got)
		}
		return nil
	})

	// For bob, ann's task is like one that does not exist.
	if got := bob.read("/task/bobs/explain"); !strings.Contains(got, "hang (not submitted yet)") || len(bob.children("hang")) > 0 {
		t.Errorf("bob learns about ann's task: %s", got)
	}
	if got := bob.wait("hang", "0.2s"); !strings.Contains(got, `"unfinished"`) || strings.Contains(got, "hang") {
		t.Errorf("bob waits for ann's task, and gets %s", got)
	}

	var wg sync.WaitGroup
	wg.Go(func() {
		if got := ann.wait("late", "10m"); !strings.Contains(got, `"status":"SUCCESS"`) {
			t.Errorf("waiting for a task that does not exist yet: got %s", got)
		}
	})
	ann.submit("submit_child?id=late&traceparent="+trace, `{}`)
	wg.Wait()
	if got := ann.result("last"); got != "2" {
		t.Errorf("the task with the release latest ran version %s, want 2", got)
	}
	if got := ann.children("late"); len(got) != 1 || got[0].Parent != "late" || got[0].Traceparent != trace || !got[0].Latest {
		t.Errorf("got the children %+v, want one with the trace of its parent, and the release latest", got)
	}
}

// shopper is a user who may only run the tasks of the pack shop.
type shopper struct {
	node  *harness.Process
	token []string // the header
}

func newShopper(p *harness.Process, name string) *shopper {
	const password = "a long password"
	p.Request(http.StatusOK, "POST", "/users", `{"name":"`+name+`","password":"`+password+`","allowed_tasks":["shop.*"]}`)
	return &shopper{p, harness.Bearer(p.Login(name, password))}
}

// submit runs a function, whose name is followed by a query.
func (s *shopper) submit(call, args string, headers ...string) {
	s.node.Request(http.StatusOK, "POST", "/run/shop.main."+call, args, append(headers, s.token...)...)
}

func (s *shopper) read(path string) string {
	return string(s.node.Request(http.StatusOK, "GET", path, "", s.token...).Body)
}

func (s *shopper) result(id string) string {
	return string(s.node.WaitSucceeded(id, time.Minute).Result)
}

// wait returns the answer of POST /tasks/wait, or why there is none.
func (s *shopper) wait(id, timeout string) string {
	answer, err := s.node.Send("POST", "/tasks/wait?missing=wait&timeout="+timeout, `{"ids":["`+id+`"]}`, s.token...)
	if err != nil {
		return err.Error()
	}
	return string(answer.Body)
}

func (s *shopper) children(id string) []wire.Task {
	var list wire.TaskList
	if err := s.node.GetJSON("/task?consistency=linearizable&parent="+id, &list, s.token...); err != nil {
		s.node.T.Fatal(err)
	}
	return list.Items
}
