package tasks

import (
	"errors"
	"fmt"
	"slices"
	"strconv"
	"strings"

	"pytasks/fsm"
	"pytasks/httpapi/auth"
	"pytasks/httpapi/internal/access"
	"pytasks/httpapi/internal/problem"
	"pytasks/httpapi/internal/rest"
	"pytasks/taskpacks/forms"
)

// readFilter reads the query parameters that select tasks. limit is the default length of a page.
func readFilter(c *rest.Call, limit int) (f fsm.Filter, consistency rest.Consistency, err error) {
	q := c.Query
	f = fsm.Filter{
		Prefix: q.Get("id"), Type: q.Get("type"), Tag: q.Get("tag"), Owner: q.Get("owner"), Owned: q.Get("owner") != "",
		Node: q.Get("node"), Error: q.Get("error"), Cause: q.Get("cause"), Cursor: q.Get("cursor"), Limit: limit,
		Workflow: q.Get("workflow"), Step: q.Get("step"),
	}
	for _, v := range q["status"] {
		s := fsm.Status(fsm.Status_value[strings.ToUpper(v)])
		if s == fsm.Status_UNKNOWN {
			return f, "", errors.New("status must be one of " + statusNames())
		}
		f.Statuses = append(f.Statuses, s)
	}
	if v := q.Get("limit"); v != "" {
		n, err := strconv.Atoi(v)
		if err != nil || n < 1 || n > MaxLimit {
			return f, "", fmt.Errorf("limit must be a whole number from 1 to %d", MaxLimit)
		}
		f.Limit = n
	}
	if v := q.Get("retried"); v != "" {
		retried, err := forms.Bool(v)
		if err != nil {
			return f, "", errors.New("retried must be true or false")
		}
		f.Retried = &retried
	}
	for name, ms := range map[string]*int64{"since": &f.SinceMs, "until": &f.UntilMs} {
		if v := q.Get(name); v != "" {
			t, ok := rest.ParsePast(v, c.Server.Now())
			if !ok {
				return f, "", rest.ErrNotPast(name)
			}
			*ms = max(1, t.UnixMilli()) // 0 means no limit
		}
	}
	if f.Step != "" && f.Workflow == "" {
		return f, "", errors.New("step needs another parameter: workflow, with the id of the workflow")
	}
	consistency, err = rest.ParseConsistency(q)
	return f, consistency, err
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
func (a *API) ListFilter(c *rest.Call, limit int) (f fsm.Filter, consistency rest.Consistency, err error) {
	f, consistency, err = readFilter(c, limit)
	if err != nil {
		return f, "", problem.BadRequest(err.Error())
	}
	if p := a.restrict(c, &f); p != nil {
		return f, "", p
	}
	return f, consistency, nil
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
