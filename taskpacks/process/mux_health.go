package process

import (
	"encoding/binary"
	"io"
	"io/fs"
	"maps"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"syscall"
	"time"

	"pytasks/taskpacks/internal/procfs"
)

const (
	// hogSample is for how long findHog measures. It takes threads that have run for minHogTicks, of 10 ms each.
	hogSample, minHogTicks = 300 * time.Millisecond, 2
	// loopFile, in the folder for temporary files, has the number of the call that runs on the event loop.
	loopFile = valuePrefix + "loop"

	// A shared worker is replaced if it has more temporary files than this, or more bytes in them.
	maxTmpFiles, maxTmpBytes = 10_000, 1 << 30
	// tmpCheck is the shortest time between two looks at them.
	tmpCheck = 5 * time.Second

	// What each running call may hold without looking like a leak.
	memoryPerCall, handlesPerCall = 256 << 10, 4
)

// giveUp notes that a call does not stop. Its worker gets no new calls, and is killed when that harms nobody.
func (m *mux) giveUp(c *sharedCall) {
	c.note("pytasks: the call does not stop. It ends with its process, when the other calls there have finished.\n")
	m.draining.Store(true)
	m.mu.Lock()
	defer m.mu.Unlock()
	if c.stuckAt.IsZero() {
		c.stuckAt = time.Now()
	}
	m.killIfStuck()
}

// killIfStuck kills the worker if only calls that do not stop are left. It does not wait for calls that these
// may keep from ever finishing, unless running them again is not allowed. mu is held.
func (m *mux) killIfStuck() {
	var isStuck, isOverdue, isFrozen, hasOthers bool
	for _, c := range m.calls {
		switch {
		case c.stuckAt.IsZero():
			hasOthers = true
		case time.Since(c.stuckAt) > m.w.host.cfg.Soft+m.w.host.cfg.Term:
			isOverdue, isFrozen = true, isFrozen || !c.stopping
			fallthrough
		default:
			isStuck = true
		}
	}
	if !isStuck || m.isKilled || hasOthers && !isOverdue {
		return
	}
	blocker := m.calls[m.loopCall()]
	isBlocked := blocker != nil && !blocker.stuckAt.IsZero()
	for _, c := range m.calls {
		isStalled := isFrozen || c.waiting || isBlocked && (c.onLoop || c.thread == 0)
		if c.stuckAt.IsZero() && (!isStalled || !c.repeatable && c.thread != 0) {
			return
		}
	}
	m.isKilled = true
	m.w.kill()
}

// loopCall returns the number of the call whose code the event loop is running, or 0. The file is mapped into
// the worker's memory, so this works even if the worker cannot answer.
func (m *mux) loopCall() uint32 {
	root, err := os.OpenRoot(m.w.base)
	if err != nil {
		return 0
	}
	defer root.Close()
	file, err := root.OpenFile(filepath.Base(m.w.tmp.path)+"/"+loopFile, os.O_RDONLY|syscall.O_NONBLOCK, 0)
	if err != nil {
		return 0
	}
	defer file.Close()
	var number [4]byte
	if _, err := io.ReadFull(io.NewSectionReader(file, 0, 4), number[:]); err != nil {
		return 0
	}
	return binary.NativeEndian.Uint32(number[:])
}

// hog is the latest result of findHog.
type hog struct {
	mu     sync.Mutex // held during a measurement, so that all calls that ask meanwhile get its result
	number uint32     // guarded by mu
	at     time.Time  // guarded by mu
}

// findHog returns the number of the call that keeps a worker from answering, or 0 if that is unknown. Native code
// can keep all other threads of Python from running. Then its thread is the only one that uses a CPU.
func (m *mux) findHog() uint32 {
	m.hog.mu.Lock()
	defer m.hog.mu.Unlock()
	if time.Since(m.hog.at) < 2*hogSample {
		return m.hog.number
	}
	before := procfs.ThreadTicks(m.w.pid)
	time.Sleep(hogSample)
	var busiest, most, all int
	for thread, ticks := range procfs.ThreadTicks(m.w.pid) {
		used := ticks - before[thread]
		if all += used; used > most {
			busiest, most = thread, used
		}
	}
	m.hog.number, m.hog.at = 0, time.Now()
	if most < minHogTicks || 2*most <= all {
		return 0
	}
	onLoop := m.loopCall()
	m.mu.Lock()
	defer m.mu.Unlock()
	for c := range maps.Values(m.calls) {
		if c.thread == busiest && (!c.onLoop || c.number == onLoop) {
			m.hog.number = c.number
		}
	}
	return m.hog.number
}

// health is what afterCall remembers.
type health struct {
	mu         sync.Mutex // also guards the worker's calls and leaks
	peak       int        // of the mux when leaks began to measure; guarded by mu
	tmpChecked time.Time  // guarded by mu
}

// afterCall returns why the worker should be replaced, or "".
func (m *mux) afterCall(failed bool) string {
	m.mu.Lock()
	peak := m.peak
	m.mu.Unlock()
	h, w := &m.health, m.w
	h.mu.Lock()
	defer h.mu.Unlock()
	if peak > h.peak { // more calls at once need more threads and connections
		h.peak = peak
		w.leaks = leakCheck{slack: usage{memory: int64(peak) * memoryPerCall, handles: int64(peak) * handlesPerCall}}
	}
	w.calls++
	w.leaks.countCall(failed)
	switch {
	case w.isLeaking():
		return "it leaks"
	case w.isTooLarge():
		return "it holds too much memory"
	case time.Since(h.tmpChecked) < tmpCheck:
		return ""
	}
	h.tmpChecked = time.Now()
	if isFull(w.tmp.path) {
		return "its calls have left too many temporary files"
	}
	return ""
}

// isFull reports whether a folder has more than maxTmpFiles or maxTmpBytes.
func isFull(folder string) bool {
	var files, bytes int64
	isOver := func() bool { return files > maxTmpFiles || bytes > maxTmpBytes }
	filepath.WalkDir(folder, func(_ string, entry fs.DirEntry, err error) error {
		if err != nil || strings.HasPrefix(entry.Name(), valuePrefix) { // the node is about to take those
			return nil
		}
		if info, err := entry.Info(); err == nil {
			files, bytes = files+1, bytes+info.Size()
		}
		if isOver() {
			return filepath.SkipAll
		}
		return nil
	})
	return isOver()
}
