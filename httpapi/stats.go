package httpapi

import (
	"time"
)

// Stats knows what the cluster did in the last hour.
type Stats interface {
	// LastHour returns the counts of the last hour. Each point covers one step, which is a multiple
	// of 10 s, and of which an hour is a multiple.
	LastHour(step time.Duration) StatsView
}

// StatsView is the answer to GET /stats.
type StatsView struct {
	Step   int          `json:"step" doc:"How many seconds each point covers."`
	Points []StatsPoint `json:"points" doc:"Oldest first. The last one is not complete yet."`
	Total  StatsTotals  `json:"total" doc:"Everything in the last 60 minutes."`
	Types  []StatsType  `json:"types" doc:"Task types that finished tasks in the last hour, most tasks first, at most 50."`
}

// StatsPoint is what happened within one step.
type StatsPoint struct {
	At time.Time `json:"at" doc:"The beginning of the period that the point covers."`
	StatsTotals
}

// StatsTotals counts the tasks of all types.
type StatsTotals struct {
	Submitted int `json:"submitted"`
	StatsFinished
}

// StatsType counts the tasks of one type.
type StatsType struct {
	Type string `json:"type" doc:"The task type. If there are very many, rare ones are counted together as other."`
	StatsFinished
}

// StatsFinished counts finished tasks.
type StatsFinished struct {
	Succeeded int         `json:"succeeded"`
	Failed    int         `json:"failed"`
	Revoked   int         `json:"revoked" doc:"Cancelled tasks."`
	Wait      *StatsTimes `json:"wait" doc:"From when a task was due to the start of its last attempt. Null if no task succeeded or failed."`
	Run       *StatsTimes `json:"run" doc:"From the start of the last attempt to its end. Null if no task succeeded or failed."`
}

// StatsTimes are typical times of several tasks.
type StatsTimes struct {
	Median float64 `json:"median" doc:"In seconds, rounded by up to an eighth."`
	P95    float64 `json:"p95" doc:"95% of the tasks took at most this time."`
}

const (
	defaultStep = time.Minute
	minStep     = 10 * time.Second
)

// stats is GET /stats.
func (c *call) stats() (any, error) {
	step := defaultStep
	if text := c.query.Get("step"); text != "" {
		var ok bool
		step, ok = parseDuration(text)
		if !ok || step < minStep || step%minStep != 0 || time.Hour%step != 0 {
			return nil, badRequest("step must be a multiple of 10 seconds that divides an hour, such as 30s, 1m or 10m")
		}
	}
	return c.api.Stats.LastHour(step), nil
}
