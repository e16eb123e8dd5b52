package procgroup

import (
	"bytes"
	"crypto/sha256"
	"fmt"
	"maps"
	"math"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"sync"
	"time"

	"pytasks/taskpacks"
	"pytasks/taskpacks/internal/cgroup"
	"pytasks/taskpacks/internal/procfs"
	"pytasks/taskpacks/machine"
)

// limitMemory chooses how to limit the memory of calls: with cgroups if the node can use them,
// otherwise with a memoryWatcher. proc is the folder where the kernel describes processes.
func (o *Owner) limitMemory(proc string) {
	o.Cgroups, o.cgroupsErr = cgroup.Open(proc, CgroupPrefix(o.cfg.Dir))
	o.watcher = &memoryWatcher{
		owner: o, polls: o.Cgroups == nil, container: machine.FindMemoryLimits(proc), groups: map[int]*Group{},
	}
}

// MemoryLimiter returns how the memory of calls is limited: "cgroup" (by the kernel), "polling" (by
// measuring at least ten times a second), or "" if this system cannot do it. The error says why it is not
// "cgroup".
func (o *Owner) MemoryLimiter() (by string, err error) {
	if o.Cgroups != nil {
		return "cgroup", nil
	}
	return polling, o.cgroupsErr
}

// memoryLimit is how much memory the processes of a group may use together.
type memoryLimit struct {
	bytes int64 // 0 means no limit
	asked bool  // the task asked for it; otherwise it is Config.MaxMemory
}

// memoryLimit returns the limit for a program.
func (o *Owner) memoryLimit(p *Spec) memoryLimit {
	asked := p.Resources.Memory
	switch {
	case p.Unlimited:
		return memoryLimit{}
	case asked > 0 && (asked < o.cfg.MaxMemory || o.cfg.MaxMemory == 0):
		return memoryLimit{asked, true}
	}
	return memoryLimit{o.cfg.MaxMemory, false}
}

// MemoryLimit returns how many bytes the processes may use together, or 0.
func (g *Group) MemoryLimit() int64 { return g.limit.bytes }

// WasOverMemory reports whether the group was killed because it used too much memory.
func (g *Group) WasOverMemory() bool { return g.overMemory.Load() != nil }

// Size returns how many bytes the process holds, without those that it shares with its template. It may be a little high.
func (g *Group) Size() int64 {
	if g.spec.Template == nil {
		return procfs.Resident(g.PID)
	}
	return g.size.read([]int{g.PID}, true, func(bound, last int64) bool { return bound <= last+last/8+sizeSlack })
}

// IsLargerThan reports whether Size is above a limit.
func (g *Group) IsLargerThan(limit int64) bool {
	return procfs.Resident(g.PID) > limit && g.Size() > limit
}

// sizeSlack is how many bytes Size may be too high, beyond an eighth.
const sizeSlack = 4 << 20

// gauge measures memory with shared pages counted once. That takes milliseconds for large processes, so it
// remembers the result, and adds what they can have gained since.
type gauge struct {
	mu                      sync.Mutex
	pids                    []int // guarded by mu, as are the others
	bytes, resident, faults int64
}

// read returns an upper bound if that is good enough. Otherwise it measures. A fork that has no other processes
// shares pages only with its template and its siblings.
func (m *gauge) read(pids []int, isFork bool, isEnough func(bound, last int64) bool) int64 {
	m.mu.Lock()
	defer m.mu.Unlock()
	resident, faults := sum(pids, procfs.Resident), sum(pids, procfs.Faults)
	bound := m.bytes + max(0, resident-m.resident) + (faults-m.faults)*int64(os.Getpagesize())
	if slices.Equal(pids, m.pids) && isEnough(bound, m.bytes) {
		return bound
	}
	m.pids, m.resident, m.faults = pids, resident, faults
	if isFork && len(pids) == 1 {
		_, m.bytes = procfs.OwnMemory(pids[0])
	} else {
		m.bytes = sum(pids, proportional)
	}
	return m.bytes
}

// memoryKill says why a group was killed. The zero value means that it used more than its own limit.
type memoryKill struct {
	container int64 // the limit of the node's container, which was nearly reached, in bytes
	used      int64 // by the group at that time
}

// MemoryError is the error of a call that used too much memory.
func (g *Group) MemoryError(traceback string) error {
	err := &taskpacks.Error{Reason: taskpacks.ReasonMemory, Type: "MemoryLimit", Traceback: traceback}
	switch why := g.overMemory.Load(); {
	case why != nil && why.container > 0:
		err.Type = "NodeMemory"
		advice := "say what the task needs with memory= in @task, or give the node more memory"
		if why.used <= g.Resources.Memory {
			advice = "that is within what it asked for, so give the node more memory, or a lower --memory"
		}
		err.Message = fmt.Sprintf("the node was about to reach its memory limit of %s, so it ended this task, which "+
			"used %d MiB; %s", byteText(why.container), why.used>>20, advice)
	case g.limit.asked:
		err.Message = fmt.Sprintf("the task used more than the %s of memory that it asked for; "+
			"raise memory= in @task, or --memory", byteText(g.limit.bytes))
	default:
		err.Message = fmt.Sprintf("the task used more than %s of memory (--task-max-memory)", byteText(g.limit.bytes))
	}
	return err
}

