package site_test

import (
	"bytes"
	"compress/gzip"
	"crypto/sha256"
	"encoding/base64"
	"encoding/json"
	"io"
	"regexp"
	"strings"
	"testing"

	"pytasks/httpapi"
	"pytasks/httpapi/auth"
	"pytasks/httpapi/internal/access"
	"pytasks/httpapi/internal/site"
	"pytasks/httpapi/internal/test/apitest"
	"pytasks/taskpacks"
)

// TestPages: each page loads only its own files, has a strict content security policy, and cannot
// be embedded in other pages.
func TestPages(t *testing.T) {
	s := apitest.New()
	for path, title := range map[string]string{"/": "pytasks", "/docs": "pytasks API"} {
		w := s.Do("GET", path, "")
		apitest.WantStatus(t, w, 200)
		page, h := w.Body.String(), w.Header()
		if h.Get("Content-Type") != "text/html; charset=utf-8" || !strings.Contains(page, "<title>"+title+"</title>") {
			t.Errorf("%s: %v %s", path, h, page)
		}
		policy := h.Get("Content-Security-Policy")
		for _, script := range site.InlineScript.FindAllStringSubmatch(page, -1) {
			hash := sha256.Sum256([]byte(script[1]))
			allowed := " 'sha256-" + base64.StdEncoding.EncodeToString(hash[:]) + "'"
			if !strings.Contains(policy, allowed) {
				t.Errorf("%s: the policy %q forbids the script %s", path, policy, script[1])
			}
			policy, page = strings.Replace(policy, allowed, "", 1), strings.Replace(page, script[0], "", 1)
		}
		for _, part := range []string{"default-src 'none'", "script-src 'self'", "style-src 'self'", "connect-src 'self'", "frame-ancestors 'none'", "base-uri 'none'", "form-action 'none'"} {
			if !strings.Contains(policy, part+";") && !strings.HasSuffix(policy, part) {
				t.Errorf("%s: the policy is %q, want %q in it", path, policy, part)
			}
		}
		if strings.Contains(policy, "unsafe") || h.Get("X-Content-Type-Options") != "nosniff" || h.Get("Referrer-Policy") != "no-referrer" {
			t.Errorf("%s: %v", path, h)
		}
		if bad := regexp.MustCompile(`(?i)<script>|<style|\s(style|on[a-z]+)\s*=|//`).FindString(page); bad != "" {
			t.Errorf("%s: the page has %q, which its policy forbids", path, bad)
		}
		links := regexp.MustCompile(`(?:src|href)="([^"]+)"`).FindAllStringSubmatch(page, -1)
		if len(links) < 5 {
			t.Errorf("%s: %d links", path, len(links))
		}
		for _, link := range links {
			w := s.Do("GET", "/"+link[1], "")
			if w.Code != 200 || w.Body.Len() == 0 || w.Header().Get("X-Content-Type-Options") != "nosniff" {
				t.Errorf("%s: %d, %d bytes, %v", link[1], w.Code, w.Body.Len(), w.Header())
			}
		}
	}
	apitest.WantStatus(t, s.Do("GET", "/docs/none.js", ""), 404)
}

// TestDashboardFiles: browsers cache the dashboard's files forever, because the URL contains their
// version. For any other version, the node sends its own files, but browsers must not cache them.
func TestDashboardFiles(t *testing.T) {
	s := apitest.New()
	for version, cache := range map[string]string{site.LoadDashboard().Version: "public, max-age=31536000, immutable", "other": "no-cache"} {
		w := s.Do("GET", "/ui/"+version+"/lib/dom.js", "")
		apitest.WantStatus(t, w, 200)
		if got := w.Header().Get("Cache-Control"); got != cache {
			t.Errorf("version %s: Cache-Control is %q, want %q", version, got, cache)
		}
	}
	apitest.WantStatus(t, s.Do("GET", "/ui/x/none.js", ""), 404)
}

