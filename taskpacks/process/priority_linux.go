package process

import (
	"bytes"
	"errors"
	"maps"
	"os"
	"slices"
	"strconv"
	"sync"
	"time"

	"golang.org/x/sys/unix"

	"pytasks/taskpacks/machine"
)

const (
	// crowdPerCPU is how many calls for each CPU make a crowd, and crowdNice is the nice value of their
	// autogroups then: about thirty of them weigh as much as the node.
	crowdPerCPU, crowdNice = 4, 15
	// autogroupPause is how often the kernel lets anyone without privileges change an autogroup.
	autogroupPause = 100 * time.Millisecond
)

// ownNice returns the nice value of the node.
func ownNice() int {
	raw, err := unix.Getpriority(unix.PRIO_PROCESS, os.Getpid())
	if err != nil {
		return 0
	}
	return 20 - raw // the system call returns no negative numbers
}

// autogroups keeps a crowd of tasks from starving the node. Where no cgroup divides CPU time, Linux may give
// each session an equal share, its autogroup. Nice values only count inside of it. Each group is a session,
// so 200 workers would get 200 times as much time as the node.
//
// A few tasks keep their full share. They cannot starve the node, and a lower one would only make them
// slow next to other programs.
type autogroups struct {
	crowd int // more calls than this are a crowd; 0 if the kernel does not use autogroups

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

// addCalls changes the number of calls in progress. The caller must have called beginCall.
func (a *autogroups) addCalls(h *Host, n int) {
	if a.crowd == 0 {
		return
	}
	a.mu.Lock()
	defer a.mu.Unlock()
	if a.calls += n; a.calls > a.crowd && !a.running {
		a.running = true
		h.wg.Go(func() { a.balance(h) })
	}
}

// balance lowers the share of all groups while there is a crowd, and restores it afterwards, as fast as
// the kernel allows.
func (a *autogroups) balance(h *Host) {
	lowered := map[*group]bool{}
	for {
		select {
		case <-time.After(autogroupPause):
		case <-h.closing:
			return
		}
		h.mu.Lock()
		maps.DeleteFunc(lowered, func(g *group, _ bool) bool { _, runs := h.groups[g]; return !runs })
		groups := slices.Collect(maps.Keys(h.groups))
		h.mu.Unlock()

		a.mu.Lock()
		crowded := a.calls > a.crowd
		running := crowded || len(lowered) > 0
		a.running = running
		a.mu.Unlock()
		if !running {
			return
		}
		for _, g := range groups {
			if lowered[g] == crowded {
				continue
			}
			if errors.Is(g.setAutogroup(crowded), unix.EAGAIN) {
				break
			}
			if lowered[g] = true; !crowded {
				delete(lowered, g)
			}
		}
	}
}

func (g *group) setAutogroup(low bool) (err error) {
	nice := 0
	if low {
		nice = crowdNice
	}
	g.whileRunning(func() {
		err = os.WriteFile("/proc/"+strconv.Itoa(g.pid)+"/autogroup", []byte(strconv.Itoa(nice)), 0)
	})
	return err
}
