package client

import (
	"context"
	"encoding/json"
	"net/http"
	"net/url"

	"pytasks/httpapi/wire"
)

// Schedule is the body of POST /schedules. It has either Cron or At, a time in RFC 3339.
type Schedule struct {
	Name     string      `json:"name"`
	Cron     string      `json:"cron,omitempty"`
	At       string      `json:"at,omitempty"`
	Timezone string      `json:"timezone,omitempty"`
	Missed   string      `json:"missed,omitempty"`  // one, skip or all
	Overlap  string      `json:"overlap,omitempty"` // allow, forbid or replace
	Task     *Submission `json:"task,omitempty"`

	Workflow json.RawMessage `json:"workflow,omitempty"` // instead of Task: the body of POST /workflows
}

// Schedules returns the schedules that the caller may see.
func (c *Client) Schedules(ctx context.Context) ([]wire.Schedule, json.RawMessage, error) {
	list, raw, err := get[wire.ScheduleList](ctx, c, "/schedules", nil)
	return list.Schedules, raw, err
}

// Schedule returns a schedule with its next and its last runs.
func (c *Client) Schedule(ctx context.Context, name string) (*wire.Schedule, json.RawMessage, error) {
	return get[wire.Schedule](ctx, c, schedulePath(name), nil)
}

// SetSchedule creates a schedule, or replaces the one with the same name.
func (c *Client) SetSchedule(ctx context.Context, s *Schedule) (*wire.Schedule, json.RawMessage, error) {
	var body any = s
	if s != nil && s.Task != nil {
		body = struct {
			*Schedule
			Task any `json:"task"`
		}{s, bodyOf(s.Task)}
	}
	return call[wire.Schedule](ctx, c, request{method: http.MethodPost, path: "/schedules", json: body, idempotent: true})
}

// RemoveSchedule removes a schedule. Its tasks continue.
func (c *Client) RemoveSchedule(ctx context.Context, name string) error {
	return c.exec(ctx, request{method: http.MethodDelete, path: schedulePath(name)})
}

// PauseSchedule pauses a schedule.
func (c *Client) PauseSchedule(ctx context.Context, name string) (*wire.Schedule, json.RawMessage, error) {
	r := request{method: http.MethodPost, path: schedulePath(name) + "/pause", idempotent: true}
	return call[wire.Schedule](ctx, c, r)
}

// ResumeSchedule resumes a paused schedule.
func (c *Client) ResumeSchedule(ctx context.Context, name string) (*wire.Schedule, json.RawMessage, error) {
	r := request{method: http.MethodPost, path: schedulePath(name) + "/resume", idempotent: true}
	return call[wire.Schedule](ctx, c, r)
}

// RunSchedule starts the task or the workflow of a schedule now. For a workflow, the ID of the returned Task
// is the id of the workflow.
func (c *Client) RunSchedule(ctx context.Context, name string) (*Task, error) {
	return c.taskCall(ctx, request{method: http.MethodPost, path: schedulePath(name) + "/run"})
}

func schedulePath(name string) string { return "/schedules/" + url.PathEscape(name) }
