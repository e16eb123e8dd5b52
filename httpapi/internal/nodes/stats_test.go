package nodes_test

import (
	"strings"
	"testing"
	"time"

	"pytasks/httpapi"
	"pytasks/httpapi/internal/test/apitest"
	"pytasks/httpapi/wire"
)

type fakeStats struct{ step time.Duration }

func (f *fakeStats) LastHour(step time.Duration) wire.Stats {
	f.step = step
	ran := wire.StatsFinished{Succeeded: 2, Wait: &wire.StatsTimes{Median: 0.01, P95: 0.5}, Run: &wire.StatsTimes{Median: 1, P95: 2.5}}
	return wire.Stats{
		Step: int(step.Seconds()), Total: wire.StatsTotals{Submitted: 3, StatsFinished: ran}, Types: []wire.StatsType{{Type: "p.f", StatsFinished: ran}},
		Points: []wire.StatsPoint{{At: time.Unix(0, 0).UTC()}, {At: time.Unix(60, 0).UTC(), StatsTotals: wire.StatsTotals{Submitted: 3, StatsFinished: ran}}},
	}
}

func TestStats(t *testing.T) {
	stats := &fakeStats{}
	s := apitest.New(func(o *httpapi.Options) { o.Stats = stats })
	for query, want := range map[string]time.Duration{
		"": time.Minute, "?step=10s": 10 * time.Second, "?step=30": 30 * time.Second, "?step=1h": time.Hour,
		"?step=5s": 0, "?step=0": 0, "?step=7m": 0, "?step=2h": 0, "?step=15s": 0, "?step=10.5": 0, "?step=soon": 0,
	} {
		stats.step = 0
		w := s.Do("GET", "/stats"+query, "")
		if stats.step != want || (w.Code == 200) != (want > 0) || w.Code != 200 && !strings.Contains(w.Body.String(), "divides an hour") {
			t.Errorf("%q: got %d for the step %s, want %s; %s", query, w.Code, stats.step, want, w.Body)
		}
	}
	const want = `{"step":60,"points":[` +
		`{"at":"1970-01-01T00:00:00Z","submitted":0,"succeeded":0,"failed":0,"revoked":0,"wait":null,"run":null},` +
		`{"at":"1970-01-01T00:01:00Z","submitted":3,"succeeded":2,"failed":0,"revoked":0,"wait":{"median":0.01,"p95":0.5},"run":{"median":1,"p95":2.5}}],` +
		`"total":{"submitted":3,"succeeded":2,"failed":0,"revoked":0,"wait":{"median":0.01,"p95":0.5},"run":{"median":1,"p95":2.5}},` +
		`"types":[{"type":"p.f","succeeded":2,"failed":0,"revoked":0,"wait":{"median":0.01,"p95":0.5},"run":{"median":1,"p95":2.5}}]}` + "\n"
	if got := s.Do("GET", "/stats", "").Body.String(); got != want {
		t.Errorf("got  %s\nwant %s", got, want)
	}
}
