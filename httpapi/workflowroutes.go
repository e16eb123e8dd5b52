package httpapi

import (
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
			params:  []openapi.Param{waitParam, idempotencyParam}, body: wire.NewWorkflow{},
			answer: wire.Workflow{}, or202: true, errors: submitErrors,
		},
		{
			method: "GET", pattern: "/workflows", needs: tokenOrRead, handle: (*call).listWorkflows,
			id: "listWorkflows", summary: "List workflows, newest first",
			params: listWorkflowParams, answer: wire.WorkflowList{}, errors: codes(readErrors, "bad_cursor"),
		},
		{
			method: "GET", pattern: "/workflows/:id", needs: tokenOrSubmit, handle: (*call).getWorkflow,
			id:      "getWorkflow",
			summary: "Get the state and the results of all steps of a workflow; ?wait= waits until it is finished",
			params:  []openapi.Param{waitParam, consistencyParam, resultsParam}, answer: wire.Workflow{}, or202: true,
			errors: codes(readErrors, wire.CodeNotFound),
		},
		{
			method: "DELETE", pattern: "/workflows/:id", needs: tokenOrSubmit, handle: (*call).deleteWorkflow,
			id: "deleteWorkflow", summary: "Delete a finished workflow with the results, logs and files of its tasks",
			answer: wire.Deleted{},
			errors: codes(readErrors, writeErrors, wire.CodeNotFound, wire.CodeUnfinished, "conflict", "upgrade_needed"),
		},
		{
			method: "POST", pattern: "/workflows/:id/cancel", needs: tokenOrSubmit, handle: (*call).cancelWorkflow,
			id: "cancelWorkflow", summary: "Cancel the unfinished steps of a workflow", answer: wire.Revoked{},
			errors: codes(readErrors, writeErrors, wire.CodeNotFound, wire.CodeFinished, "upgrade_needed"),
		},
		{
			method: "POST", pattern: "/workflows/:id/rerun", needs: tokenOrSubmit, handle: (*call).rerunWorkflow,
			id: "rerunWorkflow", summary: "Run steps of a finished workflow again, and all steps that wait for them",
			doc: "Without a body, the steps that failed run again. If a step has `each`, only its failed parts run again. " +
				"The steps run on the current release of their pack. For a script, that is the newest version that the owner " +
				"of the workflow has run. All other steps keep their results.",
			body: rerunRequest{}, optionalBody: true, answer: wire.Rerun{},
			errors: codes(submitErrors, readErrors, wire.CodeNotFound, wire.CodeUnfinished, "conflict", "no_blob"),
		},
	}
}

const workflowDoc = "A step waits for the steps in `after`, and for those that it refers to in `args`, `each` and " +
	"`if`.\n\nThe reference `{\"$from\": \"load\"}` stands for the result of the step `load`. To refer to a value in the " +
	"result, add a JSON pointer: `{\"$from\": \"load\", \"path\": \"/0/id\"}`.\n\n" +
	"A step with `each` runs once for each item of a list. In its `args`, `{\"$item\": \"/id\"}` stands for a value in " +
	"the item. Its result is the list of all results."

var (
	resultsParam       = inQuery("results", "`false` leaves out the results.", `{"type":"boolean","default":true}`)
	listWorkflowParams = []openapi.Param{
		{
			Name: "status", In: openapi.InQuery, Doc: "Only workflows with one of these statuses.", Many: true,
			Schema: openapi.MustParse(wire.Status("").JSONSchema()),
		},
		inQuery("id", "Only workflows whose id begins with this.", anyString),
		inQuery("name", "Only workflows with this name.", anyString),
		inQuery("owner", "Only workflows of this user.", anyString),
		limitParam(maxLimit, defaultLimit), cursorParam, consistencyParam,
	}
)
