package wire

import (
	"encoding/json"
	"errors"
	"fmt"
	"strings"
	"time"
)

// Status is the status of a task or a workflow.
type Status string

// statuses are the names of all statuses, in the order in which tasks go through them.
var statuses = []string{"SCHEDULED", "PENDING", "STARTED", "RETRY", "SUCCESS", "FAILURE", "REVOKED"}

// JSONSchema returns its schema.
func (Status) JSONSchema() string {
	return `{"type":"string","enum":["` + strings.Join(statuses, `","`) + `"]}`
}

// Object is a JSON object with any fields.
type Object map[string]any

// JSONSchema returns its schema.
func (Object) JSONSchema() string { return `{"type":"object"}` }

// Task is a task. Lists leave out args and results. The answer to a submission without ?wait=
// has only id, type and status, and release if the type has meta. Times are RFC 3339 text.
type Task struct {
	Raw json.RawMessage `json:"-"` // the complete JSON; only the Go client sets it

	ID         string            `json:"id"`
	Status     string            `json:"status" enum:"SCHEDULED,PENDING,STARTED,RETRY,SUCCESS,FAILURE,REVOKED"`
	Result     json.RawMessage   `json:"result" optional:"true" doc:"The return value; {} unless the status is SUCCESS."`
	Type       string            `json:"type"`
	Args       json.RawMessage   `json:"args" optional:"true" jsonschema:"type=object"`
	Preview    string            `json:"preview,omitempty" doc:"The first 200 bytes of the args, as text; empty if the args are large. Only in lists with ?fields=preview."`
	Release    string            `json:"release" optional:"true" doc:"The release of its pack."`
	Newer      string            `json:"newer_release,omitempty" doc:"A newer version of the task's script that the owner has run since. Only for finished tasks. To use it for a retry, send ?release=latest."`
	Attempt    int               `json:"attempt" optional:"true" doc:"Number of the last attempt; 0 before the first."`
	Node       string            `json:"node" optional:"true" doc:"The node of the last attempt."`
	Owner      string            `json:"owner" optional:"true" doc:"The user who submitted the task."`
	Schedule   string            `json:"schedule,omitempty" doc:"The schedule that submitted the task."`
	Cached     bool              `json:"cached" optional:"true" doc:"The task did not run: it has the result of an equal call."`
	CachedFrom string            `json:"cached_from" optional:"true" doc:"The task that computed the result, if cached."`
	CreatedAt  string            `json:"created_at" optional:"true" jsonschema:"format=date-time"`
	DueAt      string            `json:"due_at" optional:"true" jsonschema:"format=date-time" doc:"When the task can start at the earliest."`
	ExpiresAt  string            `json:"expires_at" optional:"true" jsonschema:"format=date-time" doc:"When the task is revoked, if it has not started by then."`
	Expires    float64           `json:"expires,omitempty" doc:"The option expires in seconds, if it was a duration."`
	Deadline   float64           `json:"deadline,omitempty" doc:"The option deadline in seconds, if it was a duration."`
	Cache      json.RawMessage   `json:"cache,omitempty"`
	CustomID   bool              `json:"custom_id,omitempty" doc:"The id is a UUID, but a user chose it, or it is the id of a retry."`
	DeadlineAt string            `json:"deadline_at" optional:"true" jsonschema:"format=date-time" doc:"When the task fails, if it has not finished by then."`
	AssignedAt string            `json:"assigned_at" optional:"true" jsonschema:"format=date-time" doc:"When the node got the task. Only while the task runs, or if it was stopped while it ran."`
	StartedAt  string            `json:"started_at" optional:"true" jsonschema:"format=date-time"`
	FinishedAt string            `json:"finished_at" optional:"true" jsonschema:"format=date-time"`
	Workflow   string            `json:"workflow" optional:"true" doc:"The workflow that the task belongs to."`
	Step       string            `json:"step" optional:"true" doc:"The step of the workflow that the task belongs to."`
	Part       *int              `json:"part,omitempty" doc:"If the step has each: the index of the item that the task runs for, from 0."`
	Priority   json.Number       `json:"priority" optional:"true" jsonschema:"type=integer"`
	Tags       []string          `json:"tags" optional:"true"`
	Where      map[string]string `json:"where" optional:"true" doc:"Labels that a node must have to run the task."`
	CPU        json.Number       `json:"cpu" optional:"true" jsonschema:"type=number" doc:"How many CPUs the task needs; absent if it needs one CPU, no GPU, and no certain amount of memory."`
	Memory     int64             `json:"memory" optional:"true" doc:"How much memory the task needs, in bytes."`
	GPU        int               `json:"gpu" optional:"true" doc:"How many GPUs the task needs, rounded up."`
	GPUExact   float64           `json:"gpu_exact,omitempty" doc:"The same without rounding, if it shares a GPU."`
	Limit      *Limit            `json:"limit" optional:"true"`
	Timeout    float64           `json:"timeout,omitempty" doc:"Time limit of an attempt in seconds."`
	Retry      *TaskRetry        `json:"retry,omitempty"`
	RetriedAs  string            `json:"retried_as,omitempty" doc:"The id of the task that retries this one. In lists, only with ?fields=retried_as."`
	Reason     string            `json:"reason" optional:"true" doc:"Why the task failed: error, panic, timeout, deadline, crash, memory, worker_lost, input_failed or pack_removed. Or why it was revoked: cancelled, run_cancelled, input_failed or expired."`
	Pending    string            `json:"pending_reason" optional:"true" doc:"Why a PENDING task has not started yet, or which tasks of after it waits for. For a STARTED task, that its node does not answer, or gives way to other people."`
	Progress   *Progress         `json:"progress" optional:"true" doc:"What a running task has reported."`
	Error      *TaskError        `json:"error" optional:"true"`
	Attempts   []PastAttempt     `json:"attempts" optional:"true" doc:"The attempts before the last one."`
	Warnings   []string          `json:"warnings" optional:"true" doc:"Fields of the request that were ignored, and reasons why a task cannot start yet."`

	Latest       bool     `json:"latest,omitempty" doc:"Each attempt runs the release that is current when it starts."`
	FilesDeleted bool     `json:"files_deleted,omitempty" doc:"The files in its args and its result were deleted."`
	Cancelling   bool     `json:"cancelling,omitempty" doc:"This attempt is the task's last: it was cancelled with ?running=finish, or is a cancelled program that is being saved."`
	Concurrency  int      `json:"concurrency,omitempty" doc:"How many calls share one process, and the cpu, memory and gpu."`
	Parent       string   `json:"parent,omitempty" doc:"The task that submitted this one, or whose on_abort it is."`
	After        []string `json:"after,omitempty" doc:"The first 100 ids of the tasks that must finish before this one starts. Not in lists."`
	AfterCount   int      `json:"after_count,omitempty" doc:"How many ids after has in all."`
	Inputs       []string `json:"inputs,omitempty" doc:"The first 100 ids of the tasks whose results it takes; for a submitted program, all. Not in lists."`
	InputCount   int      `json:"input_count,omitempty" doc:"How many inputs it has in all."`
	FailedInput  string   `json:"failed_input,omitempty" doc:"With the reason input_failed: the task where the failure began."`
	Readers      int      `json:"readers,omitempty" doc:"The result is an intermediate value for this many tasks."`
	Folder       string   `json:"folder,omitempty" doc:"The version of its caller's folder that it starts in."`
	Reads        string   `json:"reads,omitempty" doc:"What it has read of that folder, if it has resume_keys. Only the Python client knows the format."`
	Program      bool     `json:"program,omitempty" doc:"It is the submitted program of its run."`
	Open         bool     `json:"open,omitempty" doc:"It runs requests of its owner. If one has ended it, args has those of that request."`
	Changes      []File   `json:"changes,omitempty" doc:"What it has changed there, in a format for the Python client."`
	Held         bool     `json:"held,omitempty" doc:"The result was too large for the log, and only tasks can read it: it is null here, or refers to files that you cannot download."`
	Recomputes   string   `json:"recomputes,omitempty" doc:"The task whose lost intermediate value this one computes again."`
	OnAbort      string   `json:"on_abort,omitempty" doc:"The task type that runs if this task is aborted."`
	Traceparent  string   `json:"traceparent,omitempty" doc:"The W3C trace context of the submission."`
	Tracestate   string   `json:"tracestate,omitempty" doc:"The header that came with traceparent. Not in lists."`
	Baggage      string   `json:"baggage,omitempty" doc:"The header that came with traceparent. Not in lists."`

	LostAfter  float64     `json:"lost_after,omitempty" doc:"The option lost_after in seconds."`
	Checkpoint *Checkpoint `json:"checkpoint,omitempty" doc:"The state that the task has saved last. Only until the task ends, and not in lists."`

	Run     string `json:"run,omitempty" doc:"The name of the owner's run that it belongs to."`
	Calls   int    `json:"calls,omitempty" doc:"How many calls of its run it contains."`
	Printed int    `json:"printed,omitempty" doc:"The size of its stored log in bytes. Only for finished tasks of a run, and not in lists."`
	Usage   *Usage `json:"usage,omitempty" doc:"What its last attempt has used. Only for finished tasks, in GET /task/{id}."`
}

