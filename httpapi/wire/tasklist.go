package wire

import (
	"encoding/json"
	"fmt"
	"time"
)

// TaskList is the answer to GET /task.
type TaskList struct {
	Items      []Task `json:"items"`
	NextCursor string `json:"next_cursor,omitempty" doc:"The ?cursor= of the next page; absent on the last page."`
}

// TaskType describes a task type.
type TaskType struct {
	Protected bool              `json:"require_authorization"`
	Args      map[string]string `json:"args" doc:"The types of the parameters, in Python's notation."`
	Returns   string            `json:"returns,omitempty" doc:"The type of the result; absent if it can be any value."`

	Release  string          `json:"release,omitempty" doc:"The current release of its pack. Only with ?fields=meta."`
	RunsCode bool            `json:"runs_code,omitempty" doc:"The args are code, so callers need the scope packs:write. Only with ?fields=meta."`
	Meta     json.RawMessage `json:"meta,omitempty" doc:"What the pack tells its clients about the type. Only with ?fields=meta."`
}

// TaskTypes is the answer to GET /tasks.
type TaskTypes map[string]TaskType

// Batch is the body of POST /tasks/batch.
type Batch struct {
	Tasks []Submission `json:"tasks" required:"true" doc:"Up to 10,000 tasks. Either all are queued, or none."`
}

// BatchQueued is the answer to POST /tasks/batch.
type BatchQueued struct {
	IDs      []string `json:"ids" doc:"In the order of the tasks."`
	Warnings []string `json:"warnings,omitempty" doc:"Fields of the request that were ignored, and reasons why a task cannot start yet."`

	Releases map[string]string `json:"releases,omitempty" doc:"The current release of each pack, for task types that have meta. If it changes, read GET /tasks?fields=meta again."`
}

// Wait is the body of POST /tasks/wait.
type Wait struct {
	IDs []string `json:"ids" required:"true" doc:"Up to 10,000 ids of tasks."`
}

// Count is the answer to GET /tasks/count.
type Count struct {
	Total int            `json:"total"`
	Tasks map[string]int `json:"tasks" doc:"Number of tasks by status. Statuses without tasks are left out."`
	More  bool           `json:"more,omitempty" doc:"There may be more tasks, because counting all would take too long."`

	Cursor string `json:"cursor" doc:"Send it as ?cursor= to POST /tasks/retry, /tasks/cancel or /tasks/delete, to leave out tasks that were created after this count."`
}

// Failures is the answer to GET /tasks/failures.
type Failures struct {
	Failures []FailureGroup `json:"failures" doc:"The largest group first."`
	More     bool           `json:"more,omitempty" doc:"There may be more failed tasks or groups. To find them, use a filter, such as since or type."`
}

// FailureGroup is a group of failed tasks.
type FailureGroup struct {
	Cause   string    `json:"cause" doc:"Send it as ?cause= to select exactly these tasks, for example with POST /tasks/retry."`
	Type    string    `json:"type"`
	Error   Cause     `json:"error"`
	Count   int       `json:"count"`
	FirstAt time.Time `json:"first_at" doc:"When the first of these tasks failed."`
	LastAt  time.Time `json:"last_at"`
	Task    string    `json:"task" doc:"The id of the newest of these tasks."`
}

// Cause is the error that a group of failed tasks has in common.
type Cause struct {
	Type    string `json:"type"`
	Message string `json:"message" doc:"The first line of the message. … stands for numbers, ids and quoted texts, which differ between the tasks."`
}

// SkippedTask is a task that matches the filter, but could not be changed.
type SkippedTask struct {
	ID      string `json:"id"`
	Message string `json:"message" doc:"Why it was skipped."`
}

// Retried is the answer to POST /tasks/retry.
type Retried struct {
	Retried        int           `json:"retried"`
	IDs            []string      `json:"ids" doc:"The ids of the new tasks."`
	AlreadyRetried int           `json:"already_retried" doc:"How many tasks already had a retry."`
	Skipped        []SkippedTask `json:"skipped"`
	NextCursor     string        `json:"next_cursor,omitempty" doc:"Repeat the request with this ?cursor=; absent when all are done."`
	Warnings       []string      `json:"warnings,omitempty" doc:"Why some of the new tasks cannot start yet."`
}

// Cancelled is the answer to POST /tasks/cancel.
type Cancelled struct {
	Cancelled  int           `json:"cancelled"`
	Running    int           `json:"running,omitempty" doc:"With ?running=finish: how many more tasks finish their attempt."`
	Skipped    []SkippedTask `json:"skipped"`
	NextCursor string        `json:"next_cursor,omitempty" doc:"Repeat the request with this ?cursor=; absent when all are done."`
}

// DeletedMany is the answer to POST /tasks/delete.
type DeletedMany struct {
	Deleted    int           `json:"deleted"`
	Skipped    []SkippedTask `json:"skipped"`
	NextCursor string        `json:"next_cursor,omitempty" doc:"Repeat the request with this ?cursor=; absent when all are done."`
}

// FilesToDelete is the body of POST /tasks/files/delete.
type FilesToDelete struct {
	IDs []string `json:"ids" doc:"The ids of up to 1,000 tasks."`
}

// FilesDeleted is the answer to POST /tasks/files/delete.
type FilesDeleted struct {
	Tasks int `json:"tasks" doc:"How many tasks have lost their files."`
}

// TypeLimit is the limit of a task type.
type TypeLimit struct {
	Type    string `json:"type" doc:"A task type, pack.* for all tasks of a pack, or * for all tasks. All tasks that match share the limit."`
	Running int    `json:"running,omitempty" doc:"How many of the tasks may run at once."`
	Rate    string `json:"rate,omitempty" doc:"How many of the tasks may start in a period, such as 10/m."`
	Paused  bool   `json:"paused" doc:"If true, no more of the tasks start."`

	Started   int       `json:"started" doc:"How many of the tasks run now."`
	Pending   int       `json:"pending" doc:"How many of the tasks wait."`
	ChangedAt time.Time `json:"changed_at"`
	ChangedBy string    `json:"changed_by,omitempty"`
}

// LimitList is the answer to GET /limits.
type LimitList struct {
	Limits []TypeLimit `json:"limits"`
}

// LimitChange is the body of PUT /limits/:type. Fields that are left out do not change.
type LimitChange struct {
	Running json.RawMessage `json:"running"`
	Rate    json.RawMessage `json:"rate"`
	Paused  json.RawMessage `json:"paused"`
}

// JSONSchema returns its schema.
func (LimitChange) JSONSchema() string {
	return fmt.Sprintf(`{"type":"object","additionalProperties":false,`+
		`"description":"Fields that you leave out keep their value, and null removes one.","properties":{`+
		`"running":{"type":["integer","null"],"minimum":1,"maximum":%d,`+
		`"description":"How many of the tasks may run at once."},`+
		`"rate":{"type":["string","null"],`+
		`"description":"How many of the tasks may start in a period, such as 10/s, 10/m, 10/h or 10/30s."},`+
		`"paused":{"type":["boolean","null"],"description":"If true, no more tasks start. Running tasks finish."}}}`,
		MaxRunning)
}
