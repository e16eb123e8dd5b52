package rest_test

import (
	"context"
	"fmt"
	"net/http"
	"net/http/httptest"
	"net/netip"
	"strings"
	"testing"
	"time"

	"pytasks/fsm"
	"pytasks/httpapi"
	"pytasks/httpapi/internal/access"
	"pytasks/httpapi/internal/tasks"
	"pytasks/httpapi/internal/test/apitest"
)

func TestForeignPages(t *testing.T) {
	loopback := apitest.New(func(o *httpapi.Options) {
		o.Anonymous, o.LoopbackOnly, o.CORSOrigins = access.AnonymousRead, true, []string{"https://good.example"}
	})
	open := apitest.New(func(o *httpapi.Options) {
		o.Anonymous, o.CORSOrigins = access.AnonymousRead, []string{"https://good.example"}
	})
	for name, c := range map[string]struct {
		to           *apitest.Setup
		host, origin string
		status       int
	}{
		"a program":           {loopback, "127.0.0.1:8080", "", 200},
		"the node's own page": {loopback, "127.0.0.1:8080", "http://127.0.0.1:8080", 200},
		"allowed page":        {loopback, "127.0.0.1:8080", "https://good.example", 200},
		"foreign page":        {loopback, "127.0.0.1:8080", "https://evil.example", 403},
		"sandboxed page":      {loopback, "127.0.0.1:8080", "null", 403},
		"a foreign name":      {loopback, "evil.example", "", 403},
		"a short name":        {loopback, "node:8080", "", 403},
		"localhost":           {loopback, "localhost:8080", "", 200},

		"another machine":                   {open, "192.0.2.1:8080", "", 200},
		"IPv6":                              {open, "[2001:db8::1]:8080", "", 200},
		"a name in a container network":     {open, "node:8080", "", 200},
		"a name in Kubernetes":              {open, "pytasks.default.svc.cluster.local:8080", "", 200},
		"an allowed name":                   {open, "good.example:8080", "", 200},
		"allowed page, a node with a name":  {open, "api.example:8080", "https://good.example", 200},
		"a rebound name":                    {open, "evil.example:8080", "", 403},
		"a page on a rebound name":          {open, "evil.example:8080", "http://evil.example:8080", 403},
		"a foreign page and a private name": {open, "node:8080", "http://evil.example", 403},
	} {
		r := httptest.NewRequest("GET", "/cluster", nil)
		r.Host = c.host
		if c.origin != "" {
			r.Header.Set("Origin", c.origin)
		}
		w := httptest.NewRecorder()
		c.to.ServeHTTP(w, r)
		if w.Code != c.status || c.status == 403 && !strings.Contains(w.Body.String(), "--cors-origin ") {
			t.Errorf("%s: got %d %s, want %d", name, w.Code, w.Body, c.status)
		}
	}
}

func TestRateLimit(t *testing.T) {
	now := time.Now()
	s := apitest.New(func(o *httpapi.Options) { o.RateLimit, o.Now = 5, func() time.Time { return now } })
	send := func(addr string) *httptest.ResponseRecorder {
		r := httptest.NewRequest("GET", "/ping", nil)
		r.RemoteAddr = addr
		w := httptest.NewRecorder()
		s.ServeHTTP(w, r)
		return w
	}
	counts := map[string]int{}
	for range 30 {
		for _, addr := range []string{"192.0.2.7:1", "192.0.2.8:1", "127.0.0.1:1", "[::1]:1"} {
			w := send(addr)
			if w.Code == 200 {
				counts[addr]++
			} else if w.Code != 429 || w.Header().Get("Retry-After") == "" {
				t.Fatalf("got %d %v", w.Code, w.Header())
			}
		}
	}
	if fmt.Sprint(counts) != "map[127.0.0.1:1:30 192.0.2.7:1:10 192.0.2.8:1:10 [::1]:1:30]" {
		t.Errorf("served: %v", counts)
	}
	if now = now.Add(time.Second); send("192.0.2.7:1").Code != 200 {
		t.Error("the address is still limited after a second")
	}
}

