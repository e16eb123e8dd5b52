package security

import (
	"bytes"
	"encoding/json"
	"fmt"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"pytasks/node/config"
	"pytasks/node/test/harness"
)

// status sends a request and returns the status and the error code of the response. While there is no
// leader, it sends the request again.
func status(t *testing.T, p *harness.Process, method, path, body string, headers ...string) (int, string) {
	t.Helper()
	a, err := p.SendPatiently(method, path, body, headers...)
	if err != nil {
		t.Fatal(err)
	}
	return a.Status, a.Code()
}

// testAnonymous checks that without a token a client can only submit unprotected tasks and read
// them.
func testAnonymous(t *testing.T, s *target) {
	p := s.ps[2]
	id := p.Submit((&harness.Sum{Number: 2}).Body())
	for _, c := range []struct {
		method, path, body string
		want               int
	}{
		{http.MethodGet, "/ping", "", 200}, {http.MethodGet, "/livez", "", 200}, {http.MethodGet, "/readyz", "", 200},
		{http.MethodGet, "/tasks", "", 200}, {http.MethodGet, "/task/" + id, "", 200}, {http.MethodGet, "/", "", 200},
		{http.MethodGet, "/.well-known/jwks.json", "", 200},
		{http.MethodGet, "/task", "", 401}, {http.MethodGet, "/cluster", "", 401}, {http.MethodGet, "/nodes", "", 401},
		{http.MethodGet, "/packs", "", 401}, {http.MethodGet, "/metrics", "", 401}, {http.MethodGet, "/users", "", 401},
		{http.MethodGet, "/audit", "", 401}, {http.MethodGet, "/cluster/secret", "", 401}, {http.MethodGet, "/keys", "",
			401},
		{http.MethodPost, "/keys/rotate", "", 401}, {http.MethodPost, "/cluster/secret", `{"secret":"x"}`, 401},
		{http.MethodPost, "/users", `{"name":"eve"}`, 401}, {http.MethodDelete, "/users/admin", "", 401},
		{http.MethodDelete, "/nodes/n1", "", 401}, {http.MethodDelete, "/packs/test", "", 401}, {http.MethodPost,
			"/packs", `{"url":"http://127.0.0.1/"}`, 401},
		{http.MethodPost, "/task", `{"type":"test.main.myProtectedTask","args":{"x":1,"y":2}}`, 401},
		{http.MethodGet, "/protected", "", 401},
	} {
		a, err := p.SendPatiently(c.method, c.path, c.body)
		if err != nil {
			t.Fatal(err)
		}
		if a.Status != c.want {
			t.Errorf("%s %s: got %v, want %d", c.method, c.path, a, c.want)
		}
		if c.want == 401 && !strings.HasPrefix(a.Header.Get("Www-Authenticate"), "Bearer") {
			t.Errorf("%s %s: WWW-Authenticate is %q", c.method, c.path, a.Header.Get("Www-Authenticate"))
		}
	}
}

// testDefaults checks that common default passwords do not work.
func testDefaults(t *testing.T, s *target) {
	for _, pair := range [][2]string{{"testuser", "testpass"}, {"admin", "admin"}, {"admin", "password"}, {"admin", ""},
		{"", ""}, {"root", "root"}} {
		body := fmt.Sprintf(`{"user":%q,"password":%q}`, pair[0], pair[1])
		if code, _ := status(t, s.ps[0], http.MethodGet, "/token", body); code != http.StatusUnauthorized {
			t.Errorf("%v: got %d, want 401", pair, code)
		}
	}
}

