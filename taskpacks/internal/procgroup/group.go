package procgroup

import (
	"cmp"
	"context"
	"fmt"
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

// Group is a process that the Host started, and the process group that it leads.
type Group struct {
	PID       int
	Resources Resources
	Cgroup    *cgroup.Group // nil if the node does not use cgroups
	Exited    chan struct{} // closed when the process is gone
	Done      chan struct{} // closed when all processes of the group are gone

	// These are set before Exited is closed.
	Status   syscall.WaitStatus
	CPU      time.Duration // of the process, and of the children that it has waited for
	Peak     int64         // see exitPeak
	CutShort bool          // see process.Output.CutShort

	Disconnected    bool             // it closed its connection to the node and did not exit, so the node killed it
	IsCommand       bool             // all of its processes get SIGINT, as from a terminal; set before StopWith
	BeforeInterrupt func(pids []int) // see process.Streams.BeforeInterrupt; only for a command; set before StopWith

	owner          *Owner
	spec           Spec
	adopted        chan struct{} // closed when PID is set
	limit          memoryLimit
	isIdle         atomic.Bool                // see SetIdle
	overMemory     atomic.Pointer[memoryKill] // nil unless it was killed because it used too much memory
	killOnExit     killOnExit                 // kills the group when the node ends
	hitThreadLimit int                        // see cgroup.Group.ThreadLimitHit; set before Done is closed
	forks          int                        // the newest process of the machine when this one was last known to have no children
	size, all      gauge                      // of the leader, and of all processes
	resting        rest                       // only the memoryWatcher uses it
	endLead        func()                     // see lead

	stopping atomic.Int32 // calls of stop in progress; a guest does not pause the group while it cleans up
	pausing  sync.Mutex   // held from a SIGSTOP until its SIGCONT

	mu    sync.Mutex
	ended bool // the process is gone, and another one may get its id, so it must not be signalled; guarded by mu
}

// isTask reports whether the group runs calls, and not a build or the first import of a pack.
func (g *Group) isTask() bool { return g.Resources.Threads > 0 }

// Wait waits for the process, and at most Spec.Linger for the rest of its group. Then it kills that. It may
// begin before Adopt, and blocks its thread.
func (g *Group) Wait() {
	<-g.adopted
	defer close(g.Exited)
	if g.PID == 0 { // Adopt has refused it
		return
	}
	var used syscall.Rusage
	g.Status = waitFor(g.PID, &used, func() {
		g.CutShort = g.spec.Linger > 0 && !g.awaitOthers(g.spec.Linger)
		g.mu.Lock()
		defer g.mu.Unlock()
		g.ended = true
		syscall.Kill(-g.PID, syscall.SIGKILL)
	})
	g.endLead()
	g.CPU, g.Peak = time.Duration(used.Utime.Nano()+used.Stime.Nano()), exitPeak(int64(used.Maxrss))
}

// awaitOthers reports whether the processes of the group other than its leader have ended in time.
func (g *Group) awaitOthers(limit time.Duration) bool {
	end := time.Now().Add(limit)
	isOther := func(pid int) bool { return pid != g.PID && g.inGroup(pid) }
	for pause := time.Millisecond; len(g.find(isOther)) > 0; pause = min(2*pause, 50*time.Millisecond) {
		if time.Now().After(end) {
			return false
		}
		time.Sleep(pause)
	}
	return true
}

// reap waits until all processes of the group are gone.
func (g *Group) reap() {
	defer g.owner.wg.Done()
	<-g.Exited
	g.hitThreadLimit = g.Cgroup.ThreadLimitHit()
	if g.Cgroup.WasOverLimit() {
		g.overMemory.CompareAndSwap(nil, &memoryKill{})
	}
	g.Cgroup.Kill()
	began, isLast := time.Now(), g.owner.leaveUser(g.spec.User)
	for pause := 100 * time.Microsecond; !g.isGone(isLast); pause = min(2*pause, 20*time.Millisecond) {
		// Polling is the only way, because most of these processes are not children of the node.
		time.Sleep(pause)
		if waited := time.Since(began); waited > 10*time.Second {
			g.owner.log.Warn("processes of a task do not die", "group", g.PID)
			began = time.Now()
		}
	}
	g.killOnExit.close()
	for _, f := range g.spec.Pipes {
		f.SetDeadline(time.Unix(1, 0))
	}
	g.owner.mu.Lock()
	delete(g.owner.groups, g)
	g.owner.mu.Unlock()
	close(g.Done)
}

// isGone reports whether no process is left in the group or its cgroup, and kills those that it finds. isLast means that
// no other group has its user. Call it only after the leader has ended.
func (g *Group) isGone(isLast bool) bool {
	for { // reap orphans
		if pid, err := syscall.Wait4(-g.PID, nil, syscall.WNOHANG, nil); pid <= 0 && err != syscall.EINTR {
			break
		}
	}
	if syscall.Kill(-g.PID, 0) == nil && len(g.processes()) > 0 {
		return false
	}
	if isLast {
		return g.sweep() && g.Cgroup.Remove()
	}
	return (g.spec.User == 0 || killAll(g.find(g.hasMarked))) && g.Cgroup.Remove()
}

// sweep kills all processes of the user, and reports whether there were none.
func (g *Group) sweep() bool {
	if user := g.spec.User; sandbox.IsUser(uint32(user)) {
		return killAll(user.Processes()) // the kernel itself says when there are none, so no hostile task can hide
	}
	return killAll(g.find(g.spec.User.Has))
}

func killAll(pids []int) (wereNone bool) {
	for _, pid := range pids {
		syscall.Kill(pid, syscall.SIGKILL)
	}
	return len(pids) == 0
}

// Freeze calls f while the processes are stopped.
func (g *Group) Freeze(f func(pids []int)) {
	g.pausing.Lock()
	defer g.pausing.Unlock()
	g.whileStopped(f)
}

// whileStopped is freeze for a caller that holds pausing. A process stops only after its system call, so it waits a
// while for that.
func (g *Group) whileStopped(f func(pids []int)) {
	g.signal(-g.PID, syscall.SIGSTOP)
	defer g.signal(-g.PID, syscall.SIGCONT)
	pids := g.processes()
	awaitIdle(time.Second, pids...)
	f(pids)
}

func awaitIdle(limit time.Duration, pids ...int) {
	for end := time.Now().Add(limit); slices.ContainsFunc(pids, procfs.IsBusy) && time.Now().Before(end); {
		time.Sleep(time.Millisecond)
	}
}

// interrupt asks a command to stop, or a worker to end its call.
//
// A process that continues after a stop repeats its system call. If the signal comes just before that, Python notes it,
// and goes on waiting. So the signal must come during a stop, and that must not follow right after another one.
func (g *Group) interrupt() {
	if !g.IsCommand {
		g.signal(g.PID, syscall.SIGINT)
		return
	}
	if g.BeforeInterrupt == nil {
		g.signal(-g.PID, syscall.SIGINT)
		return
	}
	g.pausing.Lock()
	defer g.pausing.Unlock()
	awaitIdle(50*time.Millisecond, g.processes()...)
	g.whileStopped(func(pids []int) {
		g.BeforeInterrupt(pids)
		g.whileRunning(func() { interruptStopped(pids) })
	})
}

// terminate asks the whole group to exit.
func (g *Group) terminate() { g.signal(-g.PID, syscall.SIGTERM) }

// Kill ends the whole group and its cgroup, and also the process itself, which may have moved to
// another group.
func (g *Group) Kill() {
	g.Cgroup.Kill()
	g.signal(-g.PID, syscall.SIGKILL)
	g.signal(g.PID, syscall.SIGKILL)
}

func (g *Group) signal(to int, s syscall.Signal) { g.whileRunning(func() { syscall.Kill(to, s) }) }

// whileRunning calls f unless the process has ended. During f, no other process can have its id.
func (g *Group) whileRunning(f func()) {
	g.mu.Lock()
	defer g.mu.Unlock()
	if !g.ended {
		f()
	}
}

// StopWith stops the group if ctx ends before release is called. release reports whether ctx was still
// active, and no signal follows it.
func (g *Group) StopWith(ctx context.Context, interrupts int) (release func() bool) {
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
func (g *Group) stop(cancel <-chan struct{}, interrupts int) {
	g.stopping.Add(1)
	defer g.stopping.Add(-1)
	type step struct {
		send func()
		wait time.Duration
	}
	steps := slices.Repeat([]step{{g.interrupt, g.owner.cfg.Soft / time.Duration(interrupts)}}, interrupts)
	for _, step := range append(steps, step{g.terminate, g.owner.cfg.Term}) {
		step.send()
		select {
		case <-cancel:
			return
		case <-g.Done:
			return
		case <-time.After(step.wait):
		}
	}
	g.Kill()
}

// CrashError is the error of a process that exited on its own without an answer. printed is the end
// of its output.
func (g *Group) CrashError(printed string) error {
	<-g.Done
	switch {
	case g.overMemory.Load() != nil:
		return g.MemoryError(printed)
	case g.owner.IsClosed():
		return taskpacks.ErrClosed
	}
	how := fmt.Sprintf("exited with status %d without an answer", g.Status.ExitStatus())
	if g.Status.Signaled() {
		s := g.Status.Signal()
		how = fmt.Sprintf("ended by signal %d (%s)", int(s), cmp.Or(signalHints[s], s.String()))
		if g.Disconnected && s == syscall.SIGKILL {
			how = "closed its connection to the node; if the task calls os.execv, use subprocess.run instead"
		}
	}
	return &taskpacks.Error{
		Reason: taskpacks.ReasonCrash, Type: "WorkerDied", Traceback: printed,
		Message: "the process " + how + ThreadLimitHint(g.hitThreadLimit),
	}
}

// ThreadLimitHint returns the end of an error message for a task that could not start more than limit
// processes and threads, or "" if limit is 0.
func ThreadLimitHint(limit int) string {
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
