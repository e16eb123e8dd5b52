package site_test

import (
	"context"
	"crypto/sha256"
	"encoding/base64"
	"encoding/hex"
	"maps"
	"net/http"
	"net/http/httptest"
	"net/url"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"

	"pytasks/httpapi"
	"pytasks/httpapi/internal/access"
	"pytasks/httpapi/internal/site"
	"pytasks/httpapi/internal/test/apitest"
	"pytasks/node/test/tiers"
	"pytasks/taskpacks"
)

// packageLink returns the path of the package that an index links to. It checks the hash in the link.
func packageLink(t *testing.T, s *apitest.Setup, headers ...string) string {
	t.Helper()
	w := s.Do("GET", "/simple/pytasks/", "", headers...)
	apitest.WantStatus(t, w, 200)
	link := regexp.MustCompile(`<a href="([^"#]+)#sha256=([0-9a-f]+)"`).FindStringSubmatch(w.Body.String())
	if link == nil {
		t.Fatalf("no link in %s", w.Body)
	}
	if u, err := url.Parse(link[1]); err != nil || u.IsAbs() || strings.Contains(link[1], "/") {
		t.Errorf("the link %s is not relative, so it fails behind a proxy that adds a path", link[1])
	}
	path := "/simple/pytasks/" + link[1]
	file := s.Do("GET", path, "", headers...)
	apitest.WantStatus(t, file, 200)
	if sum := sha256.Sum256(file.Body.Bytes()); hex.EncodeToString(sum[:]) != link[2] {
		t.Errorf("%s has the hash %x, but the index says %s", path, sum, link[2])
	}
	return path
}

// TestPackageIndex: everybody gets the client, and callers who may see the task types get them, too.
func TestPackageIndex(t *testing.T) {
	s := apitest.New(func(o *httpapi.Options) { o.Version, o.Anonymous = "v1.2.0", access.AnonymousNone })
	token := s.Accounts.Add(t, "ann", nil, nil)
	basic := func(user, password string) string {
		return "Basic " + base64.StdEncoding.EncodeToString([]byte(user+":"+password))
	}
	plain := packageLink(t, s, "Authorization", "")
	if plain != "/simple/pytasks/pytasks-1.2.0-py3-none-any.whl" {
		t.Errorf("without a token, the package is %s", plain)
	}
	typed := packageLink(t, s, "Authorization", token)
	if !strings.HasPrefix(typed, "/simple/pytasks/pytasks-1.2.0-0h") {
		t.Errorf("with a token, the package is %s", typed)
	}
	bare := strings.TrimPrefix(token, "Bearer ")
	for _, header := range []string{basic("ann", bare), basic(bare, "")} {
		if got := packageLink(t, s, "Authorization", header); got != typed {
			t.Errorf("as a password, the token leads to %s, want %s", got, typed)
		}
	}
	get := func(path, header string, status int) *httptest.ResponseRecorder {
		t.Helper()
		w := s.Do("GET", path, "", "Authorization", header)
		apitest.WantStatus(t, w, status)
		return w
	}
	stubs := get("/simple/pytasks/tasks.pyi", token, 200)
	if want := "class Task_test_main_hypot(Remote[float]):"; !strings.Contains(stubs.Body.String(), want) {
		t.Errorf("want %q in %s", want, stubs.Body)
	}
	if !strings.Contains(get("/simple/pytasks/pytasks.whl", token, 200).Body.String(), stubs.Body.String()) {
		t.Error("the package does not contain the stubs")
	}
	if strings.Contains(get("/simple/pytasks/pytasks.whl", "", 200).Body.String(), "test_main_hypot") {
		t.Error("without a token, the package shows task types")
	}
	get(plain, token, 200) // a lock file may name it
	get(typed, "", 401)
	get("/simple/pytasks/tasks.pyi", "", 401)
	get("/simple/pytasks/tasks.pyi", basic("ann", "wrong"), 401)
	if got := packageLink(t, s, "Authorization", basic("ann", "wrong")); got != plain {
		t.Errorf("with a wrong password, the package is %s, want %s", got, plain)
	}
	get("/simple/pytasks/pytasks-1.1-py3-none-any.whl", "", 404)
	get("/simple/pytasks/pytasks-1.1-py3-none-any.whl", token, 404)
	get("/simple/numpy/", "", 404)
	if w := get("/simple/", "", 200); !strings.Contains(w.Body.String(), `<a href="pytasks/">`) {
		t.Errorf("got %s", w.Body)
	}
}

