package python

import (
	"archive/zip"
	"bytes"
	"context"
	"errors"
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"pytasks/node/test/tiers"
	"pytasks/taskpacks"
)

const usesWheel = "from pytasks import task\nimport greeting\n@task\ndef hello(): return greeting.TEXT\n"

// wheel returns a wheel with the module greeting, which contains this text.
func wheel(t *testing.T, version, text string) string {
	t.Helper()
	info := "greeting-" + version + ".dist-info/"
	files := []struct{ path, text string }{
		{"greeting/__init__.py", fmt.Sprintf("TEXT = %q\ndef main(): print(TEXT)\n", text)},
		{info + "METADATA", "Metadata-Version: 2.1\nName: greeting\nVersion: " + version + "\n"},
		{info + "WHEEL", "Wheel-Version: 1.0\nGenerator: test\nRoot-Is-Purelib: true\nTag: py3-none-any\n"},
		{info + "entry_points.txt", "[console_scripts]\ngreet = greeting:main\n"},
	}
	record := info + "RECORD,,\n"
	for _, f := range files {
		record += f.path + ",,\n"
	}
	files = append(files, struct{ path, text string }{info + "RECORD", record})

	var buf bytes.Buffer
	archive := zip.NewWriter(&buf)
	for _, f := range files {
		w, err := archive.Create(f.path)
		if err != nil {
			t.Fatal(err)
		}
		if _, err := w.Write([]byte(f.text)); err != nil {
			t.Fatal(err)
		}
	}
	if err := archive.Close(); err != nil {
		t.Fatal(err)
	}
	return buf.String()
}

// If two packs with the same requirements are opened at the same time, they share one environment.
// pip builds it from the wheels in the packs.
func TestEnvironment(t *testing.T) {
	tiers.LeaveToCI(t) // it needs pip
	files := map[string]string{
		"main.py":                              usesWheel + "import subprocess\n@task\ndef script(): return subprocess.getoutput('greet')\n",
		"requirements.txt":                     "# what it needs\ngreeting == 1.0  # pinned\n\n",
		"wheels/greeting-1.0-py3-none-any.whl": wheel(t, "1.0", "hello"),
	}
	o := options(t, "")
	packs := make([]*Pack, 2)
	var opened sync.WaitGroup
	for i, name := range []string{"one", "two"} {
		o := o
		o.Dir = folder(t, name, files)
		opened.Go(func() {
			var err error
			if packs[i], err = Open(t.Context(), o); err != nil {
				t.Error(err)
			}
		})
	}
	if opened.Wait(); t.Failed() {
		return
	}
	if packs[0].env.path != packs[1].env.path {
		t.Errorf("the environments are %s and %s, want one", packs[0].env.path, packs[1].env.path)
	}
	for name, want := range map[string]string{"hello": `"hello"`, "script": `"hello"`} {
		if got := run(t.Context(), t, packs[1], name, `{}`, nil); got.result != want {
			t.Errorf("%s() = %s, %v; want %s", name, got.result, got.err, want)
		}
	}
}

// If several packs each have their own library in "./lib", each pack gets its own. Building the
// library does not change the pack.
func TestEnvironmentOfOwnLibrary(t *testing.T) {
	tiers.LeaveToCI(t)
	const backend = `
import os, zipfile
def build_wheel(to, config_settings=None, metadata_directory=None):
    open("built-here", "w").close()
    name = "greeting-1.0-py3-none-any.whl"
    with zipfile.ZipFile(os.path.join(to, name), "w") as wheel:
        wheel.write("greeting.py")
        for file, text in ("METADATA", "Metadata-Version: 2.1\nName: greeting\nVersion: 1.0\n"), \
                ("WHEEL", "Wheel-Version: 1.0\nGenerator: test\nRoot-Is-Purelib: true\nTag: py3-none-any\n"), ("RECORD", ""):
            wheel.writestr("greeting-1.0.dist-info/" + file, text)
    return name
`
	o := options(t, "")
	for _, text := range []string{"one", "two"} {
		o.Dir = folder(t, text, map[string]string{
			"main.py":            usesWheel,
			"requirements.txt":   "./lib\n",
			"lib/pyproject.toml": "[build-system]\nrequires = []\nbuild-backend = \"backend\"\nbackend-path = [\".\"]\n",
			"lib/backend.py":     backend,
			"lib/greeting.py":    fmt.Sprintf("TEXT = %q\n", text),
		})
		p, err := Open(t.Context(), o)
		if err != nil {
			t.Fatal(err)
		}
		defer p.Close()
		if got, want := run(t.Context(), t, p, "hello", `{}`, nil), strconv.Quote(text); got.result != want {
			t.Errorf("pack %s runs with the library of %s, %v", text, got.result, got.err)
		}
		if exists(filepath.Join(o.Dir, "lib", "built-here")) {
			t.Error("building the library changed the pack's folder")
		}
	}
}

