package python

import (
	"fmt"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"strings"
	"sync/atomic"
	"testing"

	"pytasks/node/test/libraries"
	"pytasks/node/test/tiers"
	"pytasks/taskpacks"
	"pytasks/taskpacks/sandbox"
)

// useUV puts uv on the PATH, and hides this machine's settings.
func useUV(t *testing.T) {
	withoutSettings(t)
	addUV(t)
}

func addUV(t *testing.T) {
	t.Helper()
	tiers.LeaveToCI(t)
	if _, err := os.Stat(libraries.UV()); err != nil {
		t.Fatalf("%v; run make test-deps", err)
	}
	t.Setenv("PATH", filepath.Dir(libraries.UV())+":"+os.Getenv("PATH"))
}

// checkInstaller checks which program has installed the package greeting.
func checkInstaller(t *testing.T, p *Pack, want string) {
	t.Helper()
	files, _ := filepath.Glob(p.env.path + "/lib/*/site-packages/greeting-*.dist-info/INSTALLER")
	if len(files) != 1 {
		t.Fatalf("got the files %q, want one", files)
	}
	if got, err := os.ReadFile(files[0]); strings.TrimSpace(string(got)) != want {
		t.Errorf("got the installer %q, %v, want %s", got, err, want)
	}
}

func TestUVCompilesPackages(t *testing.T) {
	useUV(t)
	p := openPack(t, options(t, folder(t, "edge", greetingPack(t))))
	checkInstaller(t, p, "uv")
	checkGreeting(t, p)
	if compiled, _ := filepath.Glob(p.env.path + "/lib/*/site-packages/greeting/__pycache__/*.pyc"); len(compiled) != 1 {
		t.Errorf("got the bytecode %q, want one file", compiled)
	}
}

// The node passes constraints of its own, which must not replace those of the operator.
func TestUVKeepsConstraints(t *testing.T) {
	useUV(t)
	files := greetingPack(t)
	files["wheels/greeting-2.0-py3-none-any.whl"] = wheel(t, "2.0", "too new")
	t.Setenv("UV_CONSTRAINT", folder(t, "settings", map[string]string{"theirs.txt": "greeting<2\n"})+"/theirs.txt")
	checkGreeting(t, openPack(t, options(t, folder(t, "edge", files))))
}

// TestCache checks that installers find what they downloaded for an earlier release of the pack,
// but nothing from another pack.
func TestCache(t *testing.T) {
	const name = "greeting-1.0-py3-none-any.whl"
	content := wheel(t, "1.0", "hello")
	var downloads atomic.Int32
	index := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.URL.Path != "/"+name {
			w.Header().Set("Content-Type", "text/html")
			fmt.Fprintf(w, "<!DOCTYPE html><a href='/%s'>%[1]s</a>", name)
			return
		}
		downloads.Add(1)
		w.Header().Set("Cache-Control", "max-age=86400, immutable")
		fmt.Fprint(w, content)
	}))
	defer index.Close()
	useUV(t)
	t.Setenv("UV_DEFAULT_INDEX", index.URL+"/simple")
	o := options(t, "")
	for _, tt := range []struct {
		pack, requirement string
		downloads         bool
	}{{"one", "greeting", true}, {"one", "greeting>0", false}, {"two", "greeting<2", true}} {
		o.Manifest, o.Dir = nil, folder(t, tt.pack, map[string]string{"main.py": noTasks, requirementsFile: tt.requirement})
		must(t, openPack(t, o).Close())
		if got := downloads.Swap(0) > 0; got != tt.downloads {
			t.Errorf("pack %s with %s: downloaded = %v, want %v", tt.pack, tt.requirement, got, tt.downloads)
		}
	}
	must(t, Sweep(o.Envs, 0))
	if left, _ := filepath.Glob(filepath.Join(o.Envs, cachePrefix+"*")); len(left) != 2 { // the lock files
		t.Errorf("Sweep left %v", left)
	}
}

func TestEnvironmentFails(t *testing.T) {
	useUV(t)
	files := greetingPack(t)
	files[requirementsFile] = "greeting==99\n"
	_, err := Open(t.Context(), options(t, folder(t, "edge", files)))
	if err == nil {
		t.Fatal("the pack was opened")
	}
	cause, _, _ := strings.Cut(err.Error(), "\n")
	if !strings.Contains(cause, "no version of greeting==99") || !strings.HasSuffix(err.Error(), "exit status 1") {
		t.Errorf("Open = %v, want the installer's status and words", err)
	}
}

// uv moves files between folders, which the first version of Landlock never allows.
func TestPipIsUsedWithoutRenames(t *testing.T) {
	useUV(t)
	p := openPack(t, pipOptions(t, folder(t, "edge", greetingPack(t)), sandbox.Config{MaxLandlock: 1, SameUser: true}))
	checkInstaller(t, p, "pip")
	checkGreeting(t, p)
}

func TestDeadEditableIsNotReused(t *testing.T) {
	useUV(t)
	o := options(t, folder(t, "edge", greetingPack(t)))
	old, source := openPack(t, o).env.path, t.TempDir()
	info, _ := filepath.Glob(old + "/lib/*/site-packages/greeting-*.dist-info")
	origin := fmt.Appendf(nil, `{"url": %q, "dir_info": {"editable": true}}`, fileURL(source))
	if err := os.WriteFile(info[0]+"/direct_url.json", origin, 0o644); err != nil {
		t.Fatal(err)
	}
	if got := openPack(t, o).env.path; got != old {
		t.Errorf("while the folder exists, got %s, want %s", got, old)
	}
	os.Remove(source)
	if got := openPack(t, o).env.path; got == old {
		t.Errorf("without the folder, got %s, want a new environment", got)
	}
}

func TestScriptLock(t *testing.T) {
	useUV(t)
	o := options(t, folder(t, "sim", map[string]string{
		"sim.py":                               "# /// script\n# dependencies = ['greeting']\n# ///\n" + noTasks,
		"sim.py.lock":                          "[[package]]\nname = 'greeting'\nversion = '1.0'",
		"wheels/greeting-1.0-py3-none-any.whl": wheel(t, "1.0", "locked"),
		"wheels/greeting-2.0-py3-none-any.whl": wheel(t, "2.0", "chosen by an old release"),
	}))
	o.Manifest = &taskpacks.Manifest{Name: "sim", Script: "sim.py"}
	for want, stored := range map[string][]string{"greeting==1.0": nil, "greeting==2.0": {"greeting==2.0"}} {
		o.Packages = stored
		if got := strings.Join(openPack(t, o).Packages, " "); got != want {
			t.Errorf("with the stored versions %q, got %s, want %s", stored, got, want)
		}
	}
}
