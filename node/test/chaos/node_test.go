//go:build linux

package chaos

import (
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"pytasks/cluster/secret"
)

// node is a node that runs as a process on a host, or has stopped.
type node struct {
	t       testing.TB
	name    string
	program string
	dir     string // for its data, log, journal and failpoints
	flags   []string
	note    func(kind, node string) // records what happens to the node
	// replaces is the name of a node that is gone for good. Its clients use this node instead.
	replaces  string
	removed   bool   // removed from the cluster, so it stays down
	isPrivate bool   // it wants a token for reads, too
	isInvited bool   // it does not get the secret
	ownToken  string // for its API; "" means the one that it leaves for command lines

	mu   sync.Mutex
	host *host // guarded by mu while clients run

	http *http.Client // connects from the node's own host, so network faults do not matter

	cmd   *exec.Cmd     // the latest start; nil before the first
	ended chan struct{} // closed when cmd has ended
	err   error         // the result of cmd; read it after ended is closed
}

func newNode(t testing.TB, name, program, dir string, h *host) *node {
	t.Helper()
	n := &node{t: t, name: name, program: program, dir: dir, note: func(string, string) {}}
	check(t, os.MkdirAll(filepath.Join(dir, "data"), 0o700))
	n.move(h)
	return n
}

// move puts the node and its disk on another host for its next start.
func (n *node) move(h *host) {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.host = h
	n.http = &http.Client{
		Timeout:   40 * time.Second,
		Transport: &http.Transport{DialContext: h.dial, MaxIdleConnsPerHost: 64, DisableCompression: true},
	}
}

// currentHost returns the host that the node is on.
func (n *node) currentHost() *host {
	n.mu.Lock()
	defer n.mu.Unlock()
	return n.host
}

func (n *node) data() string    { return filepath.Join(n.dir, "data") }
func (n *node) journal() string { return filepath.Join(n.dir, "journal") }
func (n *node) url() string     { return "http://" + n.host.ip + ":8080" }
func (n *node) gossip() string  { return n.host.ip + ":7946" }

// start starts the process and returns at once.
func (n *node) start() {
	n.t.Helper()
	log, err := os.OpenFile(filepath.Join(n.dir, "log"), os.O_CREATE|os.O_APPEND|os.O_WRONLY, 0o600)
	check(n.t, err)
	defer log.Close() // the process has its own
	args := []string{"start", "--name", n.name, "--data-dir", n.data(), "--pprof",
		"--http", n.host.ip + ":8080", "--gossip", n.gossip(), "--cluster", n.host.ip + ":7947"}
	if !n.isPrivate {
		args = append(args, "--anonymous", "read")
	}
	cmd := exec.Command(n.program, append(args, n.flags...)...)
	cmd.Stdout, cmd.Stderr = log, log
	cmd.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL} // ends with the host's thread
	for _, setting := range os.Environ() {
		if !strings.HasPrefix(setting, "PYTASKS_") && !strings.HasPrefix(setting, "WORKER_NAME=") {
			cmd.Env = append(cmd.Env, setting)
		}
	}
	if !n.isInvited {
		cmd.Env = append(cmd.Env, "PYTASKS_SECRET="+clusterSecret().Text())
	}
	cmd.Env = append(cmd.Env, "XDG_RUNTIME_DIR="+n.dir,
		"CHAOS_JOURNAL="+n.journal(), "CHAOS_FAILPOINTS="+n.failpoints())
	check(n.t, n.host.onThread(cmd.Start))
	n.cmd, n.ended = cmd, make(chan struct{})
	ended := n.ended
	go func() {
		n.err = cmd.Wait()
		n.note("down", n.name)
		close(ended)
	}()
}

// clusterSecret returns the secret that all clusters use.
var clusterSecret = sync.OnceValue(secret.New)

// token returns the token that the node has left for command lines.
func (n *node) token() string {
	files, _ := filepath.Glob(filepath.Join(n.dir, "pytasks", "*_8080"))
	if len(files) == 0 {
		return n.ownToken
	}
	text, _ := os.ReadFile(files[0])
	return "Bearer " + strings.TrimSpace(string(text))
}

