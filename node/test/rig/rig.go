// Package rig gives tests on Linux a laptop with Windows or macOS. "make test-deps" sets them up.
//
//	laptop := rig.New(t, rig.Windows, "numpy")
//	laptop.Use(node)
//	laptop.Write("sim.py", source)
//	laptop.Run("python", "sim.py")
//	laptop.Run("pytasks", "runs", "list")
//
// Windows is the real CPython for Windows and the real pytasks.exe, under Wine. Wine does not have the permissions of
// NTFS, and its programs can start those of Linux.
//
// The Mac is a Python for Linux that says it is on a Mac, with real wheels for Apple silicon. It cannot import their
// compiled modules, so programs must import those inside of tasks. Its pytasks is the program for Linux.
package rig

import (
	"archive/zip"
	"bytes"
	"context"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"pytasks/node/test/harness"
	"pytasks/node/test/libraries"
)

// System is the operating system of a laptop.
type System string

// The systems. All have Python 3.12.
const (
	Windows System = "windows"
	Mac     System = "mac"
	Linux   System = "linux"
)

// Laptop is the account of the user ann, who has activated the virtual environment "venv" in her home folder.
type Laptop struct {
	T      *testing.T
	System System
	Home   string   // where the test finds her home folder
	Dir    string   // where the test finds the folder in which commands run: "project" in Home
	Env    []string // all variables of commands, as KEY=value; the last one for a key counts

	// Prepare changes how each process starts, for example in which network. Set it before the first command.
	Prepare func(*exec.Cmd)

	prefix  string // of Wine
	booting sync.Mutex
	server  context.Context // ends with the server of Wine; guarded by booting
}

// New returns a laptop with the Python client of this source tree, and these packages of .ci/laptops.in with their
// requirements. It skips the test if the system is not set up.
func New(t *testing.T, system System, packages ...string) *Laptop {
	t.Helper()
	l := Bare(t, system, packages...)
	wheel, err := clientWheel()
	l.must(err)
	l.must(os.CopyFS(l.SitePackages(), wheel))
	return l
}

// Bare is New without pytasks. The environment has pip.
func Bare(t *testing.T, system System, packages ...string) *Laptop {
	t.Helper()
	if _, err := os.Stat(libraries.Folder(string(system), "made-from")); err != nil {
		t.Skipf("needs the %s laptop; run .ci/install all and make test-deps", system)
	}
	l := &Laptop{T: t, System: system, Env: []string{"USER=ann", "LC_ALL=C.UTF-8", "PIP_DISABLE_PIP_VERSION_CHECK=1"}}
	if system == Windows {
		l.setUpWindows(packages)
	} else {
		l.setUpUnix(packages)
	}
	l.Dir = filepath.Join(l.Home, "project")
	l.must(os.Mkdir(l.Dir, 0o755))
	// The laptop reaches PyPI and conda-forge as this machine does.
	for _, key := range []string{"SSL_CERT_FILE", "PIP_CERT", "REQUESTS_CA_BUNDLE", "CURL_CA_BUNDLE"} {
		if file := os.Getenv(key); file != "" {
			l.Env = append(l.Env, key+"="+l.Path(file))
		}
	}
	for _, key := range []string{"PIP_INDEX_URL", "UV_DEFAULT_INDEX"} {
		if value := os.Getenv(key); value != "" {
			l.Env = append(l.Env, key+"="+value)
		}
	}
	return l
}

func (l *Laptop) setUpUnix(packages []string) {
	l.Home = filepath.Join(l.T.TempDir(), "ann")
	venv := filepath.Join(l.Home, "venv")
	l.host(libraries.Folder(string(l.System), "bin/python3"), "-m", "venv", "--without-pip", venv)
	l.install(append(packages, "pip"), "--python", venv)
	l.must(os.Mkdir(filepath.Join(l.Home, "bin"), 0o755))
	l.Env = append(l.Env, "HOME="+l.Home, "VIRTUAL_ENV="+venv, "PATH="+venv+"/bin:"+l.Home+"/bin:/usr/bin:/bin",
		"XDG_RUNTIME_DIR="+l.T.TempDir()) // or it would find a `pytasks dev` of this machine
}

