package folders

import (
	"errors"
	"fmt"
	"os"
	"os/exec"
	"strings"
	"testing"

	"golang.org/x/sys/unix"

	"pytasks/node/test/harness"
)

// machine is what a node may do.
type machine struct{ *harness.System }

// newMachine returns one whose name says what it lacks.
func newMachine(name string, refused ...harness.Refusal) machine {
	has := func(word string) bool { return strings.Contains(name, word) }
	return machine{&harness.System{
		Name: name, Refused: refused, IsRoot: has("root"), IsBlind: has("blind"), Translates: has("translated"),
	}}
}

var (
	noListener = harness.Refusal{
		Call: unix.SYS_SECCOMP, Errno: unix.EPERM, Arg: 1, Bits: unix.SECCOMP_FILTER_FLAG_NEW_LISTENER,
	}
	noTracing    = harness.Refusal{Call: unix.SYS_PTRACE, Errno: unix.EPERM, Bits: unix.PTRACE_SEIZE}
	noNamespaces = harness.Refusal{Call: unix.SYS_CLONE, Errno: unix.EPERM, Bits: unix.CLONE_NEWUSER}

	root            = newMachine("root")
	user            = newMachine("user")
	translated      = newMachine("translated", noNamespaces)
	blindRoot       = newMachine("blind root", noListener)
	blindUser       = newMachine("blind user", noTracing)
	blindTranslated = newMachine("blind translated", noListener, noNamespaces)
)

// machines returns those of a test. The system that NODE_SYSTEM names replaces them.
func machines(t *testing.T, usual ...machine) []machine {
	if s := harness.ChosenSystem(t); s != nil {
		return []machine{{s}}
	}
	return usual
}

// orChosen is machines for a test that has only one.
func (m machine) orChosen(t *testing.T) machine { return machines(t, m)[0] }

// traits returns the words by which the tests in Python know what to expect.
func (m machine) traits() (words string) {
	if m.IsBlind {
		words += " blind"
	}
	if m.Translates {
		words += " translated"
	}
	return words
}

// cluster has nodes on one kind of machine.
type cluster struct {
	machine
	nodes harness.Cluster
}

// newCluster returns nodes that have not started.
func (m machine) newCluster(t *testing.T, size int, flags ...string) *cluster {
	t.Helper()
	harness.NeedPython(t)
	c := &cluster{machine: m}
	for i := range size {
		dir := openFolder(t)
		p := harness.NewProcess(t, fmt.Sprint("n", i+1), "--cpus", "3", "--bootstrap-expect", fmt.Sprint(size))
		p.Dir, p.Flags, p.System = dir, append(p.Flags, flags...), m.System
		p.Env = append(p.Env, "HOME="+dir+"/home", "XDG_RUNTIME_DIR="+dir+"/home", "PATH=/usr/local/bin:/usr/bin:/bin")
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

// start starts the nodes that do not run.
func (c *cluster) start(t *testing.T) {
	t.Helper()
	harness.StartAll(c.nodes.Without(c.nodes.Running()...)...)
	c.nodes.WaitReady()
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