// testScopes checks that each scope gives access to its own routes only, and that users:write is
// not enough to become an admin.
func testScopes(t *testing.T, s *target) {
	routes := map[string][3]string{ // by the scope that they need
		"tasks:read":  {http.MethodGet, "/cluster", ""},
		"tasks:write": {http.MethodPost, "/task/no-such-task/cancel", ""},
		"packs:write": {http.MethodDelete, "/packs/nothing", ""},
		"nodes:write": {http.MethodDelete, "/nodes/nothing", ""},
		"users:write": {http.MethodDelete, "/users/nobody", ""},
		"audit:read":  {http.MethodGet, "/audit?limit=1", ""},
		"admin":       {http.MethodGet, "/cluster/secret", ""},
	}
	for scope := range routes {
		token := s.user(t, "only-"+strings.ReplaceAll(scope, ":", "-"), []string{scope}, nil)
		for need, r := range routes {
			code, _ := status(t, s.ps[2], r[0], r[1], r[2], harness.Bearer(token)...)
			allowed := need == scope || scope == "admin"
			// Cancelling an unknown task gives 404 with and without the scope.
			if denied := code == http.StatusForbidden ||
				need == "tasks:write" && code == http.StatusNotFound && !allowed; denied == allowed {
				t.Errorf("with the scope %s: %s %s gives %d", scope, r[0], r[1], code)
			}
		}
	}
	boss := s.user(t, "boss", []string{"users:write"}, nil)
	for what, body := range map[string]string{
		"makes an admin": `{"name":"eve","password":"long enough","scopes":["admin"]}`, "becomes admin": `{"name":"boss","scopes":["admin"]}`,
		"takes the admin's place": `{"name":"admin","password":"long enough"}`,
	} {
		if code, _ := status(t, s.ps[0], http.MethodPost, "/users", body,
			harness.Bearer(boss)...); code != http.StatusForbidden {
			t.Errorf("a user with only users:write %s: got %d, want 403", what, code)
		}
	}
	if code, why := status(t, s.ps[0], http.MethodDelete, "/users/only-admin", "",
		harness.Bearer(s.admin)...); code != http.StatusOK {
		t.Errorf("removing one of two admins: %d %s", code, why)
	}
	if code, why := status(t, s.ps[0], http.MethodDelete, "/users/admin", "",
		harness.Bearer(s.admin)...); code != http.StatusConflict {
		t.Errorf("removing the last admin: got %d %s, want 409", code, why)
	}
}

// testOwner checks who can read and cancel a task that was submitted with a token. Its random id is
// enough to read it, but not an id that the user chose.
func testOwner(t *testing.T, s *target) {
	ann, bob := s.user(t, "ann", []string{"tasks:write"}, nil), s.user(t, "bob", nil, nil)
	reader := s.user(t, "reader", []string{"tasks:read"}, nil)
	a := s.ps[0].Request(http.StatusOK, http.MethodPost, "/task?wait=30s", (&harness.Sum{Number: 3}).Body(),
		harness.Bearer(ann)...)
	id := harness.StringField(a.Body, "id")
	if got := harness.StringField(a.Body, "owner"); got != "ann" {
		t.Errorf("the owner is %q, want ann", got)
	}
	const chosen = "anns-sum"
	s.ps[0].Request(http.StatusOK, http.MethodPost, "/task",
		strings.Replace((&harness.Sum{Number: 3}).Body(), "{", `{"id":"`+chosen+`",`, 1), harness.Bearer(ann)...)
	for who, c := range map[string]struct {
		headers []string
		want    int
	}{
		"ann": {harness.Bearer(ann), 200}, "a reader": {harness.Bearer(reader), 200},
		"bob": {harness.Bearer(bob), 404}, "nobody": {nil, 404},
	} {
		for _, p := range s.ps {
			if code, _ := status(t, p, http.MethodGet, "/task/"+id, "", c.headers...); code != http.StatusOK {
				t.Errorf("%s reads the task by its random id at %s: got %d, want 200", who, p.Name, code)
			}
			if code, _ := status(t, p, http.MethodGet, "/task/"+chosen, "", c.headers...); code != c.want {
				t.Errorf("%s reads the task whose id ann chose at %s: got %d, want %d", who, p.Name, code, c.want)
			}
		}
	}
	long := harness.StringField(s.ps[0].Request(http.StatusOK, http.MethodPost, "/task", harness.SleepTask(time.Minute),
		harness.Bearer(bob)...).Body, "id")
	if code, _ := status(t, s.ps[1], http.MethodPost, "/task/"+long+"/cancel", ""); code != http.StatusForbidden {
		t.Errorf("the user nobody cancels bob's task: got %d, want 403", code)
	}
	s.ps[1].Request(http.StatusOK, http.MethodPost, "/task/"+long+"/cancel", "", harness.Bearer(bob)...)
}

