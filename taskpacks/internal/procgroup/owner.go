// Package procgroup owns the processes of tasks and their descendants. It signals them, limits their memory and their
// share of the CPUs, and makes sure that they end. It does not start them: see Owner.NewGroup.
//
// It finds descendants without looking at the rest of the machine: see Owner.search and adoptOrphans.
package procgroup

import (
	"log/slog"
	"maps"
	"os"
	"slices"
	"sync"
	"syscall"
	"time"

	"pytasks/taskpacks"
	"pytasks/taskpacks/internal/cgroup"
	"pytasks/taskpacks/internal/procfs"
	"pytasks/taskpacks/machine"
	"pytasks/taskpacks/sandbox"
)

// Config configures an Owner. The fields without a comment are those of process.Config.
type Config struct {
	Dir               string
	MaxMemory, Memory int64
	Soft, Term        time.Duration
	Guest             bool
	Log               *slog.Logger

	Proc    string          // where the kernel describes processes; "/proc" except in tests
	EndIdle func() []*Group // retires all idle workers when memory runs out, and returns their groups
}

// Owner has the groups of a Host. It is safe for concurrent use.
type Owner struct {
	Cgroups *cgroup.Parent // limits memory; nil if the node cannot use cgroups
	Closing chan struct{}  // closed by Stop

	cfg     Config
	log     *slog.Logger
	loadavg *os.File // see load

	cgroupsErr error          // why the node cannot use cgroups
	watcher    *memoryWatcher // limits memory where cgroups do not
	oomScore   int            // of the node
	nice       int            // of tasks
	autogroups *autogroups
	crowding   crowding

	adopting       sync.Once // see AdoptsOrphans
	stopAdopting   func()
	orphanKiller   orphanKiller // starts with the first process
	warnKillOnExit sync.Once    // logs only once that newKillOnExit fails

	mu     sync.Mutex
	closed bool                 // guarded by mu
	groups map[*Group]struct{}  // the groups that may still have processes; guarded by mu
	users  map[sandbox.User]int // how many groups have each, until their leaders end; guarded by mu
	wg     sync.WaitGroup       // calls, and goroutines for groups; added to under mu while not closed
}

// NewOwner returns an Owner. To limit memory, it moves this process to a cgroup below its current one, if it may.
func NewOwner(cfg Config) *Owner {
	o := &Owner{
		cfg: cfg, log: cfg.Log, groups: map[*Group]struct{}{}, users: map[sandbox.User]int{},
		Closing: make(chan struct{}), stopAdopting: func() {},
		oomScore: ownOOMScore(), nice: min(ownNice()+taskNice, maxNice), autogroups: newAutogroups(),
	}
	if cfg.Guest {
		o.oomScore = oomIdle
	}
	o.crowding.last = procfs.ReadCPUTimes(cfg.Proc)
	o.loadavg, _ = os.Open("/proc/loadavg") // nil if there is none
	o.limitMemory(cfg.Proc)
	return o
}

// Stop refuses new calls and kills all groups. It must be called only once.
func (o *Owner) Stop() {
	o.mu.Lock()
	o.closed = true
	close(o.Closing)
	o.mu.Unlock()
	for _, g := range o.Groups() {
		g.Kill()
	}
}

// Close waits until all calls and processes are gone. It comes after Stop.
func (o *Owner) Close() {
	o.wg.Wait()
	o.orphanKiller.stop()
	o.adopting.Do(func() {})
	o.stopAdopting()
	o.loadavg.Close()
}

// Go runs f in a goroutine for which Close waits. The caller must be one that Close waits for, too.
func (o *Owner) Go(f func()) { o.wg.Go(f) }

// Groups returns the groups that may still have processes.
func (o *Owner) Groups() []*Group {
	o.mu.Lock()
	defer o.mu.Unlock()
	return slices.Collect(maps.Keys(o.groups))
}

// BeginCall makes Close wait until the caller calls EndCall.
func (o *Owner) BeginCall() error {
	o.mu.Lock()
	defer o.mu.Unlock()
	if o.closed {
		return taskpacks.ErrClosed
	}
	o.wg.Add(1)
	o.autogroups.addCalls(o, 1)
	return nil
}

// EndCall follows BeginCall.
func (o *Owner) EndCall() {
	o.autogroups.addCalls(o, -1)
	o.wg.Done()
}

// IsClosed reports whether Stop was called.
func (o *Owner) IsClosed() bool {
	o.mu.Lock()
	defer o.mu.Unlock()
	return o.closed
}

