package nodes

import (
	"context"
	"fmt"
	"strings"

	"pytasks/httpapi/auth"
	"pytasks/httpapi/internal/rest"
	"pytasks/httpapi/wire"
)

// Pools returns the pools of a cluster. nil means that there are none.
type Pools func(context.Context) wire.PoolList

// Routes returns the operation that shows pools. None changes them: a pool is a command that the nodes run.
func (p Pools) Routes() []rest.Route {
	return []rest.Route{{
		Method: "GET", Pattern: "/pools", Needs: auth.TasksRead, CatchUp: true,
		Handle: func(c *rest.Call) (any, error) { return p.list(c.Request.Context()), nil },
		ID:     "listPools", Summary: "List the pools, their machines and their failures", Answer: wire.PoolList{},
		Doc: "Pools are part of the nodes' configuration. The API cannot change them, and does not show their commands.",
	}}
}

func (p Pools) list(ctx context.Context) wire.PoolList {
	if p == nil {
		return wire.PoolList{Pools: []wire.Pool{}}
	}
	return p(ctx)
}

// checkPools warns of pools that fail, that are blocked, or that depend on which node leads.
func (h *healthReport) checkPools(list wire.PoolList) {
	warn := func(fix, format string, args ...any) {
		h.Problems = append(h.Problems, wire.HealthProblem{Severity: "warning", Message: fmt.Sprintf(format, args...), Fix: fix})
	}
	if list.Difference != "" {
		warn("Any voting node can lead, so give all of them the same pools, and restart those that you change.",
			"%s", list.Difference)
	}
	for _, p := range list.Pools {
		if f := p.Failure; f != nil {
			last := ""
			if f.Output != "" {
				last = fmt.Sprintf(" Its last output was %q.", f.Output[strings.LastIndexByte(f.Output, '\n')+1:])
			}
			warn("For more, run: pytasks pool ls", "The pool %s has failed: %s.%s", p.Name, strings.TrimRight(f.Reason, "."), last)
		}
		for _, o := range p.Orders {
			if o.Status == "late" {
				warn("Give the pool a cancel command. If "+o.Name+" will never start, run: pytasks invite rm "+o.Invitation,
					"The pool %s keeps %d of its %d places for machines that are late.", p.Name, p.Count("late"), p.Max)
				break
			}
		}
	}
}
