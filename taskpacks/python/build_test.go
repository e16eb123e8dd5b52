package python

import (
	"bytes"
	"debug/elf"
	"encoding/pem"
	"errors"
	"fmt"
	"log/slog"
	"net/http"
	"net/http/httptest"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"sync"
	"testing"

	"pytasks/node/test/tiers"
	"pytasks/taskpacks/process"
	"pytasks/taskpacks/sandbox"
)

// greetingPack has a task for the module of a wheel, and one for its program.
func greetingPack(t *testing.T) map[string]string {
	return map[string]string{
		"main.py":          usesWheel + "import subprocess\n@task\ndef script(): return subprocess.getoutput('greet')\n",
		"requirements.txt": "greeting\n", "wheels/greeting-1.0-py3-none-any.whl": wheel(t, "1.0", "hello"),
	}
}

func checkGreeting(t *testing.T, p *Pack) {
	t.Helper()
	for _, name := range []string{"hello", "script"} {
		if got := run(t.Context(), t, p, name, `{}`, nil); got.result != `"hello"` {
			t.Errorf("%s() = %s, %v; want hello", name, got.result, got.err)
		}
	}
}

// hostWith returns a Host in dir whose processes get the variables in c.Env.
func hostWith(t *testing.T, dir string, c sandbox.Config) *process.Host {
	t.Helper()
	needPython(t)
	box, err := sandbox.Open(c)
	if err != nil {
		t.Fatal(err)
	}
	h, err := process.New(process.Config{Dir: dir, Env: c.Env, Sandbox: box, Logger: slog.New(slog.DiscardHandler)})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { h.Close() })
	return h
}

func must(t *testing.T, errs ...error) {
	t.Helper()
	if err := errors.Join(errs...); err != nil {
		t.Fatal(err)
	}
}

// The pack has a wheel, and a library that needs another wheel to be built.
func TestEnvironmentInUnusualFolder(t *testing.T) {
	for _, name := range []string{"a b[1]#c%20d,é${HOME}", "a:b"} {
		t.Run("", func(t *testing.T) {
			withoutSettings(t)
			files := greetingPack(t)
			files["requirements.txt"] += "./lib\n"
			files["lib/pyproject.toml"] = "[build-system]\nrequires = ['greeting']\nbuild-backend = 'backend'\nbackend-path = ['.']\n"
			files["lib/backend.py"] = "import greeting, shutil\ndef build_wheel(to, *a, **k):\n" +
				"    shutil.copy('lib-1.0-py3-none-any.whl', to)\n    return 'lib-1.0-py3-none-any.whl'\n"
			files["lib/lib-1.0-py3-none-any.whl"] = emptyWheel(t, "lib")
			data := filepath.Dir(folder(t, name+"/edge", files))
			o := withQuickPip(t, Options{Dir: data + "/edge", Envs: data + "/envs"}, data+"/work", sandbox.Config{})
			p := openPack(t, o)
			checkGreeting(t, p)
			if !exists(filepath.Join(filepath.Dir(p.base.Runner), "pytasks", "__pycache__")) {
				t.Error("the client was not compiled")
			}
			must(t, p.Close(), Sweep(o.Envs, 0))
			if exists(p.env.path) || exists(p.env.outside.path) {
				t.Errorf("%s or %q is left", p.env.path, p.env.outside.path)
			}
		})
	}
}

func TestKeyInUnusualFolder(t *testing.T) {
	key := func(wheel string) string {
		r := recipe{dir: folder(t, "a[1]", map[string]string{requirementsFile: "a", "wheels/a.whl": wheel})}
		key, err := r.key()
		must(t, err)
		return key
	}
	if key("1") == key("2") {
		t.Error("another wheel does not change the environment")
	}
}

// The programs of an environment contain its path.
func TestEnvironmentIsMoved(t *testing.T) {
	withoutSettings(t)
	o := pipOptions(t, folder(t, "edge", greetingPack(t)), sandbox.Config{})
	must(t, openPack(t, o).Close())
	for _, name := range []string{"with space", "plain"} {
		moved := filepath.Join(t.TempDir(), name)
		must(t, os.Rename(o.Envs, moved))
		o.Envs = moved
		checkGreeting(t, openPack(t, o))
	}
}