// testProtected checks that a protected task needs a token of a user who is allowed to run it, and
// that permissions taken away are gone at once.
func testProtected(t *testing.T, s *target) {
	const body = `{"type":"test.main.myProtectedTask","args":{"x":1,"y":2}}`
	for name, c := range map[string]struct {
		allowed []string
		want    int
	}{
		"type": {[]string{"test.main.myProtectedTask"}, 200}, "pack": {[]string{"test.*"}, 200}, "all": {[]string{"*"},
			200},
		"another": {[]string{"test.main.other"}, 403}, "none": {nil, 403}, "prefix": {[]string{"tes.*"}, 403},
	} {
		token := s.user(t, "allowed-"+name, nil, c.allowed)
		if code, why := status(t, s.ps[2], http.MethodPost, "/task?wait=30s", body,
			harness.Bearer(token)...); code != c.want {
			t.Errorf("allowed %v: got %d %s, want %d", c.allowed, code, why, c.want)
		}
	}
	// Changes apply at once, even to tokens issued before.
	token := s.user(t, "demoted", nil, []string{"*"})
	s.ps[0].Request(http.StatusOK, http.MethodPost, "/users", `{"name":"demoted","allowed_tasks":[]}`,
		harness.Bearer(s.admin)...)
	harness.Eventually(t, 30*time.Second, "the permission is gone", func() error {
		if code, _ := status(t, s.ps[2], http.MethodPost, "/task", body,
			harness.Bearer(token)...); code != http.StatusForbidden {
			return fmt.Errorf("got %d", code)
		}
		return nil
	})
	s.ps[0].Request(http.StatusOK, http.MethodDelete, "/users/demoted", "", harness.Bearer(s.admin)...)
	harness.Eventually(t, 30*time.Second, "the token is revoked", func() error {
		if code, why := status(t, s.ps[2], http.MethodPost, "/task", body,
			harness.Bearer(token)...); code != http.StatusUnauthorized || why != "token_revoked" {
			return fmt.Errorf("got %d %s", code, why)
		}
		return nil
	})
}

// testBadToken sends invalid tokens to a real node. The tests of httpapi/auth cover more cases.
func testBadToken(t *testing.T, s *target) {
	good := s.user(t, "victim", []string{"tasks:read"}, nil)
	parts := strings.Split(good, ".")
	for name, token := range map[string]string{
		"empty": "", "no JWT": "x", "two parts": parts[0] + "." + parts[1], "no signature": parts[0] + "." + parts[1] + ".",
		"alg none":              "eyJhbGciOiJub25lIiwidHlwIjoiSldUIn0." + parts[1] + ".",
		"another's signature":   parts[0] + "." + parts[1] + "." + strings.Split(s.admin, ".")[2],
		"other claims":          parts[0] + "." + strings.Split(s.admin, ".")[1] + "." + parts[2],
		"a million dots":        strings.Repeat(".", 8000),
		"local token of nobody": "local-AAAAAAAAAAAAAAAAAAAAAAAAAA",
	} {
		a, err := s.ps[1].SendPatiently(http.MethodGet, "/cluster", "", harness.Bearer(token)...)
		if err != nil {
			t.Fatal(err)
		}
		if a.Status != http.StatusUnauthorized || !strings.HasPrefix(a.Header.Get("Www-Authenticate"), "Bearer") {
			t.Errorf("%s: got %v, want 401", name, a)
		}
	}
	for _, p := range s.ps {
		p.Request(http.StatusOK, http.MethodGet, "/cluster", "", harness.Bearer(good)...)
	}
}

