package wire

import (
	"encoding/json"
	"fmt"
	"time"
)

// NewStep is a step of a new workflow.
type NewStep struct {
	Name      string    `json:"name" required:"true" doc:"1 to 64 characters of A-Z a-z 0-9 . _ : -"`
	Type      string    `json:"type" required:"true" doc:"A task type from GET /tasks, such as test.main.add."`
	Args      Object    `json:"args,omitzero" doc:"The arguments. References can take the place of any value."`
	After     []string  `json:"after,omitempty" doc:"More steps to wait for."`
	Each      Each      `json:"each,omitzero"`
	If        Condition `json:"if,omitzero"`
	OnFailure string    `json:"on_failure,omitempty" enum:"stop,continue" doc:"With stop, which is the default, steps that wait for this one are skipped if it fails. With continue, they run with null as its result."`
}

// JSONProperties returns the schemas of the options that a step can have too.
func (NewStep) JSONProperties() string { return OptionSchemas(InStep) }

// NewWorkflow is the body of POST /workflows.
type NewWorkflow struct {
	Name  string    `json:"name,omitempty" doc:"A name to find the workflow by. Several workflows can have the same name."`
	Steps []NewStep `json:"steps" required:"true" doc:"In any order."`
}

// MaxParts is the most items that a step can run for.
const MaxParts = 100_000

// Each is the list of items of a step, or a reference to one.
type Each struct{ json.RawMessage }

// JSONSchema returns its schema.
func (Each) JSONSchema() string {
	return fmt.Sprintf(`{"description":"Run the step once for each item of this list. `+
		`Instead of a list, you can pass a reference to one. At most %d items.","anyOf":[{"type":"array"},`+
		`{"type":"object","required":["$from"],"properties":{`+
		`"$from":{"type":"string","description":"The name of a step."},`+
		`"path":{"type":"string","description":"A JSON pointer to a value in its result."}}}]}`, MaxParts)
}

// Workflow is a workflow. The answer to POST /workflows has only id and status if the workflow
// is not finished.
type Workflow struct {
	Raw json.RawMessage `json:"-"` // the complete JSON; only the Go client sets it

	ID         string   `json:"id"`
	Name       string   `json:"name" optional:"true"`
	Status     string   `json:"status" enum:"SCHEDULED,PENDING,STARTED,RETRY,SUCCESS,FAILURE,REVOKED" doc:"STARTED, SUCCESS, FAILURE or REVOKED."`
	Owner      string   `json:"owner" optional:"true" doc:"The user who started it."`
	CreatedAt  string   `json:"created_at" optional:"true" jsonschema:"format=date-time"`
	FinishedAt string   `json:"finished_at" optional:"true" jsonschema:"format=date-time"`
	Reruns     int      `json:"reruns" optional:"true" doc:"How often steps of the workflow were run again."`
	StepCount  int      `json:"step_count" optional:"true" jsonschema:"-"` // only in lists, see WorkflowSummary
	Steps      []*Step  `json:"steps" optional:"true" doc:"Each step comes after those that it waits for."`
	Warnings   []string `json:"warnings" optional:"true" doc:"Fields of the request that were ignored, and reasons why a task cannot start yet."`
}

// Finished reports whether the workflow has ended.
func (w *Workflow) Finished() bool { return w.Status != "STARTED" }

