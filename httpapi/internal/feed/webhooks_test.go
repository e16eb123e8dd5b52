package feed_test

import (
	"encoding/json"
	"errors"
	"strings"
	"testing"

	"pytasks/fsm"
	"pytasks/httpapi"
	"pytasks/httpapi/auth"
	"pytasks/httpapi/internal/feed"
	"pytasks/httpapi/internal/test/apitest"
	"pytasks/httpapi/wire"
)

// TestSetWebhook checks which webhooks are accepted, which events they get, and that only the request that sets
// a secret shows it.
func TestSetWebhook(t *testing.T) {
	f := &apitest.FakeWebhooks{}
	s := apitest.New(func(o *httpapi.Options) { o.Webhooks = f })
	admin := s.Accounts.Add(t, "admin", []string{auth.Admin}, nil)
	const own = "whsec_MfKQ9r8GKYqrTwjUPD8ILPZIo2LaLaSw"
	for _, tt := range []struct {
		name, body string
		status     int
		filter     string
		secret     string // "new" for a random one
	}{
		{"pager", `{"url":"https://example.org/x"}`, 200, `{"status":["SUCCESS","FAILURE","REVOKED"]}`, "new"},
		{"pager", `{"url":"https://example.org/y","status":["failure"],"type":"sim.*"}`, 200, `{"status":["FAILURE"],"type":"sim.*"}`, ""},
		{"pager", `{"url":"http://10.0.0.7/y","new_secret":true}`, 200, `{"status":["SUCCESS","FAILURE","REVOKED"]}`, "new"},
		{"pager", `{"url":"http://10.0.0.7/y","secret":"` + own + `"}`, 200, `{"status":["SUCCESS","FAILURE","REVOKED"]}`, own},
		{"pager", `{"url":"ftp://example.org"}`, 422, "", ""},
		{"pager", `{"url":"https://example.org","status":["done"]}`, 422, "", ""},
		{"pager", `{"url":"https://example.org","secret":"whsec_short"}`, 422, "", ""},
		{"pager", `{"url":"https://example.org","tag":"` + strings.Repeat("x", fsm.MaxWebhookText) + `"}`, 422, "", ""},
		{"pager", `{"url":"https://example.org","events":["x"]}`, 400, "", ""},
		{"a%20b", `{"url":"https://example.org"}`, 422, "", ""},
		{"full", `{"url":"https://example.org"}`, 422, "", ""},
	} {
		w := s.Do("PUT", "/webhooks/"+tt.name, tt.body, "Authorization", admin)
		if w.Code != tt.status {
			t.Errorf("%s: got %d, %s; want %d", tt.body, w.Code, w.Body, tt.status)
			continue
		}
		if tt.status != 200 {
			continue
		}
		var got wire.Webhook
		if err := json.Unmarshal(w.Body.Bytes(), &got); err != nil {
			t.Fatal(err)
		}
		fits := got.Secret == tt.secret || tt.secret == "new" && len(got.Secret) == len("whsec_")+44
		if filter := string(f.Webhook("pager").Filter); filter != tt.filter || !fits {
			t.Errorf("%s: got the filter %s and the secret %q, want %s and %q", tt.body, filter, got.Secret, tt.filter, tt.secret)
		}
	}
	if w := s.Do("GET", "/webhooks", "", "Authorization", admin); strings.Contains(w.Body.String(), "whsec_") || !strings.Contains(w.Body.String(), "10.0.0.7") {
		t.Errorf("the list is %s", w.Body)
	}
	apitest.WantStatus(t, s.Do("DELETE", "/webhooks/pager", "", "Authorization", admin), 200)
	apitest.WantStatus(t, s.Do("DELETE", "/webhooks/pager", "", "Authorization", admin), 404)
	apitest.WantStatus(t, s.Do("GET", "/webhooks/pager", "", "Authorization", admin), 404)
	apitest.WantStatus(t, s.Do("GET", "/webhooks", ""), 401)
}

// TestWebhookHealth checks that the cluster's health has a warning about a webhook that accepts
// nothing, and that a successful test enables the webhook again.
func TestWebhookHealth(t *testing.T) {
	progress := &fsm.WebhookProgress{FailingMs: 1_700_000_000_000, Error: "it answered 500 Internal Server Error"}
	f := &apitest.FakeWebhooks{List: []*fsm.Webhook{{Name: "pager", Url: "https://example.org", Progress: progress}}, Refuses: errors.New("it answered 500")}
	s := apitest.New(func(o *httpapi.Options) { o.Webhooks = f })
	admin := s.Accounts.Add(t, "admin", []string{auth.Admin}, nil)
	for _, want := range []string{
		"The webhook pager has accepted nothing since 2023-11-14 22:13 UTC: it answered 500 Internal Server Error.",
		"The webhook pager is disabled, because it has accepted nothing since 2023-11-14 22:13 UTC: it answered 500 Internal Server Error.",
	} {
		if w := s.Do("GET", "/cluster", ""); !strings.Contains(w.Body.String(), want) {
			t.Errorf("the health is %s, want %q", w.Body, want)
		}
		progress.Disabled = true
	}
	test := func(want string) {
		t.Helper()
		w := s.Do("POST", "/webhooks/pager/test", "", "Authorization", admin)
		if body, _, _ := strings.Cut(w.Body.String(), `,"seconds"`); body != want {
			t.Errorf("the test is %d, %s; want %s", w.Code, body, want)
		}
	}
	test(`{"accepted":false,"answer":"500 Internal Server Error","error":"it answered 500"`)
	if state := feed.WebhookState(f.Webhook("pager")); state != feed.WebhookDisabled {
		t.Errorf("after a test that failed, the webhook is %s", state)
	}
	f.Refuses = nil
	test(`{"accepted":true,"answer":"200 OK"`)
	if state := feed.WebhookState(f.Webhook("pager")); state != feed.WebhookOK {
		t.Errorf("after a test that succeeded, the webhook is %s", state)
	}
}
