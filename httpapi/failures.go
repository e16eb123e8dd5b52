package httpapi

import (
	"time"

	"pytasks/fsm"
)

// failuresView is the answer to GET /tasks/failures.
type failuresView struct {
	Failures []failureGroupView `json:"failures" doc:"The largest group first."`
	More     bool               `json:"more,omitempty" doc:"There may be more failed tasks or groups. To find them, use a filter, such as since or type."`
}

// failureGroupView is a group of failed tasks.
type failureGroupView struct {
	Cause   string    `json:"cause" doc:"Send it as ?cause= to select exactly these tasks, for example with POST /tasks/retry."`
	Type    string    `json:"type"`
	Error   causeView `json:"error"`
	Count   int       `json:"count"`
	FirstAt time.Time `json:"first_at" doc:"When the first of these tasks failed."`
	LastAt  time.Time `json:"last_at"`
	Task    string    `json:"task" doc:"The id of the newest of these tasks."`
}

type causeView struct {
	Type    string `json:"type"`
	Message string `json:"message" doc:"The first line of the message. … stands for numbers, ids and quoted texts, which differ between the tasks."`
}

// listFailures is GET /tasks/failures.
func (c *call) listFailures() (any, error) {
	f, consistency, err := c.listFilter(defaultLimit)
	if err != nil {
		return nil, err
	}
	ctx, cancel := c.context()
	defer cancel()
	found, err := c.api.Tasks.Failures(ctx, f, consistency)
	if err != nil {
		return nil, err
	}
	shown := found.Groups[:min(f.Limit, len(found.Groups))]
	v := failuresView{Failures: []failureGroupView{}, More: found.More || len(shown) < len(found.Groups)}
	for _, g := range shown {
		v.Failures = append(v.Failures, viewGroup(&g))
	}
	return v, nil
}

func viewGroup(g *fsm.FailureGroup) failureGroupView {
	return failureGroupView{
		Cause: g.Cause, Type: g.Type, Error: causeView{g.Error, g.Message}, Count: g.Count, Task: g.Newest,
		FirstAt: time.UnixMilli(g.FirstMs).UTC(), LastAt: time.UnixMilli(g.LastMs).UTC(),
	}
}
