package procgroup

import (
	"bytes"
	"errors"
	"maps"
	"os"
	"runtime"
	"slices"
	"strconv"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/sys/unix"

	"pytasks/taskpacks/internal/procfs"
	"pytasks/taskpacks/machine"
)

const (
	// crowdPerCPU is how many busy groups for each CPU make a crowd.
	crowdPerCPU = 4
	// backgroundNice is for Program.Background.
	backgroundNice = 10
	// countEvery is how often the busy groups are counted while there may be a crowd.
	countEvery = 500 * time.Millisecond
	// sampleSize is how many groups are counted first.
	sampleSize = 16
	// autogroupPause is how often the kernel lets anyone without privileges change an autogroup.
	autogroupPause = 100 * time.Millisecond
)

// autogroups keeps a crowd of tasks from starving the node. Where no cgroup divides CPU time, Linux may give
// each session an equal share, its autogroup. Nice values only count inside of it. Each group is a session,
// so 200 workers would get 200 times as much time as the node.
//
// A few busy tasks keep their full share, however many others sleep. They cannot starve the node, and a
// lower one would only make them slow next to other programs.
type autogroups struct {
	crowd  int         // more busy groups than this are a crowd; 0 if the kernel does not use autogroups
	yields atomic.Bool // the node is a guest, and other people compute

	mu      sync.Mutex
	calls   int  // in progress; guarded by mu
	running bool // balance has not ended; guarded by mu
}

func newAutogroups() *autogroups {
	if enabled, _ := os.ReadFile("/proc/sys/kernel/sched_autogroup_enabled"); !bytes.HasPrefix(enabled, []byte("1")) {
		return &autogroups{}
	}
	return &autogroups{crowd: crowdPerCPU * machine.CPUs()}
}

// addCalls changes the number of calls in progress. The caller must have called BeginCall.
func (a *autogroups) addCalls(o *Owner, n int) {
	if a.crowd == 0 {
		return
	}
	a.mu.Lock()
	defer a.mu.Unlock()
	if a.calls += n; (a.calls > a.crowd || a.yields.Load()) && !a.running {
		a.running = true
		o.wg.Go(func() { a.balance(o) })
	}
}

// niceFor returns the nice value with which this many busy groups weigh no more than the smallest
// crowd. Five steps divide a weight by three.
func (a *autogroups) niceFor(busy int) (nice int) {
	for most := a.crowd; busy > most && nice < maxNice; most *= 3 {
		nice = min(nice+5, maxNice)
	}
	return nice
}

// balance lowers the share of all groups while there is a crowd or the node yields, and restores it afterwards,
// as fast as the kernel allows.
func (a *autogroups) balance(o *Owner) {
	var (
		lowered = map[*Group]int{} // the nice values that are not 0
		nice    int
		counted time.Time
	)
	for {
		select {
		case <-time.After(autogroupPause):
		case <-o.Closing:
			return
		}
		groups := map[int]*Group{}
		o.mu.Lock()
		maps.DeleteFunc(lowered, func(g *Group, _ int) bool { _, runs := o.groups[g]; return !runs })
		for g := range o.groups {
			groups[g.PID] = g
		}
		o.mu.Unlock()

		a.mu.Lock()
		yields := a.yields.Load()
		running := a.calls > a.crowd || yields || len(lowered) > 0
		a.running = running
		a.mu.Unlock()
		if !running {
			return
		}
		if !yields && time.Since(counted) >= countEvery {
			if counted = time.Now(); nice > 0 || a.mayBeCrowd(o, groups) {
				nice = a.niceFor(o.countBusy(groups))
			}
		}
		for _, g := range groups {
			nice := nice
			if yields && g.isTask() {
				nice = maxNice
			} else if yields {
				nice = taskNice
			}
			if lowered[g] == nice {
				continue
			}
			if errors.Is(g.setAutogroup(nice), unix.EAGAIN) {
				break
			}
			if lowered[g] = nice; nice == 0 {
				delete(lowered, g)
			}
		}
	}
}

// mayBeCrowd is a quick guess, because counting many groups costs more than their calls. It looks at the load of the
// machine, and then at some groups in the random order of the map.
func (a *autogroups) mayBeCrowd(o *Owner, groups map[int]*Group) bool {
	if runnable, _ := o.load(); runnable <= a.crowd {
		return false
	}
	sample := map[int]*Group{}
	for pid, g := range groups {
		if sample[pid] = g; len(sample) == sampleSize {
			break
		}
	}
	return o.countBusy(sample)*len(groups) > a.crowd*len(sample)
}

// countBusy returns how many of the groups have a process that wants a CPU or a disk.
func (o *Owner) countBusy(groups map[int]*Group) (n int) {
	for _, pids := range o.processesByGroup(groups, false) {
		if slices.ContainsFunc(pids, procfs.IsBusy) {
			n++
		}
	}
	return n
}

// SetBackground gives the group a tenth of the usual share of the CPUs, if the kernel has autogroups.
func (g *Group) SetBackground() { _ = g.setAutogroup(backgroundNice) }

func (g *Group) setAutogroup(nice int) (err error) {
	g.whileRunning(func() {
		err = os.WriteFile(procfs.Path(g.PID, "autogroup"), []byte(strconv.Itoa(nice)), 0)
	})
	return err
}

// load returns how many threads of the machine want to run right now, and the id of the newest one. Both are 0 if
// that is unknown.
func (o *Owner) load() (runnable, newest int) {
	var b [128]byte
	n, _ := o.loadavg.ReadAt(b[:], 0)                    // n is 0 if there is no file; a short file returns io.EOF
	if fields := bytes.Fields(b[:n]); len(fields) == 5 { // "0.20 0.18 0.12 1/80 11206"
		text, _, _ := bytes.Cut(fields[3], []byte("/"))
		runnable, _ = strconv.Atoi(string(text))
		newest, _ = strconv.Atoi(string(fields[4]))
	}
	return runnable, newest
}

// IsCrowded reports whether more threads want to run right now than the node has CPUs, apart from this one.
func (o *Owner) IsCrowded() bool {
	runnable, _ := o.load()
	return runnable > runtime.NumCPU()+1 && !o.crowding.isElsewhere("/proc")
}

// crowding is for a node that may use only some CPUs, such as a Slurm job. The kernel counts the threads of all.
type crowding struct {
	mu      sync.Mutex
	readAt  time.Time
	last    procfs.CPUTimes
	hasIdle bool
}

// isElsewhere reports whether the machine has other CPUs, and the node's have been partly idle since the last reading.
func (c *crowding) isElsewhere(proc string) bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	if time.Since(c.readAt) >= countEvery {
		now := procfs.ReadCPUTimes(proc)
		c.hasIdle = float64(now.Busy-c.last.Busy) < 0.9*float64(now.Count)*(now.Elapsed-c.last.Elapsed)
		c.readAt, c.last = time.Now(), now
	}
	return c.last.IsPart && c.hasIdle
}
