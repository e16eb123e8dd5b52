package commands

import (
	"encoding/json"
	"fmt"
	"net/http"
	"strings"
	"testing"

	"pytasks/node/client/clienttest"
)

// nodeWithRun returns a node with one run of ann, which has a failure. All texts of users end in suffix.
func nodeWithRun(t *testing.T, suffix string) (*clienttest.API, string) {
	const usage = `{"phases":{"importing":70,"computing":12},"cpu_seconds":80,"peak_memory":209715200}`
	const run = `{"name":"fit$","owner":"ann","status":"RUNNING","types":["p.call.fit"],"started_at":"2030-01-02T03:04:05Z",
		"calls":{"total":200,"done":90,"failed":2,"running":9,"waiting":99},"seconds":22.3,"seconds_left":26,
		"pending_reason":"needs a GPU$","usage":` + usage + `}`
	const call = `"type":"p.call.fit","run":"fit$","args":{"call":"563$","workers":"w","data":"UElDS0xF"},"usage":` + usage
	answers := map[string]string{
		"/runs":              `{"items":[` + run + `],"more":true}`,
		"/runs/fit":          run,
		"/runs/fit/timeline": `{"bottleneck":{"cause":"importing","text":"Imports take long.$"},"notes":["Use less memory.$"]}`,
		"/runs/fit/cancel":   `{"cancelled":18}`,
		"/runs/fit/retry":    `{"retried":2,"ids":["a","b"]}`,
		"/tasks/failures": `{"failures":[{"type":"p.call.fit","error":{"type":"ValueError","message":"bad$"},"count":2,
			"task":"bad"}]}`,
		"/task/bad":  `{"id":"bad","status":"FAILURE",` + call + `,"error":{"message":"bad","exception":{"call":"fit(617$)"}}}`,
		"/task/good": `{"id":"good","status":"SUCCESS",` + call + `,"result":{"value":"0.93$","data":"UElDS0xF"}}`,
	}
	quoted, _ := json.Marshal(suffix)
	api, url := clienttest.New(t)
	api.Override = func(w http.ResponseWriter, r *http.Request) bool {
		answer, ok := answers[strings.Replace(r.URL.Path, "fit"+suffix, "fit", 1)]
		fmt.Fprint(w, strings.ReplaceAll(answer, "$", string(quoted[1:len(quoted)-1])))
		return ok
	}
	return api, url
}

func TestRuns(t *testing.T) {
	for _, test := range []struct {
		line    string
		code    int
		says    string // parts of the output, separated by |; spaces count as one
		request string // a part of the last one
	}{
		{"runs", 0, "fit ann RUNNING 92/200 2|22 s, 26 s left|raise --limit", "GET /runs?limit=50"},
		{"runs ls --status running --owner ann --json", 0, `{"items":[{"name":"fit"`, "owner=ann&status=RUNNING"},
		{"runs fit", 2, "pytasks runs show NAME", ""},
		{"runs show ..", 2, "not the name of a run", ""},
		{"runs show fit --owner ann", 0, "calls 92/200, 2 failed, 9 running, 99 waiting|needs a GPU|" +
			"importing 1:10, computing 12 s|CPU time 1:20|200 MiB|Imports take long.|Use less memory.|" +
			"2 tasks of p.call.fit: ValueError: bad|fit(617), task bad|/#runs/fit?owner=ann", "GET /task/bad"},
		{"runs show fit --json", 0, `"total":200|"cause":"importing"|"failures":[{"type"`,
			"owner=ann&retried=false&run=fit&since=2030-01-02T03%3A04%3A05Z"},
		{"runs cancel fit", 1, "fit is RUNNING: 92/200|Cancel? [y/N]|nothing was changed", "GET /runs/fit"},
		{"runs cancel fit --owner ann --yes", 0, "cancelled fit, with 18 tasks", "POST /runs/fit/cancel?owner=ann"},
		{"runs retry fit", 1, "Retry? [y/N]", "GET /runs/fit"},
		{"runs retry fit -y --json", 0, `"ids":["a","b"]`, "POST /runs/fit/retry"},
		{"task ls --run fit", 0, "ID", "run=fit"},
		{"task retry --run fit", 0, "0 FAILURE tasks of the run fit", "run=fit&status=FAILURE"},
		{"task get good", 0, "args 563|run fit|phases importing|CPU time|peak memory 200 MiB|result 0.93", ""},
		{"task get bad", 0, "failed call fit(617)", ""},
		{"task get good --json", 0, `"data":"UElDS0xF"`, ""},
	} {
		api, url := nodeWithRun(t, "")
		code, out, errs := runCLI(t, map[string]string{"PYTASKS_ADDR": url}, strings.Fields(test.line)...)
		got := strings.Join(strings.Fields(out+errs), " ")
		for part := range strings.SplitSeq(test.says, "|") {
			if code != test.code || !strings.Contains(got, part) {
				t.Errorf("%s: got code %d and %q, want %d and %q", test.line, code, got, test.code, part)
			}
		}
		if strings.Contains(got, "UElDS0xF") && !strings.HasSuffix(test.line, "--json") {
			t.Errorf("%s: got %q, want no pickle", test.line, got)
		}
		if all := api.Requests(); test.request != "" && !strings.Contains(all[len(all)-1], test.request) {
			t.Errorf("%s: got the requests %q, want %q last", test.line, all, test.request)
		}
	}
}

func TestTextsOfRunsStayText(t *testing.T) {
	_, url := nodeWithRun(t, "\x1b[2J\a")
	for _, line := range []string{
		"runs", "runs show fit", "runs cancel fit", "runs cancel fit -y", "task get good", "task get bad",
		"task watch good", "__complete runs show f",
	} {
		_, out, errs := runCLI(t, map[string]string{"PYTASKS_ADDR": url}, strings.Fields(line)...)
		if got := out + errs; strings.ContainsAny(got, "\x1b\a") || !strings.Contains(got, "\uFFFD[2J") {
			t.Errorf("%s: got %q, want the sequence as text", line, got)
		}
	}
}
