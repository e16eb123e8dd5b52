package httpapi

import (
	"context"
	"errors"
	"slices"
	"sync"

	"pytasks/fsm"
	"pytasks/httpapi/auth"
	"pytasks/httpapi/openapi"
	"pytasks/httpapi/wire"
)

// POST /tasks/retry, /tasks/cancel and /tasks/delete do the same as POST /task/:id/retry, POST
// /task/:id/cancel and DELETE /task/:id for each task that matches a filter. Each request changes
// one page of tasks, and the newest tasks come first. The retries are newer than the tasks on all
// later pages, so the next request does not retry a retry that has failed.
//
// Repeating a request is safe, because a task has only one retry, and can be cancelled only once.
// A temporary error, such as a missing leader, fails the whole request, and the caller repeats it.
// A permanent error skips only its task.

// retryMany is POST /tasks/retry.
func (c *call) retryMany() (any, error) {
	page, err := c.pageToChange(finished, maxListBytes)
	if err != nil {
		return nil, err
	}
	if p := c.reserveArgs(page.Tasks...); p != nil {
		return nil, p
	}
	slices.Reverse(page.Tasks) // so that they run in the same order as before
	answer := wire.Retried{IDs: []string{}, Skipped: []wire.SkippedTask{}, NextCursor: page.Next}
	s := new(fsm.Submit)
	for _, old := range page.Tasks {
		if p := c.refuseStep(old); p != nil {
			answer.Skipped = append(answer.Skipped, wire.SkippedTask{ID: old.ID(), Message: p.message})
			continue
		}
		// A stale read is enough, because pageToChange has just waited for the newest state.
		if retry, err := c.api.Tasks.Task(c.r.Context(), fsm.RetryID(old.ID()), Stale); err == nil {
			if retry.Type == old.Type && c.maySee(retry) {
				answer.AlreadyRetried++
			} else {
				answer.Skipped = append(answer.Skipped, wire.SkippedTask{ID: old.ID(), Message: retriedByOther})
			}
			continue
		}
		n, p, err := c.retryOf(old)
		switch {
		case codeOf(err) == "no_blob":
			answer.Skipped = append(answer.Skipped, wire.SkippedTask{ID: old.ID(), Message: textOf(err)})
		case err != nil:
			return nil, err
		case p != nil && (p.err != nil || mayRetry(p.code)):
			return nil, p
		case p != nil:
			answer.Skipped = append(answer.Skipped, wire.SkippedTask{ID: old.ID(), Message: p.message})
		default:
			s.Tasks = append(s.Tasks, n)
		}
	}
	if len(s.Tasks) > 0 {
		out, err := c.commit(s)
		switch {
		case errors.Is(err, fsm.ErrIDTaken): // another request has just retried some of them
			return c.retryMany()
		case inDoubt(err):
			return nil, unconfirmed(repeatIt)
		case err != nil:
			return nil, c.failSubmit(s, out, err)
		}
		answer.IDs = out.Ids
	}
	answer.Retried, answer.Warnings = len(answer.IDs), c.warnings
	return answer, nil
}

// cancelMany is POST /tasks/cancel.
func (c *call) cancelMany() (any, error) {
	cancel := func(ctx context.Context, id string) error {
		out, err := c.api.Tasks.Cancel(ctx, id)
		if out.GetStatus() == fsm.Status_REVOKED {
			return nil
		}
		return err
	}
	r, err := c.changeMany("cancel", unfinished, cancel)
	if err != nil {
		return nil, err
	}
	return wire.Cancelled{Cancelled: r.changed, Skipped: r.skipped, NextCursor: r.next}, nil
}

// changedTasks is the result of changeMany.
type changedTasks struct {
	changed int
	skipped []wire.SkippedTask
	next    string // cursor of the next page
}

// changeMany calls change for the next tasks that match the request's filter and have one of these
// statuses. how is "cancel" or "delete".
func (c *call) changeMany(
	how string, statuses []fsm.Status, change func(ctx context.Context, id string) error,
) (r changedTasks, err error) {
	if p := c.mayChangeAny(how); p != nil {
		return r, p
	}
	page, err := c.pageToChange(statuses, 0)
	if err != nil {
		return r, err
	}
	r.skipped, r.next = []wire.SkippedTask{}, page.Next
	ctx, cancel := c.context()
	defer cancel()
	ctx = c.withActor(ctx)
	var tasks []*fsm.Task
	for _, t := range page.Tasks {
		if p := c.mayChangeTask(t, how); p != nil {
			r.skipped = append(r.skipped, wire.SkippedTask{ID: t.ID(), Message: p.Error()})
		} else {
			tasks = append(tasks, t)
		}
	}
	errs := make([]error, len(tasks))
	var wg sync.WaitGroup
	for i, t := range tasks { // the queue puts the commands of all these goroutines into a few log entries
		wg.Go(func() { errs[i] = change(ctx, t.ID()) })
	}
	wg.Wait()
	for i, err := range errs {
		switch code := codeOf(err); {
		case err == nil:
			r.changed++
		case code == wire.CodeFinished || code == wire.CodeNotFound || code == "conflict":
			r.skipped = append(r.skipped, wire.SkippedTask{ID: tasks[i].ID(), Message: textOf(err)})
		case inDoubt(err):
			return r, unconfirmed(repeatIt)
		default:
			return r, ofWrite(err)
		}
	}
	return r, nil
}

// repeatIt is the advice if some tasks of a page may or may not have changed.
const repeatIt = "Send the same request again: nothing happens twice."

// inDoubt reports whether a write that failed with err may still have happened.
func inDoubt(err error) bool {
	code := codeOf(err)
	return code == wire.CodeUnknown || code == wire.CodeTimeout
}

// pageToChange returns the next tasks that match the request's filter and have one of these
// statuses. bytes limits the args and results on the page, see fsm.Filter.
func (c *call) pageToChange(statuses []fsm.Status, bytes int64) (page fsm.Page, err error) {
	if c.tokenProblem != nil {
		return fsm.Page{}, c.tokenProblem
	}
	// Without a token, callers can change a task if they know its id, but they cannot search for
	// tasks.
	if c.claims == nil && !c.caller.May(auth.TasksRead) {
		return fsm.Page{}, needsToken(tokenOrRead)
	}
	all, err := c.queryFlag("all")
	if err != nil {
		return fsm.Page{}, err
	}
	f, _, err := c.filter(maxLimit)
	filtered := slices.ContainsFunc(filterParams, func(p openapi.Param) bool { return c.query.Get(p.Name) != "" })
	switch {
	case err != nil:
	case !filtered && !all:
		err = errors.New("send a filter, such as type or tag, or all=true for all tasks")
	case f.Statuses == nil:
		f.Statuses = statuses
	case slices.ContainsFunc(f.Statuses, func(s fsm.Status) bool { return !slices.Contains(statuses, s) }):
		err = errors.New("status must be one of " + namesOf(statuses))
	}
	if err != nil {
		return fsm.Page{}, badRequest(err.Error())
	}
	if p := c.restrict(&f); p != nil {
		return fsm.Page{}, p
	}
	f.Bytes = bytes
	ctx, cancel := c.context()
	defer cancel()
	if page, err = c.api.Tasks.List(ctx, f, Linearizable); err != nil {
		return fsm.Page{}, err
	}
	return page, nil
}
