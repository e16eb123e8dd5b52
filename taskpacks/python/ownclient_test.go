package python

import (
	"archive/zip"
	"bytes"
	"crypto/sha256"
	"fmt"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync"
	"testing"

	"pytasks/node/test/tiers"
	"pytasks/taskpacks"
	"pytasks/taskpacks/python/client"
	"pytasks/taskpacks/sandbox"
)

// emptyWheel returns a wheel of version 1.0 that has only requirements.
func emptyWheel(t *testing.T, name string, requires ...string) string {
	t.Helper()
	metadata := "Metadata-Version: 2.1\nName: " + name + "\nVersion: 1.0\n"
	for _, line := range requires {
		metadata += "Requires-Dist: " + line + "\n"
	}
	var buf bytes.Buffer
	archive := zip.NewWriter(&buf)
	for file, text := range map[string]string{
		"METADATA": metadata, "RECORD": "", "WHEEL": "Wheel-Version: 1.0\nRoot-Is-Purelib: true\nTag: py3-none-any\n",
	} {
		w, err := archive.Create(name + "-1.0.dist-info/" + file)
		if err == nil {
			_, err = w.Write([]byte(text))
		}
		if err != nil {
			t.Fatal(err)
		}
	}
	if err := archive.Close(); err != nil {
		t.Fatal(err)
	}
	return buf.String()
}

// withoutSettings hides this machine's uv, and its settings for pip and uv.
func withoutSettings(t *testing.T) {
	for _, variable := range installerEnv(os.Environ()) {
		if name, _, _ := strings.Cut(variable, "="); name != "PATH" {
			t.Setenv(name, "")
			os.Unsetenv(name)
		}
	}
	t.Setenv("PIP_CONFIG_FILE", os.DevNull)
	t.Setenv("UV_NO_CONFIG", "1")
	hasUV := func(dir string) bool { return exists(dir+"/uv") && !exists(dir+"/sh") }
	t.Setenv("PATH", strings.Join(slices.DeleteFunc(filepath.SplitList(os.Getenv("PATH")), hasUV), ":"))
}

// recordingIndex makes installers use an index with some files, and fails the test if anything asks it for the client.
func recordingIndex(t *testing.T, files map[string]string) (url string) {
	var mu sync.Mutex
	var asked []string
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		mu.Lock()
		defer mu.Unlock()
		asked = append(asked, r.URL.Path)
		if text, ok := files[r.URL.Path[1:]]; ok {
			fmt.Fprint(w, text)
			return
		}
		w.Header().Set("Content-Type", "text/html")
		for name := range files {
			fmt.Fprintf(w, "<!DOCTYPE html><a href='/%s'>%[1]s</a>\n", name)
		}
	}))
	t.Cleanup(func() {
		server.Close()
		if all := strings.ToLower(strings.Join(asked, " ")); all == "" || strings.Contains(all, "pytasks") {
			t.Errorf("the index was asked for %q, want other packages but not the client", asked)
		}
	})
	withoutSettings(t)
	t.Setenv("PIP_INDEX_URL", server.URL+"/simple")
	t.Setenv("UV_DEFAULT_INDEX", server.URL+"/simple")
	return server.URL
}

func checkWarnings(t *testing.T, got []string, want ...string) {
	t.Helper()
	for _, start := range want {
		if !slices.ContainsFunc(got, func(text string) bool { return strings.HasPrefix(text, RequirementsWarning+start) }) {
			t.Errorf("no warning begins with %q", start)
		}
	}
	if len(got) != len(want) || t.Failed() {
		t.Errorf("got the warnings %q, want %d", got, len(want))
	}
}

func openPack(t *testing.T, o Options) *Pack {
	t.Helper()
	p, err := Open(t.Context(), o)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { p.Close() })
	return p
}

const noTasks = "from pytasks import task\n@task\ndef f(): pass\n"

