package nodes

import (
	"time"

	"pytasks/httpapi/internal/problem"
	"pytasks/httpapi/internal/rest"
	"pytasks/httpapi/wire"
)

// Stats knows what the cluster did in the last hour.
type Stats interface {
	// LastHour returns the counts of the last hour. Each point covers one step, which is a multiple
	// of 10 s, and of which an hour is a multiple.
	LastHour(step time.Duration) wire.Stats
}

const (
	defaultStep = time.Minute
	minStep     = 10 * time.Second
)

// stats is GET /stats.
func (a *API) stats(c *rest.Call) (any, error) {
	step := defaultStep
	if text := c.Query.Get("step"); text != "" {
		var ok bool
		step, ok = rest.ParseDuration(text)
		if !ok || step < minStep || step%minStep != 0 || time.Hour%step != 0 {
			return nil, problem.BadRequest("step must be a multiple of 10 seconds that divides an hour, such as 30s, 1m or 10m")
		}
	}
	return a.Stats.LastHour(step), nil
}
