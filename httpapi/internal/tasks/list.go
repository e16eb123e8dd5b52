package tasks

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net/http"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"pytasks/fsm"
	"pytasks/httpapi/auth"
	"pytasks/httpapi/internal/access"
	"pytasks/httpapi/internal/jsonbuf"
	"pytasks/httpapi/internal/problem"
	"pytasks/httpapi/internal/rest"
	"pytasks/httpapi/openapi"
	"pytasks/httpapi/wire"
	"pytasks/taskpacks/forms"
)

const (
	DefaultLimit = 50   // of GET /task
	MaxLimit     = 1000 // of all requests that take the filters of GET /task
	// maxListBytes is about how many bytes of args and results a page of GET /task has at most.
	maxListBytes = 8 << 20
	previewBytes = 200 // length of the preview of args in lists
)

// list is GET /task. It returns the caller's tasks, or all tasks if the caller has the scope
// tasks:read. Args and results may be large, so items include them only with ?fields=, and a page
// ends early when it has maxListBytes of them.
func (a *API) list(c *rest.Call) (any, error) {
	var show shownFields
	fields := map[string]*bool{
		"args": &show.args, "result": &show.result, "preview": &show.preview, "retried_as": &show.retriedAs,
	}
	for name := range strings.FieldsFuncSeq(c.Query.Get("fields"), func(r rune) bool { return r == ',' }) {
		if fields[name] == nil {
			return nil, problem.BadRequest("fields must be any of args, result, preview and retried_as, separated by commas; " +
				"all other fields are always included")
		}
		*fields[name] = true
	}
	f, err := a.ListFilter(c, DefaultLimit)
	if err != nil {
		return nil, err
	}
	if show.args || show.result {
		f.Bytes = maxListBytes
	}
	if show.preview {
		f.Preview = previewBytes
	}
	page, err := a.Tasks.List(c.Context(), f, c.Consistency)
	if err != nil {
		return nil, err
	}
	e := a.encoder(c)
	b := append(c.Buf[:0], `{"items":[`...)
	for i, t := range page.Tasks {
		b = e.appendSummary(jsonbuf.Comma(b, i > 0), t, show)
	}
	b = append(b, ']')
	b = jsonbuf.TextField(b, "next_cursor", page.Next)
	return e.sendTasks(http.StatusOK, append(b, '}'))
}

// count is GET /tasks/count.
func (a *API) count(c *rest.Call) (any, error) {
	f, err := a.ListFilter(c, 0)
	if err != nil {
		return nil, err
	}
	ctx := c.Context()
	cursor := fsm.CursorAt(c.Server.Now())
	counts, err := a.Tasks.Count(ctx, f, c.Consistency)
	if err != nil {
		return nil, err
	}
	v := wire.Count{Tasks: map[string]int{}, More: counts.More, Cursor: cursor}
	for status, n := range counts.Tasks {
		if n > 0 {
			v.Tasks[fsm.Status(status).String()] = n
			v.Total += n
		}
	}
	return v, nil
}

// listFailures is GET /tasks/failures.
func (a *API) listFailures(c *rest.Call) (any, error) {
	f, err := a.ListFilter(c, DefaultLimit)
	if err != nil {
		return nil, err
	}
	found, err := a.Tasks.Failures(c.Context(), f, c.Consistency)
	if err != nil {
		return nil, err
	}
	shown := found.Groups[:min(f.Limit, len(found.Groups))]
	v := wire.Failures{Failures: []wire.FailureGroup{}, More: found.More || len(shown) < len(found.Groups)}
	for _, g := range shown {
		v.Failures = append(v.Failures, wire.FailureGroup{
			Cause: g.Cause, Type: g.Type, Error: wire.Cause{Type: g.Error, Message: g.Message},
			Count: g.Count, Task: g.Newest, Node: g.Node,
			FirstAt: time.UnixMilli(g.FirstMs).UTC(), LastAt: time.UnixMilli(g.LastMs).UTC(),
		})
	}
	return v, nil
}