// The node that installs a pack chooses the versions. A node that opens the pack later gets the
// same versions, even if there are newer ones.
func TestEnvironmentHasTheSameVersionsEverywhere(t *testing.T) {
	if testing.Short() {
		t.Skip("runs in make test-all")
	}
	index := t.TempDir()
	publish := func(version string) {
		t.Helper()
		file := filepath.Join(index, "greeting-"+version+"-py3-none-any.whl")
		if err := os.WriteFile(file, []byte(wheel(t, version, version)), 0o644); err != nil {
			t.Fatal(err)
		}
	}
	t.Setenv("PIP_NO_INDEX", "1")
	t.Setenv("PIP_FIND_LINKS", index)
	dir := folder(t, "edge", map[string]string{"main.py": usesWheel, "requirements.txt": "greeting >= 1\n"})
	open := func(o Options, packages []string, want string) *Pack {
		t.Helper()
		o.Packages = packages
		p, err := Open(t.Context(), o)
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() { p.Close() })
		if got := run(t.Context(), t, p, "hello", `{}`, nil); got.result != strconv.Quote(want) {
			t.Errorf("it runs with greeting %s, %v; want %s", got.result, got.err, want)
		}
		return p
	}
	installer, other := options(t, dir), options(t, dir)
	publish("1.0")
	installed := open(installer, nil, "1.0")
	if want := []string{"greeting==1.0"}; !slices.Equal(installed.Packages, want) {
		t.Errorf("the packages are %q, want %q", installed.Packages, want)
	}
	// An old release built this environment, and did not list its packages.
	if err := os.Truncate(filepath.Join(installed.env.path, builtFile), 0); err != nil {
		t.Fatal(err)
	}
	if again := open(installer, nil, "1.0"); !slices.Equal(again.Packages, installed.Packages) {
		t.Errorf("the packages of an old environment are %q, want %q", again.Packages, installed.Packages)
	}
	publish("2.0")
	open(other, installed.Packages, "1.0")
	open(other, nil, "2.0")
	if again := open(installer, installed.Packages, "1.0"); again.env.path != installed.env.path {
		t.Errorf("the node that installed the pack built another environment for it")
	}
}

func TestEnvironmentIsBuiltOnce(t *testing.T) {
	useUV(t)
	o := options(t, folder(t, "edge", greetingPack(t)))
	open := func() (env string) {
		t.Helper()
		p := openPack(t, o)
		defer p.Close()
		return p.env.path
	}
	first := open()
	mark := filepath.Join(first, "mark")
	must(t, os.WriteFile(mark, nil, 0o600))
	if env := open(); env != first || !exists(mark) {
		t.Errorf("opened again: got %s, want %s unchanged", env, first)
	}
	must(t, os.Remove(filepath.Join(first, builtFile)))
	if env := open(); env != first || exists(mark) {
		t.Errorf("an environment that was half built is not made anew")
	}
}

// TestSweep checks that an environment is removed if nobody uses it and it has not been opened for
// a while, and that it is built again when a pack needs it.
func TestSweep(t *testing.T) {
	useUV(t)
	o := options(t, folder(t, "edge", greetingPack(t)))
	for range 2 {
		p, err := Open(t.Context(), o)
		if err != nil {
			t.Fatal(err)
		}
		env := p.env.path
		for _, step := range []struct {
			unused time.Duration
			closed bool
			stays  bool
		}{{0, false, true}, {time.Hour, true, true}, {0, true, false}} {
			if step.closed {
				p.Close()
			}
			if err := Sweep(o.Envs, step.unused); err != nil {
				t.Fatal(err)
			}
			if exists(env) != step.stays {
				t.Errorf("after Sweep(%v) of an environment in use: %v, it is there: %v", step.unused, !step.closed, exists(env))
			}
		}
	}
}

