package history

import (
	"errors"
	"net"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
	"testing/synctest"
	"time"
)

// direct passes requests to a handler in this process.
type direct struct{ handler http.Handler }

func (d direct) RoundTrip(r *http.Request) (*http.Response, error) {
	w := httptest.NewRecorder()
	d.handler.ServeHTTP(w, r)
	return w.Result(), r.Context().Err()
}

// runWorkload runs a workload against the fake in virtual time, and checks its history.
func runWorkload(t *testing.T, fault fakeFault) *Report {
	t.Helper()
	var (
		h       *History
		journal Memory
	)
	synctest.Test(t, func(t *testing.T) {
		transport := direct{newFake(t, &journal, fault)}
		rec := NewRecorder(time.Now)
		w, err := NewWorkload(Config{
			Nodes:     []Node{{"n1", "http://n1"}, {"n2", "http://n2"}},
			Transport: func(int) http.RoundTripper { return transport },
			Recorder:  rec, Seed: 1, Duration: 20 * time.Second,
		})
		if err != nil {
			t.Fatal(err)
		}
		w.Run(t.Context())
		if err := w.WaitFinal(t.Context()); err != nil {
			t.Error(err)
		}
		h = rec.History()
	})
	return Check(h, journal.Entries(), Options{Faults: 1, MinRate: 20, Grace: time.Second})
}

// TestWorkload checks that a cluster without faults gets no violations, and that the workload uses
// all kinds of requests.
func TestWorkload(t *testing.T) {
	r := runWorkload(t, noFault)
	if len(r.Violations) > 0 {
		t.Errorf("got %v", r)
	}
	for _, k := range []Kind{Submit, Batch, Read, Wait, Cancel, Delete, List} {
		if r.Ops[k][OK] == 0 {
			t.Errorf("no %s was acknowledged: %v", k, r)
		}
	}
	for _, status := range []string{"SUCCESS", "FAILURE", "REVOKED"} {
		if r.Ends[status] == 0 {
			t.Errorf("no task ended as %s: %v", status, r)
		}
	}
	if r.Reruns == 0 || r.Ops[Submit][Refused] == 0 || r.Ops[Submit][Unknown] == 0 {
		t.Errorf("want some reruns, rejected and unknown requests: %v", r)
	}
}

// TestWorkloadFinds checks that the workload finds a cluster that breaks a promise from time to
// time.
func TestWorkloadFinds(t *testing.T) {
	for fault, want := range map[fakeFault]string{
		forgets: "is not final at n1 in the end",
		doubles: "stands for",
		repeats: "ran an attempt twice",
		revives: "has two final records",
		keeps:   "shows a deleted task",
		crowds:  "the limit of 3 was exceeded",
	} {
		t.Run(want, func(t *testing.T) {
			if r := runWorkload(t, fault); !strings.Contains(strings.Join(r.Violations, "\n"), want) {
				t.Errorf("got %v, want a violation with %q", r, want)
			}
		})
	}
}

// refusing refuses every connection.
type refusing struct{}

func (refusing) RoundTrip(*http.Request) (*http.Response, error) {
	return nil, &net.OpError{Op: "dial", Err: errors.New("refused")}
}

// TestWorkloadStops checks a workload without a cluster. It ends in time, keeps its rate, and gets
// a violation because nothing was acknowledged.
func TestWorkloadStops(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		rec := NewRecorder(time.Now)
		w, err := NewWorkload(Config{
			Nodes: []Node{{"n1", "http://n1"}}, Transport: func(int) http.RoundTripper { return refusing{} },
			Recorder: rec, Rate: 10, Duration: 10 * time.Second, FinalTimeout: 5 * time.Second,
		})
		if err != nil {
			t.Fatal(err)
		}
		start := time.Now()
		w.Run(t.Context())
		if took := time.Since(start); took != 10*time.Second {
			t.Errorf("Run took %s, want 10s", took)
		}
		h := rec.History()
		if n := len(h.Ops); n == 0 || n > 500 { // by four writers, one client that cancels, and one that reuses ids
			t.Errorf("got %d requests, want at most 500", n)
		}
		if r := Check(h, nil, Options{Faults: 1}); len(r.Violations) == 0 {
			t.Errorf("got %v, want a violation: nothing was acknowledged", r)
		}

		w.ids.addListed([]Listed{{"a", 1}})
		start = time.Now()
		err = w.WaitFinal(t.Context())
		if took := time.Since(start); err == nil || took > 6*time.Second || !strings.Contains(err.Error(), "n1/a") {
			t.Errorf("Settle: got %v after %s, want an error that names n1/a after 5s", err, took)
		}
	})
}

func TestConfig(t *testing.T) {
	rec := NewRecorder(time.Now)
	for want, c := range map[string]Config{
		"at least one node is required": {Recorder: rec},
		"a recorder is required":        {Nodes: []Node{{"n1", "http://n1"}}},
	} {
		if _, err := NewWorkload(c); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("got %v, want an error with %q", err, want)
		}
	}
}
