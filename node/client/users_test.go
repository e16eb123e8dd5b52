package client

import (
	"io"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
)

// TestAudit: the audit log has the content type of a slow installation, but any number of objects.
func TestAudit(t *testing.T) {
	for _, log := range []string{"", `{"index":1}` + "\n", `{"index":1}` + "\n" + `{"index":2}` + "\n"} {
		node := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			w.Header().Set("Content-Type", typeLines)
			if r.URL.Query().Get("after") == "0" {
				io.WriteString(w, log)
			}
		}))
		defer node.Close()
		var got strings.Builder
		if err := newTestClient(t, node.URL).Audit(t.Context(), AuditFilter{}, &got); err != nil || got.String() != log {
			t.Errorf("got %q, %v; want %q", got.String(), err, log)
		}
	}
}
