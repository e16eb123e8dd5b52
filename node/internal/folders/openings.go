package folders

import (
	"fmt"
	"maps"
	"os"
	"strconv"
	"time"

	"golang.org/x/sys/unix"
)

// The trap of a submitted program also reports when a process exits, or sends a signal. So a process that is gone
// without having exited was killed, even if a pipeline or a script hides that. Its open files are then half written.

// opening is the last time that a program has opened a file for writing, or has renamed it.
type opening struct {
	thread, process int
	at              time.Time
	ctime           unix.Timespec // of the file before that
	isStream        bool          // the process cannot read it
	isAgain         bool          // the program had already changed it
	isLog           bool          // its thread has left it open, and has meanwhile opened and closed other files
	isCut           bool          // its process was killed, and may not have closed it
}

// openings follows the files of a program, by their names. The mutex of the tree guards it.
type openings struct {
	all        map[string]*opening // nil unless the tree is that of a submitted program
	unclosed   map[string]*opening // those that a living process may still have
	lastClosed map[int]time.Time   // for each thread, the latest opening that is closed
}

func newOpenings() openings {
	return openings{map[string]*opening{}, map[string]*opening{}, map[int]time.Time{}}
}

func (s *openings) close(name string, o *opening) {
	if delete(s.unclosed, name); o.at.After(s.lastClosed[o.thread]) {
		s.lastClosed[o.thread] = o.at
	}
}

// noteOpening runs before a system call uses a path. old is the mark that this had, and info describes it.
func (t *tree) noteOpening(name string, a access, old mark, info *unix.Stat_t) {
	if t.openings.all == nil || a.mark&(written|appended|renamed) == 0 || a.isOpenFile || a.links {
		return
	}
	o := &opening{thread: a.thread, process: processOf(a.thread), at: time.Now(), ctime: info.Ctim, isStream: a.onlyWrites}
	t.mu.Lock()
	defer t.mu.Unlock()
	last := t.openings.all[name]
	o.isAgain = old&(replaced|renamed) != 0 || last != nil && (last.isAgain || info.Size > 0)
	if last != nil { // a loop may open it again before any look has found it closed
		t.openings.close(name, last)
	}
	if t.openings.all[name], t.openings.unclosed[name] = o, o; a.mark == renamed {
		t.openings.close(name, o)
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
		var info unix.Stat_t
		_, _ = c.stat(name, &info)
		closed[o.process][name] = info.Ctim != o.ctime || time.Since(o.at) > quietAfter // or the call is still under way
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
			t.openings.close(name, o)
		}
	}
	for _, o := range t.openings.unclosed {
		o.isLog = o.isStream && t.openings.lastClosed[o.thread].After(o.at)
	}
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
