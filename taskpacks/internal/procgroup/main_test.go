//go:build linux

package procgroup

import (
	"bufio"
	"cmp"
	"log/slog"
	"os"
	"os/exec"
	"path/filepath"
	"syscall"
	"testing"
	"time"

	"go.uber.org/goleak"
)

func TestMain(m *testing.M) { goleak.VerifyTestMain(m) }

// newOwner returns an Owner that uses no cgroups, unless cfg.Proc is set.
func newOwner(t *testing.T, cfg Config) *Owner {
	cfg.Dir, cfg.Proc, cfg.Log = t.TempDir(), cmp.Or(cfg.Proc, t.TempDir()), slog.New(slog.DiscardHandler)
	o := NewOwner(cfg)
	t.Cleanup(func() {
		o.Stop()
		o.Close()
	})
	return o
}

// run starts a program that counts as a call until it ends. It returns when the program has printed a line.
func run(t *testing.T, o *Owner, spec Spec, argv ...string) (g *Group, line string) {
	t.Helper()
	path, err := exec.LookPath(argv[0])
	must(t, err)
	r, w, err := os.Pipe()
	must(t, err)
	t.Cleanup(func() { r.Close() })
	must(t, o.BeginCall())
	g, err = o.NewGroup(spec)
	must(t, err)
	attr := &syscall.ProcAttr{Env: os.Environ(), Files: []uintptr{0, w.Fd(), 2}, Sys: g.SysProcAttr()}
	attr.Sys.Pdeathsig = 0 // this thread does not wait
	pid, err := syscall.ForkExec(path, argv, attr)
	must(t, err)
	w.Close()
	o.Go(func() {
		g.Wait()
		o.EndCall()
	})
	must(t, g.Adopt(pid))
	line, err = bufio.NewReader(r).ReadString('\n')
	must(t, err)
	return g, line[:len(line)-1]
}

// shell is run for a script that prints nothing.
func shell(t *testing.T, o *Owner, spec Spec, script string) *Group {
	t.Helper()
	g, _ := run(t, o, spec, "sh", "-c", "echo; "+script)
	return g
}

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// eventually waits for a state that no event reports.
func eventually(t *testing.T, what string, reached func() bool) {
	t.Helper()
	for end := time.Now().Add(time.Minute); !reached(); time.Sleep(2 * time.Millisecond) {
		if time.Now().After(end) {
			t.Fatalf("still not true after a minute: %s", what)
		}
	}
}

// writeFiles creates files and their folders in dir.
func writeFiles(t *testing.T, dir string, files map[string]string) {
	t.Helper()
	for name, text := range files {
		path := filepath.Join(dir, name)
		if err := os.MkdirAll(filepath.Dir(path), 0o755); err != nil {
			t.Fatal(err)
		}
		if err := os.WriteFile(path, []byte(text), 0o644); err != nil {
			t.Fatal(err)
		}
	}
}