// A process finds that an environment is missing, but another one is already building it. The first
// one must use it as soon as it is built, even if the other one keeps it open.
func TestEnvironmentOfAnother(t *testing.T) {
	dir, envs := folder(t, "edge", map[string]string{"requirements.txt": "something\n"}), t.TempDir()
	key, err := (&recipe{dir: dir}).key()
	if err != nil {
		t.Fatal(err)
	}
	other, err := tryLock(filepath.Join(envs, key)+lockSuffix, unix.LOCK_SH)
	if err != nil {
		t.Fatal(err)
	}
	defer other.Close()
	host := newHost(t)
	open := func(ctx context.Context) error {
		env, err := openEnvironment(ctx, interpreter{}, &Options{Dir: dir, Envs: envs, Host: host, Manifest: &taskpacks.Manifest{Name: "edge"}})
		env.release()
		return err
	}
	ctx, cancel := context.WithTimeout(t.Context(), lockPoll/2)
	defer cancel()
	if err := open(ctx); !errors.Is(err, context.DeadlineExceeded) || !strings.Contains(err.Error(), key) {
		t.Errorf("opened while another is at it: %v, want the deadline and the environment named", err)
	}
	opened := make(chan error, 1)
	go func() { opened <- open(t.Context()) }()
	time.Sleep(lockPoll / 2)
	err = errors.Join(os.Mkdir(filepath.Join(envs, key), 0o700), os.WriteFile(filepath.Join(envs, key, builtFile), []byte("\n"), 0o600))
	if err != nil {
		t.Fatal(err)
	}
	select {
	case err := <-opened:
		if err != nil {
			t.Error(err)
		}
	case <-time.After(50 * lockPoll):
		t.Error("it waits for what another built and uses")
	}
}

func TestEnvironmentKey(t *testing.T) {
	base := interpreter{Executable: "/usr/bin/python3", Version: "3.11.7", Platform: "linux-x86_64"}
	key := func(base interpreter, files map[string]string) string {
		t.Helper()
		key, err := (&recipe{base: base, dir: folder(t, "edge", files)}).key()
		if err != nil {
			t.Fatal(err)
		}
		return key
	}
	for _, text := range []string{"", "\n  \n# none\n", "\ufeff# none"} {
		if got := key(base, map[string]string{"requirements.txt": text}); got != "" {
			t.Errorf("requirements %q need the environment %s, want none", text, got)
		}
	}
	if got := key(base, map[string]string{"main.py": ""}); got != "" {
		t.Errorf("no requirements need the environment %s, want none", got)
	}

	files := map[string]string{"requirements.txt": "a==1 --hash=sha256:12\n", "wheels/a.whl": "1"}
	want := key(base, files)
	if got := key(base, map[string]string{"requirements.txt": "# why\n a==1 --hash=sha256:12 # here\r\n\n", "wheels/a.whl": "1", "main.py": "x"}); got != want {
		t.Errorf("comments, blanks and code change the environment")
	}
	for path, text := range map[string]string{"requirements.txt": "a==2\n", "wheels/a.whl": "2", "wheels/b.whl": "1"} {
		changed := maps.Clone(files)
		changed[path] = text
		if key(base, changed) == want {
			t.Errorf("another %s does not change the environment", path)
		}
	}
	for _, line := range []string{"-r more.txt", "./lib", "lib/", "lib @ file:lib", "lib.whl", "-e ."} {
		files := map[string]string{"requirements.txt": line, "more.txt": "b", "lib/lib.py": "1"}
		before := key(base, files)
		files["lib/lib.py"] = "2"
		if key(base, files) == before {
			t.Errorf("requirement %q: other files in the pack do not change the environment", line)
		}
	}
	base.Version = "3.12.0"
	if key(base, files) == want {
		t.Error("another Python does not change the environment")
	}
}

// Building a package runs code that we do not control. It must not see the node's secrets.
func TestInstallersEnvironment(t *testing.T) {
	t.Setenv("PYTASKS_SECRET", "x")
	t.Setenv("https_proxy", "http://proxy")
	t.Setenv("PIP_INDEX_URL", "http://index")
	env := strings.Join(installerEnv(os.Environ()), "\n")
	if strings.Contains(env, "SECRET") || !strings.Contains(env, "https_proxy=") || !strings.Contains(env, "PIP_INDEX_URL=") || !strings.Contains(env, "PATH=") {
		t.Errorf("installers see\n%s", env)
	}
}