// readFilter reads the query parameters that select tasks. limit is the default length of a page.
func readFilter(c *rest.Call, limit int) (f fsm.Filter, err error) {
	q := c.Query
	f = fsm.Filter{
		Prefix: q.Get("id"), Type: q.Get("type"), Tag: q.Get("tag"), Owner: q.Get("owner"), Owned: q.Get("owner") != "",
		Node: q.Get("node"), Error: q.Get("error"), Cause: q.Get("cause"), Cursor: q.Get("cursor"), Limit: limit,
		Workflow: q.Get("workflow"), Step: q.Get("step"), Parent: q.Get("parent"), Run: q.Get("run"),
	}
	if f.Run != "" && !q.Has("owner") { // each user has their own names
		f.Owner = c.Caller.Sub
	}
	f.Owned = f.Owned || f.Run != ""
	for _, v := range q["status"] {
		s := fsm.Status(fsm.Status_value[strings.ToUpper(v)])
		if s == fsm.Status_UNKNOWN {
			return f, errors.New("status must be one of " + NamesOf(slices.Concat(unfinished, Finished)))
		}
		f.Statuses = append(f.Statuses, s)
	}
	if v := q.Get("limit"); v != "" {
		n, err := strconv.Atoi(v)
		if err != nil || n < 1 || n > MaxLimit {
			return f, fmt.Errorf("limit must be a whole number from 1 to %d", MaxLimit)
		}
		f.Limit = n
	}
	if v := q.Get("retried"); v != "" {
		retried, err := forms.Bool(v)
		if err != nil {
			return f, errors.New("retried must be true or false")
		}
		f.Retried = &retried
	}
	for name, ms := range map[string]*int64{"since": &f.SinceMs, "until": &f.UntilMs} {
		if v := q.Get(name); v != "" {
			t, ok := rest.ParsePast(v, c.Server.Now())
			if !ok {
				return f, rest.ErrNotPast(name)
			}
			*ms = max(1, t.UnixMilli()) // 0 means no limit
		}
	}
	if f.Step != "" && f.Workflow == "" {
		return f, errors.New("step needs another parameter: workflow, with the id of the workflow")
	}
	return f, nil
}

// restrict limits a filter to the caller's own tasks, unless they have the scope tasks:read. It
// also checks that the workflow in the filter exists.
func (a *API) restrict(c *rest.Call, f *fsm.Filter) *problem.Problem {
	if f.Workflow != "" {
		if p := a.checkStep(c, f.Workflow, f.Step); p != nil {
			return p
		}
	}
	if c.Caller.May(auth.TasksRead) {
		return nil
	}
	if f.Owned && f.Owner != c.Caller.Sub {
		return access.LacksScope(auth.TasksRead)
	}
	f.Owned, f.Owner = true, c.Caller.Sub
	return nil
}

// ListFilter returns the filter of a request for a list, restricted to what the caller may see.
func (a *API) ListFilter(c *rest.Call, limit int) (f fsm.Filter, err error) {
	f, err = readFilter(c, limit)
	if err != nil {
		return f, problem.BadRequest(err.Error())
	}
	if p := a.restrict(c, &f); p != nil {
		return f, p
	}
	return f, nil
}

// The statuses of tasks, in the order in which tasks go through them.
var (
	unfinished = []fsm.Status{fsm.Status_SCHEDULED, fsm.Status_PENDING, fsm.Status_STARTED, fsm.Status_RETRY}
	Finished   = []fsm.Status{fsm.Status_SUCCESS, fsm.Status_FAILURE, fsm.Status_REVOKED}
)

func NamesOf(statuses []fsm.Status) string {
	var names []string
	for _, s := range statuses {
		names = append(names, s.String())
	}
	return strings.Join(names, ", ")
}