// Checkpoint describes the state that a task has saved. Only the task can read its content.
type Checkpoint struct {
	Number  uint64 `json:"number" doc:"Rises with each save, over all attempts."`
	Attempt int    `json:"attempt" doc:"The attempt that saved it."`
	SavedAt string `json:"saved_at" jsonschema:"format=date-time"`
	Size    int64  `json:"size" doc:"Of the value and its files, in bytes."`
	Files   int    `json:"files,omitempty" doc:"How many files it has."`
	Release string `json:"release,omitempty" doc:"The release that saved it, if the task has moved to another one since."`
}

// Finished reports whether the task has ended.
func (t *Task) Finished() bool {
	return t.Status == "SUCCESS" || t.Status == "FAILURE" || t.Status == "REVOKED"
}

// Failure returns why a finished task has no result, or nil if it succeeded.
func (t *Task) Failure() error {
	if t.Status == "SUCCESS" {
		return nil
	}
	text := fmt.Sprintf("task %s ended as %s", t.ID, t.Status)
	if t.Reason != "" {
		text += " (" + t.Reason + ")"
	}
	if t.Error != nil {
		text += ": " + t.Error.String()
		if t.Error.Traceback != "" {
			text += "\n" + strings.TrimRight(t.Error.Traceback, "\n")
		}
	}
	return errors.New(text)
}

