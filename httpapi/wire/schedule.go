package wire

import (
	"encoding/json"
	"time"
)

// Schedule is what the API shows of a schedule.
type Schedule struct {
	Name     string          `json:"name"`
	Cron     string          `json:"cron,omitempty"`
	At       *time.Time      `json:"at,omitempty" doc:"The only time, for a schedule without cron."`
	Timezone string          `json:"timezone" doc:"The time zone of cron, and of the times in next_runs."`
	Task     json.RawMessage `json:"task,omitempty" doc:"The task that it runs, written like the body of POST /task."`
	Workflow json.RawMessage `json:"workflow,omitempty" doc:"The workflow that it runs instead of a task, written like the body of POST /workflows."`
	Missed   string          `json:"missed" enum:"one,skip,all"`
	Overlap  string          `json:"overlap" enum:"allow,forbid,replace"`
	Paused   bool            `json:"paused"`
	Pack     string          `json:"pack,omitempty" doc:"The pack whose code has this schedule."`
	Owner    string          `json:"owner,omitempty" doc:"The user to whom its tasks belong."`
	Problem  string          `json:"problem,omitempty" doc:"Why its last firing could not start. The schedule tries again at its next time."`

	NextRuns []time.Time   `json:"next_runs" doc:"Up to five; in a list of schedules, only the first."`
	LastRuns []ScheduleRun `json:"last_runs" doc:"Up to ten, newest first; in a list of schedules, only the newest."`
}

// ScheduleRun is what happened when a schedule was due.
type ScheduleRun struct {
	At       time.Time  `json:"at" doc:"When it was due, or when somebody ran it."`
	Since    *time.Time `json:"since,omitempty" doc:"The first time, if this entry stands for several firings in a row that did not start for the same reason."`
	Task     string     `json:"task,omitempty" doc:"The id of its task."`
	Workflow string     `json:"workflow,omitempty" doc:"The id of its workflow."`
	Status   Status     `json:"status,omitempty" doc:"The status of the task or the workflow; absent if it is no longer kept."`
	Reason   string     `json:"reason,omitempty" enum:"missed,overlap,error" doc:"Why it did not run: the cluster was down, an earlier task was unfinished, or there was an error."`
	Error    string     `json:"error,omitempty"`
}

// ScheduleList is the answer to GET /schedules.
type ScheduleList struct {
	Schedules []Schedule `json:"schedules"`
}

// ScheduleChange is the body of POST /schedules.
type ScheduleChange struct {
	Name     string          `json:"name" required:"true" doc:"1 to 64 letters, digits, _ and -"`
	Cron     string          `json:"cron" doc:"Five fields (minute, hour, day of the month, month, day of the week), a name such as @daily, or an interval such as @every 10m."`
	At       json.RawMessage `json:"at" doc:"Instead of cron: a single time, as RFC 3339 or in seconds since 1970."`
	Timezone string          `json:"timezone" doc:"The time zone of cron, such as Europe/Berlin. The default is UTC."`
	Task     json.RawMessage `json:"task" doc:"The body of POST /task, without id, delay and eta. Each firing uses the current release of the pack."`
	Workflow json.RawMessage `json:"workflow" doc:"Instead of task: the body of POST /workflows."`
	Missed   string          `json:"missed" enum:"one,skip,all" doc:"What to do about times at which the cluster was down. one: run once, which is the default. skip: do not run. all: run once for each of these times, up to 100."`
	Overlap  string          `json:"overlap" enum:"allow,forbid,replace" doc:"What to do if an earlier task is unfinished. allow: start another one, which is the default. forbid: do not start another one. replace: start another one, and cancel the earlier one."`
}
