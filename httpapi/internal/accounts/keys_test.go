package accounts_test

import (
	"encoding/json"
	"strings"
	"testing"
	"time"

	"pytasks/fsm"
	"pytasks/httpapi/auth"
	"pytasks/httpapi/internal/accounts"
	"pytasks/httpapi/internal/test/apitest"
	"pytasks/httpapi/wire"
)

func TestAuditLines(t *testing.T) {
	s := apitest.New()
	for i := range uint64(5) {
		s.Accounts.Records = append(s.Accounts.Records, fsm.AuditRecord{Index: 10 + i/2, TimeMs: 1000, Audit: &fsm.Audit{User: "ann", Addr: "1.2.3.4", Action: 15, Target: "bob", Detail: "password"}})
	}
	who := []string{"Authorization", s.Accounts.Add(t, "eve", []string{auth.AuditRead}, nil)}
	w := s.Do("GET", "/audit?after=9&limit=3", "", who...)
	apitest.WantStatus(t, w, 200)
	const line = `{"index":10,"time":"1970-01-01T00:00:01Z","sub":"ann","addr":"1.2.3.4","action":"user.put","target":"bob","code":"OK","detail":"password"}` + "\n"
	if got := strings.Count(w.Body.String(), "\n"); got != 4 || !strings.HasPrefix(w.Body.String(), line+line) {
		t.Errorf("got %d lines, want 4, because entries are not split: %s", got, w.Body)
	}
	if w := s.Do("GET", "/audit?after=11", "", who...); strings.Count(w.Body.String(), "\n") != 1 {
		t.Errorf("after 11: %s", w.Body)
	}
	s.Cluster.StoredStatus.AppliedIndex = 12
	w = s.Do("GET", "/audit?last=2", "", who...)
	if got := w.Body.String(); strings.Count(got, "\n") != 2 || !strings.HasPrefix(got, `{"index":11,`) || !strings.Contains(got, `{"index":12,`) {
		t.Errorf("the last 2 lines: %s", got)
	}

	now := time.Now()
	s.Accounts.Records = []fsm.AuditRecord{
		{Index: 10, TimeMs: now.Add(-time.Hour).UnixMilli(), Audit: &fsm.Audit{Action: 15, Target: "old"}},
		{Index: 11, TimeMs: now.UnixMilli(), Audit: &fsm.Audit{Action: 15, Target: "new"}},
		{Index: 12, TimeMs: now.UnixMilli(), Audit: &fsm.Audit{Action: 1, Target: "task"}},
	}
	for query, want := range map[string]string{
		"changes=true": "old new", "changes=false": "old new task", "since=10m": "new task",
		"since=10m&changes=true": "new", "last=1&changes=true": "new", "last=9&since=10m": "new task",
	} {
		var got []string
		for lines := json.NewDecoder(s.Do("GET", "/audit?"+query, "", who...).Body); lines.More(); {
			var line wire.AuditLine
			if err := lines.Decode(&line); err != nil {
				t.Fatal(err)
			}
			got = append(got, line.Target)
		}
		if strings.Join(got, " ") != want {
			t.Errorf("%s: got %q, want %s", query, got, want)
		}
	}
	for _, query := range []string{"after=x", "limit=0", "limit=1000000", "after=-1", "last=0", "since=x", "changes=x"} {
		apitest.WantStatus(t, s.Do("GET", "/audit?"+query, "", who...), 400)
	}
}

func TestKeysAndSecret(t *testing.T) {
	s := apitest.New()
	admin := []string{"Authorization", s.Accounts.Add(t, "admin", []string{auth.Admin}, nil)}
	apitest.WantStatus(t, s.Do("POST", "/keys/rotate", "", admin...), 200)
	apitest.WantStatus(t, s.Do("POST", "/cluster/secret", `{"secret":"pts1_x"}`, admin...), 200)
	if s.Accounts.Rotated != 1 || s.Accounts.Secret != "pts1_x" {
		t.Errorf("keys were rotated %d times, the secret is %q", s.Accounts.Rotated, s.Accounts.Secret)
	}
	s.Accounts.Err = &accounts.SecretError{"the secret has a typo"}
	if w := s.Do("POST", "/cluster/secret", `{"secret":"pts1_y"}`, admin...); w.Code != 422 || strings.Contains(w.Body.String(), "pts1_y") {
		t.Errorf("a bad secret: %d %s", w.Code, w.Body)
	}
	if w := s.Do("POST", "/keys/rotate", "", admin...); w.Code != 422 || apitest.Decode(t, w).Message != s.Accounts.Err.Error() {
		t.Errorf("keys that cannot be rotated: got %d %s, want 422 and the reason", w.Code, w.Body)
	}
	w := s.Do("GET", "/.well-known/jwks.json", "")
	if w.Code != 200 || !strings.Contains(w.Body.String(), `"kty":"RSA"`) || strings.Contains(w.Body.String(), `"d"`) {
		t.Errorf("jwks: %d %s", w.Code, w.Body)
	}
}

// TestNewKey: if a token is signed with a key that the node does not know, the node catches up with the
// log and checks the token again.
func TestNewKey(t *testing.T) {
	s := apitest.New()
	key, err := auth.NewKey()
	if err != nil {
		t.Fatal(err)
	}
	s.Accounts.Add(t, "ann", nil, nil)
	old := s.Accounts.Keys
	s.Accounts.Keys = auth.NewKeySet(auth.Rules{Issuer: "test"}, key, apitest.TestKey())
	token := s.Accounts.Sign(t, &auth.Claims{Sub: "ann", Epoch: 5})
	s.Accounts.Keys, s.Accounts.Newer = old, s.Accounts.Keys
	apitest.WantStatus(t, s.Do("GET", "/protected", "", "Authorization", token), 200)
	s.Accounts.Keys = old
	if w := s.Do("GET", "/protected", "", "Authorization", token); w.Code != 401 || apitest.Decode(t, w).Code != "token_key" {
		t.Errorf("an unknown key: %d %s", w.Code, w.Body)
	}
}
