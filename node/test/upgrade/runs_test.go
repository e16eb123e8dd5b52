package upgrade

import (
	"encoding/json"
	"fmt"
	"net/http"
	"slices"
	"strings"
	"testing"

	"pytasks/node/test/libraries"
)

// runs is what useRuns has left in a cluster: runs, and graphs of tasks. It is saved with the data directories of each
// release, so its fields can only be added to.
type runs struct {
	Python  string              `json:"python"`  // the version that ran study.py, such as 3.11
	Results map[string][]string `json:"results"` // what study.py has printed
	Views   views               `json:"views"`
}

// graph has a task that finishes, and one that waits. A third reads both results, and a fourth a failed task.
const graph = `{"tasks":[
	{"type":"test.main.echo","args":{"value":{"x":20}}},
	{"type":"test.main.add","args":{"x":{"$from":0,"path":"/x"},"y":2},"inputs":[0],"where":{"runs":"open"},"readers":1},
	{"id":"reader","type":"test.main.add","args":{"x":{"$from":0,"path":"/x"},"y":{"$from":1}},"inputs":[0,1]},
	{"id":"bad-input","type":"test.main.fail","args":{"message":"no luck"},"retry":{"max_attempts":1}},
	{"id":"bad-reader","type":"test.main.echo","args":{"value":{"$from":0}},"inputs":[3]}]}`

// useRuns leaves a named run that a program can resume, a failed run and a cancelled one. It also leaves graphs that
// wait for the label runs=open. It needs level 4.
func useRuns(s session, r release) *runs {
	s.T.Helper()
	u := &runs{Python: pythonVersion(s.T), Results: study(s, r, "3", "--leave"), Views: views{}}
	s.await("/runs/study", `{"status":"SUCCESS","calls":{"done":6}}`)
	s.await("/runs/later", `{"calls":{"done":2}}`)

	s.create("/task", `{"type":"test.main.fail","args":{"message":"no luck"},"retry":{"max_attempts":1},"run":"failed"}`)
	s.await("/runs/failed", `{"status":"FAILURE"}`)
	s.create("/task", `{"type":"test.main.add","args":{"x":1,"y":1},"delay":3600,"run":"cancelled"}`)
	s.do(http.MethodPost, "/runs/cancelled/cancel", "")
	s.await("/runs/cancelled", `{"status":"CANCELLED"}`)

	s.do(http.MethodPost, "/tasks/batch", graph)
	s.await("/task/bad-reader", `{"status":"FAILURE","failed_input":"bad-input"}`)
	for _, path := range []string{"/runs/study", "/runs/failed", "/runs/cancelled", "/task/bad-reader"} {
		u.Views.keep(s, path)
	}
	return u
}

// finish resumes the named run with the release's client and with today's, and lets the graphs finish.
func (u *runs) finish(s session, r release) {
	t := s.T
	t.Helper()
	earlier := u.Results
	if u.Python != pythonVersion(t) { // another Python may write other pickles, and then its calls run again
		earlier = nil
	}
	for i, caller := range []release{r, current} {
		results := study(s, caller, fmt.Sprint(4+i))
		for way, want := range earlier {
			if got := results[way]; len(got) != 4+i || !slices.Equal(got[:len(want)], want) {
				t.Errorf("the client of %s resumes %s with %q, want %q and one more", caller.commit, way, got, want)
			}
		}
		earlier = results
	}
	s.await("/runs/study", `{"status":"SUCCESS","starts":3,"calls":{"done":10,"reused":8}}`)

	s.open("runs")
	s.await("/runs/later", `{"calls":{"done":5,"failed":0}}`)
	s.awaitResult("reader", "42")

	late := s.create("/task", `{"type":"test.main.add","args":{"x":1,"y":1},"run":"cancelled"}`)
	s.await("/task/"+late, `{"status":"REVOKED"}`)
	s.do(http.MethodPost, "/runs/failed/retry", "")
	s.await("/task?run=failed", `{"items":[{"status":"FAILURE"},{"status":"FAILURE"}]}`)
	s.await("/runs/failed", `{"status":"FAILURE","calls":{"failed":1}}`)
}

// study runs testdata/study/study.py with the client of a release, and returns its results.
func study(s session, r release, args ...string) (results map[string][]string) {
	s.T.Helper()
	cmd := s.command(r, "study", slices.Concat([]string{libraries.Debian, "study.py"}, args)...)
	must(s.T, json.Unmarshal([]byte(outputOf(s.T, cmd)), &results))
	return results
}

// pythonVersion returns the minor version of libraries.Debian, such as 3.11.
func pythonVersion(t *testing.T) string {
	t.Helper()
	return strings.TrimSpace(output(t, ".", libraries.Debian, "-Sc", `import sys; print("%d.%d" % sys.version_info[:2])`))
}
