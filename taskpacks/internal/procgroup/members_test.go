//go:build linux

package procgroup

import (
	"bufio"
	"fmt"
	"math/rand/v2"
	"os"
	"os/exec"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"testing"

	"pytasks/taskpacks/internal/procfs"
	"pytasks/taskpacks/sandbox"
)

// interpreter prints the value of each line that it reads. Its forks read from pipes of their own, whose path in /proc
// the test opens.
const interpreter = `
import os, resource, sys, threading, time
def child(session=False):
    r, w = os.pipe()
    pid = os.fork()
    if pid == 0:
        session and os.setsid()
        os.close(w)
        time.sleep(1000)
    os.close(w)
    os.read(r, 1)
    return pid
def orphan(make):
    r, w = os.pipe()
    middle = os.fork()
    if middle == 0:
        os.write(w, b"%d" % make())
        os._exit(0)
    os.waitpid(middle, 0)
    return int(os.read(r, 99))
def in_thread(make):
    r, w = os.pipe()
    threading.Thread(target=lambda: (os.write(w, b"%d" % make()), time.sleep(1000)), daemon=True).start()
    return int(os.read(r, 99))
def worker(marks=True):
    pid = os.fork()
    if pid == 0:
        os.setsid()
        marks and resource.setrlimit(10, (os.getpid(), resource.getrlimit(10)[1]))
        for fd in 0, 1:
            os.dup2(os.pipe()[fd], fd)
        os.write(ready[1], b"!")
        serve()
    os.read(ready[0], 1)
    return pid
def serve():
    while line := os.read(0, 999):
        os.write(1, b"%a\n" % (eval(line, globals()),))
ready = os.pipe()
serve()
`

func python(t *testing.T, o *Owner, spec Spec) *process {
	return start(t, o, spec, "python3", "-c", interpreter)
}

// fork returns a worker that is forked from an interpreter.
func (p *process) fork(spec Spec) *process {
	p.t.Helper()
	spec.Template, spec.User, spec.SharesUser = p.Group, p.spec.User, true
	g, err := p.owner.NewGroup(spec)
	must(p.t, err)
	pid := p.ask("orphan(worker)")
	p.owner.Go(g.Wait)
	must(p.t, g.Adopt(pid))
	input, err := os.OpenFile(procfs.Path(pid, "fd/0"), os.O_WRONLY, 0)
	must(p.t, err)
	output, err := os.Open(procfs.Path(pid, "fd/1"))
	must(p.t, err)
	p.t.Cleanup(func() { input.Close(); output.Close() })
	return &process{g, p.t, input, bufio.NewReader(output)}
}

// users returns the node's user and, for root, a new one.
func users() []sandbox.User {
	if os.Geteuid() != 0 {
		return []sandbox.User{0}
	}
	return []sandbox.User{0, 0x70000000 + sandbox.User(rand.Uint32N(1<<27))}
}

func isListed(pid int) bool { return syscall.Kill(pid, 0) == nil }

// TestLeftProcesses checks which processes a call is blamed for, and that they end with its group and leave no zombie.
func TestLeftProcesses(t *testing.T) {
	for _, adopts := range []bool{true, false} {
		o := newOwner(t, Config{})
		if !o.AdoptsOrphans() {
			t.Fatal("the node does not adopt orphans")
		}
		subreaper.isOn.Store(adopts)
		for _, user := range users() {
			for code, leavesGroup := range map[string]bool{
				"child()": false, "in_thread(child)": false, "orphan(child)": false,
				"child(True)": true, "orphan(lambda: child(True))": true, "orphan(lambda: os.setsid() or child())": true,
			} {
				if leavesGroup && user == 0 {
					continue
				}
				p, name := python(t, o, Spec{User: user}), fmt.Sprintf("%s as %d, adopting: %t", code, user, adopts)
				if p.ask("0"); !p.IsAlone(0) {
					t.Errorf("%s: it is not alone before", name)
				}
				left := p.ask(code)
				if !p.IsAlone(left) {
					t.Errorf("%s: its helper counts", name)
				}
				if p.forks = 0; p.IsAlone(0) {
					t.Errorf("%s: it is alone afterwards", name)
				}
				p.Kill()
				if <-p.Done; !procfs.IsZombie(left) {
					t.Errorf("%s: the process has outlived its group", name)
				}
				if adopts {
					eventually(t, "no zombie is left of "+name, func() bool { return !isListed(left) })
				}
			}
		}
	}
	subreaper.isOn.Store(true)
}

