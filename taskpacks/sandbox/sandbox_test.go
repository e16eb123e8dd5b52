//go:build linux

package sandbox

import (
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"golang.org/x/sys/unix"
)

// roleKey is an environment variable. If it is set, the test binary acts as a process in a sandbox.
const roleKey = "SANDBOX_TEST_ROLE"

func TestMain(m *testing.M) {
	switch os.Getenv(roleKey) {
	case "":
		os.Exit(m.Run())
	case "try":
		json.NewEncoder(os.Stdout).Encode(try(os.Args[1:]))
	case "hidden":
		hidden()
	}
}

// run runs the test binary in the sandbox and returns what try returned.
func run(t *testing.T, s *Sandbox, a Access, what ...string) []string {
	t.Helper()
	exe, err := os.Executable()
	if err != nil {
		t.Fatal(err)
	}
	a.Read = append(a.Read, exe)
	plan, err := s.Prepare(a)
	if err != nil {
		t.Fatal(err)
	}
	defer plan.Close()
	r, w, err := os.Pipe()
	if err != nil {
		t.Fatal(err)
	}
	defer r.Close()
	started, ended := make(chan error), make(chan struct{})
	OnNewThread(func() {
		defer close(ended)
		pid, err := plan.ForkExec(append([]string{exe}, what...), &syscall.ProcAttr{
			Dir: "/", Env: []string{roleKey + "=try"}, Files: []uintptr{0, w.Fd(), 2}, Sys: &syscall.SysProcAttr{Setsid: true},
		})
		started <- err
		if err == nil {
			syscall.Wait4(pid, nil, 0, nil)
		}
	})
	if err := <-started; err != nil {
		t.Fatal(err)
	}
	w.Close()
	var got []string
	if err := json.NewDecoder(r).Decode(&got); err != nil {
		t.Fatal(err)
	}
	<-ended
	return got
}

// write creates a file for a test.
func write(t *testing.T, path string) string {
	t.Helper()
	if err := errors.Join(os.MkdirAll(filepath.Dir(path), 0o755), os.WriteFile(path, []byte("x"), 0o644)); err != nil {
		t.Fatal(err)
	}
	return path
}

// modes returns variants of this system's sandbox: with and without separate users for processes,
// and also with old versions of Landlock.
func modes(t *testing.T, cfg Config) map[string]*Sandbox {
	t.Helper()
	all := map[string]*Sandbox{}
	for name, variant := range map[string]Config{
		"default": {}, "Landlock 2": {MaxLandlock: 2},
		"node's user": {SameUser: true}, "node's user, Landlock 1": {SameUser: true, MaxLandlock: 1},
	} {
		cfg.SameUser, cfg.MaxLandlock = variant.SameUser, variant.MaxLandlock
		s, err := Open(cfg)
		if err != nil {
			t.Fatal(err)
		}
		if !s.Holds() {
			t.Skip("this system has no sandbox: ", s.Gaps())
		}
		all[name] = s
	}
	return all
}

func TestSandbox(t *testing.T) {
	dir := t.TempDir()
	if err := os.Chmod(dir, 0o755); err != nil {
		t.Fatal(err)
	}
	data := filepath.Join(dir, "data")
	secret, pack, other := write(t, data+"/secret"), write(t, data+"/pack/file"), write(t, dir+"/other")
	own := filepath.Join(dir, "own")
	if err := os.Mkdir(own, 0o777); err != nil {
		t.Fatal(err)
	}
	if err := os.Chmod(own, 0o777); err != nil {
		t.Fatal(err)
	}
	node := strconv.Itoa(os.Getpid())
	tests := []struct {
		what string
		ok   bool
	}{
		{"read:" + pack, true},
		{"read:/etc/passwd", true},
		{"read:/proc/self/status", true},
		{"write:/dev/null", true},
		{"write:" + own + "/new", true},
		{"write:/dev/shm/sandbox-" + node, true},
		{"own signal", true},
		{"read:" + secret, false},
		{"read:" + other, false},
		{"list:" + data, false},
		{"list:" + dir, false},
		{"write:" + pack, false},
		{"list:/dev/shm", false},
		{"signal:" + node, false},
		{"signal:-1", false},
		{"limit:" + node, false},
	}
	t.Cleanup(func() { os.Remove("/dev/shm/sandbox-" + node) })
	var what []string
	for _, tt := range tests {
		what = append(what, tt.what)
	}
	for name, s := range modes(t, Config{Private: []string{data}, Write: []string{own}}) {
		os.Remove("/dev/shm/sandbox-" + node) // the process of the previous mode had another user
		os.Remove(own + "/new")
		for i, got := range run(t, s, Access{Read: []string{filepath.Dir(pack)}, User: s.NewUser()}, what...) {
			// Without the filter, the kernel reports success even if it has refused every single process.
			signalsAll := tests[i].what == "signal:-1" && !s.tasksShareUser()
			if (got == "ok") != tests[i].ok && !signalsAll {
				t.Errorf("%s: %s: %s, want success %v", name, tests[i].what, got, tests[i].ok)
			}
		}
	}
}

