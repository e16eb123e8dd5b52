//go:build linux

package procgroup

import (
	"bufio"
	"cmp"
	"fmt"
	"log/slog"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"go.uber.org/goleak"

	"pytasks/taskpacks/sandbox"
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

// start starts a program that counts as a call until it ends.
func start(t *testing.T, o *Owner, spec Spec, argv ...string) *process {
	t.Helper()
	in, input, err := os.Pipe()
	must(t, err)
	r, w, err := os.Pipe()
	must(t, err)
	t.Cleanup(func() { r.Close(); input.Close() })
	must(t, o.BeginCall())
	g, err := o.NewGroup(spec)
	must(t, err)
	attr := &syscall.ProcAttr{Dir: "/", Env: []string{"PATH=" + DefaultPath}, Files: []uintptr{in.Fd(), w.Fd(), 2}, Sys: g.SysProcAttr()}
	if spec.User != 0 {
		attr.Sys.Credential = &syscall.Credential{Uid: uint32(spec.User), Gid: uint32(spec.User)}
	}
	started := make(chan int)
	sandbox.OnNewThread(func() {
		defer o.EndCall()
		var pid int
		pid, err = syscall.ForkExec("/usr/bin/env", append([]string{"env"}, argv...), attr)
		if started <- pid; err == nil {
			g.Wait()
		}
	})
	pid := <-started
	must(t, err)
	w.Close()
	in.Close()
	must(t, g.Adopt(pid))
	return &process{g, t, input, bufio.NewReader(r)}
}

// process is a program of a test.
type process struct {
	*Group
	t      *testing.T
	input  *os.File
	output *bufio.Reader
}

// ask sends a line, and returns the number in the answer.
func (p *process) ask(line string) int {
	p.t.Helper()
	fmt.Fprintln(p.input, line)
	answer, err := p.output.ReadString('\n')
	must(p.t, err)
	n, _ := strconv.Atoi(strings.TrimSpace(answer))
	return n
}

// run is start, and returns when the program has printed a line.
func run(t *testing.T, o *Owner, spec Spec, argv ...string) *Group {
	t.Helper()
	p := start(t, o, spec, argv...)
	p.ask("")
	return p.Group
}

// shell is run for a script that prints nothing.
func shell(t *testing.T, o *Owner, spec Spec, script string) *Group {
	t.Helper()
	return run(t, o, spec, "sh", "-c", "echo; "+script)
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