// TestSearchStaysWithItsOwn checks that no other process of the machine is even looked at.
func TestSearchStaysWithItsOwn(t *testing.T) {
	o := newOwner(t, Config{})
	p, neighbor := python(t, o, Spec{}), python(t, o, Spec{})
	strangers := []int{1, os.Getpid(), neighbor.PID, neighbor.ask("child()")}
	want := []int{p.PID, p.ask("child()"), p.ask("orphan(child)")}
	got := p.find(func(pid int) bool {
		if slices.Contains(strangers, pid) {
			t.Errorf("it has looked at %d of the strangers %v", pid, strangers)
		}
		return p.has(pid)
	})
	if !slices.Equal(got, want) {
		t.Errorf("got %v, want %v", got, want)
	}
}

// TestForksShareAUser checks that each fork answers for its own daemons only, and that the last group ends the rest.
func TestForksShareAUser(t *testing.T) {
	for _, user := range users() {
		template := python(t, newOwner(t, Config{}), Spec{User: user})
		first, second, code := template.fork(Spec{}), template.fork(Spec{}), "orphan(lambda: child(%s))"
		code = fmt.Sprintf(code, map[bool]string{true: "True"}[user != 0])
		daemon := first.ask(code)
		if first.IsAlone(0) || !second.IsAlone(0) {
			t.Errorf("user %d: the wrong fork is blamed for a daemon", user)
		}
		other := second.ask(code)
		hidden := second.ask("orphan(lambda: resource.setrlimit(10, (0, 0)) or " + strings.TrimPrefix(code, "orphan(lambda: "))
		for _, p := range []*process{first, template} {
			p.Kill()
			<-p.Done
		}
		if !procfs.IsZombie(daemon) || procfs.IsZombie(other) || procfs.IsZombie(hidden) || second.ask("7") != 7 {
			t.Errorf("user %d: want that only the daemon of the first fork has ended", user)
		}
		fmt.Fprintln(second.input, "os._exit(3)")
		if <-second.Done; !procfs.IsZombie(other) || !procfs.IsZombie(hidden) || second.Status.ExitStatus() != 3 {
			t.Errorf("user %d: the last fork has the status %v, want 3, and no daemon after it", user, second.Status)
		}
	}
}

// TestFalseForks checks that a template cannot give the node just any process.
func TestFalseForks(t *testing.T) {
	o, user := newOwner(t, Config{}), slices.Max(users())
	template := python(t, o, Spec{User: user})
	pids := map[string]int{
		"the node": os.Getpid(), "a sibling": template.fork(Spec{}).PID, "its child": template.ask("child(True)"),
		"an orphan without a session": template.ask("orphan(child)"), "nothing": 0,
	}
	if user != 0 {
		pids["a fork without its mark"] = template.ask("orphan(lambda: worker(False))")
		pids["another user's"] = python(t, o, Spec{User: user + 1}).ask("orphan(worker)")
	}
	for name, pid := range pids {
		g, err := o.NewGroup(Spec{Template: template.Group, User: user, SharesUser: true})
		must(t, err)
		o.Go(g.Wait)
		if g.Adopt(pid) == nil {
			t.Errorf("%s was adopted", name)
		}
	}
	if user == 0 {
		syscall.Kill(pids["its child"], syscall.SIGKILL)
	}
}

// TestReapOrphans checks that orphans are reaped, whoever has left them, and that os/exec keeps its children.
func TestReapOrphans(t *testing.T) {
	newOwner(t, Config{}).AdoptsOrphans()
	// The main thread gets the children of a thread that ends.
	var own []*exec.Cmd
	started := make(chan error)
	for _, setsid := range []bool{false, true} {
		cmd := exec.Command("sh", "-c", "exit 3")
		cmd.SysProcAttr, own = &syscall.SysProcAttr{Setsid: setsid}, append(own, cmd)
		sandbox.OnNewThread(func() { started <- cmd.Start() })
		must(t, <-started)
		eventually(t, "the main thread has a zombie", func() bool {
			return slices.Contains(orphans(), cmd.Process.Pid) && procfs.IsZombie(cmd.Process.Pid)
		})
	}
	had := subreaper.seesHandles.Load()
	defer subreaper.seesHandles.Store(had)
	for _, seesHandles := range []bool{had, false} {
		subreaper.seesHandles.Store(seesHandles)
		scripts := []string{`setsid sh -c 'sleep 1000 >&- 2>&- & echo $!'`, `nice setsid sh -c 'echo $$; exec sleep 1000 >&- 2>&-' &`}
		if seesHandles {
			scripts = append(scripts, `sleep 1000 >&- 2>&- & echo $!`)
		}
		for _, script := range scripts {
			out, err := exec.Command("sh", "-c", script).Output()
			must(t, err)
			pid, err := strconv.Atoi(strings.TrimSpace(string(out)))
			must(t, err)
			syscall.Kill(pid, syscall.SIGKILL)
			eventually(t, "no zombie is left of "+script, func() bool { return !isListed(pid) })
		}
	}
	for _, cmd := range own {
		if err := cmd.Wait(); cmd.ProcessState.ExitCode() != 3 {
			t.Errorf("os/exec got %v, want the status 3", err)
		}
	}
}