// TestTrustedProxies: behind a trusted proxy, the audit log and the rate limit see the address of each
// client, and no client can fake its address.
func TestTrustedProxies(t *testing.T) {
	s := apitest.New(func(o *httpapi.Options) {
		o.RateLimit, o.Now = 1, func() time.Time { return time.Unix(0, 0) }
		o.TrustedProxies = []netip.Prefix{netip.MustParsePrefix("10.0.0.1/32"), netip.MustParsePrefix("2001:db8::/64")}
	})
	var actor *fsm.Actor
	s.Tasks.OnSubmit = func(ctx context.Context, sub *fsm.Submit) (*fsm.Outcome, error) {
		actor = fsm.ActorFrom(ctx)
		return &fsm.Outcome{Ids: tasks.IDsOf(sub.Tasks), Status: fsm.Status_PENDING}, nil
	}
	send := func(from string, forwardedFor ...string) int {
		r := httptest.NewRequest("POST", "/task", strings.NewReader(`{"type":"test.main.none","args":{}}`))
		r.RemoteAddr = from
		r.Header["X-Forwarded-For"] = forwardedFor
		r.Header.Set("Content-Type", "application/json")
		w := httptest.NewRecorder()
		s.ServeHTTP(w, r)
		return w.Code
	}
	for _, c := range []struct {
		from string
		by   []string
		want string
	}{
		{"10.0.0.1:5", []string{"192.0.2.1"}, "192.0.2.1"},
		{"10.0.0.1:5", []string{"1.1.1.1, 192.0.2.2"}, "192.0.2.2"},                // the client made up the first one
		{"10.0.0.1:5", []string{"1.1.1.1", "192.0.2.3, 2001:db8::5"}, "192.0.2.3"}, // two proxies
		{"10.0.0.1:5", []string{"[2001:db8:1::7]:80"}, "2001:db8:1::7"},
		{"10.0.0.1:5", []string{"192.0.2.4:99"}, "192.0.2.4"},
		{"10.0.0.1:5", []string{"1.1.1.1, unknown"}, "10.0.0.1"},
		{"10.0.0.1:5", nil, "10.0.0.1"},
		{"10.0.0.2:5", []string{"192.0.2.5"}, "10.0.0.2"}, // not a trusted proxy
	} {
		if code := send(c.from, c.by...); code != 200 || actor.Addr != c.want {
			t.Errorf("from %s for %q: %d, %v, want %s", c.from, c.by, code, actor, c.want)
		}
	}
	send("10.0.0.1:5", "192.0.2.6")
	send("10.0.0.1:5", "192.0.2.6")
	if busy, other := send("10.0.0.1:5", "192.0.2.6"), send("10.0.0.1:5", "192.0.2.7"); busy != 429 || other != 200 {
		t.Errorf("the third request of a client: %d, want 429; the first of another: %d, want 200", busy, other)
	}
}

func TestCORS(t *testing.T) {
	const own, other = "https://app.example", "https://other.example"
	for _, tt := range []struct {
		name    string
		origins []string
		origin  string
		allow   string
		vary    string
	}{
		{"off", nil, own, "", ""},
		{"any, no origin", []string{"*"}, "", "*", ""},
		{"any", []string{"*"}, own, own, "Origin"},
		{"one, no origin", []string{own}, "", own, ""},
		{"one, that", []string{own}, own, own, "Origin"},
		{"one, other scheme", []string{own}, "http://app.example", "", "Origin"},
		{"one, longer", []string{own}, own + ".evil.com", "", "Origin"},
		{"list, first", []string{own, " " + other}, own, own, "Origin"},
		{"list, second", []string{own, " " + other}, other, other, "Origin"},
		{"list, none", []string{own, other}, "https://x.example", "", "Origin"},
		{"list, no origin", []string{own, other}, "", "", "Origin"},
		{"no pattern", []string{".*"}, own, "", "Origin"},
	} {
		t.Run(tt.name, func(t *testing.T) {
			s := apitest.New(func(o *httpapi.Options) { o.CORSOrigins = tt.origins })
			for _, path := range []string{"/ping", "/nope"} {
				w := s.Do("GET", path, "", "Origin", tt.origin)
				if got := w.Header().Get("Access-Control-Allow-Origin"); got != tt.allow {
					t.Errorf("%s: allowed %q, want %q", path, got, tt.allow)
				}
				if got := w.Header().Get("Vary"); got != tt.vary {
					t.Errorf("%s: Vary %q, want %q", path, got, tt.vary)
				}
				if w.Header().Get("Access-Control-Allow-Credentials") != "" {
					t.Error("credentials are allowed")
				}
			}
			w := s.Do("OPTIONS", "/task", "", "Origin", tt.origin,
				"Access-Control-Request-Method", "POST", "Access-Control-Request-Headers", "x-b, content-type,Authorization")
			apitest.WantStatus(t, w, 200)
			methods, headers := "", ""
			if tt.allow != "" {
				methods, headers = "DELETE, GET, HEAD, OPTIONS, POST, PUT", "Authorization, content-type, x-b"
			}
			if got := w.Header().Get("Access-Control-Allow-Methods"); got != methods {
				t.Errorf("preflight methods: got %q, want %q", got, methods)
			}
			if got := w.Header().Get("Access-Control-Allow-Headers"); got != headers {
				t.Errorf("preflight headers: got %q, want %q", got, headers)
			}
		})
	}
}

// TestRateLimitOfNetworks: all addresses of an IPv6 network share one limit. Web pages can read the
// error.
func TestRateLimitOfNetworks(t *testing.T) {
	now := time.Unix(0, 0)
	s := apitest.New(func(o *httpapi.Options) {
		o.RateLimit, o.CORSOrigins, o.Now = 1, []string{"*"}, func() time.Time { return now }
	})
	refused := 0
	for i := range 20 {
		r := httptest.NewRequest("GET", "/ping", nil)
		r.RemoteAddr = fmt.Sprintf("[2001:db8::%x]:1", i+1)
		r.Header.Set("Origin", "https://page.example")
		w := httptest.NewRecorder()
		if s.ServeHTTP(w, r); w.Code == http.StatusTooManyRequests {
			refused++
		}
		if w.Header().Get("Access-Control-Allow-Origin") != "https://page.example" {
			t.Fatalf("%d: pages cannot read the answer: %v", w.Code, w.Header())
		}
	}
	if refused != 18 {
		t.Errorf("%d of 20 were refused, want all but 2", refused)
	}
}