// install installs the locked releases of packages, from the cache that the set-up has filled.
func (l *Laptop) install(packages []string, flags ...string) {
	l.T.Helper()
	l.host(libraries.UV(), slices.Concat([]string{"pip", "install", "--offline", "--link-mode", "copy", "--cache-dir",
		libraries.Folder("wheels"), "--constraint", Source(".ci/laptops.lock")}, flags, packages)...)
}

// SitePackages returns where the test finds the packages of the environment.
func (l *Laptop) SitePackages() string {
	if l.System == Windows {
		return filepath.Join(l.Home, "venv/Lib/site-packages")
	}
	return filepath.Join(l.Home, "venv/lib/python3.12/site-packages")
}

// Use makes programs and commands talk to a node.
func (l *Laptop) Use(node *harness.Process) {
	l.Env = append(l.Env, "PYTASKS_ADDR="+node.URL)
	if node.Token != "" {
		l.Env = append(l.Env, "PYTASKS_TOKEN="+node.Token)
	}
}

// Write writes a file, and the folders above it. name is relative to Dir.
func (l *Laptop) Write(name, text string) {
	l.T.Helper()
	file := filepath.Join(l.Dir, name)
	l.must(os.MkdirAll(filepath.Dir(file), 0o755))
	l.must(os.WriteFile(file, []byte(text), 0o644))
}

// Read returns the text of a file. name is relative to Dir.
func (l *Laptop) Read(name string) string {
	l.T.Helper()
	text, err := os.ReadFile(filepath.Join(l.Dir, name))
	l.must(err)
	return string(text)
}

