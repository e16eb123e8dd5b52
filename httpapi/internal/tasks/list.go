package tasks

import (
	"errors"
	"fmt"
	"net/http"
	"slices"
	"strconv"
	"strings"
	"time"

	"pytasks/fsm"
	"pytasks/httpapi/auth"
	"pytasks/httpapi/internal/access"
	"pytasks/httpapi/internal/jsonbuf"
	"pytasks/httpapi/internal/problem"
	"pytasks/httpapi/internal/rest"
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
	for name := range strings.FieldsFuncSeq(c.Query.Get("fields"), func(r rune) bool { return r == ',' }) {
		switch name {
		case "args":
			show.args = true
		case "result":
			show.result = true
		case "preview":
			show.preview = true
		case "retried_as":
			show.retriedAs = true
		default:
			return nil, problem.BadRequest("fields must be any of args, result, preview and retried_as, separated by commas; " +
				"all other fields are always included")
		}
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
		if i > 0 {
			b = append(b, ',')
		}
		b = e.appendSummary(b, t, show)
	}
	b = append(b, ']')
	if page.Next != "" {
		b = jsonbuf.Text(b, "next_cursor", page.Next)
	}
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
		v.Failures = append(v.Failures, viewGroup(&g))
	}
	return v, nil
}

func viewGroup(g *fsm.FailureGroup) wire.FailureGroup {
	return wire.FailureGroup{
		Cause: g.Cause, Type: g.Type, Error: wire.Cause{Type: g.Error, Message: g.Message},
		Count: g.Count, Task: g.Newest,
		FirstAt: time.UnixMilli(g.FirstMs).UTC(), LastAt: time.UnixMilli(g.LastMs).UTC(),
	}
}

// readFilter reads the query parameters that select tasks. limit is the default length of a page.
func readFilter(c *rest.Call, limit int) (f fsm.Filter, err error) {
	q := c.Query
	f = fsm.Filter{
		Prefix: q.Get("id"), Type: q.Get("type"), Tag: q.Get("tag"), Owner: q.Get("owner"), Owned: q.Get("owner") != "",
		Node: q.Get("node"), Error: q.Get("error"), Cause: q.Get("cause"), Cursor: q.Get("cursor"), Limit: limit,
		Workflow: q.Get("workflow"), Step: q.Get("step"), Parent: q.Get("parent"),
	}
	for _, v := range q["status"] {
		s := fsm.Status(fsm.Status_value[strings.ToUpper(v)])
		if s == fsm.Status_UNKNOWN {
			return f, errors.New("status must be one of " + statusNames())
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

func statusNames() string { return NamesOf(slices.Concat(unfinished, Finished)) }

func NamesOf(statuses []fsm.Status) string {
	var names []string
	for _, s := range statuses {
		names = append(names, s.String())
	}
	return strings.Join(names, ", ")
}
