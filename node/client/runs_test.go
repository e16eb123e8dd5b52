package client

import (
	"encoding/json"
	"maps"
	"net/http"
	"net/http/httptest"
	"testing"

	"pytasks/httpapi/wire"
)

// TestReportRunToOldNode: a node of 0.5.0 gets the fields that it knows.
func TestReportRunToOldNode(t *testing.T) {
	for _, report := range []wire.RunReport{{Total: 2, Active: true}, {Total: 2, Commit: "c"}, {Total: 2, Program: "p"}} {
		accepted := make(chan map[string]any, 1)
		old := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			var body map[string]any
			if err := json.NewDecoder(r.Body).Decode(&body); err != nil || len(body) > 1 {
				http.Error(w, `{"message": "unknown field"}`, http.StatusBadRequest)
				return
			}
			accepted <- body
		}))
		t.Cleanup(old.Close)
		if err := newTestClient(t, old.URL).ReportRun(t.Context(), "r", report); err != nil {
			t.Fatalf("%+v: %v", report, err)
		}
		if got := <-accepted; !maps.Equal(got, map[string]any{"total": 2.0}) {
			t.Errorf("%+v: got %v, want only the total", report, got)
		}
	}
}