// byteText formats a number of bytes for people, such as "512 MiB" or "4 GB". It uses the unit that
// makes the number shortest.
func byteText(n int64) string {
	count, name := n, "bytes"
	for _, unit := range taskpacks.SizeUnits() {
		if n%unit.Bytes == 0 && n/unit.Bytes > 0 && n/unit.Bytes < count {
			count, name = n/unit.Bytes, unit.Name
		}
	}
	return fmt.Sprintf("%d %s", count, name)
}

const (
	// The memory of running calls is measured more often as they get closer to a limit. growthRate is
	// how many bytes a process can fill in a millisecond.
	minMemoryInterval, maxMemoryInterval = 10 * time.Millisecond, 100 * time.Millisecond
	growthRate                           = 4 << 20

	// The watcher keeps a sixteenth of the memory of the node's container free, within these bounds.
	minReserve, maxReserve = 32 << 20, 512 << 20
)

// reserveOf returns how many bytes should stay free below a limit.
func reserveOf(limit int64) int64 { return min(max(limit/16, minReserve), maxReserve) }

// memoryWatcher measures memory where the kernel would not kill the right processes. Without cgroups for
// tasks, it kills groups that use more than they may. And it kills a group when the node's container is
// nearly full: the kernel would kill all processes of a Kubernetes container, and systemd stops a unit
// that has no Delegate=.
type memoryWatcher struct {
	owner     *Owner
	polls     bool                  // groups have no cgroups that enforce their limits
	container *machine.MemoryLimits // nil if the node may use the whole machine

	mu      sync.Mutex
	groups  map[int]*Group // those that run a call, by process group id; guarded by mu
	running bool           // run has not ended; guarded by mu
}

// WatchMemory starts to watch the group, if that is necessary. The caller must have called BeginCall.
func (g *Group) WatchMemory() {
	w := g.owner.watcher
	if !w.enforces(g) && w.container == nil {
		return
	}
	w.mu.Lock()
	defer w.mu.Unlock()
	w.groups[g.PID] = g
	if !w.running {
		w.running = true
		w.owner.wg.Go(w.run)
	}
}

// UnwatchMemory reverts WatchMemory.
func (g *Group) UnwatchMemory() {
	w := g.owner.watcher
	w.mu.Lock()
	defer w.mu.Unlock()
	delete(w.groups, g.PID)
}

// enforces reports whether the watcher is responsible for the limit of a group.
func (w *memoryWatcher) enforces(g *Group) bool { return w.polls && g.limit.bytes > 0 }

// run measures until no call runs.
func (w *memoryWatcher) run() {
	for pause := minMemoryInterval; ; {
		time.Sleep(pause)
		w.mu.Lock()
		groups := maps.Clone(w.groups)
		w.running = len(groups) > 0
		w.mu.Unlock()
		if len(groups) == 0 {
			return
		}
		began := time.Now()
		room := w.killOverLimit(groups)
		left, killed := w.protectNode(groups)
		room, least := min(room, left), minMemoryInterval
		if !killed { // measuring large processes takes a while, and slows them down
			least = max(least, 4*time.Since(began))
		}
		pause = min(max(time.Duration(room/growthRate)*time.Millisecond, least), maxMemoryInterval)
	}
}

// plenty is so many bytes that the watcher need not hurry.
const plenty = int64(maxMemoryInterval/time.Millisecond) * growthRate

// rest is the last measurement of a group. A process that is alone can neither grow nor start another without CPU time.
type rest struct {
	cpu     time.Duration
	isAlone bool
	room    int64 // bytes below its limit
}

// killOverLimit kills the groups that use more than their limit. It returns how many bytes the one
// that is closest to its limit has left.
func (w *memoryWatcher) killOverLimit(groups map[int]*Group) (room int64) {
	room = plenty
	awake := map[int]*Group{}
	for _, g := range groups {
		if !w.enforces(g) {
			continue
		}
		if cpu := CPUTime(g.PID); cpu == 0 || cpu != g.resting.cpu || !g.resting.isAlone {
			awake[g.PID], g.resting = g, rest{cpu: cpu}
		} else {
			room = min(room, g.resting.room)
		}
	}
	if len(awake) == 0 {
		return room
	}
	for g, pids := range w.owner.processesByGroup(awake, false) {
		used := sum(pids, procfs.Resident)
		if used > g.limit.bytes { // that was quick, but counts files, and shared memory several times
			used = g.all.read(pids, g.spec.Template != nil, func(bound, _ int64) bool { return bound <= g.limit.bytes })
		}
		g.resting.isAlone, g.resting.room = len(pids) == 1, g.limit.bytes-used
		if used > g.limit.bytes {
			w.kill(g, &memoryKill{})
		} else {
			room = min(room, g.limit.bytes-used)
		}
	}
	return room
}

