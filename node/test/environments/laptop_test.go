package environments

import (
	"archive/zip"
	"bytes"
	"cmp"
	"fmt"
	"maps"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"pytasks/node/test/harness"
	"pytasks/node/test/libraries"
)

func TestMain(m *testing.M) { harness.Main(m) }

// files are contents by path.
type files map[string]string

// laptop is a user's machine, with a virtual environment that no node can see.
type laptop struct {
	t          *testing.T
	home, site string
	env        []string
}

func newLaptop(t *testing.T, python string, nodes ...*harness.Process) *laptop {
	t.Helper()
	if _, err := exec.LookPath(python); err != nil {
		t.Skip("no python3 on the PATH")
	}
	l := &laptop{t: t, home: t.TempDir()}
	var addrs []string
	for _, p := range nodes {
		addrs = append(addrs, p.URL)
	}
	// With a folder of its own, each laptop compiles the standard library and the client again.
	bytecode := cmp.Or(os.Getenv("PREBUILT_PYTASKS_BYTECODE"), l.home) + "/bytecode"
	l.env = append(os.Environ(), "PYTASKS_ADDR="+strings.Join(addrs, ","), "XDG_CACHE_HOME="+l.home+"/cache",
		"PATH="+l.home+"/venv/bin:"+filepath.Dir(harness.Program(t))+":"+os.Getenv("PATH"), "PYTASKS="+harness.Program(t),
		"PYTHONPATH="+filepath.Join(harness.Repository(t), "taskpacks/python/client"),
		"VIRTUAL_ENV=", "CONDA_PREFIX=", "PYTHONDONTWRITEBYTECODE=", "PYTHONPYCACHEPREFIX="+bytecode)
	l.site, _ = l.sh(true, python+" -m venv --without-pip venv; echo $PWD/venv/lib/python3*/site-packages")
	return l
}

// withTools puts the real uv and Poetry on the PATH, in place of the virtual environment.
func (l *laptop) withTools() *laptop {
	l.t.Helper()
	l.sh(true, "mkdir tools; ln -s "+libraries.UV()+" "+libraries.Program("poetry", "poetry")+" tools; tools/poetry --version")
	l.env = append(l.env, "PATH="+l.home+"/tools:"+os.Getenv("PATH"))
	return l
}

// sh runs a shell script, and returns both outputs. The test fails unless its success is as expected.
func (l *laptop) sh(succeeds bool, script string) (stdout, stderr string) {
	l.t.Helper()
	var out, errs bytes.Buffer
	cmd := exec.CommandContext(l.t.Context(), "sh", "-ec", script)
	cmd.Dir, cmd.Env, cmd.Stdout, cmd.Stderr = l.home, l.env, &out, &errs
	if err := cmd.Run(); (err == nil) != succeeds {
		l.t.Fatalf("%s: got %v, want success: %v\n%s%s", script, err, succeeds, &out, &errs)
	}
	return strings.TrimSpace(out.String()), errs.String()
}

// prints checks the output of a shell script, and returns its stderr, which must have some texts.
func (l *laptop) prints(script, want string, says ...string) string {
	l.t.Helper()
	got, stderr := l.sh(true, script)
	if got != want {
		l.t.Errorf("%s: got %q, want %q\n%s", script, got, want, stderr)
	}
	harness.CheckContains(l.t, stderr, says...)
	return stderr
}

// fails runs a shell script whose stderr must have some texts.
func (l *laptop) fails(script string, says ...string) {
	l.t.Helper()
	_, stderr := l.sh(false, script)
	harness.CheckContains(l.t, stderr, says...)
}

func (l *laptop) write(dir string, all files) {
	l.t.Helper()
	for name, content := range all {
		path := filepath.Join(dir, name)
		must(l.t, os.MkdirAll(filepath.Dir(path), 0o755))
		must(l.t, os.WriteFile(path, []byte(content), 0o755))
	}
}

// call writes a program that prints the result of one call in an Executor, and returns the command for it. body is
// that of the function, and options has the arguments of the Executor.
func (l *laptop) call(body, options string) string {
	l.write(l.home, files{"call.py": fmt.Sprintf(`import os, sys, types, pytasks

def work(name=sys.argv[-1]):
    %s

if __name__ == "__main__":
    if "MACHINE" in os.environ:
        os.uname = lambda: types.SimpleNamespace(machine=os.environ["MACHINE"])
    with pytasks.Executor(%s) as pool:
        print(pool.submit(work, sys.argv[-1]).result())
`, body, options)})
	return "python call.py"
}

const local = `environment="local"`

// distribution returns the files of a distribution. Files that begin with @ are in its folder of metadata, where the
// content of @METADATA is added to the usual fields.
func distribution(name, version string, own files) files {
	info := fmt.Sprintf("%s-%s.dist-info/", name, version)
	all := files{info + "WHEEL": "Wheel-Version: 1.0\nRoot-Is-Purelib: true\nTag: py3-none-any\n", info + "INSTALLER": "pip\n"}
	for path, content := range own {
		all[strings.Replace(path, "@", info, 1)] = content
	}
	all[info+"METADATA"] = fmt.Sprintf("Metadata-Version: 2.1\nName: %s\nVersion: %s\n%s", name, version, own["@METADATA"])
	record := info + "RECORD,,\n"
	for path := range maps.Keys(all) {
		record += path + ",,\n"
	}
	all[info+"RECORD"] = record
	return all
}

func (l *laptop) install(name, version string, own files) {
	l.t.Helper()
	l.write(l.site, distribution(name, version, own))
}

// native is the file WHEEL of a package with compiled code.
const native = "Wheel-Version: 1.0\nRoot-Is-Purelib: false\nTag: py3-none-linux_x86_64\n"

// wheel returns the name and the content of a wheel for all platforms.
func wheel(t *testing.T, name, version string, own files) (file, content string) {
	t.Helper()
	var out bytes.Buffer
	z := zip.NewWriter(&out)
	for path, text := range distribution(name, version, own) {
		header := &zip.FileHeader{Name: path, Method: zip.Deflate}
		header.SetMode(0o755)
		w, err := z.CreateHeader(header)
		must(t, err)
		_, _ = w.Write([]byte(text))
	}
	must(t, z.Close())
	return name + "-" + version + "-py3-none-any.whl", out.String()
}

// compile returns a shared library. flags are those of the compiler.
func (l *laptop) compile(source, flags string) string {
	l.t.Helper()
	l.write(l.home, files{"library.c": source})
	l.sh(true, "cc -shared -fPIC library.c -o library.so "+flags)
	text, err := os.ReadFile(filepath.Join(l.home, "library.so"))
	must(l.t, err)
	return string(text)
}

// checkNotStored fails if a node has one of some texts in any file.
func checkNotStored(t *testing.T, p *harness.Process, texts ...string) {
	t.Helper()
	if out, _ := exec.Command("grep", "-rlsF", strings.Join(texts, "\n"), p.DataDir()).Output(); len(out) > 0 {
		t.Errorf("node %s has one of %q in %s", p.Name, texts, out)
	}
}

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func checkSilent(t *testing.T, stderr string) {
	t.Helper()
	if stderr != "" {
		t.Errorf("got the messages %q, want none", stderr)
	}
}