// TestDashboardPreloads: index.html preloads the modules that the overview needs, but not those
// that only other pages need.
func TestDashboardPreloads(t *testing.T) {
	page := apitest.New().Do("GET", "/", "").Body.String()
	for module, want := range map[string]bool{"lib/api.js": true, "lib/json.js": true, "lib/value.js": false} {
		if got := strings.Contains(page, module); got != want {
			t.Errorf("the page loads %s at once: %v, want %v", module, got, want)
		}
	}
}

// TestDocsFiles: files are compressed if the client accepts that, and have an ETag. Clients that
// already have the current file get a 304.
func TestDocsFiles(t *testing.T) {
	s := apitest.New(func(o *httpapi.Options) { o.CORSOrigins = []string{"https://a.example"} })
	for path, kind := range map[string]string{
		"/docs/swagger-ui-bundle.js": "text/javascript; charset=utf-8", "/docs/start.css": "text/css; charset=utf-8",
		"/docs/favicon.png": "image/png", "/openapi.json": "application/json", "/swagger.json": "application/json", "/": "text/html; charset=utf-8",
	} {
		plain, packed := s.Do("GET", path, "", "Origin", "https://a.example"), s.Do("GET", path, "", "Accept-Encoding", "br, gzip;q=0.5")
		apitest.WantStatus(t, plain, 200)
		r, err := gzip.NewReader(packed.Body)
		if err != nil {
			t.Fatalf("%s: %v", path, err)
		}
		if text, err := io.ReadAll(r); err != nil || !bytes.Equal(text, plain.Body.Bytes()) || packed.Header().Get("Content-Encoding") != "gzip" {
			t.Errorf("%s: the compressed file differs: %v %v", path, err, packed.Header())
		}
		tag := plain.Header().Get("Etag")
		if plain.Header().Get("Content-Type") != kind || tag == "" || tag != packed.Header().Get("Etag") || plain.Header().Get("Content-Encoding") != "" {
			t.Errorf("%s: headers %v, compressed %v", path, plain.Header(), packed.Header())
		}
		if vary := strings.Join(plain.Header()["Vary"], ", "); !strings.Contains(vary, "Origin") || !strings.Contains(vary, "Accept-Encoding") {
			t.Errorf("%s varies by %s", path, vary)
		}
		for given, want := range map[string]int{tag: 304, `"x", ` + tag: 304, "*": 304, `"x"`: 200, strings.TrimPrefix(tag, "W/"): 304, "W/": 200} {
			if w := s.Do("GET", path, "", "If-None-Match", given); w.Code != want || want == 304 && w.Body.Len() > 0 {
				t.Errorf("%s with If-None-Match %s: %d with %d bytes, want %d", path, given, w.Code, w.Body.Len(), want)
			}
		}
	}
	for header, want := range map[string]bool{"": false, "gzip": true, "deflate, gzip": true, "gzip;q=0": false, "gzip; q=0.000": false, "x-gzip": false, "gzip;q=0.1": true, "identity": false} {
		if site.AcceptsGzip(header) != want {
			t.Errorf("Accept-Encoding %q: want %t", header, want)
		}
	}
}

