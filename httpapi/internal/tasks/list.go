package tasks

import (
	"net/http"
	"strings"
	"time"

	"pytasks/fsm"
	"pytasks/httpapi/internal/jsonbuf"
	"pytasks/httpapi/internal/problem"
	"pytasks/httpapi/internal/rest"
	"pytasks/httpapi/wire"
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
	f, consistency, err := a.ListFilter(c, DefaultLimit)
	if err != nil {
		return nil, err
	}
	if show.args || show.result {
		f.Bytes = maxListBytes
	}
	if show.preview {
		f.Preview = previewBytes
	}
	page, err := a.Tasks.List(c.Context(), f, consistency)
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
	f, consistency, err := a.ListFilter(c, 0)
	if err != nil {
		return nil, err
	}
	ctx := c.Context()
	cursor := fsm.CursorAt(c.Server.Now())
	counts, err := a.Tasks.Count(ctx, f, consistency)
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
	f, consistency, err := a.ListFilter(c, DefaultLimit)
	if err != nil {
		return nil, err
	}
	found, err := a.Tasks.Failures(c.Context(), f, consistency)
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
