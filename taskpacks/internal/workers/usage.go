package workers

import (
	"os"
	"runtime"
	"sync"
	"time"

	"pytasks/taskpacks"
	"pytasks/taskpacks/internal/procfs"
	"pytasks/taskpacks/internal/procgroup"
)

// workerUsage is what only a worker knows about a call. Times are in seconds.
type workerUsage struct {
	Import    float64 `json:"import"`
	Compute   float64 `json:"compute"`
	ChildCPU  float64 `json:"child_cpu"`
	ChildPeak int64   `json:"child_peak"` // in bytes
	Succeeded uint32  `json:"succeeded"`
	Failed    uint32  `json:"failed"`
}

// meter divides the CPU time and the memory of a worker among its calls.
type meter struct {
	mu       sync.Mutex
	counted  time.Duration // the CPU time that calls have got
	readAt   time.Duration // counted when the memory was last read
	resident int64         // the peak of the calls until the next read, in bytes
	highest  int64         // the peak of all calls, which the kernel forgets

	// What the worker has reported about its children. The kernel's figures for a worker that has ended include it.
	childCPU  time.Duration
	childPeak int64
}

// addReport gives a call the report of an exchange that took some time. r is nil if the worker has sent none.
func (m *meter) addReport(u *taskpacks.Usage, r *workerUsage, took time.Duration) {
	if r == nil {
		u.Compute += took
		return
	}
	within := func(seconds float64, most time.Duration) time.Duration {
		return time.Duration(max(0, min(seconds, most.Seconds())) * float64(time.Second))
	}
	imports := within(r.Import, took)
	u.Import += imports
	u.Compute += max(1, within(r.Compute, took-imports))
	cpu := within(r.ChildCPU, (took+time.Second)*time.Duration(runtime.NumCPU()))
	u.CPU, u.Memory, u.Succeeded, u.Failed = u.CPU+cpu, max(u.Memory, r.ChildPeak), r.Succeeded, r.Failed
	m.mu.Lock()
	defer m.mu.Unlock()
	m.childCPU, m.childPeak = m.childCPU+cpu, max(m.childPeak, r.ChildPeak)
}

// Measure gives a call that has ended what its worker has used since the last one. For calls that share a worker,
// only the sum is exact, and the memory is that of the whole process.
func (w *Worker) Measure(u *taskpacks.Usage) {
	m := &w.meter
	m.mu.Lock()
	defer m.mu.Unlock()
	cpu, hasExited := procgroup.CPUTime(w.PID), false
	select {
	case <-w.Exited:
		if cpu, hasExited = w.CPU-m.childCPU, true; w.Peak > m.childPeak {
			m.resident = max(m.resident, w.Peak)
		}
	default:
	}
	u.CPU += max(0, cpu-m.counted)
	m.counted = max(m.counted, cpu)
	u.Memory = max(u.Memory, m.resident)
	if hasExited || m.counted-m.readAt < procgroup.RereadAfter { // after its exit, another process may have its id
		return
	}
	m.readAt, u.Crowded = m.counted, w.cfg.Groups.IsCrowded()
	status := procfs.Read(w.PID, "status")
	peak, _ := procfs.Number(status, "VmHWM")
	now, _ := procfs.Number(status, "VmRSS")
	u.Memory, m.resident, m.highest = max(u.Memory, peak<<10), now<<10, max(m.highest, peak<<10)
	if peak > now { // sets VmHWM to VmRSS
		_ = os.WriteFile(procfs.Path(w.PID, "clear_refs"), []byte("5"), 0)
	}
}

// withPeak returns a measurement with the peak of all calls so far.
func (m *meter) withPeak(u usage) usage {
	m.mu.Lock()
	defer m.mu.Unlock()
	u.peak = max(u.peak, m.highest)
	return u
}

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
func (w *Worker) isLeaking() bool {
	if w.calls%checkEvery != 0 {
		return false
	}
	why := "this system cannot measure it"
	if now, ok := usageOf(w.PID); ok {
		why = w.leaks.add(w.meter.withPeak(now), w.MemoryLimit())
	}
	if why == "" || w.calls < minCalls {
		return false
	}
	w.cfg.Log.Debug("a worker is replaced", "why", why, "calls", w.calls)
	if w.template != nil && w.leaks.failures >= checkEvery { // the cause may be something that it has loaded
		w.template.Retire()
	}
	return true
}

// isTooLarge reports whether the worker holds more memory than Config.MaxRSS.
func (w *Worker) isTooLarge() bool {
	limit := w.cfg.MaxRSS
	return limit > 0 && w.IsLargerThan(limit)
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
