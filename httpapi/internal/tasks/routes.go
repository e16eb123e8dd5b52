// Package tasks submits, reads and changes tasks.
package tasks

import (
	"context"
	"fmt"
	"io"
	"slices"
	"sync/atomic"

	"github.com/prometheus/client_golang/prometheus"

	"pytasks/fsm"
	"pytasks/httpapi/auth"
	"pytasks/httpapi/internal/admit"
	"pytasks/httpapi/internal/rest"
	"pytasks/httpapi/openapi"
	"pytasks/httpapi/wire"
	"pytasks/taskpacks"
)

// API serves tasks, their files and the limits of task types.
type API struct {
	Tasks     Tasks
	Files     Files
	Folders   Folders // may be nil
	Limits    Limits
	Catalog   admit.Catalog
	Rules     *admit.Rules
	Workflows workflowReader
	Cluster   interface {
		WhyNoNode(where string, needs fsm.Amounts) string
	}
	Do      func(ctx context.Context, c *fsm.Command) (*fsm.Outcome, error) // see httpapi.Options
	Streams prometheus.Gauge                                                // open requests for POST /tasks/wait

	watched atomic.Int64 // how many tasks these requests wait for
	uploads openUploads
}

// Routes returns the operations of this package. Actions on one task are below /task/:id/, and those
// on several tasks are below /tasks.
func (a *API) Routes() []rest.Route {
	return append([]rest.Route{
		{
			Method: "POST", Pattern: "/task", Needs: rest.TokenOrSubmit, NoLog: true, Handle: a.submit,
			ID: "submitTask", Summary: "Submit a task; ?wait= waits for its result",
			Params: []openapi.Param{rest.WaitParam, IdempotencyParam}, Body: wire.Submission{},
			Answer: wire.Task{}, Or202: true, Errors: SubmitErrors,
		},
		{
			Method: "GET", Pattern: "/task", Needs: rest.TokenOrRead, Handle: a.list,
			ID: "listTasks", Summary: "List tasks, newest first",
			Params: listParams, Answer: wire.TaskList{},
			Errors: rest.Codes(rest.ReadErrors, wire.CodeNotFound, "bad_cursor", "no_blob"),
		},
		{
			Method: "GET", Pattern: "/tasks/count", Needs: rest.TokenOrRead, Handle: a.count,
			ID: "countTasks", Summary: "Count tasks by status",
			Params: append(slices.Clip(filterParams), rest.ConsistencyParam), Answer: wire.Count{},
			Errors: rest.Codes(rest.ReadErrors, wire.CodeNotFound),
		},
		{
			Method: "GET", Pattern: "/tasks/failures", Needs: rest.TokenOrRead, Handle: a.listFailures,
			ID: "listFailures", Summary: "Find out why tasks fail: group failed tasks by their cause",
			Doc: "Tasks have the same cause if they have the same type and the same error. Numbers, ids and quoted texts in " +
				"the error may differ. After you have fixed a cause, `POST /tasks/retry?cause=` runs its tasks again.",
			Params: failuresParams, Answer: wire.Failures{}, Errors: rest.ReadErrors,
		},
		{
			Method: "GET", Pattern: "/task/:id", Needs: rest.TokenOrSubmit, Handle: a.getTask,
			ID: "getTask", Summary: "Get the status and the result of a task; ?wait= waits for the result",
			Params: []openapi.Param{rest.WaitParam, rest.ConsistencyParam, omitArgsParam}, Answer: wire.Task{}, Or202: true,
			Errors: rest.Codes(rest.ReadErrors, wire.CodeNotFound, "no_blob"),
		},
		{
			Method: "DELETE", Pattern: "/task/:id", Needs: rest.TokenOrSubmit, Handle: a.deleteTask,
			ID: "deleteTask", Summary: "Delete a finished task with its result, its log and its files",
			Answer: wire.Deleted{},
			Errors: rest.Codes(rest.ReadErrors, rest.WriteErrors, wire.CodeNotFound, wire.CodeUnfinished, "conflict",
				"upgrade_needed"),
		},
		{
			Method: "POST", Pattern: "/task/:id/cancel", Needs: rest.TokenOrSubmit, Handle: a.cancel, Cancels: true,
			ID: "cancelTask", Summary: "Cancel an unfinished task", Answer: wire.Revoked{},
			Params: []openapi.Param{runningParam},
			Errors: rest.Codes(rest.ReadErrors, rest.WriteErrors, wire.CodeNotFound, wire.CodeFinished, "upgrade_needed"),
		},
		{
			Method: "POST", Pattern: "/task/:id/retry", Needs: rest.TokenOrSubmit, Handle: a.retry,
			ID: "retryTask", Summary: "Run a finished task again under a new id; ?wait= waits for its result",
			Doc: "A task has one retry: repeating the request returns the same new task. " +
				"To run it once more, retry the new id. For another user's task, you need the `tasks:write` scope.",
			Params: []openapi.Param{rest.WaitParam, retryReleaseParam, IdempotencyParam}, Answer: wire.Task{}, Or202: true,
			Errors: rest.Codes(SubmitErrors, rest.ReadErrors, wire.CodeNotFound, wire.CodeUnfinished, "conflict", "no_blob"),
		},
		{
			Method: "POST", Pattern: "/task/:id/requests", Needs: rest.TokenOrSubmit, Handle: a.sendRequest,
			ID: "sendRequest", Summary: "Run arguments in an open task, and get their result without a commit",
			Doc: "Pools use this for short calls. Send one request at a time, of at most 64 KiB. The task ends a second " +
				"after its start, or when it has been idle for 250 ms. So does a request that fails, takes longer than " +
				"250 ms, returns a file, yields, saves a checkpoint or submits a task.",
			Body: wire.OpenRequest{}, Answer: wire.OpenReply{},
			Errors: rest.Codes(rest.ReadErrors, rest.BodyErrors, wire.CodeNotFound, wire.CodeConflict),
		},
		{
			Method: "POST", Pattern: "/mailboxes/:name/requests", Needs: rest.AnyToken, Handle: a.useMailbox(true),
			ID: "askProgram", Summary: "As a running call of a pool, ask its program, and wait up to 5 s for the reply",
			Doc:  "Without `reply`, repeat the request with the same id. The program gets each repetition.",
			Body: wire.MailboxMessage{}, Answer: wire.MailboxAnswer{}, Reads: true, NoLog: true, Errors: mailboxErrors,
		},
		{
			Method: "POST", Pattern: "/mailboxes/:name", Needs: rest.AnyToken, Handle: a.useMailbox(false),
			ID: "answerCalls", Summary: "As the program of a pool, reply to its calls, and get their next requests",
			Doc:  "Each user and each task with a pool has their own mailboxes, which store nothing. You need the right to send the calls of a pool.",
			Body: wire.MailboxReplies{}, Answer: wire.MailboxRequests{}, Reads: true, NoLog: true, Errors: mailboxErrors,
		},
		{
			Method: "GET", Pattern: "/task/:id/explain", Needs: rest.TokenOrSubmit, Handle: a.explain,
			ID: "explainTask", Summary: "Find out why a task has not started yet",
			Answer: wire.Explanation{}, Errors: rest.Codes(rest.ReadErrors, wire.CodeNotFound),
		},
		{
			Method: "GET", Pattern: "/task/:id/logs", Needs: rest.TokenOrSubmit, Handle: a.taskLog,
			ID: "getTaskLog", Summary: "Get what a task has printed; ?follow=1 continues until it is finished",
			Doc: "With `Accept: application/x-ndjson`, each line is `{\"after\", \"text\"}`, or has `base64` instead " +
				"of `text`. Empty lines keep the connection open. The last line is `{\"end\": true}`.",
			Params: []openapi.Param{
				followParam, rest.Text("after", "For JSON lines: continue after the line that had this `after`."),
			},
			Answer: rest.PlainText, OrLines: true, Errors: rest.Codes(rest.ReadErrors, wire.CodeNotFound),
		},
		{
			Method: "GET", Pattern: "/task/:id/stack", Needs: rest.TokenOrSubmit, Handle: a.taskStack,
			ID: "getTaskStack", Summary: "Get the current stack trace of a running task",
			Doc: "It looks like a Python traceback. This works for tasks in Python, and for the Go tasks that are part of " +
				"pytasks. The task keeps running.",
			Answer: rest.PlainText,
			Errors: rest.Codes(rest.ReadErrors, wire.CodeNotFound, wire.CodeNotRunning, wire.CodeNoStack, wire.CodeBusy,
				"upgrade_needed"),
		},
		{
			Method: "GET", Pattern: "/task/:id/items", Needs: rest.TokenOrSubmit, Handle: a.taskItems,
			ID: "getTaskItems", Summary: "Get what a task has yielded; ?follow=1 continues until it is finished",
			Doc: "Each line is a JSON object. A line with `item` is the next item. A line with `attempt` says that the task " +
				"has started again, so discard the items before it. A line with `status` is the last one. " +
				"An empty line shows that the connection works.",
			Params: []openapi.Param{followParam}, Answer: rest.JSONLines,
			Errors: rest.Codes(rest.ReadErrors, wire.CodeNotFound, wire.CodeNoItems, "no_blob"),
		},
		{
			Method: "GET", Pattern: "/task/:id/files", Needs: rest.TokenOrSubmit, Handle: a.taskFiles,
			ID: "listTaskFiles", Summary: "List the files that a task takes and returns",
			Answer: wire.TaskFileList{}, Errors: rest.Codes(rest.ReadErrors, wire.CodeNotFound),
		},
		{
			Method: "GET", Pattern: "/task/:id/files/:name", Needs: rest.TokenOrSubmit, Handle: a.taskFile,
			ID: "getTaskFile", Summary: "Download a file of a task, by its name or its SHA-256",
			Answer: rest.AnyFile, OtherAnswers: partOfFile,
			Errors: rest.Codes(rest.ReadErrors, wire.CodeNotFound, "no_blob", wire.CodeValueLost, wire.CodeDiskFull),
		},
		{
			Method: "GET", Pattern: "/task/:id/saved", Needs: rest.TokenOrSubmit, Handle: a.savedFile,
			ID: "getSavedFile", Summary: "Download a file that a submitted program has written, also while it runs",
			Doc:    "The content is that of the last save. The task's file `" + wire.ProgramFilesName + "` lists the paths.",
			Params: []openapi.Param{rest.Text("path", "Relative to the program's folder.")},
			Answer: rest.AnyFile, OtherAnswers: partOfFile, Errors: rest.Codes(rest.ReadErrors, wire.CodeNotFound, "no_blob"),
		},
		{
			Method: "POST", Pattern: "/files", Needs: rest.TokenOrSubmit, NoLog: true, Handle: a.upload,
			ID: "uploadFile", Summary: "Upload a file for the args of tasks",
			Doc: "Send the content as the body, and put the answer into the args of a task. A file that no task uses is " +
				"deleted after an hour. Otherwise, it is kept as long as the task.",
			Params: []openapi.Param{fileNameParam, uploadParam}, Body: rest.AnyFile, Answer: wire.File{},
			Errors: rest.Codes(rest.BodyErrors, rest.WriteErrors, wire.CodeUploadQuota, wire.CodeDiskFull, "upgrade_needed"),
		},
		{
			Method: "GET", Pattern: "/uploads/:id", Needs: rest.TokenOrSubmit, Handle: a.uploadState,
			ID: "getUpload", Summary: "Find out how much of an interrupted upload has arrived",
			Doc:    "Ask the node that got the upload, within two minutes. The id is that of the header `Pytasks-Upload`.",
			Answer: wire.Upload{}, Errors: []string{wire.CodeNotFound},
		},
		{
			Method: "POST", Pattern: "/uploads/:id", Needs: rest.TokenOrSubmit, Handle: a.continueUpload,
			ID: "continueUpload", Summary: "Send the rest of an interrupted upload",
			Doc:  "The body is the end of the file, from `received` or earlier. The answer is that of `POST /files`.",
			Body: rest.AnyFile, Answer: wire.File{},
			Errors: rest.Codes(rest.BodyErrors, rest.WriteErrors, wire.CodeNotFound, wire.CodeUploadQuota, wire.CodeDiskFull),
		},
		{
			Method: "POST", Pattern: "/files/batch", Needs: rest.TokenOrSubmit, Handle: a.uploadBatch,
			ID: "uploadFiles", Summary: "Upload up to 256 files with 16 MiB in one request",
			Doc: "The body has each file after its size, a big-endian number of 8 bytes. After an error, some files may " +
				"be stored. If less than 128 MiB of the quota or the disk would stay free, the error is `upload_quota`: " +
				"use `POST /files` then.",
			Body: rest.AnyFile, Answer: wire.FileBatch{},
			Errors: rest.Codes(rest.BodyErrors, rest.WriteErrors, wire.CodeUploadQuota, wire.CodeDiskFull, "upgrade_needed"),
		},
		{
			Method: "POST", Pattern: "/files/read", Needs: rest.TokenOrSubmit, Handle: rest.WithBody(a.readBatch),
			ID: "getFiles", Summary: "Download up to 256 files with 16 MiB in one request",
			Doc: "The answer has each file after its size, a big-endian number of 8 bytes. The size is -1 for a file that " +
				"does not fit, or for which `GET /files/{sha256}` has an error.",
			Body: wire.FilesToRead{}, Answer: rest.AnyFile, Reads: true,
			Errors: rest.Codes(rest.BodyErrors, rest.ReadErrors),
		},
		{
			Method: "POST", Pattern: "/files/keep", Needs: rest.TokenOrSubmit, Handle: rest.WithBody(a.keepFiles),
			ID: "keepFiles", Summary: "Copy ephemeral values to a majority of the nodes",
			Doc: "An upload with the type `" + taskpacks.EphemeralType + "` has one copy until then. Other files are on " +
				"a majority already.",
			Body: wire.FilesToKeep{}, Answer: wire.FilesKept{},
			Errors: rest.Codes(rest.BodyErrors, rest.WriteErrors, wire.CodeDiskFull),
		},
		{
			Method: "GET", Pattern: "/files/:sha256", Needs: rest.TokenOrSubmit, NoLog: true, Handle: a.file,
			ID: "getFile", Summary: "Download a file that you have uploaded, or that a task of yours refers to",
			Answer: rest.AnyFile, OtherAnswers: partOfFile,
			Errors: rest.Codes(rest.ReadErrors, wire.CodeNotFound, "no_blob", wire.CodeValueLost, wire.CodeDiskFull),
		},
		{
			Method: "GET", Pattern: "/tasks", Needs: rest.TokenOrSubmit, Handle: a.listTypes,
			ID: "listTypes", Summary: "List the task types that the cluster can run, with their args",
			Params: typesParams, Answer: wire.TaskTypes{}, OtherAnswers: []openapi.Answer{notModified},
		},
		{
			Method: "POST", Pattern: RunPattern, Needs: rest.TokenOrSubmit, NoLog: true, Handle: a.run,
			ID: "runTask", Summary: "Submit a task of this type: the body has its args, the query its options",
			Params: runParams, Body: wire.Object{}, Answer: wire.Task{}, Or202: true, Errors: SubmitErrors,
		},
		{
			Method: "POST", Pattern: "/tasks/batch", Needs: rest.TokenOrSubmit, NoLog: true, Handle: a.submitBatch,
			ID: "submitBatch", Summary: "Submit up to 10,000 tasks, all or none",
			Params: []openapi.Param{IdempotencyParam}, Body: wire.Batch{}, Answer: wire.BatchQueued{},
			Errors: SubmitErrors,
		},
		{
			Method: "POST", Pattern: "/tasks/retry", Needs: rest.TokenOrSubmit, Handle: a.retryMany,
			ID: "retryTasks", Summary: "Retry all finished tasks that match a filter, newest first",
			Doc: "Without `status`, this also retries tasks that succeeded. " + bulkDoc +
				" A task has one retry, so repeating a request runs nothing twice.",
			Params: append(slices.Clip(bulkParams), retryReleaseParam), Answer: wire.Retried{},
			Errors: rest.Codes(SubmitErrors, rest.ReadErrors, wire.CodeNotFound, "bad_cursor"),
		},
		{
			Method: "POST", Pattern: "/tasks/cancel", Needs: rest.TokenOrSubmit, Handle: a.cancelMany, Cancels: true,
			ID: "cancelTasks", Summary: "Cancel all unfinished tasks that match a filter, newest first",
			Doc: bulkDoc, Params: append(slices.Clip(bulkParams), runningParam), Answer: wire.Cancelled{},
			Errors: rest.Codes(rest.ReadErrors, rest.WriteErrors, wire.CodeNotFound, "bad_cursor", "upgrade_needed"),
		},
		{
			Method: "POST", Pattern: "/tasks/delete", Needs: rest.TokenOrSubmit, Handle: a.deleteMany,
			ID: "deleteTasks", Summary: "Delete all finished tasks that match a filter, newest first",
			Doc:    "Without `status`, this also deletes tasks that succeeded. " + bulkDoc,
			Params: bulkParams, Answer: wire.DeletedMany{},
			Errors: rest.Codes(rest.ReadErrors, rest.WriteErrors, "bad_cursor", "upgrade_needed"),
		},
		{
			Method: "POST", Pattern: "/tasks/files/delete", Needs: rest.TokenOrSubmit, Handle: a.deleteFiles,
			ID: "deleteTaskFiles", Summary: "Delete the files of tasks that have succeeded, and keep the tasks",
			Doc: "It skips tasks whose results others may need: those of workflows, and those with `cache` or in an `after`. " +
				"The task of an Executor also loses its pickles: `data` in args or a result above 8 KiB.",
			Body: wire.FilesToDelete{}, Answer: wire.FilesDeleted{},
			Errors: rest.Codes(rest.BodyErrors, rest.ReadErrors, rest.WriteErrors, "upgrade_needed"),
		},
		{
			Method: "POST", Pattern: "/tasks/wait", Needs: rest.TokenOrSubmit, Handle: a.waitTasks, Reads: true,
			ID: "waitTasks", Summary: "Wait for up to 10,000 tasks, and get each one as soon as it is finished",
			Doc: "Each line of the answer is a Task in JSON, as `GET /task/{id}` returns it, but without the args. " +
				"If there is no such task, the line has its `id`, a `code` and a `message`. " +
				"While nothing happens, an empty line every few seconds shows that the connection works. " +
				"The answer ends after the last task. If it ends earlier, its last line has a `code` but no `id`: " +
				"`unfinished` means that the time in `?timeout=` is over, and `no_leader` that you should send the " +
				"remaining ids again, to another node if possible.",
			Params: []openapi.Param{waitTimeoutParam, missingParam}, Body: wire.Wait{}, Answer: rest.JSONLines,
			Errors: rest.Codes(rest.BodyErrors, rest.ReadErrors, wire.CodeBusy),
		},
		{
			Method: "GET", Pattern: "/limits", Needs: auth.TasksRead, Handle: a.limits, CatchUp: true,
			ID: "listLimits", Summary: "List the limits of task types, and how much of them is in use",
			Answer: wire.LimitList{},
		},
		{
			Method: "PUT", Pattern: "/limits/:type", Needs: auth.NodesWrite, Handle: rest.WithBody(a.setLimit),
			ID: "setLimit", Summary: "Limit how many tasks of a type run at once or start in a period, or pause the type",
			Body: wire.LimitChange{}, Answer: wire.Done{},
			Errors: rest.Codes(rest.BodyErrors, rest.WriteErrors, wire.CodeInvalid, "upgrade_needed"),
		},
		{
			Method: "DELETE", Pattern: "/limits/:type", Needs: auth.NodesWrite, Handle: a.removeLimit,
			ID: "removeLimit", Summary: "Remove the limit of a task type",
			Answer: wire.Done{}, Errors: rest.Codes(rest.WriteErrors, wire.CodeNotFound, "upgrade_needed"),
		},
	}, a.folderRoutes()...)
}

