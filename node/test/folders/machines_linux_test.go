package folders

import (
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"syscall"
	"testing"
	"unsafe"

	"golang.org/x/sys/unix"

	"pytasks/node/test/harness"
)

// ordinaryUser is the user and the group of nodes that are not root, if the test is.
const ordinaryUser = 10001

// machine is what a node may do.
type machine struct {
	name         string
	isRoot       bool
	isBlind      bool // the kernel does not report writes
	noNamespaces bool // so workers have the folder at another path
}

var (
	root            = machine{name: "root", isRoot: true}
	user            = machine{name: "user"}
	translated      = machine{name: "translated", noNamespaces: true}
	blindRoot       = machine{name: "blind root", isRoot: true, isBlind: true}
	blindUser       = machine{name: "blind user", isBlind: true}
	blindTranslated = machine{name: "blind translated", isBlind: true, noNamespaces: true}
)

// cluster has nodes on one kind of machine.
type cluster struct {
	machine
	nodes harness.Cluster
}

// newCluster returns nodes that have not started.
func (m machine) newCluster(t *testing.T, size int, flags ...string) *cluster {
	t.Helper()
	harness.NeedPython(t)
	if m.isRoot && os.Geteuid() != 0 {
		t.Skip("needs root")
	}
	c := &cluster{machine: m}
	for i := range size {
		dir := openFolder(t)
		p := harness.NewProcess(t, fmt.Sprint("n", i+1), "--cpus", "3", "--bootstrap-expect", fmt.Sprint(size))
		p.Dir, p.Flags = dir, append(p.Flags, flags...)
		p.Env = append(p.Env, "HOME="+dir+"/home", "XDG_RUNTIME_DIR="+dir+"/home", "PATH=/usr/local/bin:/usr/bin:/bin")
		if !m.isRoot && os.Geteuid() == 0 {
			check(t, os.Chown(dir, ordinaryUser, ordinaryUser), os.Chmod(filepath.Dir(p.Program), 0o755))
			p.Prepare = func(cmd *exec.Cmd) {
				cmd.SysProcAttr = &syscall.SysProcAttr{Credential: &syscall.Credential{Uid: ordinaryUser, Gid: ordinaryUser}}
			}
		}
		c.nodes = append(c.nodes, p)
	}
	for _, p := range c.nodes {
		p.Flags = append(p.Flags, c.nodes.JoinFlags()...)
	}
	return c
}

// openFolder is t.TempDir for other users, too.
func openFolder(t *testing.T) string {
	t.Helper()
	dir, err := os.MkdirTemp("", "pytasks-folders-")
	check(t, err, os.Chmod(dir, 0o755))
	t.Cleanup(func() { // the copies of a folder are inside of read-only ones
		_ = exec.Command("chmod", "-R", "u+rwX", dir).Run()
		os.RemoveAll(dir)
	})
	return dir
}

func check(t *testing.T, errs ...error) {
	t.Helper()
	if err := errors.Join(errs...); err != nil {
		t.Fatal(err)
	}
}

// start starts the nodes that do not run. They inherit a filter that refuses what their machine lacks.
func (c *cluster) start(t *testing.T) {
	t.Helper()
	failed := make(chan error, 1)
	go func() {
		runtime.LockOSThread() // never unlocked, so the thread ends with its filter
		defer close(failed)
		if err := c.restrictThread(); err != nil {
			failed <- err
			return
		}
		harness.StartAll(c.nodes.Without(c.nodes.Running()...)...)
	}()
	check(t, <-failed)
	c.nodes.WaitReady()
}

func (m machine) restrictThread() error {
	var program []unix.SockFilter
	refuse := func(call, argument, flag uint32) {
		const load = unix.BPF_LD | unix.BPF_W | unix.BPF_ABS
		program = append(program, []unix.SockFilter{
			{Code: load}, {Code: unix.BPF_JMP | unix.BPF_JEQ, K: call, Jf: 3},
			{Code: load, K: 16 + 8*argument}, {Code: unix.BPF_JMP | unix.BPF_JSET, K: flag, Jf: 1},
			{Code: unix.BPF_RET, K: unix.SECCOMP_RET_ERRNO | uint32(unix.EPERM)},
		}...)
	}
	if m == blindUser { // the trap needs both calls
		refuse(unix.SYS_PTRACE, 0, unix.PTRACE_SEIZE)
	} else if m.isBlind {
		refuse(unix.SYS_SECCOMP, 1, unix.SECCOMP_FILTER_FLAG_NEW_LISTENER)
	}
	if m.noNamespaces {
		refuse(unix.SYS_CLONE, 0, unix.CLONE_NEWUSER)
	}
	if program == nil {
		return nil
	}
	program = append(program, unix.SockFilter{Code: unix.BPF_RET, K: unix.SECCOMP_RET_ALLOW})
	if err := unix.Prctl(unix.PR_SET_NO_NEW_PRIVS, 1, 0, 0, 0); err != nil {
		return err
	}
	text := unix.SockFprog{Len: uint16(len(program)), Filter: &program[0]}
	_, _, errno := unix.Syscall(unix.SYS_SECCOMP, unix.SECCOMP_SET_MODE_FILTER, 0, uintptr(unsafe.Pointer(&text)))
	if errno != 0 {
		return errno
	}
	return nil
}

// mountSmallDisk puts a disk with some MiB at a folder until the test ends.
func mountSmallDisk(t *testing.T, dir string, size int) {
	t.Helper()
	check(t, os.MkdirAll(dir, 0o755))
	if err := unix.Mount("tmpfs", dir, "tmpfs", 0, fmt.Sprintf("size=%dm,mode=755", size)); err != nil {
		t.Skipf("cannot mount a small disk: %v", err)
	}
	t.Cleanup(func() { check(t, unix.Unmount(dir, unix.MNT_DETACH)) })
}
