package process

import (
	"cmp"
	"context"
	"fmt"
	"os"
	"slices"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"pytasks/taskpacks"
	"pytasks/taskpacks/internal/cgroup"
	"pytasks/taskpacks/internal/procfs"
	"pytasks/taskpacks/sandbox"
)

// group is a process that the Host started, and the process group that it leads.
type group struct {
	outside taskpacks.OutsideWatch // may be nil

	host       *Host
	pid        int
	user       sandbox.User  // runs only this group; 0 is the node's user
	cgroup     *cgroup.Group // nil if the node does not use cgroups
	limit      memoryLimit
	asked      int64                      // the memory that its calls asked for, in bytes; 0 if they did not say
	cards      resources                  // says which GPUs it has
	isIdle     atomic.Bool                // see setIdle
	overMemory atomic.Pointer[memoryKill] // nil unless it was killed because it used too much memory
	pipes      []*os.File                 // the node's ends
	killOnExit killOnExit                 // kills the group when the node ends
	status     syscall.WaitStatus         // exit status of the process; set before exited is closed
	exited     chan struct{}              // closed when the process is gone
	done       chan struct{}              // closed when all processes of the group are gone

	cpu  time.Duration // of the process, and of the children that it has waited for; set before exited is closed
	peak int64         // see exitPeak; set before exited is closed

	hitThreadLimit int  // see cgroup.Group.ThreadLimitHit; set before done is closed
	cutShort       bool // see Output.CutShort; set before exited is closed
	disconnected   bool // it closed its connection to the node and did not exit, so the node killed it

	isTask   bool         // it runs calls, and not a build or the first import of a pack
	stopping atomic.Int32 // calls of stop in progress; a guest does not pause the group while it cleans up
	pausing  sync.Mutex   // held from a SIGSTOP until its SIGCONT

	beforeInterrupt func(pids []int) // see Streams.BeforeInterrupt; set before stopWith

	mu    sync.Mutex
	ended bool // the process is gone, and another one may get its id, so it must not be signalled; guarded by mu
}

// watch makes Close wait for a group that has just started. When the group is gone, reads from its
// pipes end, even if a process outside the group still has the other ends open.
func (h *Host) watch(g *group) {
	h.mu.Lock()
	h.groups[g] = struct{}{}
	h.wg.Add(1) // allowed because the caller has called beginCall
	closed := h.closed
	h.mu.Unlock()
	if closed {
		g.kill()
	}
	go g.reap()
}

// wait waits for the process, and at most linger for the rest of its group. Then it kills that.
func (g *group) wait(linger time.Duration) {
	defer close(g.exited)
	var used syscall.Rusage
	g.status = waitFor(g.pid, &used, func() {
		g.cutShort = linger > 0 && !g.awaitOthers(linger)
		g.mu.Lock()
		defer g.mu.Unlock()
		g.ended = true
		syscall.Kill(-g.pid, syscall.SIGKILL)
	})
	g.cpu, g.peak = time.Duration(used.Utime.Nano()+used.Stime.Nano()), exitPeak(int64(used.Maxrss))
}

// awaitOthers reports whether the processes of the group other than its leader have ended in time.
func (g *group) awaitOthers(limit time.Duration) bool {
	end := time.Now().Add(limit)
	isOther := func(pid int) bool { return pid != g.pid }
	for pause := time.Millisecond; slices.ContainsFunc(members(g.pid), isOther); pause = min(2*pause, 50*time.Millisecond) {
		if time.Now().After(end) {
			return false
		}
		time.Sleep(pause)
	}
	return true
}

// reap waits until all processes of the group are gone.
func (g *group) reap() {
	defer g.host.wg.Done()
	<-g.exited
	g.hitThreadLimit = g.cgroup.ThreadLimitHit()
	if g.cgroup.WasOverLimit() {
		g.overMemory.CompareAndSwap(nil, &memoryKill{})
	}
	g.cgroup.Kill()
	began := time.Now()
	for pause := 100 * time.Microsecond; !g.isGone(); pause = min(2*pause, 20*time.Millisecond) {
		// Polling is the only way, because these processes are not children of the node.
		time.Sleep(pause)
		if waited := time.Since(began); waited > 10*time.Second {
			g.host.log.Warn("processes of a task do not die", "group", g.pid)
			began = time.Now()
		}
	}
	g.killOnExit.close()
	for _, f := range g.pipes {
		f.SetDeadline(time.Unix(1, 0))
	}
	g.host.mu.Lock()
	delete(g.host.groups, g)
	g.host.mu.Unlock()
	close(g.done)
}

// isGone reports whether no process is left in the group or its cgroup. Call it only after the
// leader has ended.
func (g *group) isGone() bool {
	for { // reap orphans: if the node is process 1 of its container, it becomes their parent
		if pid, err := syscall.Wait4(-g.pid, nil, syscall.WNOHANG, nil); pid <= 0 && err != syscall.EINTR {
			break
		}
	}
	if syscall.Kill(-g.pid, 0) == nil && len(members(g.pid)) > 0 {
		return false
	}
	if left := g.user.Processes(); len(left) > 0 { // they have left the group
		for _, pid := range left {
			syscall.Kill(pid, syscall.SIGKILL)
		}
		return false
	}
	return g.cgroup.Remove() && g.cgroup.ReapOrphans()
}

// members returns the running processes of the group, or of its cgroup or its user if it has one.
func (g *group) members() []int {
	switch {
	case g.cgroup != nil:
		return g.cgroup.Procs()
	case g.user != 0:
		return g.user.Processes()
	}
	return members(g.pid)
}

