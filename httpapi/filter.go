package httpapi

import (
	"errors"
	"fmt"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"time"

	"pytasks/fsm"
	"pytasks/httpapi/auth"
	"pytasks/httpapi/wire"
	"pytasks/taskpacks/forms"
)

// filter reads the query parameters that select tasks. limit is the default length of a page.
func (c *call) filter(limit int) (f fsm.Filter, consistency Consistency, err error) {
	q := c.query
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
		if err != nil || n < 1 || n > maxLimit {
			return f, "", fmt.Errorf("limit must be a whole number from 1 to %d", maxLimit)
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
			t, ok := parsePast(v, c.api.Now())
			if !ok {
				return f, "", errNotPast(name)
			}
			*ms = max(1, t.UnixMilli()) // 0 means no limit
		}
	}
	if f.Step != "" && f.Workflow == "" {
		return f, "", errors.New("step needs another parameter: workflow, with the id of the workflow")
	}
	consistency, err = parseConsistency(q)
	return f, consistency, err
}

func errNotPast(name string) error {
	return errors.New(name + " must be a time, such as 2030-01-02T15:04:05Z, or how long ago it was, such as 1h. " +
		"A time needs its date, and Z or an offset.")
}

// parsePast reads a time from a query, or how long ago it was, such as 1h.
func parsePast(text string, now time.Time) (time.Time, bool) {
	m, err := forms.ParseMoment(restorePlus(text), nil)
	if m.IsTime {
		return m.Time, err == nil
	}
	return now.Add(-m.Duration), err == nil && m.Duration >= 0
}

// lostPlus matches a time whose offset has a space instead of its plus sign.
var lostPlus = regexp.MustCompile(`^(\d{4}-\d\d-\d\d[T ]\d\d:\d\d[\d:.]*) (\d\d:?\d\d)$`)

// restorePlus repairs a time that was pasted into a query, where + means a space.
func restorePlus(text string) string {
	if !strings.Contains(text, " ") {
		return text
	}
	return lostPlus.ReplaceAllString(text, "$1+$2")
}

// restrict limits a filter to the caller's own tasks, unless they have the scope tasks:read. It
// also checks that the workflow in the filter exists.
func (c *call) restrict(f *fsm.Filter) *problem {
	if f.Workflow != "" {
		if p := c.checkStep(f.Workflow, f.Step); p != nil {
			return p
		}
	}
	if c.caller.May(auth.TasksRead) {
		return nil
	}
	if f.Owned && f.Owner != c.caller.Sub {
		return lacksScope(auth.TasksRead)
	}
	f.Owned, f.Owner = true, c.caller.Sub
	return nil
}

// listFilter returns the filter of a request for a list, restricted to what the caller may see.
func (c *call) listFilter(limit int) (f fsm.Filter, consistency Consistency, err error) {
	f, consistency, err = c.filter(limit)
	if err != nil {
		return f, "", badRequest(err.Error())
	}
	if p := c.restrict(&f); p != nil {
		return f, "", p
	}
	return f, consistency, nil
}

// The statuses of tasks, in the order in which tasks go through them.
var (
	unfinished = []fsm.Status{fsm.Status_SCHEDULED, fsm.Status_PENDING, fsm.Status_STARTED, fsm.Status_RETRY}
	finished   = []fsm.Status{fsm.Status_SUCCESS, fsm.Status_FAILURE, fsm.Status_REVOKED}
)

func statusNames() string { return namesOf(slices.Concat(unfinished, finished)) }

func namesOf(statuses []fsm.Status) string {
	var names []string
	for _, s := range statuses {
		names = append(names, s.String())
	}
	return strings.Join(names, ", ")
}

// count is GET /tasks/count.
func (c *call) count() (any, error) {
	f, consistency, err := c.listFilter(0)
	if err != nil {
		return nil, err
	}
	ctx, cancel := c.context()
	defer cancel()
	cursor := fsm.CursorAt(c.api.Now())
	counts, err := c.api.Tasks.Count(ctx, f, consistency)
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
