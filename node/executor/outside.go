package executor

import (
	"context"
	"fmt"
	"strings"

	"pytasks/fsm"
	"pytasks/node/internal/outside"
	"pytasks/taskpacks"
)

// This file is about the files on the nodes that a result depends on. See package outside.

// ignoresFiles reports whether the author of some code has said when its results in the cache are outdated.
func ignoresFiles(code *taskpacks.Func) bool { return code.Version != "" || code.ReadsNoFiles }

// watchFor returns nil unless the cache or a later start of a run may take the result of an attempt, and the code
// can read files that count.
func (e *Executor) watchFor(a *attempt, code *taskpacks.Func) *taskpacks.Outside {
	t := a.task
	isCached := t.Cache != nil && !ignoresFiles(code)
	if !isCached && (t.Resume == nil || t.Program) || !e.hasLevel(fsm.Level6) {
		return nil
	}
	if a.isCached = isCached; !code.IsInstalled && !code.ReadsNoFiles {
		return nil
	}
	if code.ReadsNoFiles || e.cfg.WatchOutside == nil {
		a.usage.Outside = outside.Closed
		return nil
	}
	o := &taskpacks.Outside{
		NewWatch: func(own []string) taskpacks.OutsideWatch { return e.cfg.WatchOutside(own, isCached) },
		Group:    "runs of " + t.Owner, // a record names an earlier task, which the user must be able to see
		Start:    fmt.Sprint(t.ProgramStart, " ", t.RunStart, " ", t.Run),
	}
	if isCached {
		o.Group = "cache"
	}
	if t.Cache.GetOutside() != "" { // a file has changed, and the worker may remember it
		o.Start = t.ID()
	}
	return o
}

// outsideOf returns fsm.Measured.Outside for an attempt whose code has returned.
func (e *Executor) outsideOf(a *attempt) string {
	described := a.usage.Outside
	hadHelp := a.task.Saved != nil || a.hasCalled.Load() // from a worker that may be on another node
	if described == outside.Closed {
		if !hadHelp || e.cfg.AllHideFiles() {
			return described
		}
		described = outside.Nothing
	}
	if a.task.Saved != nil {
		described = ""
	}
	if a.isCached && (described == "" || hadHelp) {
		described += outside.Partial
	}
	return described
}

// mayTakeCached reports whether the cache has offered a task a result whose files are unchanged, or do not count.
func (e *Executor) mayTakeCached(ctx context.Context, a *attempt, code *taskpacks.Func) bool {
	described := a.task.Cache.GetOutside()
	if described == "" || ignoresFiles(code) {
		return described != ""
	}
	why := e.whyOutdated(ctx, a.task, described)
	if why != "" {
		fmt.Fprintf(&a.log, "pytasks: the cached result is not used, because %s.%s\n", why, adviceFor(code))
	}
	return why == ""
}

// adviceFor says how to get ignoresFiles. A command of "pytasks exec" cannot have that.
func adviceFor(code *taskpacks.Func) string {
	switch {
	case !code.IsInstalled:
		return " If such files do not matter, define the task with taskpacks.ReadsNoFiles()."
	case code.IsPattern():
		return ""
	}
	return " If such files do not matter, give the task a version."
}

// whyOutdated returns why t cannot take a result whose files are described, or "" if it can.
func (e *Executor) whyOutdated(ctx context.Context, t *fsm.Task, described string) string {
	if described == fsm.BeforeWatching && e.cfg.AllHideFiles() {
		return ""
	}
	if described == fsm.BeforeWatching || strings.HasSuffix(described, outside.Partial) {
		return "nobody knows all the files on the nodes that it depends on"
	}
	switch changed := e.cfg.ChangedOutside(ctx, described); {
	case changed == "":
		return ""
	case changed == outside.TooMany:
		return "its worker has read too many files to compare"
	case t.ProgramStart == 0: // the worker of a pack may have read the file for another user
		return "a file that its worker has read on the node has changed"
	default:
		return changed + " has changed"
	}
}