// Step is a step of a workflow.
type Step struct {
	Name       string          `json:"name"`
	Type       string          `json:"type" optional:"true"`
	Task       string          `json:"task" doc:"The id of its task."`
	After      []string        `json:"after" doc:"The steps that this one waits for."`
	If         Condition       `json:"if,omitzero"`
	OnFailure  string          `json:"on_failure,omitempty" enum:"continue"`
	Status     string          `json:"status" enum:"SCHEDULED,PENDING,STARTED,RETRY,SUCCESS,FAILURE,REVOKED,SKIPPED,UNKNOWN" doc:"SCHEDULED: the step waits for other steps. SKIPPED: it did not run, and error says why. UNKNOWN: its task was deleted."`
	Each       bool            `json:"each,omitempty" doc:"The step runs once for each item of a list."`
	Parts      *Parts          `json:"parts" optional:"true" doc:"The tasks of a step with each, once it has started."`
	StartedAt  string          `json:"started_at" optional:"true" jsonschema:"format=date-time"`
	FinishedAt string          `json:"finished_at" optional:"true" jsonschema:"format=date-time"`
	Reason     string          `json:"reason" optional:"true" doc:"Why the step did not succeed, as in a task."`
	Error      *TaskError      `json:"error" optional:"true"`
	Result     json.RawMessage `json:"result" optional:"true" doc:"The return value. For a step with each, the list of the return values of all parts."`
	ResultAt   string          `json:"result_at" optional:"true" doc:"Where to get a result that is too large for this answer: a path to append to the address of the API."`
}

// Finished reports whether the step has ended.
func (s *Step) Finished() bool {
	switch s.Status {
	case "SCHEDULED", "PENDING", "STARTED", "RETRY":
		return false
	}
	return true
}

// Why returns why the step failed, was cancelled or was skipped. It returns "" for other steps.
func (s *Step) Why() string {
	switch {
	case s.Error != nil && s.Status == "SKIPPED":
		return s.Error.Message
	case s.Error != nil:
		return s.Error.String()
	case s.Status == "SKIPPED":
		return ""
	}
	return s.Reason
}

// Condition says when a step runs: a string or an object.
type Condition struct{ json.RawMessage }

// JSONSchema returns its schema.
func (Condition) JSONSchema() string {
	return `{"description":"When to run the step. By default: if none of the steps that it waits for has failed. ` +
		"`failure`: only if one of them has failed. `always`: in any case. With a reference, it runs if none has failed, " +
		"and if the value is true, as in Python, or equal to `equals`.\"," +
		`"anyOf":[{"type":"string","enum":["failure","always"]},{"type":"object","required":["$from"],` +
		`"properties":{"$from":{"type":"string"},"path":{"type":"string"},"equals":{}}}]}`
}

// Parts is the progress of a step that runs once for each item of a list.
type Parts struct {
	Total    int `json:"total"`
	Created  int `json:"created" doc:"Parts that have a task already."`
	Finished int `json:"finished"`
	Failed   int `json:"failed"`
}

// WorkflowSummary is a workflow in a list.
type WorkflowSummary struct {
	ID         string     `json:"id"`
	Name       string     `json:"name,omitempty"`
	Status     Status     `json:"status" doc:"STARTED, SUCCESS, FAILURE or REVOKED."`
	Owner      string     `json:"owner,omitempty" doc:"The user who started it."`
	CreatedAt  time.Time  `json:"created_at"`
	FinishedAt *time.Time `json:"finished_at,omitempty"`
	Reruns     int        `json:"reruns" doc:"How often steps of the workflow were run again."`
	Steps      int        `json:"step_count"`
}

// WorkflowList is the answer to GET /workflows.
type WorkflowList struct {
	Workflows  []WorkflowSummary `json:"workflows"`
	NextCursor string            `json:"next_cursor,omitempty" doc:"The ?cursor= of the next page; absent on the last page."`
}

// RerunRequest is the body of POST /workflows/:id/rerun.
type RerunRequest struct {
	From string `json:"from,omitempty" doc:"Run this step again."`
	Only string `json:"only,omitempty" enum:"failed,changed" doc:"Which steps run again: those that failed (the default), or those whose code has changed."`
}

// Rerun is the answer to POST /workflows/:id/rerun.
type Rerun struct {
	ID       string   `json:"id"`
	Status   Status   `json:"status"`
	Steps    []string `json:"steps" doc:"The steps that run again. If there are none, nothing has changed."`
	Warnings []string `json:"warnings,omitempty" doc:"Fields of the request that were ignored, and reasons why a task cannot start yet."`
}
