package upgrade

import (
	"fmt"
	"net/http"
	"slices"
	"testing"

	"pytasks/fsm"
	"pytasks/httpapi/wire"
	"pytasks/node/test/harness"
)

const reprPack = `
from pytasks import task

@task
def both(value: dict) -> list:
    return [repr(value), value]
`

// TestTagsNeedLevel3: while release 2257499 runs on one node, the others refuse tags and calls that run code. What
// it has stored stays plain JSON, even if it looks like a tag.
func TestTagsNeedLevel3(t *testing.T) {
	harness.SkipIfShort(t)
	harness.NeedPython(t)
	t.Parallel()
	const (
		tag  = `{"$pytasks":"tuple","value":[1,2]}`
		task = `"type":"old.main.both","args":{"value":` + tag + `}`
		data = `["{'$pytasks': 'tuple', 'value': [1, 2]}",` + tag + `]`
		gate = `"where":{"gate":"open"}`
	)
	ps := startProgram(t, release{"2257499", fsm.Level2}.program(t))
	password := adminPassword(ps)
	old := newSession(ps[0], password)
	old.CLI("pack", "install", harness.WriteFolder(t, "old", "main.py", reprPack), "--addr", old.URL)
	finished, waiting := old.run(data, `{%s}`, task), old.create("/task", `{%s,%s}`, task, gate)
	flow := old.create("/workflows", `{"steps":[{"name":"a",%s},{"name":"b","type":"test.main.echo",%s,`+
		`"args":{"value":{"$from":"a","path":"/1/value"}}}]}`, task, gate)
	old.do(http.MethodPost, "/schedules", `{"name":"s","cron":"@yearly","task":{`+task+`}}`)

	upgrade(ps[1])
	upgrade(ps[2])
	s := newSession(ps[1], password)
	exact := session{s.Process, slices.Concat(s.admin, []string{wire.ValuesHeader, wire.ValuesExact})}
	sendsCode := session{s.Process, slices.Concat(s.admin, []string{"Content-Type", "application/gzip"})}
	calls := harness.ArchiveOf(t, "package.json", `{"name":"job","script":"job.py","calls":true}`, "job.py", "")
	call := fmt.Sprintf(`{"type":"old.call.f","args":{},"release":%q}`,
		harness.StringField(s.do(http.MethodGet, "/packs/old", ""), "release"))
	takesTags := func() bool {
		return exact.Request(http.StatusOK, http.MethodGet, "/ping", "", exact.admin...).Header.Get(wire.ValuesHeader) != ""
	}
	if takesTags() {
		t.Error("a node says that it takes tags before the upgrade is complete")
	}
	checkRefused(exact, http.MethodPost, "/task", `{`+task+`}`)
	checkRefused(exact, http.MethodPost, "/workflows", `{"steps":[{"name":"a","type":"test.main.echo","each":`+tag+`,"args":{"value":1}}]}`)
	checkRefused(sendsCode, http.MethodPost, "/packs", calls)
	checkRefused(s, http.MethodPost, "/task", call)
	if a, err := old.Send(http.MethodPost, "/task", call, old.admin...); err != nil || a.Code() != wire.CodeUnknownType {
		t.Errorf("the old node answers a call with %v, %v; want %s", a, err, wire.CodeUnknownType)
	}
	s.run(data, `{%s}`, task)
	ended := "/workflows/" + s.create("/workflows", doubling, `"priority":7`)
	s.await(ended, doubled)
	checkRefused(s, http.MethodDelete, ended, "") // that needs level 3, too

	upgrade(ps[0])
	s.await("/cluster", fmt.Sprintf(`{"level":%d}`, fsm.MaxLevel))
	if !takesTags() {
		t.Error("the upgraded cluster takes no tags")
	}
	s.do(http.MethodDelete, ended, "")
	sendsCode.do(http.MethodPost, "/packs", calls)
	s.do(http.MethodPost, "/nodes/n2/labels", `{"gate":"open"}`)
	for _, id := range []string{finished, waiting, s.create("/task/"+finished+"/retry", ""), s.create("/schedules/s/run", "")} {
		s.awaitResult(id, data)
		harness.CheckContains(t, string(exact.do(http.MethodGet, "/task/"+id+"?omit_args=1", "")), `{"$pytasks":"escaped","value":`+tag+`}`)
	}
	s.await("/workflows/"+flow, `{"status":"SUCCESS"}`)
	harness.CheckContains(t, string(s.do(http.MethodGet, "/workflows/"+flow, "")), `"result":`+data, `"result":[1,2]`)
}