// testPackToken checks that installing a pack needs a token, either a given one or the one that the
// node leaves for its own user.
func testPackToken(t *testing.T, s *target) {
	dir := filepath.Join(t.TempDir(), "hello")
	s.ps[0].CLI("pack", "init", dir, "--kind", "command")
	cmd := func(p *harness.Process, env ...string) (string, error) {
		outer := os.Getenv("XDG_RUNTIME_DIR")
		t.Setenv("XDG_RUNTIME_DIR", t.TempDir()) // act like another user of the machine, who cannot read the nodes' tokens
		defer os.Setenv("XDG_RUNTIME_DIR", outer)
		for i := 0; i < len(env); i += 2 {
			t.Setenv(env[i], env[i+1])
		}
		return p.TryCLI("pack", "install", dir)
	}
	if out, err := cmd(s.ps[1], "PYTASKS_DATA_DIR", t.TempDir()); err == nil || !strings.Contains(out, "token") {
		t.Errorf("a pack was installed without a token: %v: %s", err, out)
	}
	token := s.user(t, "packer", []string{"packs:write"}, nil)
	if out, err := cmd(s.ps[1], "PYTASKS_TOKEN", token); err != nil {
		t.Errorf("with a token: %v: %s", err, out)
	}
	colleague := harness.Bearer(s.user(t, "colleague", []string{"tasks:read", "packs:write"}, []string{"*"}))
	refusal := s.ps[0].Request(http.StatusForbidden, http.MethodDelete, "/packs/hello?force=true", "", colleague...)
	harness.CheckContains(t, string(refusal.Body), "belongs to packer", "tasks:write")
	s.ps[2].CLI("pack", "rm", "hello") // uses the token that the node left for this user
}

// testArchive checks that malicious archives are rejected and write nothing.
func testArchive(t *testing.T, s *target) {
	for name, body := range maliciousArchives(t) {
		a, err := s.ps[0].Send(http.MethodPost, "/packs?name=evil", string(body),
			append(harness.Bearer(s.admin), "Content-Type", "application/zip")...)
		if err != nil {
			t.Fatal(err)
		}
		if a.Status != http.StatusUnprocessableEntity && a.Status != http.StatusRequestEntityTooLarge {
			t.Errorf("%s: got %v, want it rejected", name, a)
		} else if strings.Contains(string(a.Body), "package.json") {
			t.Errorf("%s: got %v, want it rejected before it is unpacked", name, a)
		}
	}
	if _, err := os.Stat(filepath.Join(s.ps[0].Dir, "escaped")); err == nil {
		t.Error("a file was written outside of the pack's folder")
	}
}

// testCrossSite checks that a page of another website, opened in a browser on this machine, cannot
// use the API. This includes pages whose host name resolves to this machine.
func testCrossSite(t *testing.T, s *target) {
	body := (&harness.Sum{Number: 4}).Body()
	for name, headers := range map[string][]string{
		"foreign page": {"Origin", "https://evil.example"}, "page of a file": {"Origin", "null"},
	} {
		if code, _ := status(t, s.ps[0], http.MethodPost, "/task", body, headers...); code != http.StatusForbidden &&
			code != http.StatusUnauthorized {
			t.Errorf("%s: got %d, want it rejected", name, code)
		}
	}
	req, err := http.NewRequest(http.MethodPost, s.ps[0].URL+"/task", strings.NewReader(body))
	if err != nil {
		t.Fatal(err)
	}
	req.Header.Set("Content-Type", "application/json")
	req.Host = "rebound.example"
	resp, err := harness.HTTPClient.Do(req)
	if err != nil {
		t.Fatal(err)
	}
	resp.Body.Close()
	if resp.StatusCode != http.StatusForbidden && resp.StatusCode != http.StatusUnauthorized {
		t.Errorf("with the name of another host: got %d, want it rejected", resp.StatusCode)
	}
	a := s.ps[0].Request(http.StatusOK, http.MethodGet, "/", "")
	if got := a.Header.Get("Access-Control-Allow-Origin"); got != "" {
		t.Errorf("a node without --cors-origin allows the origin %q", got)
	}
	if csp := a.Header.Get("Content-Security-Policy"); !strings.Contains(csp, "default-src 'none'") ||
		strings.Contains(csp, "unsafe-inline") {
		t.Errorf("the page's policy is %q", csp)
	}
}

