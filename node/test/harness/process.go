package harness

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"runtime/debug"
	"slices"
	"strconv"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"pytasks/node/test/ports"
)

// built is this package's copy of the program that the tests start.
var built struct {
	once sync.Once
	dir  string
	path string
	err  error
}

// RaceEnabled reports whether this test runs with the race detector.
func RaceEnabled() bool {
	info, ok := debug.ReadBuildInfo()
	return ok && slices.Contains(info.Settings, debug.BuildSetting{Key: "-race", Value: "true"})
}

// Program returns the path of the program. It has the race detector if this test does.
// On a machine without Go, set PREBUILT_PYTASKS to the path of a program.
func Program(t *testing.T) string {
	t.Helper()
	if path := os.Getenv("PREBUILT_PYTASKS"); path != "" {
		return path
	}
	built.once.Do(func() {
		if built.dir, built.err = os.MkdirTemp("", "pytasks-test-"); built.err != nil {
			return
		}
		built.path = filepath.Join(built.dir, "pytasks")
		built.err = Build("pytasks", built.path)
	})
	if built.err != nil {
		t.Fatal(built.err)
	}
	return built.path
}

// Build writes the program of a main package to a file. It has the race detector if this test does.
// Unlike "go build", "go run" keeps what it has linked in the build cache, so that only the first
// of many test packages links the program. That is why Build lets "go run" start cp instead of it.
func Build(pkg, path string) error {
	_ = os.Getenv("PREBUILT_PYTASKS") // keeps the result of this test out of Go's cache; see .ci/test
	cmd := exec.Command("go", "run", "-race="+strconv.FormatBool(RaceEnabled()), "-exec", "cp", pkg, path)
	if RaceEnabled() {
		cmd.Env = append(os.Environ(), "CGO_ENABLED=1")
	}
	if out, err := cmd.CombinedOutput(); err != nil {
		return fmt.Errorf("build %s: %w\n%s", pkg, err, out)
	}
	return nil
}

// Process is a node that runs as its own process, or has stopped.
type Process struct {
	T           *testing.T
	Program     string
	Name        string
	Dir         string // for its data directory and its log
	URL         string // of the API, http://host:port
	GossipAddr  string // "" leaves this and ClusterAddr to the node
	ClusterAddr string
	Flags       []string // in addition to name, data directory and addresses, and instead of --anonymous read
	Env         []string // in addition to the test's own environment, "KEY=value"
	Token       string   // for all requests that do not have another one; "" sends none

	// Prepare changes how the process starts, for example as which user. nil changes nothing.
	Prepare func(*exec.Cmd)
	// System has the limits under which it runs. nil means those that NODE_SYSTEM names, or none.
	System *System

	Cmd   *exec.Cmd     // the latest start; nil before the first
	Ended chan struct{} // closed when Cmd has ended
	err   error         // the result of Cmd; read it after Ended is closed
	voter *Process      // holds the log for this node; nil except in LightMode
}

// NewProcess returns a node with free ports. Start starts it.
func NewProcess(t *testing.T, name string, flags ...string) *Process {
	t.Helper()
	p := &Process{T: t, Program: Program(t), Name: name, Dir: t.TempDir(), Flags: flags,
		Env: []string{"PYTASKS_SECRET=" + DefaultSecret().Text()}}
	p.ChangePorts()
	t.Cleanup(func() {
		p.Kill()
		p.waitForChildren()
		p.unlockFolders()
		if _, race, found := strings.Cut(p.Log(), "WARNING: DATA RACE"); found {
			t.Errorf("%s has a data race: %.3000s", p.Name, race)
		}
		if t.Failed() {
			t.Logf("the log of %s:\n%s", p.Name, LastLines(p.Log(), 60))
		}
	})
	return p
}

// ChangePorts gives the node different ports for its next start.
func (p *Process) ChangePorts() {
	p.T.Helper()
	addrs := ports.Free(p.T, 3)
	p.URL, p.GossipAddr, p.ClusterAddr = "http://"+addrs[0], addrs[1], addrs[2]
}

// Start starts the process and returns at once.
func (p *Process) Start() {
	p.T.Helper()
	args := []string{"start", "--name", p.Name, "--data-dir", filepath.Join(p.Dir, "data"),
		"--http", strings.TrimPrefix(p.URL, "http://"), "--anonymous", "read"}
	if p.GossipAddr != "" {
		args = append(args, "--gossip", p.GossipAddr, "--cluster", p.ClusterAddr)
	}
	p.Run(append(args, p.Flags...)...)
}

