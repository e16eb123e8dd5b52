package httpapi

import (
	"encoding/json"
	"fmt"
	"time"

	"pytasks/fsm"
	"pytasks/httpapi/openapi"
	"pytasks/httpapi/wire"
)

// workflowRoutes returns the operations on workflows.
func workflowRoutes() []route {
	return []route{
		{
			method: "POST", pattern: "/workflows", needs: tokenOrSubmit, handle: (*call).startWorkflow,
			id:      "startWorkflow",
			summary: "Start a workflow: tasks that use each other's results; ?wait= waits until it is finished",
			doc:     workflowDoc,
			params:  []openapi.Param{waitParam, idempotencyParam}, body: newWorkflowShape{},
			answer: workflowShape{}, or202: true, errors: submitErrors,
		},
		{
			method: "GET", pattern: "/workflows", needs: tokenOrRead, handle: (*call).listWorkflows,
			id: "listWorkflows", summary: "List workflows, newest first",
			params: listWorkflowParams, answer: workflowListView{}, errors: codes(readErrors, "bad_cursor"),
		},
		{
			method: "GET", pattern: "/workflows/:id", needs: tokenOrSubmit, handle: (*call).getWorkflow,
			id:      "getWorkflow",
			summary: "Get the state and the results of all steps of a workflow; ?wait= waits until it is finished",
			params:  []openapi.Param{waitParam, consistencyParam, resultsParam}, answer: workflowShape{}, or202: true,
			errors: codes(readErrors, wire.CodeNotFound),
		},
		{
			method: "DELETE", pattern: "/workflows/:id", needs: tokenOrSubmit, handle: (*call).deleteWorkflow,
			id: "deleteWorkflow", summary: "Delete a finished workflow with the results, logs and files of its tasks",
			answer: deletedView{},
			errors: codes(readErrors, writeErrors, wire.CodeNotFound, wire.CodeUnfinished, "conflict", "upgrade_needed"),
		},
		{
			method: "POST", pattern: "/workflows/:id/cancel", needs: tokenOrSubmit, handle: (*call).cancelWorkflow,
			id: "cancelWorkflow", summary: "Cancel the unfinished steps of a workflow", answer: revokedView{},
			errors: codes(readErrors, writeErrors, wire.CodeNotFound, wire.CodeFinished, "upgrade_needed"),
		},
		{
			method: "POST", pattern: "/workflows/:id/rerun", needs: tokenOrSubmit, handle: (*call).rerunWorkflow,
			id: "rerunWorkflow", summary: "Run steps of a finished workflow again, and all steps that wait for them",
			doc: "Without a body, the steps that failed run again. If a step has `each`, only its failed parts run again. " +
				"The steps run on the current release of their pack. For a script, that is the newest version that the owner " +
				"of the workflow has run. All other steps keep their results.",
			body: rerunRequest{}, optionalBody: true, answer: rerunView{},
			errors: codes(submitErrors, readErrors, wire.CodeNotFound, wire.CodeUnfinished, "conflict", "no_blob"),
		},
	}
}

const workflowDoc = "A step waits for the steps in `after`, and for those that it refers to in `args`, `each` and " +
	"`if`.\n\nThe reference `{\"$from\": \"load\"}` stands for the result of the step `load`. To refer to a value in the " +
	"result, add a JSON pointer: `{\"$from\": \"load\", \"path\": \"/0/id\"}`.\n\n" +
	"A step with `each` runs once for each item of a list. In its `args`, `{\"$item\": \"/id\"}` stands for a value in " +
	"the item. Its result is the list of all results."

// referenceShape is a reference to a result.
type referenceShape struct{}

func (referenceShape) JSONSchema() string {
	return `{"type":"object","required":["$from"],"properties":{` +
		`"$from":{"type":"string","description":"The name of a step."},` +
		`"path":{"type":"string","description":"A JSON pointer to a value in its result."}}}`
}

// eachShape is the list of items of a step.
type eachShape struct{}

func (eachShape) JSONSchema() string {
	return fmt.Sprintf(`{"description":"Run the step once for each item of this list. `+
		`Instead of a list, you can pass a reference to one. At most %d items.","anyOf":[{"type":"array"},%s]}`,
		fsm.MaxParts, referenceShape{}.JSONSchema())
}

// conditionShape is the condition of a step.
type conditionShape struct{}

func (conditionShape) JSONSchema() string {
	return `{"description":"When to run the step. By default: if none of the steps that it waits for has failed. ` +
		"`failure`: only if one of them has failed. `always`: in any case. With a reference, it runs if none has failed, " +
		"and if the value is true, as in Python, or equal to `equals`.\"," +
		`"anyOf":[{"type":"string","enum":["failure","always"]},{"type":"object","required":["$from"],` +
		`"properties":{"$from":{"type":"string"},"path":{"type":"string"},"equals":{}}}]}`
}