// testKeys rotates the key that signs tokens while a client uses one. The old token stays valid,
// and new ones are signed with the new key.
func testKeys(t *testing.T, s *target) {
	token := s.user(t, "steady", []string{"tasks:read", "tasks:write"}, []string{"*"})
	before := s.ps[0].Request(http.StatusOK, http.MethodGet, "/.well-known/jwks.json", "")
	done := s.load(t, token)
	s.ps[0].Request(http.StatusOK, http.MethodPost, "/keys/rotate", "", harness.Bearer(s.admin)...)
	harness.Eventually(t, 30*time.Second, "all nodes sign with the new key", func() error {
		for _, p := range s.ps {
			a, err := p.Send(http.MethodGet, "/.well-known/jwks.json", "")
			if err != nil || strings.Count(string(a.Body), `"kid"`) < 2 || bytes.Equal(a.Body, before.Body) {
				return fmt.Errorf("%s: %v %v", p.Name, a, err)
			}
		}
		return nil
	})
	fresh := s.ps[2].Login("steady", "pass of steady")
	if strings.Split(fresh, ".")[0] == strings.Split(token, ".")[0] {
		t.Error("a new token is signed with the old key")
	}
	for _, p := range s.ps {
		p.Request(http.StatusOK, http.MethodGet, "/cluster", "", harness.Bearer(fresh)...)
	}
	done()
}

// testAudit checks that every node returns the same audit log, and that it records who did what.
func testAudit(t *testing.T, s *target) {
	s.user(t, "audited", []string{"tasks:read"}, nil)
	id := s.ps[0].Submit((&harness.Sum{Number: 6}).Body())
	var texts []string
	harness.Eventually(t, 30*time.Second, "all nodes return the same", func() error {
		texts = nil
		for _, p := range s.ps {
			a, err := p.Send(http.MethodGet, "/audit?limit=100000", "", harness.Bearer(s.admin)...)
			if err != nil || a.Status != http.StatusOK {
				return fmt.Errorf("%s: %v %v", p.Name, a, err)
			}
			texts = append(texts, string(a.Body))
		}
		if texts[0] != texts[1] || texts[1] != texts[2] {
			return fmt.Errorf("they differ: %d, %d and %d bytes", len(texts[0]), len(texts[1]), len(texts[2]))
		}
		return nil
	})
	type line struct {
		Index                           uint64
		Time, Sub, Addr, Action, Target string
	}
	var last uint64
	seen := map[string]line{}
	for text := range strings.Lines(texts[0]) {
		var l line
		if err := json.Unmarshal([]byte(text), &l); err != nil {
			t.Fatalf("line %q: %v", text, err)
		}
		if l.Index < last || l.Addr == "" || l.Time == "" {
			t.Errorf("line %q after index %d", text, last)
		}
		last = l.Index
		seen[l.Action+" "+l.Target] = l
	}
	if l := seen["user.put audited"]; l.Sub != config.FirstUser || l.Addr != "127.0.0.1" {
		t.Errorf("the new user: %+v, want it created by admin from 127.0.0.1", l)
	}
	if l, ok := seen["submit "+id]; !ok || l.Sub != "" {
		t.Errorf("the submission: %+v, want it without a user", l)
	}
}

// testGuess checks that a client which guesses passwords is slowed down.
func testGuess(t *testing.T, s *target) {
	s.user(t, "guessed", nil, nil)
	answers := map[int]int{}
	for i := range 60 {
		a, err := s.ps[0].Send(http.MethodPost, "/token", fmt.Sprintf(`{"user":"guessed","password":"guess %d"}`, i))
		if err != nil {
			t.Fatal(err)
		}
		answers[a.Status]++
		if a.Status == http.StatusTooManyRequests && a.Header.Get("Retry-After") == "" {
			t.Errorf("got %v without Retry-After", a)
		}
	}
	if answers[http.StatusTooManyRequests] < 30 || answers[http.StatusOK] > 0 || answers[http.StatusUnauthorized] < 3 {
		t.Errorf("60 guesses got the statuses %v, want mostly 429", answers)
	}
}