// POST /tasks/retry, /tasks/cancel and /tasks/delete do the same as POST /task/:id/retry, POST
// /task/:id/cancel and DELETE /task/:id for each task that matches a filter. Each request changes
// one page of tasks, and the newest tasks come first. The retries are newer than the tasks on all
// later pages, so the next request does not retry a retry that has failed.
//
// Repeating a request is safe, because a task has only one retry, and can be cancelled only once.
// A temporary error, such as a missing leader, fails the whole request, and the caller repeats it.
// A permanent error skips only its task.

// retryMany is POST /tasks/retry.
func (a *API) retryMany(c *rest.Call) (any, error) { return a.RetryPage(c, nil) }

// RetryPage retries the next tasks that match the filter in c.Query, and for which wanted is true unless it is nil.
func (a *API) RetryPage(c *rest.Call, wanted func(*fsm.Task) bool) (*wire.Retried, error) {
	page, err := a.pageToChange(c, Finished, maxListBytes)
	if err != nil {
		return nil, err
	}
	if wanted != nil {
		page.Tasks = slices.DeleteFunc(page.Tasks, func(t *fsm.Task) bool { return !wanted(t) })
	}
	defer c.ReleaseBody()
	if p := ReserveArgs(c, page.Tasks...); p != nil {
		return nil, p
	}
	slices.Reverse(page.Tasks) // so that they run in the same order as before
	answer := &wire.Retried{IDs: []string{}, Skipped: []wire.SkippedTask{}, NextCursor: page.Next}
	s, by, steps := new(fsm.Submit), a.Submitter(c), a.steps()
	planned := map[string]bool{}
	for _, old := range page.Tasks {
		if p := cmp.Or(mayRetry(c, old), steps.refuse(old)); p != nil {
			answer.Skipped = append(answer.Skipped, wire.SkippedTask{ID: old.ID(), Message: p.Message})
			continue
		}
		// A stale read is enough, because pageToChange has just waited for the newest state.
		id, retry, err := a.findRetry(c, old, rest.Stale)
		if err != nil {
			return nil, err
		}
		if retry != nil {
			leftMyRun := old.Owner == c.Caller.Sub && retry.Run != old.Run // which therefore stays failed
			if retry.Type == old.Type && c.MaySee(retry) && !leftMyRun {
				answer.AlreadyRetried++
			} else {
				answer.Skipped = append(answer.Skipped, wire.SkippedTask{ID: old.ID(), Message: retriedByOther(c, retry)})
			}
			continue
		}
		n, p, err := a.retryOf(c, by, old, id, planned)
		switch {
		case problem.CodeOf(err) == "no_blob":
			answer.Skipped = append(answer.Skipped, wire.SkippedTask{ID: old.ID(), Message: problem.TextOf(err)})
		case err != nil:
			return nil, err
		case p != nil && (p.Err != nil || problem.MayRetry(p.Code)):
			return nil, p
		case p != nil:
			answer.Skipped = append(answer.Skipped, wire.SkippedTask{ID: old.ID(), Message: p.Message})
		default:
			s.Tasks, planned[n.CustomId] = append(s.Tasks, n), true
		}
	}
	if len(s.Tasks) > 0 {
		out, err := a.commit(c, s)
		switch {
		case errors.Is(err, fsm.ErrIDTaken): // another request has just retried some of them
			return a.RetryPage(c, wanted)
		case problem.InDoubt(err):
			return nil, problem.Unconfirmed(repeatIt)
		case err != nil:
			return nil, a.failSubmit(s, out, err)
		}
		answer.IDs = out.Ids
	}
	answer.Retried, answer.Warnings = len(answer.IDs), c.Warnings
	return answer, nil
}

// cancelMany is POST /tasks/cancel.
func (a *API) cancelMany(c *rest.Call) (any, error) { return a.CancelPage(c) }