// newStepShape is a step of a new workflow.
type newStepShape struct {
	Name      string         `json:"name" required:"true" doc:"1 to 64 characters of A-Z a-z 0-9 . _ : -"`
	Type      string         `json:"type" required:"true" doc:"A task type from GET /tasks, such as test.main.add."`
	Args      anyObject      `json:"args" doc:"The arguments. References can take the place of any value."`
	After     []string       `json:"after" doc:"More steps to wait for."`
	Each      eachShape      `json:"each"`
	If        conditionShape `json:"if"`
	OnFailure string         `json:"on_failure" enum:"stop,continue" doc:"With stop, which is the default, steps that wait for this one are skipped if it fails. With continue, they run with null as its result."`
}

func (newStepShape) JSONProperties() string { return wire.OptionSchemas(wire.InStep) }

// newWorkflowShape is the body of POST /workflows.
type newWorkflowShape struct {
	Name  string         `json:"name" doc:"A name to find the workflow by. Several workflows can have the same name."`
	Steps []newStepShape `json:"steps" required:"true" doc:"In any order."`
}

// workflowShape is a workflow. The answer to POST /workflows has only id and status if the workflow
// is not finished.
type workflowShape struct {
	ID         string        `json:"id"`
	Name       string        `json:"name,omitempty"`
	Status     statusShape   `json:"status" doc:"STARTED, SUCCESS, FAILURE or REVOKED."`
	Owner      string        `json:"owner,omitempty" doc:"The user who started it."`
	CreatedAt  time.Time     `json:"created_at,omitempty"`
	FinishedAt time.Time     `json:"finished_at,omitempty"`
	Reruns     int           `json:"reruns,omitempty" doc:"How often steps of the workflow were run again."`
	Steps      []stepShape   `json:"steps,omitempty" doc:"Each step comes after those that it waits for."`
	Warnings   warningsShape `json:"warnings,omitempty"`
}

// stepStatusShape is the status of a step.
type stepStatusShape struct{}

func (stepStatusShape) JSONSchema() string {
	return `{"type":"string",` +
		`"enum":["SCHEDULED","PENDING","STARTED","RETRY","SUCCESS","FAILURE","REVOKED","SKIPPED","UNKNOWN"],` +
		`"description":"SCHEDULED: the step waits for other steps. SKIPPED: it did not run, and error says why. ` +
		`UNKNOWN: its task was deleted."}`
}

type stepShape struct {
	Name       string          `json:"name"`
	Type       string          `json:"type,omitempty"`
	Task       string          `json:"task" doc:"The id of its task."`
	After      []string        `json:"after" doc:"The steps that this one waits for."`
	If         conditionShape  `json:"if,omitempty"`
	OnFailure  string          `json:"on_failure,omitempty" enum:"continue"`
	Status     stepStatusShape `json:"status"`
	Each       bool            `json:"each,omitempty" doc:"The step runs once for each item of a list."`
	Parts      *partsShape     `json:"parts,omitempty" doc:"The runs of a step with each, once it has started."`
	StartedAt  time.Time       `json:"started_at,omitempty"`
	FinishedAt time.Time       `json:"finished_at,omitempty"`
	Reason     string          `json:"reason,omitempty" doc:"Why the step did not succeed, as in a task."`
	Error      *taskErrorShape `json:"error,omitempty"`
	Result     json.RawMessage `json:"result,omitempty" doc:"The return value. For a step with each, the list of the return values of all parts."`
	ResultAt   string          `json:"result_at,omitempty" doc:"Where to get a result that is too large for this answer."`
}

type partsShape struct {
	Total    int `json:"total"`
	Created  int `json:"created" doc:"Parts that have a task already."`
	Finished int `json:"finished"`
	Failed   int `json:"failed"`
}

var (
	resultsParam       = inQuery("results", "`false` leaves out the results.", `{"type":"boolean","default":true}`)
	listWorkflowParams = []openapi.Param{
		{
			Name: "status", In: openapi.InQuery, Doc: "Only workflows with one of these statuses.", Many: true,
			Schema: openapi.MustParse(statusShape("").JSONSchema()),
		},
		inQuery("id", "Only workflows whose id begins with this.", anyString),
		inQuery("name", "Only workflows with this name.", anyString),
		inQuery("owner", "Only workflows of this user.", anyString),
		limitParam(maxLimit, defaultLimit), cursorParam, consistencyParam,
	}
)
