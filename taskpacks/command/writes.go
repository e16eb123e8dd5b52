package command

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"strings"
	"sync"
	"syscall"
	"time"

	"pytasks/taskpacks"
	"pytasks/taskpacks/process"
)

// This file finds out which files a submitted program has left half written. After its end, they all look closed, so
// the node must have looked before.

const (
	// The node looks every lookEvery, or after lookCost times as long as the last look has taken.
	lookEvery, lookCost = 250 * time.Millisecond, 100
	// fileTick is how far the time of a file may be behind the clock.
	fileTick = 50 * time.Millisecond
)

// writeWatch follows the files that a program has open.
type writeWatch struct {
	folder taskpacks.WholeSaver // nil if the program has no copy of a folder

	mu        sync.Mutex        // guards the following
	freeze    process.Freeze    // nil until the program has started, and constant from then on
	last      taskpacks.Writes  // what may be half written if the program is killed now
	steady    map[string]bool   // open ever since the last regular save
	left      map[string]bool   // open after the first process had ended
	interrupt *taskpacks.Writes // what the node's SIGINT has cut short; nil unless it has sent that
}

func (w *writeWatch) start(freeze process.Freeze) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.freeze, w.last.Since, w.left = freeze, time.Unix(1, 0), map[string]bool{}
}

// run looks regularly until ctx ends.
func (w *writeWatch) run(ctx context.Context) {
	if w.folder == nil {
		return
	}
	var pids []int
	for isAlive := false; ctx.Err() == nil; {
		began := time.Now()
		if isAlive { // the descendants of the first process will do, and need not be stopped
			first, _ := syscall.Getpgid(pids[0])
			pids = []int{first}
			_, isAlive = w.look(pids)
		} else {
			w.freeze(func(all []int) { pids, began = all, time.Now(); _, isAlive = w.look(all) })
		}
		select {
		case <-time.After(max(lookEvery, lookCost*time.Since(began))):
		case <-ctx.Done():
		}
	}
}

// look returns what may be half written now.
func (w *writeWatch) look(pids []int) (now taskpacks.Writes, isAlive bool) {
	began := time.Now()
	now, isAlive = w.folder.Look(pids)
	w.mu.Lock()
	defer w.mu.Unlock()
	if !isAlive {
		maps.Copy(w.left, now.Open)
		return w.last, false
	}
	w.last = taskpacks.Writes{Open: now.Open, Since: cmp.Or(now.Since, began.Add(-fileTick))}
	clear(w.left)
	maps.DeleteFunc(w.steady, func(name string, _ bool) bool { _, isOpen := now.Open[name]; return !isOpen })
	return now, true
}

// atSave is look for a regular save. With mayWait, it returns taskpacks.ErrBeingWritten if a file may soon be closed.
func (w *writeWatch) atSave(pids []int, mayWait bool) (taskpacks.Writes, error) {
	now, _ := w.look(pids)
	w.mu.Lock()
	defer w.mu.Unlock()
	if mayWait && len(now.Open) > len(w.steady) {
		return now, taskpacks.ErrBeingWritten
	}
	w.steady, now.ForRestart = maps.Clone(now.Open), true
	return now, nil
}

// beforeInterrupt notes the open files. Python closes a file on SIGINT, even in its middle.
func (w *writeWatch) beforeInterrupt(pids []int) {
	now, isAlive := w.look(pids)
	now.Open = maps.Clone(now.Open)
	maps.DeleteFunc(now.Open, func(_ string, staysWhole bool) bool { return staysWhole && isAlive })
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.interrupt = &now; len(pids) > 1 { // the exit status will not say whether the others were killed in their cleanup
		now.Since = w.last.Since
	}
}

// atEnd returns what may be half written after the program has ended like this.
func (w *writeWatch) atEnd(out process.Output, err error) taskpacks.Writes {
	w.mu.Lock()
	defer w.mu.Unlock()
	all := taskpacks.Writes{Open: map[string]bool{}}
	isKilled := out.Signal != 0 || isSignalStatus(out.Exit)
	if all.WasStopped = isKilled || err != nil || w.interrupt != nil; w.interrupt != nil {
		maps.Copy(all.Open, w.interrupt.Open)
		all.Since = w.interrupt.Since
		// Python sends itself this signal again when it has cleaned up.
		isKilled = isKilled && out.Signal != int(syscall.SIGINT) && out.Exit != 128+int(syscall.SIGINT)
	}
	if failure, ok := errors.AsType[*taskpacks.Error](err); isKilled || ok && failure.Reason == taskpacks.ReasonMemory {
		maps.Copy(all.Open, w.last.Open)
		all.Since = cmp.Or(all.Since, w.last.Since)
	}
	if out.CutShort {
		maps.Copy(all.Open, w.left)
	}
	return all
}

// describeAside returns the notice about the paths that the content of unfinished files has got, or "".
func describeAside(paths []string) string {
	if len(paths) == 0 {
		return ""
	}
	return fmt.Sprintf("the program may have been in the middle of writing some files, so they keep their last whole "+
		"versions, if they have any. The newest content is in %.500s. If a program resumes from its other files, "+
		"check first that they fit", strings.Join(paths, ", "))
}
