package process

import (
	"bytes"
	"os"
	"strconv"
	"time"

	"pytasks/taskpacks/internal/procfs"
	"pytasks/taskpacks/internal/quick"
)

const (
	// checkEvery is the number of calls between two measurements of a worker.
	checkEvery = 100
	// minCalls is the number of calls that a worker runs before it may be replaced for a leak.
	minCalls = 1000

	// A worker may gain a quarter of its size, and at least allowedGrowth bytes. If its memory limit
	// leaves less room than that, it may still gain leastGrowth bytes.
	allowedGrowth, leastGrowth = 64 << 20, 4 << 20
	// allowedHandles is how many open files and threads a worker may gain.
	allowedHandles = 128

	// maxNewPIDs is the number of new process ids up to which checking each is cheaper than listing all processes.
	maxNewPIDs = 64
	// sameRound is too short for the system to use all process ids and come back to the same ones.
	sameRound = 250 * time.Millisecond
)

// usage is what a process holds between two calls.
type usage struct {
	memory  int64 // in bytes, without mapped files
	peak    int64 // the most memory that it has ever used, in bytes
	handles int64 // open files and threads
}

// growth follows a quantity over time. It leaves out the largest step, because a task that loads a
// model grows once, while a leak keeps growing.
type growth struct {
	first, last, largestStep int64
}

func (g *growth) add(value int64) {
	g.largestStep = max(g.largestStep, value-g.last)
	g.last = value
}

// settled returns the size that the worker would have without a leak.
func (g *growth) settled() int64 { return g.first + g.largestStep }

func (g *growth) leaked() int64 { return g.last - g.settled() }

// leakCheck decides when a worker that has run many calls is replaced. A worker that has stopped
// growing stays, however large it is, because it may have taken minutes to load its data.
type leakCheck struct {
	memory, handles growth
	slack           usage // what running calls may hold; only for a shared worker
	measured        bool
	failures        int // how many of the latest calls have failed in a row
}

// countCall records how a call has ended.
func (c *leakCheck) countCall(failed bool) {
	if failed {
		c.failures++
	} else {
		c.failures = 0
	}
}

// add records a measurement. It returns what the worker seems to leak, or "". limit is the worker's
// memory limit in bytes, or 0.
func (c *leakCheck) add(now usage, limit int64) string {
	if !c.measured {
		c.measured = true
		c.memory = growth{first: now.memory, last: now.memory}
		c.handles = growth{first: now.handles, last: now.handles}
	}
	c.memory.add(now.memory)
	c.handles.add(now.handles)
	allowed := max(allowedGrowth, c.memory.settled()/4) + c.slack.memory
	if limit > 0 {
		allowed = min(allowed, max(leastGrowth, limit-now.peak))
	}
	switch {
	case c.memory.leaked() > allowed:
		return "its memory keeps growing"
	case c.handles.leaked() > allowedHandles+c.slack.handles:
		return "it keeps opening files or starting threads"
	case c.failures >= checkEvery: // it may have used up something that we cannot measure, such as a GPU's memory
		return "all of its latest calls have failed"
	}
	return ""
}

// isLeaking reports whether a worker should be replaced because of what its calls have left in it.
// Call it after each call.
func (w *worker) isLeaking() bool {
	if w.calls%checkEvery != 0 {
		return false
	}
	why := "this system cannot measure it"
	if now, ok := usageOf(w.pid); ok {
		why = w.leaks.add(now, w.limit.bytes)
	}
	if why == "" || w.calls < minCalls {
		return false
	}
	w.host.log.Debug("a worker is replaced", "why", why, "calls", w.calls)
	return true
}

// isAlone reports whether the call has left no other processes. Listing processes is slow, so it
// first checks those that were started since the last time.
func (w *worker) isAlone() bool {
	before, last, isRecent := w.forks, w.host.lastPID(), time.Since(w.forksAt) < sameRound
	w.forks, w.forksAt = last, time.Now()
	if last != 0 && last == before {
		return true
	}
	// If lastPID has changed again, a child may have started another one and ended before it was checked.
	if isRecent && w.cgroup == nil && areStrangers(before, last, w.has) && w.host.lastPID() == last {
		return true
	}
	left := w.members()
	if len(left) > 1 {
		w.host.log.Debug("a call left processes behind: they and their worker are ended", "processes", len(left)-1)
	}
	return len(left) <= 1
}

// areStrangers reports whether no process with an id after before, up to last, is a member. It returns false
// if the ids are unknown or too many, or have started again from the lowest.
func areStrangers(before, last int, isMember func(pid int) bool) bool {
	if before == 0 || last < before || last-before > maxNewPIDs {
		return false
	}
	for pid := before + 1; pid <= last; pid++ {
		if isMember(pid) {
			return false
		}
	}
	return true
}

// isTooLarge reports whether the worker holds more memory than Config.MaxRSS.
func (w *worker) isTooLarge() bool {
	limit := w.host.cfg.MaxRSS
	return limit > 0 && procfs.Resident(w.pid) > limit
}

// usageOf measures a process. It returns false if the process is gone.
func usageOf(pid int) (usage, bool) {
	status := procfs.Read(pid, "status")
	number := func(name string) int64 {
		n, _ := procfs.Number(status, name)
		return n
	}
	files := number("FDSize") // the size of the table, which doubles when it is full
	if entries, err := os.ReadDir(procfs.Path(pid, "fd")); err == nil {
		files = int64(len(entries))
	}
	memory := number("VmRSS") - number("RssFile") + number("VmSwap")
	return usage{memory: memory << 10, peak: number("VmHWM") << 10, handles: files + number("Threads")}, memory > 0
}

// lastPID returns the id of the newest process or thread on this system, or 0 if it is unknown.
func (h *Host) lastPID() int {
	var b [128]byte
	n := 0
	if raw, err := h.loadavg.SyscallConn(); err == nil { // there may be no such file
		raw.Control(func(fd uintptr) { n, _ = quick.ReadStart(int(fd), b[:]) })
	}
	text := bytes.TrimSpace(b[:max(n, 0)])
	pid, _ := strconv.Atoi(string(text[bytes.LastIndexByte(text, ' ')+1:]))
	return pid
}
