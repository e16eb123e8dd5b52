//go:build unix

package bench

import (
	"context"
	"errors"
	"fmt"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"syscall"
	"time"

	"pytasks/node/client"
)

// stopTimeout is how long the local nodes may take to stop before they are killed.
const stopTimeout = 10 * time.Second

// LocalOptions describe a cluster on this machine.
type LocalOptions struct {
	Nodes int
	CPUs  int // of each node for tasks; 0 means all of this machine
}

// Local is a cluster on this machine. Its nodes are processes of this program.
type Local struct {
	Addrs []string // base URLs
	dir   string
	nodes []*localNode
	stop  context.CancelFunc // tells the nodes to stop
}

type localNode struct {
	log     string
	stopped chan error // receives the error of cmd.Wait
}

// StartLocal starts a cluster on free ports of this machine and waits until all nodes are ready.
func StartLocal(ctx context.Context, o LocalOptions) (*Local, error) {
	size := o.Nodes
	program, err := os.Executable()
	if err != nil {
		return nil, fmt.Errorf("find this program: %w", err)
	}
	running, stop := context.WithCancel(context.Background()) // the nodes outlive ctx
	l := &Local{stop: stop}
	if l.dir, err = os.MkdirTemp("", "pytasks-bench-"); err != nil {
		return nil, fmt.Errorf("create a scratch folder: %w", err)
	}
	addrs, err := freePorts(3 * size)
	if err != nil {
		return nil, errors.Join(err, os.RemoveAll(l.dir))
	}
	for i := range size {
		own := addrs[3*i:]
		args := []string{
			"start", "--name", "n" + strconv.Itoa(i+1), "--data-dir", filepath.Join(l.dir, strconv.Itoa(i+1)),
			"--http", own[0], "--gossip", own[1], "--cluster", own[2],
		}
		if o.CPUs > 0 {
			args = append(args, "--cpus", strconv.Itoa(o.CPUs))
		}
		if size > 1 {
			args = append(args, "--bootstrap-expect", strconv.Itoa(size))
			for k := range size {
				args = append(args, "--join", addrs[3*k+1])
			}
		}
		n, err := startLocalNode(running, program, args, filepath.Join(l.dir, fmt.Sprintf("n%d.log", i+1)))
		if err != nil {
			l.Stop()
			return nil, err
		}
		l.nodes = append(l.nodes, n)
		l.Addrs = append(l.Addrs, "http://"+own[0])
	}
	for i, n := range l.nodes {
		if err := client.AwaitReady(ctx, l.Addrs[i], n.stopped); err != nil {
			log, _ := os.ReadFile(n.log)
			l.Stop()
			return nil, fmt.Errorf("start a local cluster: %w; the last lines of its log:\n%s", err, lastLines(string(log), 5))
		}
	}
	return l, nil
}

// startLocalNode starts a node that stops when ctx ends. It does not pass on environment variables
// that configure other nodes.
func startLocalNode(ctx context.Context, program string, args []string, log string) (*localNode, error) {
	file, err := os.Create(log)
	if err != nil {
		return nil, fmt.Errorf("create the log of a local node: %w", err)
	}
	defer file.Close() // the process has its own descriptor
	cmd := exec.CommandContext(ctx, program, args...)
	cmd.Cancel, cmd.WaitDelay = func() error { return cmd.Process.Signal(syscall.SIGTERM) }, stopTimeout
	cmd.Stdout, cmd.Stderr = file, file
	cmd.SysProcAttr = &syscall.SysProcAttr{Setpgid: true} // Ctrl-C goes only to this process, which then stops the nodes
	for _, setting := range os.Environ() {
		if !strings.HasPrefix(setting, "PYTASKS_") && !strings.HasPrefix(setting, "WORKER_NAME=") {
			cmd.Env = append(cmd.Env, setting)
		}
	}
	if err := cmd.Start(); err != nil {
		return nil, fmt.Errorf("start a local node: %w", err)
	}
	n := &localNode{log: log, stopped: make(chan error, 1)}
	go func() { n.stopped <- cmd.Wait() }()
	return n, nil
}

// Stop stops the nodes and deletes their data. It kills nodes that take too long.
func (l *Local) Stop() {
	l.stop()
	for _, n := range l.nodes {
		<-n.stopped
	}
	os.RemoveAll(l.dir)
}

// freePorts returns loopback addresses whose ports are free for TCP and UDP.
func freePorts(count int) ([]string, error) {
	var addrs []string
	for len(addrs) < count {
		l, err := net.Listen("tcp", "127.0.0.1:0")
		if err != nil {
			return nil, fmt.Errorf("find a free port: %w", err)
		}
		defer l.Close() // at the end, so that the system does not offer the same port twice
		udp, err := net.ListenPacket("udp", l.Addr().String())
		if err != nil {
			continue // the port is free only for TCP
		}
		udp.Close()
		addrs = append(addrs, l.Addr().String())
	}
	return addrs, nil
}

func lastLines(text string, n int) string {
	lines := strings.Split(strings.TrimRight(text, "\n"), "\n")
	return strings.Join(lines[max(len(lines)-n, 0):], "\n")
}
