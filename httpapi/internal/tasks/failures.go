package tasks

import (
	"time"

	"pytasks/fsm"
	"pytasks/httpapi/internal/rest"
	"pytasks/httpapi/wire"
)

// listFailures is GET /tasks/failures.
func (a *API) listFailures(c *rest.Call) (any, error) {
	f, consistency, err := a.ListFilter(c, DefaultLimit)
	if err != nil {
		return nil, err
	}
	ctx, cancel := c.Context()
	defer cancel()
	found, err := a.Tasks.Failures(ctx, f, consistency)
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
