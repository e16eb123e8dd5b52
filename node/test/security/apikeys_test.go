package security

import (
	"bytes"
	"encoding/json"
	"fmt"
	"io/fs"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"pytasks/httpapi/wire"
	"pytasks/node/test/harness"
)

// testAPIKeys checks what a key allows on every node, and how it ends.
func testAPIKeys(t *testing.T, s *target) {
	const protected = `{"type":"test.main.myProtectedTask","args":{"x":1,"y":2}}`
	login := s.user(t, "service", []string{"tasks:read", "audit:read"}, []string{"test.*"})
	add := func(args ...string) string {
		return strings.TrimSpace(s.ps[0].CLI(append([]string{"apikey", "add", "--for", "service"}, args...)...))
	}
	check := func(key, method, path, body string, want int) {
		t.Helper()
		for _, p := range s.ps {
			if got, code := status(t, p, method, path, body, harness.Bearer(key)...); got != want {
				t.Errorf("%s %s at %s: got %d %s, want %d", method, path, p.Name, got, code, want)
			}
		}
	}
	list := func(token string) (text string) {
		var answer wire.APIKeyList
		if err := s.ps[2].GetJSON("/apikeys", &answer, harness.Bearer(token)...); err != nil {
			t.Fatal(err)
		}
		for _, k := range answer.Keys {
			text += fmt.Sprintf("%s:%t%s ", k.Name, k.LastUsedAt != "", k.Key)
		}
		return text
	}

	web, monitor, all := add("web", "--allow", "test.*"), add("monitor", "--scopes", "metrics:read"), add("all")
	expired := add("short", "--expires", "1ms")
	if got, want := list(login), "web:false monitor:false all:false short:false "; got != want {
		t.Errorf("the new keys are %q, want %q", got, want)
	}
	check(web, "POST", "/task?wait=30s", protected, 200)
	check(web, "GET", "/cluster", "", 403)
	check(web, "POST", "/token", "", 403) // a token would outlast the key
	check(web, "POST", "/token/code", "", 403)
	check(web, "DELETE", "/apikeys/service/monitor", "", 403)
	check(monitor, "GET", "/metrics", "", 200)
	check(monitor, "GET", "/task", "", 403)
	check(all, "GET", "/cluster", "", 200)
	check(all, "GET", "/users", "", 403)
	check(login, "POST", "/apikeys", `{"name":"forever"}`, 403)
	for _, wrong := range []string{expired, web + "A", web[:len(web)-1], "ptk_", "ptk_zz_1", strings.Replace(web, "ptk_", "ptk_61", 1)} {
		check(wrong, "GET", "/whoami", "", 401)
	}
	harness.Eventually(t, time.Minute, "the last uses are stored", func() error {
		if got := list(login) + list(web); got != "web:true monitor:true all:true short:false web:true " {
			return fmt.Errorf("the user and one key see %q", got)
		}
		return nil
	})
	for body, want := range map[string]int{
		`{"name":"web","user":"service"}`: 409, `{"name":"a b"}`: 422, `{"name":".."}`: 422, `{"name":"a","user":"nobody"}`: 404,
		`{"name":"a","user":"service","scopes":["admin"]}`: 422, `{"name":"a","user":"service","allowed_tasks":["*"]}`: 422,
		`{"name":"a","scopes":["nope"]}`: 422, `{"name":"a","expires":"soon"}`: 422, `{"name":"a","expires":0}`: 422,
	} {
		check(s.admin, "POST", "/apikeys", body, want)
	}
	check(s.user(t, "clerk", []string{"users:write"}, nil), "POST", "/apikeys", `{"name":"a","user":"admin"}`, 403)

	s.ps[0].Request(200, "POST", "/users", `{"name":"service","password":"a new password","scopes":[]}`, harness.Bearer(s.admin)...)
	check(web, "POST", "/task?wait=30s", protected, 200)
	check(all, "GET", "/cluster", "", 403) // the user has lost the scope

	var waiting struct{ ID string }
	queued := s.ps[1].Request(200, "POST", "/task", `{"type":"test.main.add","args":{"x":1,"y":2},"delay":"1h"}`, harness.Bearer(web)...)
	if err := json.Unmarshal(queued.Body, &waiting); err != nil {
		t.Fatal(err)
	}
	ended := make(chan int)
	go func() {
		a, _ := s.ps[1].Send(http.MethodGet, "/task/"+waiting.ID+"?wait=5m", "", harness.Bearer(web)...)
		ended <- a.Status
	}()
	s.ps[2].CLI("apikey", "rm", "web")
	if got := <-ended; got != 401 {
		t.Errorf("a request that waited while its key was revoked: got %d, want 401", got)
	}
	check(web, "GET", "/whoami", "", 401)
	s.ps[0].CLI("task", "cancel", waiting.ID)
	harness.CheckContains(t, s.ps[0].CLI("audit"), `"apikey.add"`, `"apikey.revoke"`, "127.0.0.1 key web")

	for _, p := range s.ps {
		_ = filepath.WalkDir(p.Dir, func(path string, entry fs.DirEntry, _ error) error {
			if entry != nil && entry.Type().IsRegular() {
				if text, _ := os.ReadFile(path); bytes.Contains(text, []byte(all)) {
					t.Errorf("%s contains an API key", path)
				}
			}
			return nil
		})
	}
	s.ps[0].CLI("user", "rm", "service")
	check(all, "GET", "/whoami", "", 401)
}