// TestPackageChanges: after a pack was installed, the index has a newer file. Programs that have
// read the old index still get the old file.
func TestPackageChanges(t *testing.T) {
	tiers.LeaveToCI(t) // it makes many wheels
	catalog := apitest.NewCatalog()
	s := apitest.New(func(o *httpapi.Options) { o.Catalog = catalog })
	before := packageLink(t, s)
	catalog.StoredVersion++
	if got := packageLink(t, s); !strings.Contains(got, "-10h") {
		t.Errorf("got %s, want the log index of the installation in the build tag", got)
	}
	apitest.WantStatus(t, s.Do("GET", before, ""), 200)
	for range site.KeptClients {
		catalog.StoredVersion++
		packageLink(t, s)
	}
	apitest.WantStatus(t, s.Do("GET", before, ""), 404)

	// The index came from another node, which is faster.
	other := apitest.New(func(o *httpapi.Options) { o.Catalog = catalog })
	catalog.StoredVersion++
	newest := packageLink(t, other)
	catalog.StoredVersion--
	s.Cluster.OnCatchUp = func(context.Context) error { catalog.StoredVersion++; return nil }
	apitest.WantStatus(t, s.Do("GET", newest, ""), 200)

	// So are the files without a version.
	before = s.Do("GET", "/simple/pytasks/tasks.pyi", "").Body.String()
	s.Cluster.OnCatchUp = func(context.Context) error {
		catalog.StoredSpecs = catalog.StoredSpecs[1:]
		catalog.StoredVersion++
		return nil
	}
	if after := s.Do("GET", "/simple/pytasks/tasks.pyi", "").Body.String(); len(after) >= len(before) {
		t.Error("the stubs do not include a change on another node")
	}

	catalog.Release = "script+abc"
	catalog.StoredVersion++
	if w := s.Do("GET", "/simple/pytasks/tasks.pyi", ""); strings.Contains(w.Body.String(), "hypot") {
		t.Error("the stubs contain the tasks of a script")
	}
}

// TestPinsStayInstallable: pip installs what it has recorded after packs have changed, from a node that
// has just started, and from a cluster that was upgraded.
func TestPinsStayInstallable(t *testing.T) {
	tiers.LeaveToCI(t)
	catalog := apitest.NewCatalog()
	// install returns the output of pip, the pin that it records, and the stubs.
	install := func(version, requirement string) (output, pin, stubs string) {
		t.Helper()
		s := apitest.New(func(o *httpapi.Options) { o.Version, o.Catalog = version, catalog })
		server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			answer := s.Do("GET", r.URL.Path, "")
			maps.Copy(w.Header(), answer.Header())
			w.WriteHeader(answer.Code)
			w.Write(answer.Body.Bytes())
		}))
		defer server.Close()
		pip := func(args ...string) string {
			cmd := exec.Command("python3", append([]string{"-m", "pip", "--isolated", "--disable-pip-version-check"}, args...)...)
			cmd.Env = append(os.Environ(), "PIP_CONFIG_FILE="+os.DevNull)
			out, err := cmd.CombinedOutput()
			if err != nil {
				t.Fatalf("pip %q: %v\n%s", args, err, out)
			}
			return string(out)
		}
		dir := t.TempDir()
		output = pip("install", "--no-cache-dir", "--no-compile", "--target", dir, "--index-url", server.URL+"/simple", requirement)
		text, err := os.ReadFile(filepath.Join(dir, "pytasks", "_tasks.pyi"))
		if err != nil {
			t.Fatal(err)
		}
		return output, strings.TrimSpace(pip("freeze", "--path", dir)), string(text)
	}
	_, pin, stubs := install("1.2.0.dev0", "pytasks")
	if pin != "pytasks==1.2.0.dev0" || !strings.Contains(stubs, "hypot") {
		t.Fatalf("got %s with the stubs\n%s\nwant the version of the node, with its task types", pin, stubs)
	}
	catalog.StoredSpecs = slices.DeleteFunc(slices.Clone(catalog.StoredSpecs), func(s *taskpacks.Spec) bool {
		return strings.HasSuffix(s.Name, "hypot")
	})
	catalog.StoredVersion++
	if _, again, stubs := install("1.2.0.dev0", pin); again != pin || strings.Contains(stubs, "hypot") {
		t.Errorf("got %s with the stubs\n%s\nwant %s, with the new task types", again, stubs, pin)
	}
	output, old, _ := install("1.2.0", "pytasks==0")
	if old != "pytasks==0" || !strings.Contains(output, "Change your pin to pytasks==1.2.0") {
		t.Errorf("got %s and the output\n%s\nwant the pinned version and a warning", old, output)
	}
	for version, pin := range map[string]string{"1.2.0": "pytasks==0.3.0", "1.2.0.dev0": "pytasks==0.3.0.dev0"} {
		if _, got, _ := install(version, pin); got != pin {
			t.Errorf("from a node with %s: got %s, want %s", version, got, pin)
		}
	}
}
