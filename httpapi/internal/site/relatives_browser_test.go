package site_test

import (
	"fmt"
	"net/http/httptest"
	"strings"
	"testing"

	"pytasks/fsm"
	"pytasks/httpapi"
	"pytasks/httpapi/internal/test/apitest"
	"pytasks/node/test/browser"
)

// TestTasksOfApplications: the pages of tasks with relatives, many attempts, and a message of Celery.
func TestTasksOfApplications(t *testing.T) {
	const oddType, traceID = "test.a-b:c+d#e", "5b8aa5a2d2c872e8321cf37308d69df2"
	s := apitest.New(func(o *httpapi.Options) { o.Packs, o.LoopbackOnly = addPack{}, true })
	add := func(id, taskType, args string, status fsm.Status) *fsm.Task {
		s.Tasks.Tasks[id] = &fsm.Task{
			Key: make([]byte, 16), CustomId: id, Type: taskType, Args: []byte(args), Status: status, Priority: 5,
			CreatedMs: apitest.Created,
		}
		return s.Tasks.Tasks[id]
	}
	parent := add("p:1", "test.main.add", `{"x":1,"y":2,"$celery":{"embed":{"chord":"body"}}}`, fsm.Status_STARTED)
	parent.Attempt, parent.NodeBoot, parent.AssignedMs = 150, &fsm.NodeBoot{Node: 1}, apitest.Created+150_000
	parent.Trace = &fsm.Trace{Traceparent: "00-" + traceID + "-051581bf3cb55c13-01"}
	parent.Progress = &fsm.Progress{Text: "UPLOADING", Data: []byte(`{"$celery":{"result":{"value":{"file":"<b>a.png</b>"}}}}`)}
	for i := int64(130); i < 150; i++ {
		parent.PastAttempts = append(parent.PastAttempts, &fsm.PastAttempt{
			Attempt: uint32(i), Node: 1, StartMs: apitest.Created + 1000*i, EndMs: apitest.Created + 1000*i + 500, Reason: fsm.ReasonAgain,
		})
	}
	child := add("child", oddType, `{"to":"ann","$celery":{"options":"`+strings.Repeat("x", 300)+`"}}`, fsm.Status_SCHEDULED)
	child.Parent = parent.ID()
	for i := range 120 {
		child.After = append(child.After, fmt.Sprint("part-", i))
	}
	s.Tasks.OnList = func(f fsm.Filter) (page fsm.Page, err error) {
		if f.Parent == parent.ID() || f.Type == oddType {
			page.Tasks = []*fsm.Task{child}
		}
		return page, nil
	}
	s.Tasks.OnCount = func(fsm.Filter) (counts fsm.StatusCounts, err error) { return counts, nil }
	s.Tasks.OnLog = func(string, bool, func([]byte) error) error { return nil }
	s.Tasks.OnItems = func(string, bool, func(uint32, []byte) error) (*fsm.Task, error) { return parent, nil }
	server := httptest.NewServer(s)
	defer server.Close()
	p := browser.Open(t)
	sees := func(texts ...string) {
		for _, text := range texts {
			p.Until(fmt.Sprintf("document.body.innerText.includes(%q)", text))
		}
	}

	p.Goto(server.URL + "/#task/p:1")
	sees(traceID, "UPLOADING", "<b>a.png</b>", "Waited 10 s", "in the last 21 of 150 attempts", "Celery message", `to="ann"`)
	p.Until(`!/\$celery|chord/.test(document.body.innerText)`)
	p.Screenshot("application-task")
	p.ClickNamed("link", oddType)
	sees("120 tasks")
	p.ClickNamed("link", oddType) // now the heading
	p.Until(`document.querySelector(".task-list")?.innerText.includes('to="ann"')`)
	p.Goto(server.URL + "/#task/child")
	p.ClickNamed("link", "p:1")

	// With the message, a second run would join the chord of the first.
	p.ClickNamed("link", "Edit and run")
	sees("Call it from your programs")
	p.Until(`!/celery|priority/.test(document.body.innerText)`)
}
