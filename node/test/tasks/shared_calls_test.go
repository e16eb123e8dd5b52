package tasks

import (
	"fmt"
	"net/http"
	"strings"
	"testing"
	"time"

	"pytasks/node/test/harness"
)

// meetingPack has calls that wait until all of them run, and then submit tasks with the client.
const meetingPack = `
import asyncio, threading
from pytasks import current, task

shared = task(concurrency=20, timeout="1m", max_attempts=1)
everyone = threading.Barrier(7)

@shared
def parent_of(): return current().parent

@shared
def in_thread():
    everyone.wait()
    return parent_of.remote() == current().id

@shared
async def on_loop():
    await asyncio.get_running_loop().run_in_executor(None, everyone.wait)
    return await parent_of.submit() == current().id

@shared
async def lose():
    await asyncio.get_running_loop().run_in_executor(None, everyone.wait)
    parent_of.options(id=current().id).submit()
`

// TestSharedCallsSubmitTasks runs seven calls at once on one CPU. Each submits with its own token, which makes it
// the parent. The call whose submission is refused fails alone.
func TestSharedCallsSubmitTasks(t *testing.T) {
	harness.NeedPython(t)
	ps := harness.StartCluster(t, 1, "--cpus", "1")
	p := ps[0]
	p.CLI("pack", "install", harness.WriteFolder(t, "meeting", "main.py", meetingPack))
	ps.WaitPackReady("meeting", 1)
	login := harness.Bearer(p.Login("admin", ps.AdminPassword())) // the task of an anonymous caller has no token
	submit := func(name string) string {
		body := fmt.Sprintf(`{"type":"meeting.main.%s","args":{}}`, name)
		return harness.StringField(p.Request(http.StatusOK, http.MethodPost, "/task", body, login...).Body, "id")
	}
	var ids []string
	for range 3 {
		ids = append(ids, submit("in_thread"), submit("on_loop"))
	}
	lost := p.WaitFinished(submit("lose"), 2*time.Minute)
	if lost.Error == nil || !strings.Contains(lost.Error.Message, "was not submitted") {
		t.Errorf("the call with a refused task has the error %+v", lost.Error)
	}
	for _, id := range ids {
		if task := p.WaitSucceeded(id, 2*time.Minute); string(task.Result) != "true" {
			t.Errorf("task %s is not the parent of the task that it has submitted", id)
		}
	}
}