// SubmitErrors are the error codes of routes that queue tasks.
var SubmitErrors = slices.Concat(rest.BodyErrors, rest.WriteErrors, []string{
	wire.CodeUnknownType, wire.CodeUnknownRelease, wire.CodeInvalid, wire.CodeNoFile,
	"id_taken", "key_reused", "queue_full", wire.CodeDiskFull,
	"no_pack", wire.CodeBusy, "upgrade_needed",
})

var mailboxErrors = rest.Codes(rest.BodyErrors, rest.ReadErrors, wire.CodeBusy, wire.CodeConflict, "upgrade_needed")

// Answers that are neither a success nor a wire.Error.
var partOfFile = []openapi.Answer{
	{Status: 206, Doc: "The part of the file that the Range header asks for."},
	notModified,
	{Status: 416, Doc: "The file does not have the part that the Range header asks for."},
}

var notModified = openapi.Answer{Status: 304, Doc: "The content has not changed since the ETag in If-None-Match."}

// bulkDoc describes how to change all tasks that match a filter.
const bulkDoc = "Each request changes up to `limit` tasks. " +
	"Repeat it with `?cursor=` until the answer has no `next_cursor`."

// The parameters of the routes.
var (
	waitTimeoutParam = rest.Text("timeout",
		"End the answer after this time: seconds, or with a unit (`10m`). The default is to wait for all tasks.")
	missingParam = rest.InQuery("missing",
		"With `wait`, also wait for tasks that do not exist yet, instead of reporting them.",
		`{"type":"string","enum":["report","wait"],"default":"report"}`)
	runningParam = rest.InQuery("running",
		"With `finish`, an attempt that is running continues, and its outcome counts. The task stays `STARTED` "+
			"until then, and gets no further attempt.",
		`{"type":"string","enum":["stop","finish"],"default":"stop"}`)
	typesParams = []openapi.Param{
		rest.Text("type", "Only this type. `*` stands for any text."),
		rest.Text("fields",
			"With `meta`, list only the types that you may submit, and add `release`, `runs_code` and `meta`."),
	}
	retryReleaseParam = rest.Text("release",
		"The release to run the tasks on. By default, tasks of scripts run the same version again, and other tasks run "+
			"on the current release of their pack. `latest` is the newest version of a script that the owner of the task "+
			"has run.")
	IdempotencyParam = rest.Shared(openapi.Param{
		Name: "Idempotency-Key", In: openapi.InHeader,
		Doc: "Makes it safe to repeat the request: the same request with the same key gets the first answer again. " +
			"The cluster remembers a key for 24 h, unless there are too many newer ones (1,000,000 by default).",
		Schema: openapi.MustParse(fmt.Sprintf(`{"type":"string","minLength":1,"maxLength":%d}`, maxIdempotencyKey)),
	})
	runParams = slices.Concat([]openapi.Param{rest.WaitParam}, rest.OptionParams(), []openapi.Param{IdempotencyParam})
	// filterParams select tasks.
	filterParams = []openapi.Param{
		rest.Text("id", "Only tasks whose id begins with this."),
		rest.StatusParam("Only tasks with one of these statuses."),
		rest.Text("type", "Only tasks of this type. `*` stands for any text: `pack.*` means all tasks of a pack."),
		rest.Text("tag", "Only tasks with this tag."),
		rest.Text("owner", "Only tasks of this user."),
		rest.Text("node", "Only tasks whose last attempt was on this node."),
		rest.Text("error", "Only failed tasks with this text in the type or the message of their error. "+
			"Upper and lower case make no difference."),
		rest.Text("cause", "Only failed tasks of one group: the `cause` from `GET /tasks/failures`."),
		rest.Text("since", "Only tasks that were created since this time: RFC 3339, or how long ago it was (`1h`)."),
		rest.Text("until", "Only tasks that were created before this time."),
		rest.InQuery("retried", "Only tasks that have a retry, or with `false`, only those that have none.",
			`{"type":"boolean"}`),
		rest.Text("workflow", "Only tasks of the workflow with this id."),
		rest.Text("step", "Only the task of this step, and those of its parts. Requires `workflow`."),
		rest.Text("parent", "Only tasks that the task with this id has submitted, and its `on_abort` task."),
		rest.Text("run", "Only tasks of your run with this name, or of that of `owner`."),
	}
	failuresParams = append(
		slices.DeleteFunc(slices.Clone(filterParams), func(p openapi.Param) bool { return p.Name == "status" }),
		rest.LimitParam(MaxLimit, DefaultLimit), rest.ConsistencyParam,
	)
	listParams = append(slices.Clip(filterParams),
		rest.LimitParam(MaxLimit, DefaultLimit),
		rest.CursorParam,
		rest.ConsistencyParam,
		rest.Text("fields", "Also return these fields, separated by commas: `args`, `result`, `preview` (the beginning of the "+
			"args) and `retried_as`. A page ends early after 8 MiB of them."),
	)
	bulkParams = append(slices.Clip(filterParams),
		rest.Flag("all", "Change all tasks. Required if there is no filter."),
		rest.LimitParam(MaxLimit, MaxLimit),
		rest.CursorParam,
	)
	fileNameParam = rest.Text("name", "The name of the file. Without a Content-Type header, the type follows from its "+
		"extension.")
	uploadParam = openapi.Param{
		Name: uploadHeader, In: openapi.InHeader,
		Doc:    "A new, random id. If the connection breaks, `POST /uploads/{id}` can send the rest. It needs a Content-Length.",
		Schema: openapi.MustParse(fmt.Sprintf(`{"type":"string","minLength":1,"maxLength":%d}`, maxUploadID)),
	}
	omitArgsParam = rest.Flag("omit_args", "Leave out the `args`, which may be large.")
	followParam   = rest.InQuery("follow", "Continue until the task is finished.",
		`{"type":"string","enum":["1","0","true","false"]}`)
)