// CancelPage cancels the next tasks that match the filter in c.Query.
func (a *API) CancelPage(c *rest.Call) (*wire.Cancelled, error) {
	cancelOne, err := a.canceller(c)
	if err != nil {
		return nil, err
	}
	var running atomic.Int64
	cancel := func(ctx context.Context, id string) error {
		out, err := cancelOne(ctx, id)
		switch {
		case out.GetStatus() == fsm.Status_REVOKED:
			return nil
		case err == nil && out.GetStatus() == fsm.Status_STARTED:
			running.Add(1)
		}
		return err
	}
	r, err := a.changeMany(c, "cancel", unfinished, cancel)
	if err != nil {
		return nil, err
	}
	n := int(running.Load())
	return &wire.Cancelled{Cancelled: r.changed - n, Running: n, Skipped: r.skipped, NextCursor: r.next}, nil
}

// changedTasks is the result of changeMany.
type changedTasks struct {
	changed int
	skipped []wire.SkippedTask
	next    string // cursor of the next page
}

// changeMany calls change for the next tasks that match the request's filter and have one of these
// statuses. how is "cancel" or "delete".
func (a *API) changeMany(
	c *rest.Call, how string, statuses []fsm.Status, change func(ctx context.Context, id string) error,
) (r changedTasks, err error) {
	if c.IsPackCode() && !strings.HasPrefix(c.Query.Get("type"), fsm.PackOf(c.Task.Type)+".") {
		p := onlyOwnPack(c, how)
		p.Message += " Send ?type=" + fsm.PackOf(c.Task.Type) + ".*"
		return r, p
	}
	page, err := a.pageToChange(c, statuses, 0)
	if err != nil {
		return r, err
	}
	r.skipped, r.next = []wire.SkippedTask{}, page.Next
	ctx := c.WriteContext()
	var tasks []*fsm.Task
	for _, t := range page.Tasks {
		if p := mayChangeTask(c, t, how); p != nil {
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
		switch code := problem.CodeOf(err); {
		case err == nil:
			r.changed++
		case code == wire.CodeFinished || code == wire.CodeNotFound || code == "conflict":
			r.skipped = append(r.skipped, wire.SkippedTask{ID: tasks[i].ID(), Message: problem.TextOf(err)})
		case problem.InDoubt(err):
			return r, problem.Unconfirmed(repeatIt)
		default:
			return r, problem.OfWrite(err)
		}
	}
	return r, nil
}

// repeatIt is the advice if some tasks of a page may or may not have changed.
const repeatIt = "Send the same request again: nothing happens twice."

// pageToChange returns the next tasks that match the request's filter and have one of these
// statuses. bytes limits the args and results on the page, see fsm.Filter.
func (a *API) pageToChange(c *rest.Call, statuses []fsm.Status, bytes int64) (fsm.Page, error) {
	if c.TokenProblem != nil {
		return fsm.Page{}, c.TokenProblem
	}
	// Without a token, callers can change a task if they know its id, but they cannot search for
	// tasks.
	if c.Claims == nil && !c.Caller.May(auth.TasksRead) {
		return fsm.Page{}, rest.NeedsToken(rest.TokenOrRead)
	}
	all, err := c.QueryFlag("all")
	if err != nil {
		return fsm.Page{}, err
	}
	f, err := readFilter(c, MaxLimit)
	filtered := slices.ContainsFunc(filterParams, func(p openapi.Param) bool { return c.Query.Get(p.Name) != "" })
	switch {
	case err != nil:
	case !filtered && !all:
		err = errors.New("send a filter, such as type or tag, or all=true for all tasks")
	case f.Statuses == nil:
		f.Statuses = statuses
	case slices.ContainsFunc(f.Statuses, func(s fsm.Status) bool { return !slices.Contains(statuses, s) }):
		err = errors.New("status must be one of " + NamesOf(statuses))
	}
	if err != nil {
		return fsm.Page{}, problem.BadRequest(err.Error())
	}
	if p := a.restrict(c, &f); p != nil {
		return fsm.Page{}, p
	}
	f.Bytes = bytes
	return a.Tasks.List(c.Context(), f, rest.Linearizable)
}
