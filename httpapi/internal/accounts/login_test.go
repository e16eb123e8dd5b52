package accounts_test

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"pytasks/httpapi"
	"pytasks/httpapi/auth"
	"pytasks/httpapi/internal/access"
	"pytasks/httpapi/internal/rest"
	"pytasks/httpapi/internal/test/apitest"
)

// TestScrape checks which users can read /metrics with a password.
func TestScrape(t *testing.T) {
	for _, mode := range []access.Anonymous{access.AnonymousNone, access.AnonymousSubmit, access.AnonymousRead} {
		s := apitest.New(func(o *httpapi.Options) { o.Anonymous = mode })
		none := map[access.Anonymous]int{access.AnonymousNone: 403, access.AnonymousSubmit: 403, access.AnonymousRead: 200}[mode]
		s.WithPassword(t, "prometheus", "its password", 1, auth.MetricsRead)
		s.WithPassword(t, "reader", "its password", 1, auth.TasksRead)
		s.WithPassword(t, "admin", "its password", 1, auth.Admin)
		s.WithPassword(t, "writer", "its password", 1, auth.TasksWrite, auth.PacksWrite, auth.NodesWrite, auth.UsersWrite, auth.AuditRead)
		for _, c := range []struct {
			user, password string
			want           int
		}{
			{"prometheus", "its password", 200},
			{"prometheus", "its password", 200}, // remembered
			{"reader", "its password", 200},
			{"admin", "its password", 200},
			{"writer", "its password", none},
			{"writer", "its password", none},
			{"prometheus", "its passwort", 401},
			{"prometheus", "", 401},
			{"nobody", "its password", 401},
			{"", "", 401},
		} {
			w := s.Scrape("GET", "/metrics", c.user, c.password)
			if w.Code != c.want {
				t.Errorf("anonymous %s: %s with %q: got %d %.200s, want %d", mode, c.user, c.password, w.Code, w.Body, c.want)
			}
			if challenge := w.Header().Get("Www-Authenticate"); strings.Contains(challenge, "Basic") {
				t.Errorf("the answer makes browsers ask for a password: %s", challenge)
			}
		}
		if w := s.Scrape("HEAD", "/metrics", "prometheus", "its password"); w.Code != 200 {
			t.Errorf("HEAD: got %d", w.Code)
		}
	}
}

// TestPasswordOnlyForMetrics: except for POST /token, only /metrics accepts passwords.
func TestPasswordOnlyForMetrics(t *testing.T) {
	s := apitest.New(func(o *httpapi.Options) { o.Anonymous = access.AnonymousNone })
	s.WithPassword(t, "admin", "its password", 1, auth.Admin)
	for _, r := range apitest.New().Routes() {
		if r.Needs == rest.Public || r.Pattern == "/metrics" {
			continue
		}
		path := strings.NewReplacer(":id", "x", ":name", "x").Replace(r.Pattern)
		if w := s.Scrape(r.Method, path, "admin", "its password"); w.Code != 401 || apitest.Decode(t, w).Code != "token_malformed" {
			t.Errorf("%s %s: got %d %s, want 401", r.Method, path, w.Code, w.Body)
		}
	}
	if n := s.Logins(t, rest.LoginOK) + s.Logins(t, rest.LoginWrong); n != 0 {
		t.Errorf("%v passwords were checked, want none", n)
	}
	apitest.WantStatus(t, s.Scrape("GET", "/metrics", "admin", "its password"), 200)
	apitest.WantStatus(t, s.Do("GET", "/metrics", "", "Authorization", s.Accounts.Add(t, "eve", []string{auth.MetricsRead}, nil)), 200)
	apitest.WantStatus(t, s.Do("GET", "/cluster", "", "Authorization", s.Accounts.Add(t, "eve", []string{auth.MetricsRead}, nil)), 403)
}

