package commands

import (
	"io"
	"net/http"
	"strings"
	"testing"

	"pytasks/node/client/clienttest"
)

// TestWebhookCommands checks what the commands send, and what they print.
func TestWebhookCommands(t *testing.T) {
	api, url := clienttest.New(t)
	sent, accepted := "", "true"
	api.Override = func(w http.ResponseWriter, r *http.Request) bool {
		if !strings.HasPrefix(r.URL.Path, "/webhooks") {
			return false
		}
		body, _ := io.ReadAll(r.Body)
		sent = r.Method + " " + r.URL.Path + " " + string(body)
		const hook = `{"name":"pager","url":"https://example.org","status":["FAILURE"],"type":"sim.*","state":"failing","error":"it answered 500","accepted":7,"retrying":2`
		switch r.Method {
		case http.MethodGet:
			_, _ = io.WriteString(w, `{"webhooks":[`+hook+`}]}`)
		case http.MethodPost:
			_, _ = io.WriteString(w, `{"accepted":`+accepted+`,"answer":"200 OK","error":"it answered 500"}`)
		default:
			_, _ = io.WriteString(w, hook+`,"secret":"whsec_x"}`)
		}
		return true
	}
	for _, tt := range []struct {
		args, sent, out string
		code            int
	}{
		{"set pager https://example.org --status failure,REVOKED --type sim.*", `PUT /webhooks/pager {"url":"https://example.org","status":["failure","REVOKED"],"type":"sim.*"}`, "whsec_x\n", 0},
		{"set pager https://example.org --secret whsec_x", `PUT /webhooks/pager {"url":"https://example.org","secret":"whsec_x"}`, "", 0},
		{"ls", "GET /webhooks ", "pager  failing  7         2        FAILURE type=sim.*  https://example.org  it answered 500", 0},
		{"test pager", "POST /webhooks/pager/test ", "accepted: 200 OK", 0},
		{"test pager", "POST /webhooks/pager/test ", "", 1},
		{"rm pager", "DELETE /webhooks/pager ", "", 0},
	} {
		if accepted = "true"; tt.code != 0 {
			accepted = "false"
		}
		args := append([]string{"webhook"}, append(strings.Fields(tt.args), "--addr", url)...)
		code, out, errs := runCLI(t, nil, args...)
		if code != tt.code || sent != tt.sent || !strings.Contains(out, tt.out) || tt.out == "" && out != "" {
			t.Errorf("%s: exit code %d, sent %s, printed\n%s%s\nwant %s and\n%s", tt.args, code, sent, out, errs, tt.sent, tt.out)
		}
	}
}