// taskNice is added to the nice value of tasks. While all CPUs are busy, a thread of the node then gets
// three times as much time as one of a task. So does a thread of any other program, which is why it is
// not more.
const taskNice, maxNice = 5, 19

// Spec describes a group whose process has not been made.
type Spec struct {
	User      sandbox.User // 0 is the node's user
	Resources Resources
	Threads   int // see process.Program, also for the next two
	Unlimited bool
	Linger    time.Duration
	Home      string     // its HOME
	Pipes     []*os.File // the node's ends

	// Template is the group from which its process is forked, or nil. The pages that they share count for the template.
	Template *Group
	// SharesUser means that other groups have the same User. Its process must then set its soft RLIMIT_LOCKS to its own
	// id. Linux ignores that limit, and daemons inherit it, so it marks them. The last group of a user ends all the rest.
	SharesUser bool
}

// NewGroup prepares a group. The caller must have called BeginCall, so that Close waits for the new group as well. It
// then makes a process, and calls Wait and Adopt. If there is no process, it calls Discard.
func (o *Owner) NewGroup(p Spec) (*Group, error) {
	o.AdoptsOrphans()
	o.orphanKiller.start(o)
	limit := o.memoryLimit(&p)
	cpus := p.Resources.Threads
	if cpus == 0 && p.Threads == 0 {
		cpus = machine.CPUs() // nothing tells it to use fewer
	}
	cg, err := o.Cgroups.Create(limit.bytes, cpus)
	if err != nil {
		return nil, err
	}
	o.mu.Lock()
	o.users[p.User]++
	o.mu.Unlock()
	_, newest := o.load()
	return &Group{
		owner: o, spec: p, Cgroup: cg, limit: limit, Resources: p.Resources, forks: newest,
		adopted: make(chan struct{}), Exited: make(chan struct{}), Done: make(chan struct{}),
	}, nil
}

// leaveUser reports whether a group that has ended was the last one of a user other than the node's.
func (o *Owner) leaveUser(user sandbox.User) bool {
	o.mu.Lock()
	defer o.mu.Unlock()
	if o.users[user]--; o.users[user] > 0 {
		return false
	}
	delete(o.users, user)
	return user != 0
}

// SysProcAttr makes a new process the leader of the group.
func (g *Group) SysProcAttr() *syscall.SysProcAttr {
	attr := sysProcAttr()
	g.Cgroup.StartIn(attr)
	return attr
}

// Discard removes a group that has got no process.
func (g *Group) Discard() {
	g.Cgroup.CloseDir()
	g.Cgroup.Remove()
	if g.owner.leaveUser(g.spec.User) && g.spec.Template != nil { // the template has left its sweep to this group
		g.spec.Template.sweep()
	}
}

// Adopt takes ownership of a child of the node that leads its own session. After an error, the group is gone.
func (g *Group) Adopt(pid int) error {
	o := g.owner
	if g.spec.Template != nil {
		if err := g.checkFork(pid); err != nil {
			g.Discard()
			close(g.adopted)
			close(g.Done)
			return err
		}
	}
	g.PID, g.endLead = pid, lead(pid)
	var killErr error
	g.killOnExit, killErr = newKillOnExit(pid) // before g.Wait, so that no other process can have this id
	close(g.adopted)
	g.Cgroup.CloseDir()
	if killErr != nil {
		o.warnKillOnExit.Do(func() {
			o.log.Warn("programs that a task starts will keep running if this node is killed", "err", killErr)
		})
	}
	if err := g.Cgroup.Adopt(g.PID, g.spec.Home, g.whileRunning); err != nil { // without its limits, it must not run
		g.Kill()
		o.watch(g)
		<-g.Done
		return err
	}
	g.SetIdle(false)
	// Not earlier: until the new process runs its program, it holds up a thread of the node, and with it
	// the garbage collector.
	g.whileRunning(func() {
		nice := o.nice
		if o.cfg.Guest && g.isTask() {
			nice = maxNice
			setIdlePolicy(g.PID)
		}
		syscall.Setpriority(syscall.PRIO_PGRP, g.PID, nice)
	})
	o.watch(g)
	return nil
}

// watch makes Close wait for a group that has just started. When the group is gone, reads from its
// pipes end, even if a process outside the group still has the other ends open.
func (o *Owner) watch(g *Group) {
	o.mu.Lock()
	o.groups[g] = struct{}{}
	o.wg.Add(1) // allowed because the caller has called BeginCall
	closed := o.closed
	o.mu.Unlock()
	if closed {
		g.Kill()
	}
	go g.reap()
}

// DefaultPath is the PATH of processes if the node has none.
const DefaultPath = "/usr/local/bin:/usr/bin:/bin"