// copyPython returns a copy of the interpreter with links to its standard library, but without
// packages. It also returns the folder of the links, and the real one.
func copyPython(t *testing.T) (python, library, original string) {
	t.Helper()
	needPython(t)
	out, err := exec.Command(python3(), "-I", "-c", "import os; print(os.path.dirname(os.__file__), end='')").Output()
	must(t, err)
	program, err := os.ReadFile(python3())
	must(t, err)
	prefix, original := t.TempDir(), string(out)
	python, library = prefix+"/bin/python3", prefix+"/lib/"+filepath.Base(original)
	entries, err := os.ReadDir(original)
	must(t, err, os.MkdirAll(library, 0o755), os.Mkdir(prefix+"/bin", 0o755), os.WriteFile(python, program, 0o755))
	for _, e := range entries {
		if e.Name() != "site-packages" {
			must(t, os.Symlink(filepath.Join(original, e.Name()), filepath.Join(library, e.Name())))
		}
	}
	return python, library, original
}

// lendPip does nothing without -short. Otherwise, it gives a copy of Python a pip that is already
// compiled instead of ensurepip. Environments borrow that pip, which saves most of their time. It
// takes the results of copyPython, and returns what a sandbox must be able to read.
func lendPip(t *testing.T, python, library, original string) (read []string) {
	t.Helper()
	if !isQuick() {
		return []string{filepath.Dir(original)}
	}
	must(t, os.RemoveAll(library+"/ensurepip"))
	linkPip(t, python)
	return []string{filepath.Dir(original), ownPip()}
}

func isQuick() bool { return testing.Short() && ownPip() != "" }

// withQuickPip completes options with a Host in dir, and with a Python from lendPip.
func withQuickPip(t *testing.T, o Options, dir string, c sandbox.Config) Options {
	t.Helper()
	tiers.LeaveToCI(t) // pip needs seconds, and not every Python has it
	if o.Python = python3(); isQuick() {
		python, library, original := copyPython(t)
		o.Python, c.Read = python, lendPip(t, python, library, original)
	}
	o.Host = hostWith(t, dir, c)
	return o
}

// pipOptions is like options, for a pack whose requirements pip installs.
func pipOptions(t *testing.T, dir string, c sandbox.Config) Options {
	t.Helper()
	return withQuickPip(t, Options{Dir: dir, Envs: newEnvs(t)}, t.TempDir(), c)
}

// ownPip returns the folder of the package pip, or "" if python3 has none.
var ownPip = sync.OnceValue(func() string {
	out, _ := exec.Command(python3(), "-I", "-c", "import pip; print(pip.__path__[0], end='')").Output()
	return string(out)
})

// linkPip adds ownPip to the packages of a Python.
func linkPip(t *testing.T, python string) {
	t.Helper()
	site, err := exec.Command(python, "-I", "-c", "import site; print(site.getsitepackages()[0], end='')").Output()
	must(t, err, os.MkdirAll(string(site), 0o755), os.Symlink(ownPip(), filepath.Join(string(site), "pip")))
}

// uv and others put a link to the interpreter into a folder on the PATH.
func TestPythonBehindLink(t *testing.T) {
	python, library, _ := copyPython(t)
	link := filepath.Join(t.TempDir(), "python3")
	must(t, os.Symlink(python, link))
	p := openPack(t, Options{Host: newHostIn(t, nil), Envs: newEnvs(t), Python: link, Dir: folder(t, "edge", map[string]string{
		"main.py": "import os\nfrom pytasks import task\n@task\ndef f(): return os.__file__\n", requirementsFile: "pytasks\n",
	})})
	if got := run(t.Context(), t, p, "f", `{}`, nil).text(t); filepath.Dir(got) != library {
		t.Errorf("the environment uses %s, want the library in %s", got, library)
	}
}

// Debian's python3 has no ensurepip, and may or may not have pip.
func TestPythonWithoutEnsurepip(t *testing.T) {
	tiers.LeaveToCI(t) // it needs pip
	withoutSettings(t)
	t.Setenv("PIP_NO_INDEX", "1")
	python, library, _ := copyPython(t)
	withPip := t.TempDir()
	args := []string{"-m", "venv", withPip}
	if isQuick() {
		args = append(args, "--without-pip")
	}
	if out, err := exec.Command(python, args...).CombinedOutput(); err != nil {
		t.Fatalf("%v: %s", err, out)
	}
	if isQuick() {
		linkPip(t, pythonOf(withPip))
	}
	must(t, os.Remove(library+"/ensurepip"))
	o := Options{Dir: folder(t, "edge", greetingPack(t)), Host: newHostIn(t, nil), Envs: newEnvs(t), Python: python}
	if _, err := Open(t.Context(), o); err == nil || !strings.Contains(err.Error(), "apt install python3-venv") {
		t.Errorf("without pip: got %v, want the package to install", err)
	}
	o.Python = pythonOf(withPip)
	checkGreeting(t, openPack(t, o))
}

