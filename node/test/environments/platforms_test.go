package environments

import (
	"crypto/sha256"
	"fmt"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"

	"pytasks/node/test/harness"
)

// startAlone starts a node with more variables.
func startAlone(t *testing.T, env []string, flags ...string) *harness.Process {
	t.Helper()
	p := harness.NewProcess(t, "alone", flags...)
	p.Env = append(p.Env, env...)
	p.Start()
	p.WaitReady()
	admin := harness.Bearer(p.Login("admin", harness.Cluster{p}.AdminPassword()))
	// A node that has registered while its new cluster was below level 5 adds its platform at the next heartbeat.
	harness.Eventually(t, harness.ReadyTimeout, "the cluster knows the node's platform", func() error {
		a := p.Request(http.StatusOK, http.MethodPost, "/environments/check", `{"parts": []}`, admin...)
		if !strings.Contains(string(a.Body), `"platforms"`) {
			return fmt.Errorf("got %s", a.Body)
		}
		return nil
	})
	return p
}

// withoutPython has the variables for a node that finds no Python.
func withoutPython(t *testing.T) []string {
	return []string{"PATH=" + t.TempDir(), "HOME=" + t.TempDir(), "PYENV_ROOT=", "XDG_DATA_HOME=", "UV_PYTHON_INSTALL_DIR="}
}

// A task must run in the interpreter that was sent, and with its libpython, although this machine has the original.
const whereIsPython = `import mine, ssl, subprocess; maps = open("/proc/self/maps").read().split("\n"); ` +
	`return mine.x, sys.version == name, all("/shipped/" in line for line in maps if "python3." in line), ` +
	`subprocess.check_output([sys.executable, "-c", "import mine, pytasks; print(mine.x)"], env={})`

const withVersion = ` "$(python -c 'import sys; print(sys.version)')"`

func TestNodeWithoutPython(t *testing.T) {
	t.Parallel()
	harness.SkipIfShort(t)
	node := startAlone(t, withoutPython(t))
	l := newLaptop(t, "python3", node) // pyenv's, if there is one
	l.install("mine", "1", files{"mine.py": "x = 7"})
	l.fails(l.call("pass", ""), "install Python 3.8 or later")
	l.prints(l.call(whereIsPython, local)+withVersion, `(7, True, True, b'7\n')`, "python (")
	l.withIndex("")
	l.fails(elsewhere+l.call("pass", local), "Your own Python cannot run here: it is for linux/riscv64",
		"uv could not download a Python on your machine; your machine has no conda")
}

const (
	callsAnswer  = "int answer(); int run() { return answer(); }"
	loadsLibrary = "import ctypes\nx = ctypes.CDLL(__path__[0] + '/fast.so').run()"
)

// index is a package index that records what it was asked for.
type index struct {
	mu     sync.Mutex
	wheels files
	forged string // a file whose content is not the one that the index lists
	asked  []string
}

func (x *index) add(file, content string) {
	x.mu.Lock()
	defer x.mu.Unlock()
	x.wheels[file] = content
}

func (x *index) wasAsked(name string) bool {
	x.mu.Lock()
	defer x.mu.Unlock()
	return slices.Contains(x.asked, name)
}

func (x *index) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	x.mu.Lock()
	defer x.mu.Unlock()
	name := filepath.Base(r.URL.Path)
	if x.asked = append(x.asked, name); x.wheels[name] != "" {
		fmt.Fprint(w, x.wheels[name])
		return
	}
	w.Header().Set("Content-Type", "text/html")
	for file, content := range x.wheels {
		if file == x.forged {
			content = "another"
		}
		if strings.HasPrefix(file, name+"-") {
			fmt.Fprintf(w, "<!DOCTYPE html><a href=\"/%s#sha256=%x\">%[1]s</a>\n", file, sha256.Sum256([]byte(content)))
		}
	}
}

