package tasks

import (
	"bytes"
	"context"
	"fmt"
	"time"

	"pytasks/fsm"
	"pytasks/httpapi/auth"
	"pytasks/httpapi/internal/admit"
	"pytasks/httpapi/internal/jsonbuf"
	"pytasks/httpapi/internal/problem"
	"pytasks/httpapi/internal/rest"
	"pytasks/httpapi/wire"
)

// Limits has the limits of tasks. Errors carry the codes of package fsm.
type Limits interface {
	// TypeLimits returns the limits of task types, sorted by type.
	TypeLimits() []fsm.LimitUse
	// KeyLimit returns the limit of the newest unfinished task with a limit key, nil if there is none.
	KeyLimit(key string) *fsm.Limit
	// PutLimit sets the limit of a task type, or changes it.
	PutLimit(ctx context.Context, l *fsm.LimitPut) error
	// RemoveLimit removes the limit of a task type, or returns fsm.ErrNotFound.
	RemoveLimit(ctx context.Context, taskType string) error
}

// WarnOfLimits adds a warning if tasks with the same limit key have different limits. That is
// allowed, but usually a mistake.
func (a *API) WarnOfLimits(c *rest.Call, tasks []*fsm.NewTask) {
	var seen map[string]*fsm.Limit
	for _, n := range tasks {
		if n.Limit == nil {
			continue
		}
		other, ok := seen[n.Limit.Key]
		if !ok {
			if other = a.Limits.KeyLimit(n.Limit.Key); other == nil {
				other = n.Limit
			}
			if seen == nil {
				seen = map[string]*fsm.Limit{}
			}
			seen[n.Limit.Key] = other
		}
		if got, want := jsonbuf.Limit(nil, n.Limit), jsonbuf.Limit(nil, other); !bytes.Equal(got, want) {
			c.Warn(fmt.Sprintf("tasks with the limit key %s have different limits, such as %s and %s; "+
				"each task keeps to its own", n.Limit.Key, want, got))
		}
	}
}

// limits is GET /limits.
func (a *API) limits(c *rest.Call) (any, error) {
	list := []wire.TypeLimit{}
	for _, l := range a.Limits.TypeLimits() {
		v := wire.TypeLimit{
			Type: l.Type, Running: int(l.Limit), Paused: l.Paused, Started: l.Running, Pending: l.Pending,
			ChangedAt: time.UnixMilli(l.ChangedMs).UTC(), ChangedBy: l.ChangedBy,
		}
		if l.Rate != nil {
			v.Rate = l.Rate.Text()
		}
		list = append(list, v)
	}
	return wire.LimitList{Limits: list}, nil
}

// setLimit is PUT /limits/:type.
func (a *API) setLimit(c *rest.Call, change *admit.LimitChange) (any, error) {
	taskType := c.Param("type")
	put, faults := change.Command(taskType)
	switch {
	case auth.CheckAllowed([]string{taskType}) != nil:
		return nil, problem.New(wire.CodeInvalid, taskType+" is not a task type. "+
			"Limit a type such as pack.main.task, pack.* for all tasks of a pack together, or * for all tasks.")
	case faults != nil:
		return nil, &problem.Problem{Code: wire.CodeInvalid, Message: faults[0].Message, Faults: faults}
	case put.KeepRunning && put.KeepRate && put.KeepPaused:
		return nil, problem.New(wire.CodeInvalid,
			`The body changes nothing. Send {"running": 5}, {"rate": "100/m"} or {"paused": true}.`)
	}
	if err := a.Limits.PutLimit(c.WriteContext(), put); err != nil {
		return nil, failLimit(err, taskType)
	}
	return wire.Done{Name: taskType, Status: "changed"}, nil
}

// removeLimit is DELETE /limits/:type.
func (a *API) removeLimit(c *rest.Call) (any, error) {
	taskType := c.Param("type")
	if err := a.Limits.RemoveLimit(c.WriteContext(), taskType); err != nil {
		return nil, failLimit(err, taskType)
	}
	return wire.Done{Name: taskType, Status: "removed"}, nil
}

func failLimit(err error, taskType string) error {
	return problem.OfEntry(err, "There is no limit for "+taskType+". GET /limits lists the limits.",
		fmt.Sprintf("There are already %d limits. Remove one, or limit a whole pack: pack.*", fsm.MaxTypeLimits))
}
