// Package flows starts, reads and changes workflows.
package flows

import (
	"pytasks/httpapi/internal/admit"
	"pytasks/httpapi/internal/rest"
	"pytasks/httpapi/internal/tasks"
	"pytasks/httpapi/openapi"
	"pytasks/httpapi/wire"
)

// API serves workflows.
type API struct {
	*tasks.API // steps are tasks
	Workflows  Workflows
	State      admit.State // may be nil
}

// Routes returns the operations of this package.
func (a *API) Routes() []rest.Route {
	return []rest.Route{
		{
			Method: "POST", Pattern: "/workflows", Needs: rest.TokenOrSubmit, Handle: a.startWorkflow,
			ID:      "startWorkflow",
			Summary: "Start a workflow: tasks that use each other's results; ?wait= waits until it is finished",
			Doc:     workflowDoc,
			Params:  []openapi.Param{rest.WaitParam, tasks.IdempotencyParam}, Body: wire.NewWorkflow{},
			Answer: wire.Workflow{}, Or202: true, Errors: tasks.SubmitErrors,
		},
		{
			Method: "GET", Pattern: "/workflows", Needs: rest.TokenOrRead, Handle: a.listWorkflows,
			ID: "listWorkflows", Summary: "List workflows, newest first",
			Params: listWorkflowParams, Answer: wire.WorkflowList{}, Errors: rest.Codes(rest.ReadErrors, "bad_cursor"),
		},
		{
			Method: "GET", Pattern: "/workflows/:id", Needs: rest.TokenOrSubmit, Handle: a.getWorkflow,
			ID:      "getWorkflow",
			Summary: "Get the state and the results of all steps of a workflow; ?wait= waits until it is finished",
			Params:  []openapi.Param{rest.WaitParam, rest.ConsistencyParam, resultsParam}, Answer: wire.Workflow{}, Or202: true,
			Errors: rest.Codes(rest.ReadErrors, wire.CodeNotFound),
		},
		{
			Method: "DELETE", Pattern: "/workflows/:id", Needs: rest.TokenOrSubmit, Handle: a.deleteWorkflow,
			ID: "deleteWorkflow", Summary: "Delete a finished workflow with the results, logs and files of its tasks",
			Answer: wire.Deleted{},
			Errors: rest.Codes(rest.ReadErrors, rest.WriteErrors, wire.CodeNotFound, wire.CodeUnfinished, "conflict",
				"upgrade_needed"),
		},
		{
			Method: "POST", Pattern: "/workflows/:id/cancel", Needs: rest.TokenOrSubmit, Handle: a.cancelWorkflow,
			Cancels: true,
			ID:      "cancelWorkflow", Summary: "Cancel the unfinished steps of a workflow", Answer: wire.Revoked{},
			Errors: rest.Codes(rest.ReadErrors, rest.WriteErrors, wire.CodeNotFound, wire.CodeFinished, "upgrade_needed"),
		},
		{
			Method: "POST", Pattern: "/workflows/:id/rerun", Needs: rest.TokenOrSubmit, Handle: a.rerunWorkflow,
			ID: "rerunWorkflow", Summary: "Run steps of a finished workflow again, and all steps that wait for them",
			Doc: "Without a body, the steps that failed run again. If a step has `each`, only its failed parts run again. " +
				"The steps run on the current release of their pack. For a script, that is the newest version that the owner " +
				"of the workflow has run. All other steps keep their results.",
			Body: rerunRequest{}, OptionalBody: true, Answer: wire.Rerun{},
			Errors: rest.Codes(tasks.SubmitErrors, rest.ReadErrors, wire.CodeNotFound, wire.CodeUnfinished, "conflict",
				"no_blob"),
		},
	}
}

const workflowDoc = "A step waits for the steps in `after`, and for those that it refers to in `args`, `each` and " +
	"`if`.\n\nThe reference `{\"$from\": \"load\"}` stands for the result of the step `load`. To refer to a value in the " +
	"result, add a JSON pointer: `{\"$from\": \"load\", \"path\": \"/0/id\"}`.\n\n" +
	"A step with `each` runs once for each item of a list. In its `args`, `{\"$item\": \"/id\"}` stands for a value in " +
	"the item. Its result is the list of all results."

var (
	resultsParam       = rest.InQuery("results", "`false` leaves out the results.", `{"type":"boolean","default":true}`)
	listWorkflowParams = []openapi.Param{
		rest.StatusParam("Only workflows with one of these statuses."),
		rest.Text("id", "Only workflows whose id begins with this."),
		rest.Text("name", "Only workflows with this name."),
		rest.Text("owner", "Only workflows of this user."),
		rest.LimitParam(tasks.MaxLimit, tasks.DefaultLimit), rest.CursorParam, rest.ConsistencyParam,
	}
)