func TestClientRequirementSpellings(t *testing.T) {
	const located = "" // a URL or a path has no versions
	for text, want := range map[string]string{
		"pytasks":                        "",
		"PyTasks_Cluster[a,b]  # why":    "",
		"pytasks.cluster >= 1, <2":       ">= 1, <2",
		"pytasks (==1.0)":                "==1.0",
		"pytasks==0+37.habcd1234":        "==0+37.habcd1234",
		"pytasks~=1.0;os_name=='posix'":  "~=1.0",
		"pytasks ; python_version > '3'": "",
		"pytasks==1 \\\r\n  --hash=sha256:00 \\\r\n  --hash=sha256:11\r\n  # via x": "==1",
		"py\\\ntasks": "",
		"pytasks-cluster @ file:///home/a/pytasks":                                          located,
		"pytasks[x]@git+https://example.com/p.git@1":                                        located,
		"-e git+ssh://example.com/p@1#egg=pytasks_cluster":                                  located,
		"./dist/pytasks_cluster-1.0-py3-none-any.whl":                                       located,
		"# Editable install with no version control (pytasks-cluster==1.0)\n-e /home/a/src": located,
	} {
		got, err := readRequirements(folder(t, "edge", map[string]string{requirementsFile: "a\n" + text + "\nb\n"}),
			requirementsFile, nil)
		if err != nil || len(got.client) != 1 || !slices.Equal(got.others, []string{"a", "b"}) {
			t.Errorf("%q: got %+v, %v; want the client between a and b", text, got, err)
			continue
		}
		if c := got.client[0]; c.versions != want {
			t.Errorf("%q: got %+v, want %q", text, c, want)
		}
		if want := "a\n" + strings.Repeat("\n", 1+strings.Count(text, "\n")) + "b\n"; got.cleaned[requirementsFile] != want {
			t.Errorf("%q: installers get %q, want %q", text, got.cleaned[requirementsFile], want)
		}
	}
	for _, text := range []string{
		"pytasks-extra", "pytasks2==1", "my-pytasks", "./pytasks", "pytasks/lib", "a @ https://example.com/pytasks",
		"-e git+https://example.com/p#egg=pytasks-extra", "pytasks_extra-1.0-py3-none-any.whl", "-r pytasks",
	} {
		if isClient(text) {
			t.Errorf("%q is taken for the client", text)
		}
	}
}

// The index even has a package with the name of the client.
func TestIndexIsNeverAskedForClient(t *testing.T) {
	tiers.LeaveToCI(t) // it needs pip
	for _, installer := range []string{"pip", "uv"} {
		t.Run(installer, func(t *testing.T) { testIndexIsNeverAskedForClient(t, installer) })
	}
}

func testIndexIsNeverAskedForClient(t *testing.T, installer string) {
	files := map[string]string{
		"greeting-1.0-py3-none-any.whl": wheel(t, "1.0", "hello"),
		"pytasks-1.0-py3-none-any.whl":  emptyWheel(t, "pytasks"),
		"remote.txt":                    "pytasks==97 ; python_version > '3'\n",
	}
	url := recordingIndex(t, files)
	if installer == "uv" {
		addUV(t)
	}
	files["app-1.0-py3-none-any.whl"] = emptyWheel(t, "app", "greeting", "PyTasks>=99", "pytasks_cluster @ "+url+"/pytasks.zip")
	o := pipOptions(t, folder(t, "edge", map[string]string{
		"main.py": usesWheel + `
@task
def child():
    import subprocess, sys
    code = "import importlib.metadata as m, pytasks; print(m.version('pytasks-cluster'), end='')"
    return subprocess.check_output([sys.executable, "-c", code], text=True)
`,
		"requirements.txt": "pytasks==" + client.PackageVersion() + "\n-r more/a.txt\n./lib\n-r " + url + "/remote.txt\n",
		"more/a.txt":       "app\nPYTASKS.cluster[x]==98\n--constraint=b.txt\n",
		"more/b.txt":       "pytasks<0\n",
		"lib/pyproject.toml": "[build-system]\nrequires = ['pytasks', 'pytasks-cluster']\n" +
			"build-backend = 'backend'\nbackend-path = ['.']\n",
		"lib/backend.py": "import shutil\nfrom pytasks import task\ndef build_wheel(to, *a, **k):\n" +
			"    shutil.copy('lib-1.0-py3-none-any.whl', to)\n    return 'lib-1.0-py3-none-any.whl'\n",
		"lib/lib-1.0-py3-none-any.whl": emptyWheel(t, "lib", "pytasks-cluster>0"),
	}), sandbox.Config{})
	p := openPack(t, o)
	checkInstaller(t, p, installer)
	if want := []string{"app==1.0", "greeting==1.0"}; !slices.Equal(p.Packages, want) {
		t.Errorf("got the packages %q, want %q", p.Packages, want)
	}
	if got := run(t.Context(), t, p, "child", `{}`, nil); got.result != strconv.Quote(client.PackageVersion()) {
		t.Errorf("a program that a task starts finds the client %s, %v", got.result, got.err)
	}
	warnings := []string{"more/a.txt asks for PYTASKS.cluster==98, but", "more/b.txt asks for pytasks<0",
		"the package app asks for PyTasks>=99"}
	if installer == "pip" { // uv does not say what it has overridden
		warnings = append(warnings, "a remote requirements file asks for pytasks==97")
	}
	for _, p := range []*Pack{p, openPack(t, o)} { // the second one finds the environment
		checkWarnings(t, p.Warnings, warnings...)
	}
}