// id returns the node's id from its data directory.
func (n *node) id() (string, error) {
	var v struct{ ID string }
	err := n.host.onThread(func() error {
		text, err := os.ReadFile(filepath.Join(n.data(), "node.json"))
		if err != nil {
			return err
		}
		return json.Unmarshal(text, &v)
	})
	return v.ID, err
}

// running reports whether the process runs.
func (n *node) running() bool {
	if n.cmd == nil {
		return false
	}
	select {
	case <-n.ended:
		return false
	default:
		return true
	}
}

// kill ends the process the way kill -9 does.
func (n *node) kill() {
	if n.running() {
		_ = n.cmd.Process.Kill()
		<-n.ended
	}
}

// signal sends a signal to the process.
func (n *node) signal(s syscall.Signal) {
	n.t.Helper()
	n.note(s.String(), n.name)
	if err := n.cmd.Process.Signal(s); err != nil {
		n.t.Errorf("signal %v to %s: %v", s, n.name, err)
	}
}

// waitExit waits until the process ends by itself. It returns the exit status, or -1 if a signal
// ended it.
func (n *node) waitExit(within time.Duration) int {
	n.t.Helper()
	select {
	case <-n.ended:
	case <-time.After(within):
		n.t.Fatalf("%s still runs after %s", n.name, within)
	}
	var exit *exec.ExitError
	if n.err != nil && !errors.As(n.err, &exit) {
		n.t.Fatalf("wait for %s: %v", n.name, n.err)
	}
	return n.cmd.ProcessState.ExitCode()
}

// stop shuts the node down with SIGTERM.
func (n *node) stop() {
	n.t.Helper()
	n.signal(syscall.SIGTERM)
	if code := n.waitExit(45 * time.Second); code != 0 {
		n.t.Errorf("%s stopped with exit status %d, want 0", n.name, code)
	}
}

// log returns what the node has logged, over all its starts.
func (n *node) log() string {
	text, _ := os.ReadFile(filepath.Join(n.dir, "log"))
	return string(text)
}

func (n *node) failpoints() string { return filepath.Join(n.dir, "failpoints") }

// arm sets the node's failpoints, even while it runs. "" removes all.
func (n *node) arm(text string) {
	n.t.Helper()
	tmp := n.failpoints() + ".new"
	check(n.t, os.WriteFile(tmp, []byte(text), 0o600))
	check(n.t, os.Rename(tmp, n.failpoints()))
	if n.running() {
		time.Sleep(50 * time.Millisecond) // the node reads the file every 20 ms
	}
}

// resources is what a process uses of the machine.
type resources struct {
	rss         int64 // memory, in bytes
	anonymous   int64 // memory without pages of files, in bytes
	descriptors int
	goroutines  int
	state       int64 // size of the state file, in bytes
}

// memory returns how much memory the process uses, in bytes.
func (n *node) memory() (int64, error) {
	u, err := n.memoryStatus()
	return u.rss, err
}

// memoryStatus reads the memory of the process from the kernel.
func (n *node) memoryStatus() (u resources, err error) {
	text, err := os.ReadFile(fmt.Sprintf("/proc/%d/status", n.cmd.Process.Pid))
	if err != nil {
		return u, err
	}
	for line := range strings.Lines(string(text)) {
		fields := strings.Fields(line)
		if len(fields) != 3 || fields[2] != "kB" {
			continue
		}
		kib, _ := strconv.ParseInt(fields[1], 10, 64)
		switch fields[0] {
		case "VmRSS:":
			u.rss = kib << 10
		case "RssAnon:":
			u.anonymous = kib << 10
		}
	}
	if u.rss == 0 || u.anonymous == 0 {
		return u, fmt.Errorf("%s: the kernel does not report its memory", n.name)
	}
	return u, nil
}

// resources returns what the process uses now.
func (n *node) resources() (resources, error) {
	u, err := n.memoryStatus()
	if err != nil {
		return u, err
	}
	open, err := os.ReadDir(fmt.Sprintf("/proc/%d/fd", n.cmd.Process.Pid))
	if err != nil {
		return u, err
	}
	u.descriptors = len(open)
	goroutines, err := n.metric("go_goroutines")
	if err != nil {
		return u, err
	}
	state, err := n.metric("pytasks_state_bytes")
	u.goroutines, u.state = int(goroutines), int64(state)
	return u, err
}
