package rest

import (
	"slices"

	"pytasks/httpapi/internal/problem"
	"pytasks/httpapi/wire"
)

// awaitStart holds back changes and streams of events until the node has caught up once. Before that, its state
// can be of any age, or empty. It would queue tasks for an old release or level, and refuse for good a repeated
// request that the cluster has accepted.
func (c *Call) awaitStart(rt *Route) *problem.Problem {
	s := c.Server
	if s.Started == nil || s.started.Load() || !rt.needsStart() {
		return nil
	}
	if !s.Started() && s.CatchUp(c.Context()) != nil {
		return problem.New(wire.CodeNoLeader, "This node has not caught up with a leader since it started. "+
			"Nothing was queued or changed; try again. If this lasts, `pytasks cluster status` says what to do.")
	}
	s.started.Store(true)
	return nil
}

// needsStart reports whether the route writes to the log, or follows it.
func (rt *Route) needsStart() bool {
	return rt.FollowsLog || !rt.reads() && slices.Contains(rt.AllErrors(), wire.CodeUnknown)
}