// An old release has recorded a version of the client, and the file has hashes for everything.
func TestClientInLockFile(t *testing.T) {
	tiers.LeaveToCI(t) // it needs pip
	app := emptyWheel(t, "app", "pytasks")
	recordingIndex(t, map[string]string{"app-1.0-py3-none-any.whl": app})
	o := pipOptions(t, folder(t, "edge", map[string]string{
		"main.py": noTasks,
		"requirements.txt": fmt.Sprintf("app==1.0 \\\n    --hash=sha256:%x\npytasks==0 \\\n    --hash=sha256:%064d\n",
			sha256.Sum256([]byte(app)), 0),
	}), sandbox.Config{})
	o.Packages = []string{"app==1.0", "pytasks==0"}
	checkWarnings(t, openPack(t, o).Warnings, "requirements.txt asks for pytasks==0")
}

// A script that needs only the client runs no installer.
func TestClientInScriptHeader(t *testing.T) {
	useUV(t)
	o := options(t, folder(t, "sim", map[string]string{
		"sim.py": "# /// script\n# dependencies = ['pytasks-cluster>=99']\n# ///\n" + noTasks,
	}))
	o.Manifest = &taskpacks.Manifest{Name: "sim", Script: "sim.py"}
	p := openPack(t, o)
	checkWarnings(t, p.Warnings, "sim.py asks for pytasks-cluster>=99")
	if settings, err := os.ReadFile(p.env.path + "/pyvenv.cfg"); err != nil || bytes.Contains(settings, []byte("uv =")) {
		t.Errorf("got the settings %q, %v, want an environment that uv has not made", settings, err)
	}

	// An old release has installed a package of that name from an index.
	if err := os.WriteFile(filepath.Join(p.env.path, builtFile), []byte("pytasks==1.0\n"), 0o600); err != nil {
		t.Fatal(err)
	}
	if again := openPack(t, o); again.env.path == p.env.path || len(again.Packages) != 0 {
		t.Errorf("the pack uses %s with %q, want a new environment", again.env.path, again.Packages)
	}
}

// A package with a hash requires a library, whose name recordingIndex must not hear.
func TestLibraryBesideHashes(t *testing.T) {
	tiers.LeaveToCI(t) // it needs pip
	for _, installer := range []string{"pip", "uv"} {
		t.Run(installer, func(t *testing.T) {
			app := emptyWheel(t, "app", "pytasks-lib")
			recordingIndex(t, map[string]string{"app-1.0-py3-none-any.whl": app})
			if installer == "uv" {
				addUV(t)
			}
			const library = "pytasks_lib-1.0-py3-none-any.whl"
			for _, hashed := range []string{app, "another file"} {
				p, err := Open(t.Context(), pipOptions(t, folder(t, "edge", map[string]string{
					"main.py": noTasks, library: emptyWheel(t, "pytasks_lib", "pytasks-top"),
					requirementsFile: fmt.Sprintf("--library=pytasks-lib ./%s\n-e lib\napp==1.0 --hash=sha256:%x\n",
						library, sha256.Sum256([]byte(hashed))),
					"lib/pyproject.toml": "[build-system]\nrequires = []\nbuild-backend = 'backend'\nbackend-path = ['.']\n",
					"lib/backend.py": "import os, shutil\ndef build_wheel(to, *a, **k):\n" +
						"    return os.path.basename(shutil.copy('lib-1.0-py3-none-any.whl', to))\n",
					"lib/lib-1.0-py3-none-any.whl": emptyWheel(t, "lib"),
				}), sandbox.Config{}))
				if err == nil {
					p.Close()
				}
				if (err == nil) != (hashed == app) {
					t.Errorf("got %v, want success: %v", err, hashed == app)
				}
			}
		})
	}
}