// TestScrapeChanges: a remembered password stops working when it is changed or the user is removed.
// Changes of scopes apply at once.
func TestScrapeChanges(t *testing.T) {
	s := apitest.New(func(o *httpapi.Options) { o.Anonymous = access.AnonymousNone })
	get := func(password string) int { return s.Scrape("GET", "/metrics", "prometheus", password).Code }
	u := s.WithPassword(t, "prometheus", "first password", 7, auth.MetricsRead)
	for range 5 {
		if got := get("first password"); got != 200 {
			t.Fatalf("got %d, want 200", got)
		}
	}
	if n := s.Logins(t, rest.LoginOK); n != 1 {
		t.Errorf("the password was hashed %v times in 5 scrapes, want 1", n)
	}
	u.Scopes = nil
	if got := get("first password"); got != 403 {
		t.Errorf("without its scope: got %d, want 403", got)
	}
	s.WithPassword(t, "prometheus", "next password", 8, auth.MetricsRead)
	if got := get("first password"); got != 401 {
		t.Errorf("the old password: got %d, want 401", got)
	}
	if got := get("next password"); got != 200 {
		t.Errorf("the next password: got %d, want 200", got)
	}
	delete(s.Accounts.ByName, "prometheus")
	if got := get("next password"); got != 401 {
		t.Errorf("a removed user: got %d, want 401", got)
	}
	s.WithPassword(t, "prometheus", "another one", 9, auth.MetricsRead) // a new user with the same name
	if got := get("next password"); got != 401 {
		t.Errorf("the password of the removed user: got %d, want 401", got)
	}
}

// TestScrapeThrottled: guesses at /metrics and /token count towards the same limit. Over the limit,
// the answer does not show whether a guess is right.
func TestScrapeThrottled(t *testing.T) {
	now := time.Now()
	s := apitest.New(func(o *httpapi.Options) { o.Anonymous, o.Now = access.AnonymousNone, func() time.Time { return now } })
	s.WithPassword(t, "prometheus", "its password", 1, auth.MetricsRead)
	apitest.WantStatus(t, s.Scrape("GET", "/metrics", "prometheus", "its password"), 200) // remembered from now on
	codes := map[int]int{}
	for i := range 15 {
		if i%2 == 0 {
			codes[s.Scrape("GET", "/metrics", "prometheus", fmt.Sprint("guess ", i)).Code]++
		} else {
			codes[s.Do("POST", "/token", fmt.Sprintf(`{"user":"prometheus","password":"guess %d"}`, i)).Code]++
		}
		if i < 9 { // scrapes do not count as guesses, and do not reset the count
			apitest.WantStatus(t, s.Scrape("GET", "/metrics", "prometheus", "its password"), 200)
		}
	}
	if codes[401] != 10 || codes[429] != 5 {
		t.Errorf("15 guesses: got %v, want 10 of 401 and 5 of 429", codes)
	}
	w := s.Scrape("GET", "/metrics", "prometheus", "its password")
	if w.Code != 429 || w.Header().Get("Retry-After") == "" {
		t.Errorf("the right password among too many guesses: got %d %v, want 429", w.Code, w.Header())
	}
	now = now.Add(time.Minute)
	for range 100 {
		apitest.WantStatus(t, s.Scrape("GET", "/metrics", "prometheus", "its password"), 200)
	}
	if n := s.Logins(t, rest.LoginOK); n != 1 {
		t.Errorf("the password was hashed %v times, want 1", n)
	}
}

// TestMetricsBounded: callers cannot create new series.
func TestMetricsBounded(t *testing.T) {
	s := apitest.New()
	send := func(n int) {
		for i := range n {
			for _, method := range []string{"GET", "POST", fmt.Sprint("M", i)} {
				s.Do(method, fmt.Sprintf("/nowhere/%d", i), "")
				s.Do(method, fmt.Sprintf("/task/%d/cancel/x", i), "")
				s.Do(method, "/metrics", "")
			}
			s.Do("GET", fmt.Sprintf("/task/%d", i), "")
			s.Scrape("GET", "/metrics", fmt.Sprint("user", i%3), "guess")
		}
	}
	send(2)
	_, before := s.Series(t)
	send(40)
	if _, after := s.Series(t); after > before+1 { // one for the first 429
		t.Errorf("%d series became %d", before, after)
	}
}

// TestLoginWithOnlyPublicKey: the answer says that nothing can sign, and does not advise trying again.
func TestLoginWithOnlyPublicKey(t *testing.T) {
	der, err := apitest.TestKey().PKIX()
	if err != nil {
		t.Fatal(err)
	}
	public, err := auth.ParseKey(der, nil)
	if err != nil {
		t.Fatal(err)
	}
	s := apitest.New()
	s.Accounts.Keys = auth.NewKeySet(apitest.ExternalRules, public)
	s.WithPassword(t, "ann", "password of ann", 5)
	for _, method := range []string{"GET", "POST"} {
		w := s.Do(method, "/token", `{"user":"ann","password":"password of ann"}`)
		if w.Code != 403 || w.Header().Get("Retry-After") != "" || !strings.Contains(w.Body.String(), "only a public key") {
			t.Errorf("%s: got %d %v %s, want 403 and the reason", method, w.Code, w.Header(), w.Body)
		}
	}
}