// The laptop has no index, so the node must fetch the wheels, as for a client of 0.4.0.
func TestPackagesThatDoNotFit(t *testing.T) {
	t.Parallel()
	harness.SkipIfShort(t)
	public, server := serve(t)
	node := startAlone(t, []string{"PIP_INDEX_URL=" + server.URL, "PIP_FIND_LINKS=", "PIP_NO_INDEX=", "PIP_CONFIG_FILE=/dev/null"},
		"--python", python)

	t.Run("from the index", func(t *testing.T) {
		l := newLaptop(t, python, node).withIndex("")
		l.installCompiled("fast", files{})
		l.installCompiled("extra", files{})
		l.install("pure", "1", files{"pure.py": "from fast import x\ndef f():\n    import extra", "@METADATA": "Requires-Dist: fast\n"})
		public.add(forNodes(t, "fast", "2.0", "Requires-Dist: helper; sys_platform == 'linux'\nRequires-Dist: mac; os_name == 'x'\n"))
		public.add(forNodes(t, "fast", "3.0", ""))
		public.add(forNodes(t, "helper", "1", ""))
		l.prints(elsewhere+l.call(`import pure; return pure.x, __import__("helper").x`, local), "('for nodes 2.0', 'for nodes 1')",
			"sending 2 of 5 packages", "pure (", "pip (", "can neither use nor install your extra;")
		checkNotStored(t, node, "for-the-laptop")
		if public.wasAsked("pure") || public.wasAsked("mac") {
			t.Errorf("the node has asked for too much: %v", public.asked)
		}
	})
	t.Run("somebody else's package", func(t *testing.T) {
		l := newLaptop(t, python, node).withIndex("")
		l.installCompiled("inhouse", files{})
		public.add(wheel(t, "inhouse", "2.0", files{"inhouse/__init__.py": "x = 'planted'"}))
		l.fails(elsewhere+l.call("import inhouse", local), "your package inhouse 2.0", "compiled for linux/riscv64",
			"somebody else's package", "Build a wheel")
	})
	t.Run("required only on the node", func(t *testing.T) {
		l := newLaptop(t, python, node).withIndex("")
		const requires = "Requires-Dist: only%s; sys_platform == 'linux'\n"
		for _, name := range []string{"open", "closed"} {
			l.install(name, "1", files{name + "/__init__.py": sharedCode, name + "/built": "", "@METADATA": fmt.Sprintf(requires, name)})
			public.add(forNodes(t, "only"+name, "1", ""))
		}
		public.add(forNodes(t, "open", "1", fmt.Sprintf(requires, "open")))
		l.prints(elsewhere+l.call("import open, closed, onlyopen; return onlyopen.x", local), "for nodes 1",
			"could not install onlyclosed")
		if public.wasAsked("onlyclosed") {
			t.Error("the index was asked for the requirement of a package that it does not have")
		}
	})
	t.Run("private", func(t *testing.T) {
		l := newLaptop(t, python, node).withIndex("")
		l.installCompiled("secret", files{"@direct_url.json": `{"url": "file:///secret"}`})
		public.add(forNodes(t, "secret", "2.0", ""))
		run := elsewhere + l.call("import secret; return secret.x", local)
		l.fails(run, "your package secret 2.0", "does not come from an index", "folder wheels")
		file, content := forNodes(t, "secret", "2.0", "")
		l.write(l.home, files{"wheels/" + file: content})
		l.prints(`sed -i '1i # /// script\n# tool.pytasks.include = ["wheels/*"]\n# ///' call.py; `+run, "for nodes 2.0")
		if public.wasAsked("secret") {
			t.Error("the index was asked for a private name")
		}
	})
	t.Run("missing library", func(t *testing.T) {
		l := newLaptop(t, python, node).withIndex("")
		l.write(l.home, files{"lib/libanswer.so.1": l.compile("int answer() { return 42; }", "-Wl,-soname,libanswer.so.1")})
		library := l.compile(callsAnswer, "lib/libanswer.so.1")
		l.install("linked", "1", files{"linked/__init__.py": loadsLibrary, "linked/fast.so": library, "@WHEEL": native})
		l.install("partly", "1", files{"partly/__init__.py": "x = 1", "partly/gpu.so": library, "@WHEEL": native})
		l.fails(l.call("import linked", local), "your package linked 1", "it needs libanswer.so.1, which this node lacks",
			"Install the library on the node")
		checkSilent(t, l.prints(l.call("import partly; return partly.x", local), "1"))
		l.prints(l.call("try: __import__('partly.gpu')\n    except ImportError: return 2", local), "2",
			"imports partly.gpu, which needs libanswer.so.1")
	})
}

// TestOtherPythons needs two versions of Python: Debian's, and one of pyenv.
func TestOtherPythons(t *testing.T) {
	t.Parallel()
	harness.LeaveToTestAll(t)
	found, _ := filepath.Glob(os.Getenv("HOME") + "/.pyenv/versions/3.9.*/bin/python3")
	if len(found) == 0 {
		t.Skip("pyenv has no Python 3.9")
	}
	node := startAlone(t, []string{"PATH=/usr/bin:/bin"}, "--python", python)
	l := newLaptop(t, found[0], node)
	l.install("mine", "1", files{"mine.py": "x = 7"})
	const version = `import mine; return sys.version_info[:2], "/shipped/" in sys.base_prefix`
	l.prints(l.call(version, local), "((3, 9), False)")
	withHeader := `sed -i -e 's/import mine; //' -e '1i # /// script\n# requires-python = "==3.9.*"\n# ///' -e 's/` + local +
		`//' call.py; python call.py`
	l.prints(withHeader, "((3, 9), False)")
	l.fails("sed -i s/3.9/3.99/ call.py; python call.py", "requires Python ==3.99.*")

	// This node lacks that version. For another machine, it cannot run the caller's interpreter either.
	l.env = append(l.env, "PYTASKS_ADDR="+startAlone(t, withoutPython(t), "--python", python).URL)
	l.call(version, local)
	l.prints(withHeader, "((3, 9), True)", "sending your Python 3.9.")
	l.env = append(l.withIndex("").env, "MACHINE=riscv64")
	l.prints(l.call("import mine; return mine.x", local), "7", "cannot run your 3.9.")
	l.install("mine", "1", files{"mine.py": "x = 8", "@METADATA": "Requires-Python: <3.10\n"})
	l.fails("python call.py", "your package mine 1", "it requires Python <3.10", "install Python 3.9 on the node")
}
