package folders

import (
	"fmt"
	"maps"
	"os"
	"slices"
	"strconv"
	"time"

	"golang.org/x/sys/unix"
)

// The trap of a submitted program also reports when a process exits, or sends a signal. So a process that is gone
// without having exited was killed, even if a pipeline or a script hides that. Its open files are then half written.

// opening is the last time that a program has opened a file for writing, or has renamed it.
type opening struct {
	thread, process int // 0 for an earlier attempt
	at              time.Time
	continuedAt     time.Time     // zero while the node holds the call, which may take as long as a copy of the file
	seenClosedAt    time.Time     // zero unless a review has found the file closed
	mtime           unix.Timespec // of the file before the call; the node's copy has it, too
	ctime           unix.Timespec // of the file when the call continued
	mayBeLog        bool          // the process cannot read it, and the program had not changed it before
	isLog           bool          // its thread has also left it open, and has meanwhile opened and closed two files
	isCut           bool          // its process was killed, and may not have closed it
}

// openings follows the files of a program, by their names. The mutex of the tree guards it.
type openings struct {
	all        map[string]*opening  // nil unless the tree is that of a submitted program
	unclosed   map[string]*opening  // those that a living process may still have
	lastClosed map[int][2]time.Time // for each thread, when it made its last two openings that are closed, in order
	hasNoLogs  bool                 // it has closed what looked like a log, so its other ones may be results, too
}

func newOpenings() openings {
	return openings{all: map[string]*opening{}, unclosed: map[string]*opening{}, lastClosed: map[int][2]time.Time{}}
}

func (s *openings) close(name string, o *opening) {
	if s.unclosed[name] != o {
		return
	}
	delete(s.unclosed, name)
	last := s.lastClosed[o.thread]
	times := slices.SortedFunc(slices.Values([]time.Time{last[0], last[1], o.at}), time.Time.Compare)
	s.lastClosed[o.thread], s.hasNoLogs = [2]time.Time(times[1:]), s.hasNoLogs || o.isLog
}

// noteOpening runs before a system call uses a path. old is the mark that this had, and info describes it. Call
// continued when the node has prepared the file, and has updated info.
func (t *tree) noteOpening(name string, a access, old mark, info *unix.Stat_t) (continued func()) {
	if t.openings.all == nil || a.mark&(written|appended|renamed) == 0 || a.isOpenFile || a.links {
		return func() {}
	}
	o := &opening{thread: a.thread, process: processOf(a.thread), at: time.Now(), mtime: info.Mtim}
	t.mu.Lock()
	defer t.mu.Unlock()
	last := t.openings.all[name]
	o.mayBeLog = a.onlyWrites && old&(replaced|renamed) == 0 && (last == nil || last.thread == 0)
	if last != nil { // a loop may open it again before any look has found it closed
		t.openings.close(name, last)
	}
	if t.openings.all[name], t.openings.unclosed[name] = o, o; a.mark == renamed {
		t.openings.close(name, o)
	}
	return func() {
		t.mu.Lock()
		defer t.mu.Unlock()
		o.continuedAt, o.ctime = time.Now(), info.Ctim
	}
}

// noteOpen says that a process had a file open after some time. A review before that time was wrong to find it closed:
// the kernel creates or empties a file before the process gets its descriptor.
func (t *tree) noteOpen(name string, process int, after time.Time) {
	t.mu.Lock()
	defer t.mu.Unlock()
	o := t.openings.all[name]
	if o != nil && o.process == process && !o.seenClosedAt.IsZero() && o.seenClosedAt.Before(after) {
		t.openings.unclosed[name], o.seenClosedAt = o, time.Time{}
	}
}

// noteExit runs before a process ends by itself.
func (t *tree) noteExit(thread int) {
	process := processOf(thread)
	t.mu.Lock()
	defer t.mu.Unlock()
	for name, o := range t.openings.unclosed {
		if o.process == process {
			t.openings.close(name, o)
		}
	}
}

// reviewOpenings finds out which files have been closed or cut short, and which are logs.
func (t *tree) reviewOpenings() {
	t.mu.Lock()
	unclosed := maps.Clone(t.openings.unclosed)
	t.mu.Unlock()
	c, closed := t.cursor(), map[int]map[string]bool{} // by process
	defer c.close()
	for name, o := range unclosed {
		if closed[o.process] == nil {
			closed[o.process] = map[string]bool{}
		}
		closed[o.process][name] = t.hasReturned(c, name) // before that, it has no descriptor either
	}
	isGone := map[int]bool{}
	for process, names := range closed {
		handles, err := t.handles(process)
		for _, h := range handles {
			names[h.name] = names[h.name] && !h.canWrite
		}
		if isGone[process] = stageOf(process) != living; err != nil {
			clear(names)
		}
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	for name, o := range unclosed {
		if t.openings.unclosed[name] != o {
			continue
		}
		if o.isCut = isGone[o.process]; o.isCut {
			delete(t.openings.unclosed, name)
		} else if closed[o.process][name] {
			o.seenClosedAt = time.Now()
			t.openings.close(name, o)
		}
	}
	for _, o := range t.openings.unclosed {
		o.isLog = o.mayBeLog && !t.openings.hasNoLogs && t.openings.lastClosed[o.thread][0].After(o.at)
	}
}

// hasReturned reports whether the call that has last opened a file seems to be over.
func (t *tree) hasReturned(c *cursor, name string) bool {
	var info unix.Stat_t
	o := t.openingOf(name)
	_, _ = c.stat(name, &info)
	hasChanged := info.Mtim != o.mtime || info.Ctim != o.ctime
	return !o.continuedAt.IsZero() && (hasChanged || time.Since(o.continuedAt) > quietAfter)
}

// openingOf returns the zero value if the trap has seen none.
func (t *tree) openingOf(name string) opening {
	t.mu.Lock()
	defer t.mu.Unlock()
	if o := t.openings.all[name]; o != nil {
		return *o
	}
	return opening{}
}

func processOf(thread int) int {
	text, _ := os.ReadFile(fmt.Sprintf("/proc/%d/status", thread))
	process, _ := strconv.Atoi(fieldOf(text, "Tgid"))
	return process
}
