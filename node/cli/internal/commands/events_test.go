package commands

import (
	"context"
	"io"
	"net/http"
	"strings"
	"testing"

	"pytasks/node/cli/internal/console"
	"pytasks/node/client/clienttest"
)

// TestEventsCommand checks what `pytasks events` prints, and that it continues after the last event if
// a request fails.
func TestEventsCommand(t *testing.T) {
	api, url := clienttest.New(t)
	var queries []string
	ctx, cancel := context.WithCancel(t.Context())
	api.Override = func(w http.ResponseWriter, r *http.Request) bool {
		if r.URL.Path != "/events" {
			return false
		}
		queries = append(queries, r.URL.RawQuery)
		switch len(queries) {
		case 1:
			_, _ = io.WriteString(w, `{"events":[],"after":"7-0"}`)
		case 2:
			_, _ = io.WriteString(w, `{"events":[{"id":"7-1","kind":"task","time":"2026-12-24T03:00:00Z","task":"x1","type":"sim.a","status":"FAILURE",`+
				`"attempt":3,"node":"n2","error":{"type":"ValueError","message":"no such card"}},`+
				`{"id":"7-2","kind":"workflow","time":"2026-12-24T03:00:00Z","workflow":"w1","name":"nightly","status":"SUCCESS"}],"after":"7-2"}`)
		case 3:
			w.WriteHeader(http.StatusBadGateway) // a proxy without a node
		default:
			cancel()
		}
		return true
	}
	code, out, errs := runCLIUntil(ctx, nil, "events", "--status", "failure", "--type", "sim.*", "--addr", url)
	for i, want := range []string{
		"status=FAILURE&type=sim.%2A&wait=0", "after=7-0&status=FAILURE&type=sim.%2A&wait=20s", "after=7-2&status=FAILURE&type=sim.%2A&wait=20s",
	} {
		if queries[i] != want {
			t.Errorf("request %d has the query %s, want %s", i+1, queries[i], want)
		}
	}
	if code != console.ExitOK || !strings.Contains(out, "FAILURE   sim.a x1, attempt 3 on n2: ValueError: no such card\n") ||
		!strings.Contains(out, "SUCCESS   workflow nightly w1\n") {
		t.Errorf("exit code %d, printed\n%s%s", code, out, errs)
	}
}
