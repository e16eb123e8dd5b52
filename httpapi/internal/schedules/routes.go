// Package schedules reads and changes schedules.
package schedules

import (
	"pytasks/httpapi/internal/admit"
	"pytasks/httpapi/internal/flows"
	"pytasks/httpapi/internal/rest"
	"pytasks/httpapi/internal/tasks"
	"pytasks/httpapi/openapi"
	"pytasks/httpapi/wire"
)

// API serves schedules.
type API struct {
	*flows.API // a schedule runs a task or a workflow
	Schedules  Schedules
	Planner    *admit.Planner
}

// Routes returns the operations of this package.
func (a *API) Routes() []rest.Route {
	return []rest.Route{
		{
			Method: "GET", Pattern: "/schedules", Needs: rest.TokenOrSubmit, Handle: a.schedules, CatchUp: true,
			ID: "listSchedules", Summary: "List your schedules, or all if you may read everything",
			Answer: wire.ScheduleList{},
		},
		{
			Method: "POST", Pattern: "/schedules", Needs: rest.TokenOrSubmit, Handle: a.putSchedule,
			ID: "putSchedule", Summary: "Run a task at certain times: create a schedule, or replace the one with this name",
			Doc: "The tasks belong to you, and each firing checks your permissions. If you replace a schedule, it stays paused " +
				"if it was. Its next firing stays at the same time, unless you change the times.",
			Body: wire.ScheduleChange{}, Answer: wire.Schedule{}, Errors: rest.Codes(tasks.SubmitErrors, "conflict"),
		},
		{
			Method: "GET", Pattern: "/schedules/:name", Needs: rest.TokenOrSubmit, Handle: a.schedule, CatchUp: true,
			ID: "getSchedule", Summary: "Get a schedule with its next and its last firings", Answer: wire.Schedule{},
			Errors: rest.Codes(wire.CodeNotFound),
		},
		{
			Method: "DELETE", Pattern: "/schedules/:name", Needs: rest.TokenOrSubmit, Handle: a.removeSchedule,
			ID: "removeSchedule", Summary: "Remove a schedule; its tasks continue",
			Answer: wire.Done{}, Errors: scheduleErrors,
		},
		{
			Method: "POST", Pattern: "/schedules/:name/pause", Needs: rest.TokenOrSubmit, Handle: a.pauseSchedule,
			ID: "pauseSchedule", Summary: "Pause a schedule", Answer: wire.Schedule{}, Errors: scheduleErrors,
		},
		{
			Method: "POST", Pattern: "/schedules/:name/resume", Needs: rest.TokenOrSubmit, Handle: a.resumeSchedule,
			ID: "resumeSchedule", Summary: "Resume a paused schedule; firings during the pause do not count as missed",
			Answer: wire.Schedule{}, Errors: scheduleErrors,
		},
		{
			Method: "POST", Pattern: "/schedules/:name/run", Needs: rest.TokenOrSubmit, Handle: a.runSchedule,
			ID: "runSchedule", Summary: "Run the task of a schedule now; ?wait= waits for its result",
			Params: []openapi.Param{rest.WaitParam}, Answer: wire.Task{}, Or202: true,
			Errors: rest.Codes(scheduleErrors, "queue_full", wire.CodeTooLarge, wire.CodeDiskFull, "no_pack"),
		},
	}
}

// Error codes that several routes share.
var scheduleErrors = rest.Codes(rest.WriteErrors, wire.CodeNotFound, wire.CodeInvalid, "conflict", "upgrade_needed")