// JSONProperties returns the schema of cache, which is that of the option.
func (Task) JSONProperties() string { return `{"cache":` + OptionTable[OptionCache].Schema() + `}` }

// Limit is the limit that a task shares with others that have the same key.
type Limit struct {
	Key     string `json:"key"`
	Running int    `json:"running" optional:"true"`
	Rate    string `json:"rate" optional:"true"`
}

// TaskRetry says how a task is retried, with the defaults filled in.
type TaskRetry struct {
	MaxAttempts int     `json:"max_attempts"`
	Initial     float64 `json:"initial" doc:"In seconds."`
	Factor      float64 `json:"factor"`
	Max         float64 `json:"max" doc:"In seconds."`
	Jitter      float64 `json:"jitter"`

	On []string `json:"on,omitempty" doc:"The failures after which the task is retried; absent if it is retried after every failure."`
}

// SchemaName returns its name in the OpenAPI document.
func (TaskRetry) SchemaName() string { return "Retry" }

// Progress is what a running task reports about itself.
type Progress struct {
	Fraction float64 `json:"fraction" doc:"0 to 1."`
	Text     string  `json:"text"`

	Data *json.RawMessage `json:"data,omitempty" doc:"Any JSON of up to 64 KiB."`
}

// TaskError is the error of a task that failed.
type TaskError struct {
	Type      string `json:"type"`
	Message   string `json:"message"`
	Traceback string `json:"traceback" optional:"true"`

	Exception *json.RawMessage `json:"exception,omitempty" doc:"For Python: the classes, args and attributes of the exception, from which the Python client rebuilds it."`
}