// TestDocumentTypes: the OpenAPI document lists the task types if the caller may use GET /tasks, and
// changes with the catalog.
func TestDocumentTypes(t *testing.T) {
	const typed = `"/run/test.main.add"`
	catalog := apitest.NewCatalog()
	for _, mode := range []access.Anonymous{access.AnonymousNone, access.AnonymousSubmit, access.AnonymousRead} {
		s := apitest.New(func(o *httpapi.Options) { o.Anonymous, o.Catalog, o.LoopbackOnly = mode, catalog, true })
		ann := s.Accounts.Add(t, "ann", nil, nil)
		for _, path := range []string{"/openapi.json", "/swagger.json"} {
			for _, headers := range [][]string{{}, {"Authorization", ann}, {"Authorization", "Bearer x"}, {"Authorization", "Basic x"}, {"Origin", "https://evil.example"}} {
				for _, host := range []string{"127.0.0.1:8080", "evil.example"} {
					w := s.Local("GET", path, "", "", append([]string{"Authorization", "", "Host", host}, headers...)...)
					tasks := s.Local("GET", "/tasks", "", "", append([]string{"Authorization", "", "Host", host}, headers...)...)
					apitest.WantStatus(t, w, 200)
					if got := strings.Contains(w.Body.String(), typed); got != (tasks.Code == 200) || !strings.Contains(w.Body.String(), `"/run/{type}"`) {
						t.Errorf("%s, %s of %v at %s: shows types: %t; GET /tasks: %d", mode, path, headers, host, got, tasks.Code)
					}
					if vary := strings.Join(w.Header()["Vary"], ","); !strings.Contains(vary, "Authorization") {
						t.Errorf("%s varies by %s", path, vary)
					}
				}
			}
		}
	}

	s := apitest.New(func(o *httpapi.Options) { o.Catalog = catalog })
	before := s.Do("GET", "/openapi.json", "").Header().Get("Etag")
	catalog.StoredSpecs = append(catalog.StoredSpecs, &taskpacks.Spec{Name: "zoo.main.feed", Doc: "Feeds.\n\nAll <animals>."})
	catalog.StoredVersion++
	w := s.Do("GET", "/openapi.json", "")
	if w.Header().Get("Etag") == before || !strings.Contains(w.Body.String(), `"summary":"Feeds.","description":"Feeds.\n\nAll <animals>.","operationId":"run_zoo_main_feed"`) {
		t.Errorf("the new type is not shown: %s", w.Header().Get("Etag"))
	}
}

// TestDocumentResult: the OpenAPI document has the type of each task's result, for the status SUCCESS.
func TestDocumentResult(t *testing.T) {
	text := apitest.New().Do("GET", "/openapi.json", "").Body.String()
	want := `"allOf":[{"$ref":"#/components/schemas/Task"}],"oneOf":[{"properties":{` +
		`"status":{"type":"string","const":"SUCCESS"},"result":{"type":"number"}},"required":["status","result"]}`
	if n := strings.Count(text, want); n != 2 { // for the statuses 200 and 202 of test.main.hypot
		t.Errorf("the document has %d typed results, want 2", n)
	}
}

// TestDocumentSecurity: the OpenAPI document says which operations need a token, and with which scopes.
func TestDocumentSecurity(t *testing.T) {
	for mode, want := range map[access.Anonymous]map[string]string{
		access.AnonymousNone:   {"POST /task": `[{"bearer":[]}]`, "GET /cluster": `[{"bearer":["tasks:read"]}]`},
		access.AnonymousSubmit: {"POST /task": `[{"bearer":[]},{}]`, "GET /task": `[{"bearer":[]}]`, "POST /run/test.main.secret": `[{"bearer":[]}]`},
		access.AnonymousRead: {"POST /task": `[{"bearer":[]},{}]`, "GET /task": `[{"bearer":[]},{}]`, "GET /cluster": `[{"bearer":["tasks:read"]},{}]`,
			"GET /ping": `[]`, "POST /users": `[{"bearer":["users:write"]}]`, "POST /token": `[{"basic":[]},{}]`, "POST /run/test.main.add": `[{"bearer":[]},{}]`},
	} {
		s := apitest.New(func(o *httpapi.Options) { o.Anonymous = mode })
		token := s.Accounts.Add(t, "ann", []string{auth.TasksRead}, nil)
		var doc struct {
			Paths map[string]map[string]struct{ Security json.RawMessage }
		}
		if err := json.Unmarshal(s.Do("GET", "/openapi.json", "", "Authorization", token).Body.Bytes(), &doc); err != nil {
			t.Fatal(err)
		}
		for route, want := range want {
			method, path, _ := strings.Cut(route, " ")
			if got := string(doc.Paths[path][strings.ToLower(method)].Security); got != want {
				t.Errorf("%s: %s needs %s, want %s", mode, route, got, want)
			}
		}
	}
}
