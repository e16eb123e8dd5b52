package admit_test

import (
	"net/http"
	"strings"
	"testing"
	"time"

	"pytasks/httpapi/internal/admit"
	"pytasks/httpapi/internal/test/apitest"
)

func TestOptionSpellings(t *testing.T) {
	const eta = 1893553445000 // 2030-01-02T03:04:05Z
	for target, body := range map[string]string{
		"/task": `{"type":"test.main.none","args":{},"timeout":"1-12:00:00","expires":"P1W","memory":"512Mi",` +
			`"cpu":"500m","eta":"2030-01-02 04:04:05+01:00","limit":{"key":"k","rate":"10/2 hours"}}`,
		"/run/test.main.none?timeout=1d12h&expires=1w&memory=512m&cpu=0.5&eta=2030-01-02T04:04:05+01:00&limit=k=10/PT2H": "{}",
	} {
		s := apitest.New()
		if w := s.Do(http.MethodPost, target, body); w.Code >= 300 {
			t.Fatalf("%s: got %d %s", target, w.Code, w.Body)
		}
		if n := s.Tasks.Last(t); n.TimeoutMs != 36*3600_000 || n.Expires.AfterMs != 168*3600_000 || n.EtaMs != eta ||
			n.Resources.Memory != 512<<20 || n.Resources.CpuMilli != 500 || n.Limit.Rate.PerMs != 2*3600_000 {
			t.Errorf("%s: got %v, want 36 h, a week, 512 MiB, half a CPU, %d and two hours", target, n, eta)
		}
	}
}

func TestAmbiguousOptions(t *testing.T) {
	for option, want := range map[string]string{
		`"timeout":"10:30"`:        "write 10h30m or 10m30s",
		`"delay":"P1M"`:            "such as 30d",
		`"deadline":"17:00:00"`:    "add the date",
		`"eta":"2030-01-02 03:04"`: "write 2030-01-02T03:04:00Z",
	} {
		w := apitest.New().Do(http.MethodPost, "/task", `{"type":"test.main.none","args":{},`+option+`}`)
		if w.Code != http.StatusUnprocessableEntity || !strings.Contains(w.Body.String(), want) {
			t.Errorf("%s: got %d %s, want 422 with %q", option, w.Code, w.Body, want)
		}
	}
}

// TestSchedulesAreStoredForOlderLeaders: the leader parses a schedule again for each run.
func TestSchedulesAreStoredForOlderLeaders(t *testing.T) {
	const (
		typed = `{"args":{"timeout":"1w"},"timeout":"1w","expires":"7d","memory":"1G","cpu":"500m","cache":"no",` +
			`"retry":{"max":"PT1M"},"limit":{"key":"k","rate":"5/hr"}}`
		stored = `{"args":{"timeout":"1w"},"timeout":"168h","expires":"7d","memory":"1073741824","cpu":0.5,"cache":"false",` +
			`"retry":{"max":"1m"},"limit":{"key":"k","rate":"5/h"}}`
	)
	plan, faults := (&admit.ScheduleChange{Name: "a", Cron: "TZ=Asia/Tokyo @every 1d", Task: []byte(typed)}).Plan(time.Now())
	if faults != nil || plan.Cron != "@every 24h" || plan.Timezone != "Asia/Tokyo" || string(plan.Task) != stored {
		t.Errorf("got %v, %v, want @every 24h in Tokyo and %s", plan, faults, stored)
	}
	plan, faults = (&admit.ScheduleChange{
		Name: "a", At: []byte(`"2030-01-02 09:00"`), Timezone: "Asia/Tokyo", Workflow: []byte(`{"steps":[` + typed + `,{}]}`),
	}).Plan(time.Unix(0, 0))
	if faults != nil || plan.AtMs != 1893542400000 || string(plan.Workflow) != `{"steps":[`+stored+`,{}]}` {
		t.Errorf("got %v, %v, want midnight in UTC and a step %s", plan, faults, stored)
	}
}