// Path returns the laptop's name for an absolute path of this machine.
func (l *Laptop) Path(path string) string {
	if l.System != Windows {
		return path
	}
	if rest, ok := strings.CutPrefix(path, filepath.Join(l.prefix, "drive_c")); ok {
		return "C:" + strings.ReplaceAll(rest, "/", `\`)
	}
	return "Z:" + strings.ReplaceAll(path, "/", `\`)
}

// Add puts tools on the PATH: "pytasks", "uv" or "micromamba". The Mac gets the programs for Linux.
func (l *Laptop) Add(tools ...string) {
	l.T.Helper()
	for _, name := range tools {
		var content []byte
		var err error
		switch {
		case l.System == Windows && name == "pytasks":
			content, err = windowsProgram()
		case l.System == Windows:
			content, err = os.ReadFile(libraries.Folder("windows", "tools", name+".exe"))
		case name == "pytasks":
			content, err = os.ReadFile(harness.Program(l.T))
		case name == "uv":
			content, err = os.ReadFile(libraries.UV())
		default:
			path, _ := exec.LookPath(name) // ReadFile reports that it is missing
			content, err = os.ReadFile(path)
		}
		l.must(err)
		l.AddProgram(name, content)
	}
}

// AddProgram puts a program into "bin" in Home, which is on the PATH. On Windows, it adds ".exe" to the name.
func (l *Laptop) AddProgram(name string, content []byte) {
	l.T.Helper()
	if l.System == Windows {
		name += ".exe"
	}
	l.must(os.WriteFile(filepath.Join(l.Home, "bin", name), content, 0o755))
}

// find returns the file of a program in the environment or in "bin", or "".
func (l *Laptop) find(name string) string {
	for _, file := range []string{"venv/Scripts/%s.exe", "venv/bin/%s", "bin/%s.exe", "bin/%s"} {
		if path, err := exec.LookPath(filepath.Join(l.Home, fmt.Sprintf(file, name))); err == nil {
			return path
		}
	}
	return ""
}

// Command returns a command such as "python", "pip" or "pytasks", which it adds if the laptop lacks it. The end of the
// test kills it. Under Wine, Python does not start if its output is a file or nil: give it buffers or pipes.
func (l *Laptop) Command(name string, args ...string) *exec.Cmd {
	l.T.Helper()
	if name == "pytasks" && l.find(name) == "" {
		l.Add(name)
	}
	if file := l.find(name); file != "" {
		name = l.Path(file)
	}
	if l.System == Windows {
		return l.prepared(underWine(l.wineContext(), name, args...))
	}
	return l.prepared(exec.CommandContext(l.T.Context(), name, args...))
}

func (l *Laptop) prepared(cmd *exec.Cmd) *exec.Cmd {
	cmd.Dir, cmd.Env = l.Dir, slices.Clone(l.Env)
	cmd.WaitDelay = 5 * time.Second // a process that it has started may keep its output open
	if l.Prepare != nil {
		l.Prepare(cmd)
	}
	return cmd
}

// Try runs a command, and returns its output and its errors in one text, in which lines end with "\n".
func (l *Laptop) Try(name string, args ...string) (string, error) {
	l.T.Helper()
	out, err := l.Command(name, args...).CombinedOutput()
	return strings.ReplaceAll(string(out), "\r\n", "\n"), err
}

// Run is Try for a command that must succeed.
func (l *Laptop) Run(name string, args ...string) string {
	l.T.Helper()
	out, err := l.Try(name, args...)
	if err != nil {
		l.T.Fatalf("%s %s: %v\n%s", name, strings.Join(args, " "), err, out)
	}
	return out
}

// Python writes main.py, and runs it with Run.
func (l *Laptop) Python(source string, args ...string) string {
	l.T.Helper()
	l.Write("main.py", source)
	return l.Run("python", append([]string{"main.py"}, args...)...)
}

// Source returns the path of a file of this repository.
func Source(name string) string { return filepath.Join(root(), name) }

var root = sync.OnceValue(func() string {
	out, _ := exec.Command("go", "env", "GOMOD").Output() // without Go, the file is reported as missing
	return filepath.Dir(string(out))
})

var clientWheel = sync.OnceValues(func() (*zip.Reader, error) {
	wheel, err := output(func(dir string) *exec.Cmd {
		return exec.Command("python3", "-B", Source("deploy/python/pytasks_build.py"), "wheel", dir)
	})
	if err != nil {
		return nil, err
	}
	return zip.NewReader(bytes.NewReader(wheel), int64(len(wheel)))
})

// output returns the content of the one file that a command writes into a new folder.
func output(command func(dir string) *exec.Cmd) ([]byte, error) {
	_ = os.Getenv("PREBUILT_PYTASKS") // keeps the result of this test out of Go's cache; see .ci/test
	dir, err := os.MkdirTemp("", "pytasks-rig-")
	if err != nil {
		return nil, err
	}
	defer os.RemoveAll(dir)
	cmd := command(dir)
	out, err := cmd.CombinedOutput()
	files, _ := os.ReadDir(dir)
	if err != nil || len(files) != 1 {
		return nil, fmt.Errorf("%s wrote %d files: %v\n%s", cmd, len(files), err, out)
	}
	return os.ReadFile(filepath.Join(dir, files[0].Name()))
}

// Build returns the program of a main package for a platform such as "windows/amd64". Go's cache keeps it.
func Build(pkg, platform string) ([]byte, error) {
	return output(func(dir string) *exec.Cmd {
		goos, goarch, _ := strings.Cut(platform, "/")
		cmd := exec.Command("go", "run", "-exec", "cp", pkg, dir)
		cmd.Env = append(os.Environ(), "GOOS="+goos, "GOARCH="+goarch, "CGO_ENABLED=0")
		return cmd
	})
}

// host runs a program of this machine that must succeed.
func (l *Laptop) host(program string, args ...string) {
	l.T.Helper()
	if out, err := exec.Command(program, args...).CombinedOutput(); err != nil {
		l.T.Fatalf("%s %s: %v\n%s", program, strings.Join(args, " "), err, out)
	}
}

func (l *Laptop) must(err error) {
	l.T.Helper()
	if err != nil {
		l.T.Fatal(err)
	}
}