// protectNode frees memory if the node's container is nearly full: first that of idle workers, then
// that of the call which uses the most beyond what it asked for. It returns how many bytes are left
// until that is necessary.
//
// Files in /dev/shm or other programs may keep the container inside the reserve for good. Small calls,
// and those within what they asked for, must still run then. So they may use most of the reserve.
func (w *memoryWatcher) protectNode(groups map[int]*Group) (room int64, killed bool) {
	if w.container == nil {
		return plenty, false
	}
	free, limit := w.container.Room()
	reserve := reserveOf(limit)
	if limit == 0 || free >= reserve {
		return min(max(0, free-reserve), plenty), false
	}
	if idle := w.owner.cfg.EndIdle(); len(idle) > 0 {
		for _, g := range idle {
			g.Kill()
		}
		awaitMemory(idle...)
		return 0, true
	}
	var (
		victim             *Group
		used, excess, held int64
	)
	processes := w.owner.processesByGroup(groups, true)
	for g, pids := range processes {
		n := g.all.read(pids, g.spec.Template != nil, func(_, _ int64) bool { return false })
		held += n
		if over := n - g.Resources.Memory; victim == nil || over > excess {
			victim, used, excess = g, n, over
		}
	}
	if excess < reserve {
		reserve /= 4
	}
	switch {
	case free >= reserve:
		return free - reserve, false
	case held < reserve-free: // something else fills the container, and no task's end would change that
		return plenty, false
	}
	if w.kill(victim, &memoryKill{container: limit, used: used}) {
		killAll(processes[victim]) // some may have left the group
		w.owner.log.Warn("ended a task because the node is running out of memory", "limit", limit, "task_bytes", used)
		awaitMemory(victim)
	}
	return 0, true
}

// kill kills a group, unless its call has ended since it was measured.
func (w *memoryWatcher) kill(g *Group, why *memoryKill) bool {
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.groups[g.PID] != g {
		return false
	}
	g.overMemory.CompareAndSwap(nil, why)
	g.Kill()
	return true
}

// awaitMemory waits until killed groups have freed their memory. Otherwise, the next measurement would
// cost another task its life. A process that is stuck in the kernel must not stop the watcher, though.
func awaitMemory(groups ...*Group) {
	late := time.After(time.Second)
	for _, g := range groups {
		select {
		case <-g.Done:
		case <-late:
			return
		}
	}
}

func proportional(pid int) int64 {
	own, _ := procfs.OwnMemory(pid)
	return own
}

func sum(pids []int, measure func(pid int) int64) (bytes int64) {
	for _, pid := range pids {
		bytes += measure(pid)
	}
	return bytes
}

// CgroupPrefix returns the start of the names of a Host's cgroups. It depends on the Host's scratch
// folder.
func CgroupPrefix(scratch string) string {
	sum := sha256.Sum256([]byte(scratch))
	return fmt.Sprintf("pytasks-%x-", sum[:4])
}

// If the machine runs out of memory, the kernel kills the process with the highest score. The score
// is the share of the memory that the process uses, in thousandths, plus the node's own adjustment, plus
// one of these numbers. So the node dies last, and tasks that asked for memory die after those that
// did not.
const (
	oomAsked    = 100
	oomNotAsked = 600
	oomIdle     = 1000
)

// ownOOMScore returns the adjustment of this process. Kubernetes and desktop sessions set one.
func ownOOMScore() int {
	text, _ := os.ReadFile("/proc/self/oom_score_adj")
	score, _ := strconv.Atoi(string(bytes.TrimSpace(text)))
	return max(0, score)
}

// SetIdle tells the kernel how important a process is when the machine runs out of memory. Idle workers
// are the least important. Children inherit this.
func (g *Group) SetIdle(idle bool) {
	g.isIdle.Store(idle)
	score := oomNotAsked
	if g.limit.asked {
		score = oomAsked
	}
	if idle {
		score = oomIdle
	}
	score = min(g.owner.oomScore+score, oomIdle)
	os.WriteFile(procfs.Path(g.PID, "oom_score_adj"), []byte(strconv.Itoa(score)), 0)
}

// SpareMemory returns how many more bytes warm workers may use. It is negative if they must give some back. A running
// call counts with what it has asked for, because it may use that at any moment.
func (o *Owner) SpareMemory() int64 {
	room := int64(math.MaxInt64 / 2)
	if o.cfg.Memory > 0 {
		room = o.cfg.Memory
		for _, g := range o.Groups() {
			used := g.Size()
			if !g.isIdle.Load() {
				used = max(used, g.Resources.Memory)
			}
			room -= used
		}
	}
	// Child processes of tasks, and other programs, show only here.
	info, _ := os.ReadFile(filepath.Join(o.cfg.Proc, "meminfo")) // other systems have none
	if free, ok := procfs.Number(info, "MemAvailable"); ok {
		total, _ := procfs.Number(append([]byte("\n"), info...), "MemTotal") // the first line
		room = min(room, free<<10-reserveOf(total<<10))
	}
	if container := o.watcher.container; container != nil {
		if free, limit := container.Room(); limit > 0 {
			room = min(room, free-reserveOf(limit))
		}
	}
	return room
}