// Tasks submits tasks and reads their records. Its errors carry the codes of package fsm. Callers
// must not modify the records that it returns.
type Tasks interface {
	// Submit queues tasks, all or none, and waits for the commit. It may still read s after it
	// returns.
	Submit(ctx context.Context, s *fsm.Submit) (*fsm.Outcome, error)
	// Repeated returns the outcome of an earlier request with the Idempotency-Key of s, or nil if
	// there was none. It returns fsm.ErrKeyReused if that request was a different one.
	Repeated(ctx context.Context, s *fsm.Submit) (*fsm.Outcome, error)
	// Cancel revokes a task. With fsm.ErrFinished, the outcome may contain the task's status.
	Cancel(ctx context.Context, id string) (*fsm.Outcome, error)
	// Delete deletes a finished task. It returns fsm.ErrInvalid for a task of a workflow.
	Delete(ctx context.Context, id string) error
	// Task returns the record of a task, or fsm.ErrNotFound.
	Task(ctx context.Context, id string, c rest.Consistency) (*fsm.Task, error)
	// Wait waits until a task is finished and returns its record. If ctx ends first, it returns the
	// latest known record and no error.
	Wait(ctx context.Context, id string) (*fsm.Task, error)
	// WaitEach waits for several tasks, and passes each to out once it is finished. It returns nil
	// after the last one, and fsm.ErrNoLeader if this node is cut off from the cluster or shuts down.
	WaitEach(ctx context.Context, ids []string, out TaskReceiver) error
	// List returns tasks, newest first.
	List(ctx context.Context, f fsm.Filter, c rest.Consistency) (fsm.Page, error)
	// Count counts the tasks that List returns on all pages.
	Count(ctx context.Context, f fsm.Filter, c rest.Consistency) (fsm.StatusCounts, error)
	// Failures groups the failed tasks that match f by their cause.
	Failures(ctx context.Context, f fsm.Filter, c rest.Consistency) (fsm.Failures, error)
	// Blob opens the large args or result that a record refers to. It returns fsm.ErrNoBlob if no
	// reachable node has them.
	Blob(ctx context.Context, b *fsm.Blob) (io.ReadCloser, error)
	// Result opens the result of a task that has succeeded, as JSON. For a workflow step with
	// parts, that is the list of their results, which may not fit into memory.
	Result(ctx context.Context, t *fsm.Task) (io.ReadCloser, error)
	// Log reads what the attempts of a task have printed, and passes it to out in parts. With
	// follow, it continues until the task is finished or ctx ends.
	Log(ctx context.Context, id string, follow bool, out func(part []byte) error) error
	// Items reads what a task has yielded, passes it to out as JSON lines, and returns the task's
	// record. With follow, it continues until the task is finished or ctx ends, and passes an empty
	// line if there was nothing new for a while. If the task is retried after it has yielded some items,
	// Items first calls out with the number of the new attempt and no lines. The error is ErrNoItems if
	// the result of the finished task is not a list.
	Items(ctx context.Context, id string, follow bool, out func(attempt uint32, lines []byte) error) (*fsm.Task, error)
	// Stack returns the current stack trace of a running task as text, and the task's record. If
	// the task is not running, it returns only the record. If this kind of task has no stack
	// traces, the error is fsm.ErrNoStack.
	Stack(ctx context.Context, id string) ([]byte, *fsm.Task, error)
	// NodeName returns the name of a node by its number, or "" if it is unknown.
	NodeName(number uint32) string
	// Counts returns the numbers and sizes of all tasks.
	Counts() fsm.Counts
}

// TaskReceiver gets the tasks of WaitEach, one after the other. An error ends WaitEach.
//
// If a receiver also has the method WaitsForMissing() bool and it returns true, WaitEach never calls NotFound.
// It waits until there is a task with the id that the caller may see, and until that has finished.
type TaskReceiver interface {
	// MaySee reports whether the caller may see a task.
	MaySee(t *fsm.Task) bool
	// Finished gets a finished task that the caller may see.
	Finished(t *fsm.Task) error
	// NotFound gets the id of a task that does not exist, or that the caller may not see.
	NotFound(id string) error
	// Flush is called when no more tasks are finished at the moment, and every few seconds while
	// nothing happens.
	Flush() error
}
