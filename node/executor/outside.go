package executor

import (
	"context"
	"fmt"

	"pytasks/fsm"
	"pytasks/node/internal/outside"
	"pytasks/taskpacks"
)

// This file is about the files on the nodes that a result depends on. See package outside.

// watchFor returns nil unless the cache or a later start of a run may take the result of an attempt, and the code
// can read files that count. With a version, its author decides when the results in the cache are outdated.
func (e *Executor) watchFor(a *attempt, code *taskpacks.Func) *taskpacks.Outside {
	t := a.task
	isCached := t.Cache != nil && code.Version == ""
	if !isCached && (t.Resume == nil || t.Program) || !e.hasLevel(fsm.Level6) {
		return nil
	}
	if e.cfg.WatchOutside == nil {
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

// outside returns fsm.Measured.Outside for an attempt whose code has returned.
func (a *attempt) outside() string {
	if a.task.Saved != nil && a.usage.Outside != outside.Closed { // another worker has made the checkpoint
		return ""
	}
	return a.usage.Outside
}

// mayTakeCached reports whether the cache has offered a task a result whose files are unchanged, or do not count.
func (e *Executor) mayTakeCached(ctx context.Context, a *attempt, code *taskpacks.Func) bool {
	described := a.task.Cache.GetOutside()
	if described == "" || code.Version != "" {
		return described != ""
	}
	changed := e.cfg.ChangedOutside(ctx, described)
	why := changed + " has changed"
	switch {
	case changed == "":
		return true
	case changed == outside.TooMany:
		why = "its worker has read too many files to compare"
	case a.task.ProgramStart == 0: // the worker of a pack may have read the file for another user
		why = "a file that its worker has read on the node has changed"
	}
	fmt.Fprintf(&a.log, "pytasks: the cached result is not used, because %s. "+
		"If such files do not matter, give the task a version.\n", why)
	return false
}