// String returns the error on one line, without the traceback.
func (e *TaskError) String() string {
	if e.Type == "" {
		return e.Message
	}
	return e.Type + ": " + e.Message
}

// PastAttempt is an earlier attempt of a task.
type PastAttempt struct {
	Attempt   int    `json:"attempt"`
	Node      string `json:"node"`
	StartedAt string `json:"started_at" optional:"true" jsonschema:"format=date-time"`
	EndedAt   string `json:"ended_at" optional:"true" jsonschema:"format=date-time"`
	Reason    string `json:"reason"`
	Message   string `json:"message"`
}

// File is a file in the form in which args and results refer to it: see taskpacks.File.
type File struct {
	SHA256 string `json:"$file" doc:"SHA-256 of the content."`
	Name   string `json:"name"`
	Size   int64  `json:"size" doc:"In bytes."`
	Type   string `json:"type" doc:"Media type."`
}

// TaskFile is a file of a task.
type TaskFile struct {
	File
	In  string `json:"in" enum:"args,result" doc:"Where the task refers to it."`
	URL string `json:"url" doc:"Where to download it: a path to append to the address of the API."`
}

// TaskFileList is the answer to GET /task/:id/files.
type TaskFileList struct {
	Files []TaskFile `json:"files"`
}

// Explanation is the answer to GET /task/:id/explain.
type Explanation struct {
	ID     string       `json:"id"`
	Status Status       `json:"status"`
	Reason string       `json:"reason" doc:"Why the task has not started yet, or where it runs."`
	Advice string       `json:"advice,omitempty" doc:"What to do about it; absent if waiting is enough."`
	Nodes  []NodeReason `json:"nodes" doc:"For a PENDING task: why each node does not run it."`
}

// NodeReason says why a node does not run a task.
type NodeReason struct {
	Node   string `json:"node"`
	Reason string `json:"reason"`
}

// Revoked is the answer to POST /task/:id/cancel.
type Revoked struct {
	ID     string `json:"id"`
	Status Status `json:"status"`
}

// Deleted is the answer to DELETE /task/:id and DELETE /workflows/:id.
type Deleted struct {
	ID     string `json:"id"`
	Status string `json:"status" enum:"DELETED"`
}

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
	Node    string    `json:"node,omitempty" doc:"The node on which all of these tasks failed; absent if there are several."`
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

// FileBatch is the answer to POST /files/batch.
type FileBatch struct {
	Files []File `json:"files" doc:"In the order of the request. You can change their names and types."`
}

// FilesToRead is the body of POST /files/read.
type FilesToRead struct {
	Files []string `json:"files" doc:"The SHA-256 of each file."`
}

// FilesToKeep is the body of POST /files/keep.
type FilesToKeep struct {
	Files []string `json:"files" doc:"The $file of each, up to 1,000."`
}

// FilesKept is the answer to POST /files/keep.
type FilesKept struct {
	Lost []string `json:"lost" doc:"Those that no reachable node has, or that you may not use."`
}

// Upload is the answer to GET /uploads/:id.
type Upload struct {
	Received int64  `json:"received" doc:"How many bytes the node has."`
	Size     int64  `json:"size" doc:"How many bytes the file has."`
	File     string `json:"file,omitempty" doc:"Only release 0.5.0 sets it. Do not use it: that file may have other content."`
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

// OpenRequest is the body of POST /task/{id}/requests.
type OpenRequest struct {
	Number int             `json:"number,omitempty" doc:"Higher than that of the request before. Without it, the request only waits a moment for the task to start."`
	Args   json.RawMessage `json:"args,omitempty" doc:"The arguments to run, which may refer only to the files in those of the task. Without them, the task ends."`
	Calls  int             `json:"calls,omitempty" doc:"How many calls they contain, for the timeline. The default is 1."`
}

// OpenReply is its answer.
type OpenReply struct {
	Open    bool            `json:"open" doc:"The task takes the next request."`
	Waiting bool            `json:"waiting,omitempty" doc:"It has not started."`
	Result  json.RawMessage `json:"result,omitempty" doc:"That of the request. Without it, wait for the task: its outcome is that of the last request that it has run."`
}