// has reports whether a process or thread belongs to the group, or to its user if it has one.
func (g *group) has(pid int) bool {
	if g.user != 0 {
		return g.user.Has(pid)
	}
	of, err := syscall.Getpgid(pid)
	return err == nil && of == g.pid
}

// freeze implements Freeze.
func (g *group) freeze(f func(pids []int)) {
	g.pausing.Lock()
	defer g.pausing.Unlock()
	g.whileStopped(f)
}

// whileStopped is freeze for a caller that holds pausing. A process stops only after its system call, so it waits a
// while for that.
func (g *group) whileStopped(f func(pids []int)) {
	g.signal(-g.pid, syscall.SIGSTOP)
	defer g.signal(-g.pid, syscall.SIGCONT)
	pids := members(g.pid)
	awaitIdle(time.Second, pids...)
	f(pids)
}

func awaitIdle(limit time.Duration, pids ...int) {
	for end := time.Now().Add(limit); slices.ContainsFunc(pids, procfs.IsBusy) && time.Now().Before(end); {
		time.Sleep(time.Millisecond)
	}
}

// interrupt asks the process to stop.
//
// A process that continues after a stop repeats its system call. If the signal comes just before that, Python notes it,
// and goes on waiting. So the signal must come during a stop, and that must not follow right after another one.
func (g *group) interrupt() {
	if g.beforeInterrupt == nil {
		g.signal(g.pid, syscall.SIGINT)
		return
	}
	g.pausing.Lock()
	defer g.pausing.Unlock()
	awaitIdle(50*time.Millisecond, g.pid)
	g.whileStopped(func(pids []int) {
		g.beforeInterrupt(pids)
		g.whileRunning(func() { interruptStopped(g.pid) })
	})
}

// terminate asks the whole group to exit.
func (g *group) terminate() { g.signal(-g.pid, syscall.SIGTERM) }

// kill ends the whole group and its cgroup, and also the process itself, which may have moved to
// another group.
func (g *group) kill() {
	g.cgroup.Kill()
	g.signal(-g.pid, syscall.SIGKILL)
	g.signal(g.pid, syscall.SIGKILL)
}

func (g *group) signal(to int, s syscall.Signal) { g.whileRunning(func() { syscall.Kill(to, s) }) }

// whileRunning calls f unless the process has ended. During f, no other process can have its id.
func (g *group) whileRunning(f func()) {
	g.mu.Lock()
	defer g.mu.Unlock()
	if !g.ended {
		f()
	}
}

// stopWith stops the group if ctx ends before release is called. release reports whether ctx was still
// active, and no signal follows it.
func (g *group) stopWith(ctx context.Context, interrupts int) (release func() bool) {
	released, stopReturned := make(chan struct{}), make(chan struct{})
	cancelStop := context.AfterFunc(ctx, func() {
		defer close(stopReturned)
		g.stop(released, interrupts)
	})
	return func() bool {
		close(released)
		if cancelStop() {
			return true
		}
		<-stopReturned
		return false
	}
}

// stop ends the group. It sends SIGINT as often as interrupts says, then SIGTERM, then SIGKILL. It
// returns early when the group is gone or cancel is closed.
func (g *group) stop(cancel <-chan struct{}, interrupts int) {
	g.stopping.Add(1)
	defer g.stopping.Add(-1)
	type step struct {
		send func()
		wait time.Duration
	}
	steps := slices.Repeat([]step{{g.interrupt, g.host.cfg.Soft / time.Duration(interrupts)}}, interrupts)
	for _, step := range append(steps, step{g.terminate, g.host.cfg.Term}) {
		step.send()
		select {
		case <-cancel:
			return
		case <-g.done:
			return
		case <-time.After(step.wait):
		}
	}
	g.kill()
}

// crashError is the error of a process that exited on its own without an answer. printed is the end
// of its output.
func (g *group) crashError(printed string) error {
	<-g.done
	switch {
	case g.overMemory.Load() != nil:
		return g.memoryError(printed)
	case g.host.isClosed():
		return taskpacks.ErrClosed
	}
	how := fmt.Sprintf("exited with status %d without an answer", g.status.ExitStatus())
	if g.status.Signaled() {
		s := g.status.Signal()
		how = fmt.Sprintf("ended by signal %d (%s)", int(s), cmp.Or(signalHints[s], s.String()))
		if g.disconnected && s == syscall.SIGKILL {
			how = "closed its connection to the node; if the task calls os.execv, use subprocess.run instead"
		}
	}
	return &taskpacks.Error{
		Reason: taskpacks.ReasonCrash, Type: "WorkerDied", Traceback: printed,
		Message: "the process " + how + threadLimitHint(g.hitThreadLimit),
	}
}

// threadLimitHint returns the end of an error message for a task that could not start more than limit
// processes and threads, or "" if limit is 0.
func threadLimitHint(limit int) string {
	if limit == 0 {
		return ""
	}
	return fmt.Sprintf(" (the task reached its limit of %d processes and threads; "+
		"start fewer, or ask for more CPUs with cpu= in @task)", limit)
}

// signalHints explain signals whose names do not say enough.
var signalHints = map[syscall.Signal]string{
	syscall.SIGXCPU: "it has used all the CPU time that the node's ulimit -t allows",
	syscall.SIGXFSZ: "it wrote a larger file than the node's ulimit -f allows",
	syscall.SIGKILL: "killed; the kernel does this when the machine runs out of memory: say what the task needs with memory= in @task",
}