// Run starts the program with other arguments instead.
func (p *Process) Run(args ...string) {
	p.T.Helper()
	if p.Running() {
		p.T.Fatalf("%s still runs; stop it first, or nothing ends that process after the test", p.Name)
	}
	log, err := os.OpenFile(filepath.Join(p.Dir, "log"), os.O_CREATE|os.O_APPEND|os.O_WRONLY, 0o600)
	if err != nil {
		p.T.Fatal(err)
	}
	defer log.Close() // the process has its own
	p.Cmd = exec.Command(p.Program, args...)
	for _, setting := range os.Environ() {
		if !strings.HasPrefix(setting, "PYTASKS_") && !strings.HasPrefix(setting, "WORKER_NAME=") {
			p.Cmd.Env = append(p.Cmd.Env, setting)
		}
	}
	p.Cmd.Env = append(p.Cmd.Env, p.Env...)
	if p.Prepare != nil {
		p.Prepare(p.Cmd)
	}
	p.Cmd.Stdout, p.Cmd.Stderr = log, log
	if err := p.startOnSystem(); err != nil {
		p.T.Fatalf("start %s: %v", p.Name, err)
	}
	cmd, ended := p.Cmd, make(chan struct{})
	p.Ended = ended
	go func() {
		p.err = cmd.Wait()
		close(ended)
	}()
}

// Running reports whether the process runs.
func (p *Process) Running() bool {
	if p.Cmd == nil {
		return false
	}
	select {
	case <-p.Ended:
		return false
	default:
		return true
	}
}

// Kill ends the process the way kill -9 does.
func (p *Process) Kill() {
	if p.Running() {
		_ = p.Cmd.Process.Kill()
		<-p.Ended
	}
}

// waitForChildren waits until no process names p.Dir in its arguments or environment. Children of a killed
// node end a moment after it, and those of earlier releases may finish their work first. If one of them
// wrote to p.Dir while the test removes it, the test would fail. Without /proc, it returns at once.
func (p *Process) waitForChildren() {
	namesDir := func(file string) bool {
		text, _ := os.ReadFile(file) // the process may have ended
		return bytes.Contains(text, []byte(p.Dir+"/"))
	}
	for end := time.Now().Add(10 * time.Second); time.Now().Before(end); time.Sleep(10 * time.Millisecond) {
		processes, _ := filepath.Glob("/proc/[0-9]*")
		if !slices.ContainsFunc(processes, func(dir string) bool {
			return namesDir(dir+"/cmdline") || namesDir(dir+"/environ")
		}) {
			return
		}
	}
	p.T.Logf("a process still uses the folder of %s", p.Name)
}

// unlockFolders lets a user other than root remove the read-only folders that a killed node has left.
func (p *Process) unlockFolders() {
	_ = filepath.WalkDir(filepath.Join(p.DataDir(), "work"), func(path string, entry fs.DirEntry, err error) error {
		if err == nil && entry.IsDir() {
			_ = os.Chmod(path, 0o700) // the removal reports what matters
		}
		return nil
	})
}

// Signal sends a signal to the process.
func (p *Process) Signal(s syscall.Signal) {
	p.T.Helper()
	if err := p.Cmd.Process.Signal(s); err != nil {
		p.T.Fatalf("signal %v to %s: %v", s, p.Name, err)
	}
}

// WaitExit waits until the process ends by itself and returns its exit status.
func (p *Process) WaitExit(within time.Duration) int {
	p.T.Helper()
	select {
	case <-p.Ended:
	case <-time.After(within):
		p.T.Fatalf("%s still runs after %s", p.Name, within)
	}
	var exit *exec.ExitError
	if p.err != nil && !errors.As(p.err, &exit) {
		p.T.Fatalf("wait for %s: %v", p.Name, p.err)
	}
	return p.Cmd.ProcessState.ExitCode()
}

// Stop shuts the node down with SIGTERM, and checks that it exits with status 0.
func (p *Process) Stop() {
	p.T.Helper()
	p.Signal(syscall.SIGTERM)
	if code := p.WaitExit(time.Minute); code != 0 {
		p.T.Errorf("%s stopped with exit status %d, want 0", p.Name, code)
	}
}

// Log returns what the node has logged, over all its starts.
func (p *Process) Log() string {
	text, _ := os.ReadFile(filepath.Join(p.Dir, "log"))
	return string(text)
}

// WaitReady waits until the node accepts requests.
func (p *Process) WaitReady() {
	p.T.Helper()
	Eventually(p.T, ReadyTimeout, p.Name+" is ready", func() error {
		if !p.Running() {
			p.T.Fatalf("%s has ended: %v", p.Name, p.err)
		}
		a, err := p.Send(http.MethodGet, "/readyz", "")
		if err == nil && a.Status != http.StatusOK {
			err = fmt.Errorf("not ready: %s", a.Body)
		}
		return err
	})
}

// RunProgram runs the program to its end, and returns its exit status and what it printed.
func RunProgram(t *testing.T, args ...string) (code int, out string) {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), 10*time.Minute) // pip takes minutes on an emulated CPU
	defer cancel()
	cmd := exec.CommandContext(ctx, Program(t), args...)
	var buf bytes.Buffer
	cmd.Stdout, cmd.Stderr = &buf, &buf
	err := cmd.Run()
	var exit *exec.ExitError
	if err != nil && !errors.As(err, &exit) || ctx.Err() != nil {
		t.Fatalf("pytasks %s: %v\n%s", strings.Join(args, " "), err, buf.String())
	}
	return cmd.ProcessState.ExitCode(), buf.String()
}

// ReadyTimeout is how long a node may take to become ready.
const ReadyTimeout = time.Minute

// DataDir returns the node's data directory.
func (p *Process) DataDir() string { return filepath.Join(p.Dir, "data") }