// The copy of the interpreter needs a library under a name that only one folder has.
func TestPythonNeedsLibraryPath(t *testing.T) {
	tiers.LeaveToCI(t) // it needs pip
	withoutSettings(t)
	t.Setenv("PIP_NO_INDEX", "1")
	python, library, original := copyPython(t)
	read := lendPip(t, python, library, original)
	program, err := os.ReadFile(python)
	must(t, err)
	file, err := elf.NewFile(bytes.NewReader(program))
	must(t, err)
	needed, err := file.ImportedLibraries()
	must(t, err)
	name := slices.DeleteFunc(needed, func(name string) bool { return strings.HasPrefix(name, "libc.") })[0]
	out, err := exec.Command("ldd", python).Output()
	must(t, err)
	path := regexp.MustCompile(regexp.QuoteMeta(name) + ` => (\S+)`).FindSubmatch(out)[1]
	libraries, renamed := t.TempDir(), "own"+name[3:]
	must(t, os.Symlink(string(path), filepath.Join(libraries, renamed)),
		os.WriteFile(python, bytes.ReplaceAll(program, []byte(name), []byte(renamed)), 0o755))

	o := options(t, folder(t, "edge", greetingPack(t)))
	o.Python = python
	if _, err := Open(t.Context(), o); err == nil || !strings.Contains(err.Error(), "--task-env LD_LIBRARY_PATH") {
		t.Errorf("without the variable: got %v, want the option", err)
	}
	o.Host = hostWith(t, t.TempDir(), sandbox.Config{
		Env: []string{"LD_LIBRARY_PATH=" + libraries}, Read: read,
	})
	checkGreeting(t, openPack(t, o))
}

// The node has uv, but only pip has settings. They name a certificate and a folder in the user's home.
func TestPathsInPipConf(t *testing.T) {
	app := emptyWheel(t, "app", "greeting")
	index := httptest.NewTLSServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if w.Header().Set("Content-Type", "text/html"); strings.HasSuffix(r.URL.Path, ".whl") {
			fmt.Fprint(w, app)
		} else {
			fmt.Fprint(w, "<!DOCTYPE html><a href='/app-1.0-py3-none-any.whl'>app</a>")
		}
	}))
	defer index.Close()
	o := pipOptions(t, folder(t, "edge", map[string]string{"main.py": noTasks, requirementsFile: "app\n"}), sandbox.Config{})
	useUV(t) // which does not read these settings
	os.Unsetenv("PIP_CONFIG_FILE")
	t.Setenv("XDG_CONFIG_HOME", "")
	t.Setenv("HOME", folder(t, "home", map[string]string{
		".config/pip/pip.conf": "[install]\nindex-url = " + index.URL + "\nextra-index-url = " + index.URL +
			"\ncert = ~/ca.pem\nfind-links = ~/wheels\n",
		"ca.pem":                               string(pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: index.Certificate().Raw})),
		"wheels/greeting-1.0-py3-none-any.whl": wheel(t, "1.0", "hello"),
	}))
	if got, want := openPack(t, o).Packages, []string{"app==1.0", "greeting==1.0"}; !slices.Equal(got, want) {
		t.Errorf("got the packages %q, want %q", got, want)
	}
}

// The index is only reached through a proxy from --task-env, and wants a login.
func TestIndexBehindProxyWantsLogin(t *testing.T) {
	proxy := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		w.WriteHeader(http.StatusUnauthorized)
	}))
	defer proxy.Close()
	closed := httptest.NewServer(nil)
	closed.Close()
	withoutSettings(t)
	o := pipOptions(t, folder(t, "edge", map[string]string{"main.py": noTasks, requirementsFile: "app\n"}),
		sandbox.Config{Env: []string{"http_proxy=" + proxy.URL, "PIP_INDEX_URL=" + closed.URL}})
	if _, err := Open(t.Context(), o); err == nil || !strings.Contains(err.Error(), "wants a login") {
		t.Errorf("got %v, want a hint about the login", err)
	}
}