// TestThreads checks that a sandboxed process cannot signal any thread of the node, not even the one
// that started it and is in the same sandbox.
func TestThreads(t *testing.T) {
	for name, s := range modes(t, Config{}) {
		if s.tasksShareUser() && s.landlock.scoped&unix.LANDLOCK_SCOPE_SIGNAL == 0 {
			continue // this is one of its gaps
		}
		started, stop := make(chan struct{}), make(chan struct{})
		for range 3 { // start some more threads before listing them
			OnNewThread(func() { started <- struct{}{}; <-stop })
			<-started
		}
		threads, err := os.ReadDir("/proc/self/task")
		if err != nil {
			t.Fatal(err)
		}
		var what []string
		for _, thread := range threads {
			what = append(what, "thread:"+thread.Name(), "signal:"+thread.Name())
		}
		for i, got := range run(t, s, Access{User: s.NewUser()}, what...) {
			if got == "ok" {
				t.Errorf("%s: %s worked", name, what[i])
			}
		}
		close(stop)
	}
}

// TestFolders checks that Open refuses folders that cannot work, such as missing ones.
func TestFolders(t *testing.T) {
	dir := t.TempDir()
	write(t, dir+"/private/secret")
	for _, cfg := range []Config{
		{Read: []string{dir + "/absent"}},
		{Write: []string{dir}, Private: []string{dir + "/private"}},
	} {
		if _, err := Open(cfg); err == nil {
			t.Errorf("%v is accepted", cfg)
		}
	}
	s, err := Open(Config{})
	if err != nil {
		t.Fatal(err)
	}
	if !s.users.enabled() {
		return
	}
	if err := os.Chmod(dir+"/private", 0o700); err != nil {
		t.Fatal(err)
	}
	if _, err := Open(Config{Read: []string{dir + "/private"}}); err == nil || !strings.Contains(err.Error(), "chmod o+rx") {
		t.Errorf("a folder that other users cannot read: %v, want what to do", err)
	}
}

// TestSharedFolder: if the node runs as root, tasks have users of their own, and Open lets them write
// to the folders in Config.Write. It must not change the mode of a public folder such as /tmp.
func TestSharedFolder(t *testing.T) {
	s, err := Open(Config{})
	if err != nil {
		t.Fatal(err)
	}
	if !s.users.enabled() {
		t.Skip("needs users for processes: ", s.Gaps())
	}
	for before, want := range map[os.FileMode]os.FileMode{
		0o755:                 0o775 | os.ModeSetgid,
		0o777 | os.ModeSticky: 0o777 | os.ModeSticky,
		0o700 | os.ModeSetgid: 0o770 | os.ModeSetgid,
	} {
		dir := t.TempDir()
		if err := os.Chmod(dir, before); err != nil {
			t.Fatal(err)
		}
		if _, err := Open(Config{Write: []string{dir}}); err != nil {
			t.Fatal(err)
		}
		info, err := os.Stat(dir)
		if err != nil {
			t.Fatal(err)
		}
		if got := info.Mode() &^ os.ModeDir; got != want {
			t.Errorf("a folder with mode %v has %v then, want %v", before, got, want)
		}
	}
}

// TestShareWhileFilesVanish checks that a folder can be shared while Python renames files in it.
func TestShareWhileFilesVanish(t *testing.T) {
	s, err := Open(Config{})
	if err != nil {
		t.Fatal(err)
	}
	if !s.users.enabled() {
		t.Skip("needs users for processes: ", s.Gaps())
	}
	dir, stop, done := t.TempDir(), make(chan struct{}), make(chan struct{})
	go func() {
		defer close(done)
		for i := 0; ; i++ {
			select {
			case <-stop:
				return
			default:
			}
			file := fmt.Sprintf("%s/%d", dir, i%100)
			_ = os.WriteFile(file+".new", nil, 0o600)
			_ = os.Rename(file+".new", file)
		}
	}()
	for range 300 {
		if err := s.Share(dir); err != nil {
			t.Error(err)
			break
		}
	}
	close(stop)
	<-done
	if err := s.Share(dir + "/missing"); err == nil {
		t.Error("a missing folder can be shared")
	}
}

// TestPrivate checks that access to a folder does not include private folders in it, but does include
// files that are created later.
func TestPrivate(t *testing.T) {
	dir := t.TempDir()
	secret, public := write(t, dir+"/a/private/secret"), write(t, dir+"/a/public")
	tree := &tree{from: func() ([]place, []string) {
		return []place{{dir, readAccess}}, []string{filepath.Dir(secret)}
	}}
	names := func() (all []string) {
		rules, _ := tree.current()
		for _, r := range rules {
			all = append(all, r.file.Name())
		}
		return all
	}
	if got := names(); !slices.Equal(got, []string{public}) {
		t.Errorf("allowed are %v, want only %s", got, public)
	}
	_, before := tree.current()
	time.Sleep(10 * time.Millisecond) // the time stamps of some file systems are coarse
	later := write(t, dir+"/a/zz later")
	if got := names(); !slices.Equal(got, []string{public, later}) {
		t.Errorf("allowed are %v, want %s and %s", got, public, later)
	}
	if _, after := tree.current(); after == before {
		t.Error("the version has not changed")
	}
}

// TestHide checks that /proc does not show the environment of a hidden process, but that the process
// can still use it.
func TestHide(t *testing.T) {
	cmd := exec.Command("/proc/self/exe")
	cmd.Env = []string{roleKey + "=hidden"}
	out, err := cmd.CombinedOutput()
	if want := `"" "hidden"`; err != nil || string(out) != want {
		t.Errorf("environ and the variable are %s, %v, want %s", out, err, want)
	}
}

func hidden() {
	if err := Hide(); err != nil {
		panic(err)
	}
	environ, _ := os.ReadFile("/proc/self/environ") // only root can read it now
	fmt.Printf("%q %q", strings.Trim(string(environ), "\x00"), os.Getenv(roleKey))
}
