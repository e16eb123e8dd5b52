package httpapi

import (
	"slices"

	"pytasks/httpapi/auth"
	"pytasks/httpapi/openapi"
	"pytasks/httpapi/wire"
)

// route is one operation of the API: how to serve it, and how to describe it in the OpenAPI
// document. Routes for GET also answer HEAD.
type route struct {
	method  string
	pattern string // in the syntax of httprouter
	needs   permission
	// handle returns an error, a *reply, or a value that is sent as JSON with the status 200. It returns
	// nil if it has written the answer itself. An error after the answer has begun closes the connection.
	handle func(*call) (any, error)
	// reads means that the route changes nothing, although its method is not GET.
	reads bool
	// catchUp makes the node catch up with the leader before it answers, which writes a log entry.
	// Routes that show nodes, packs, users or keys need it, so that a change made through one node
	// is visible on all others at once. Clients that poll can avoid the wait with
	// ?consistency=stale.
	catchUp bool

	id           string           // the name of the function in generated clients
	summary      string           // one line
	doc          string           // more details, in CommonMark; may be empty
	params       []openapi.Param  // in the query and in headers; those in the path come from the pattern
	body         any              // any value of the JSON body's type; nil means no body
	optionalBody bool             // requests without a body are valid, too
	answer       any              // any value of the type of the JSON answer with status 200, or a mediaType
	or202        bool             // the status is 202 if the task did not finish within ?wait=
	streams      bool             // the answer can also be a stream of events
	orLines      bool             // the answer can also be JSON lines
	otherAnswers []openapi.Answer // neither the normal answer nor errors, such as 304
	errors       []string         // error codes, except for those that every route can return
}

// routes returns all operations of the API. httprouter does not allow a fixed path segment next to
// a parameter for the same method. So actions on one task are below /task/:id/, and those on
// several tasks are below /tasks.
func (a *api) routes() []route {
	metrics := a.metricsHandler()
	return slices.Concat(workflowRoutes(), []route{
		{
			method: "GET", pattern: "/", needs: public, handle: (*call).dashboardPage,
			id: "dashboard", summary: "The dashboard, a web page", answer: html, otherAnswers: notModified,
		},
		{
			method: "GET", pattern: "/ui/:version/*file", needs: public, handle: (*call).dashboardFile,
			id: "dashboardFile", summary: "Get a file of the dashboard", answer: anyFile,
			otherAnswers: notModified, errors: codes(wire.CodeNoPath),
		},
		{
			method: "GET", pattern: "/docs", needs: public, handle: (*call).docsPage,
			id: "docsPage", summary: "This documentation as a web page", answer: html, otherAnswers: notModified,
		},
		{
			method: "GET", pattern: "/docs/:file", needs: public, handle: (*call).docsFile,
			id: "docsFile", summary: "Get a file of this page", answer: anyFile,
			otherAnswers: notModified, errors: codes(wire.CodeNoPath),
		},
		{
			method: "GET", pattern: "/openapi.json", needs: public, handle: (*call).openAPI,
			id: "getOpenAPI", summary: "Get this documentation as OpenAPI 3.1",
			doc:    "Callers who may see the task types get an operation for each of them.",
			answer: wire.Object{}, otherAnswers: notModified,
		},
		{
			method: "GET", pattern: "/swagger.json", needs: public, handle: (*call).swagger,
			id: "getSwagger", summary: "Get this documentation as Swagger 2.0, for older clients",
			answer: wire.Object{}, otherAnswers: notModified,
		},
		{
			method: "GET", pattern: "/simple/", needs: public, handle: (*call).packageList,
			id: "listPackages", summary: "Get a package index for pip, which contains the Python client",
			answer: html, otherAnswers: notModified,
		},
		{
			method: "GET", pattern: "/simple/pytasks/", needs: public, handle: (*call).packageIndex,
			id: "getPackage", summary: "Get a page with a link to the Python client",
			doc: "With a token, the package describes the task types to editors and type checkers. " +
				"The token can be the password of HTTP Basic.",
			answer: html, otherAnswers: notModified,
		},
		{
			method: "GET", pattern: "/simple/pytasks/:file", needs: public, handle: (*call).packageFile,
			id: "getPackageFile", summary: "Download the Python client",
			doc:    "`" + latestWheel + "` is the newest package, and `" + latestStubs + "` describes the task types.",
			answer: anyFile, otherAnswers: notModified,
			errors: codes(wire.CodeToken, "no_keys", wire.CodeForbidden, wire.CodeTimeout, wire.CodeNotFound),
		},
		{
			method: "GET", pattern: "/ping", needs: public, handle: (*call).ping,
			id: "ping", summary: "Check that this process answers", answer: wire.Ping{},
		},

		{
			method: "POST", pattern: "/task", needs: tokenOrSubmit, handle: (*call).submit,
			id: "submitTask", summary: "Submit a task; ?wait= waits for its result",
			params: []openapi.Param{waitParam, idempotencyParam}, body: wire.Submission{},
			answer: wire.Task{}, or202: true, errors: submitErrors,
		},
		{
			method: "GET", pattern: "/task", needs: tokenOrRead, handle: (*call).list,
			id: "listTasks", summary: "List tasks, newest first",
			params: listParams, answer: wire.TaskList{},
			errors: codes(readErrors, wire.CodeNotFound, "bad_cursor", "no_blob"),
		},
		{
			method: "GET", pattern: "/tasks/count", needs: tokenOrRead, handle: (*call).count,
			id: "countTasks", summary: "Count tasks by status",
			params: append(slices.Clip(filterParams), consistencyParam), answer: wire.Count{},
			errors: codes(readErrors, wire.CodeNotFound),
		},
		{
			method: "GET", pattern: "/tasks/failures", needs: tokenOrRead, handle: (*call).listFailures,
			id: "listFailures", summary: "Find out why tasks fail: group failed tasks by their cause",
			doc: "Tasks have the same cause if they have the same type and the same error. Numbers, ids and quoted texts in " +
				"the error may differ. After you have fixed a cause, `POST /tasks/retry?cause=` runs its tasks again.",
			params: failuresParams, answer: wire.Failures{}, errors: readErrors,
		},
		{
			method: "GET", pattern: "/task/:id", needs: tokenOrSubmit, handle: (*call).getTask,
			id: "getTask", summary: "Get the status and the result of a task; ?wait= waits for the result",
			params: []openapi.Param{waitParam, consistencyParam, omitArgsParam}, answer: wire.Task{}, or202: true,
			errors: codes(readErrors, wire.CodeNotFound, "no_blob"),
		},
		{
			method: "DELETE", pattern: "/task/:id", needs: tokenOrSubmit, handle: (*call).deleteTask,
			id: "deleteTask", summary: "Delete a finished task with its result, its log and its files",
			answer: wire.Deleted{},
			errors: codes(readErrors, writeErrors, wire.CodeNotFound, wire.CodeUnfinished, "conflict", "upgrade_needed"),
		},
		{
			method: "POST", pattern: "/task/:id/cancel", needs: tokenOrSubmit, handle: (*call).cancel,
			id: "cancelTask", summary: "Cancel an unfinished task", answer: wire.Revoked{},
			errors: codes(readErrors, writeErrors, wire.CodeNotFound, wire.CodeFinished),
		},
		{
			method: "POST", pattern: "/task/:id/retry", needs: tokenOrSubmit, handle: (*call).retry,
			id: "retryTask", summary: "Run a finished task again under a new id; ?wait= waits for its result",
			doc: "A task has one retry: repeating the request returns the same new task. " +
				"To run it once more, retry the new id.",
			params: []openapi.Param{waitParam, retryReleaseParam, idempotencyParam}, answer: wire.Task{}, or202: true,
			errors: codes(submitErrors, readErrors, wire.CodeNotFound, wire.CodeUnfinished, "conflict", "no_blob"),
		},
		{
			method: "GET", pattern: "/task/:id/explain", needs: tokenOrSubmit, handle: (*call).explain,
			id: "explainTask", summary: "Find out why a task has not started yet",
			answer: wire.Explanation{}, errors: codes(readErrors, wire.CodeNotFound),
		},
		{
			method: "GET", pattern: "/task/:id/logs", needs: tokenOrSubmit, handle: (*call).taskLog,
			id: "getTaskLog", summary: "Get what a task has printed; ?follow=1 continues until it is finished",
			doc: "With `Accept: application/x-ndjson`, each line is `{\"after\", \"text\"}`, or has `base64` instead " +
				"of `text`. Empty lines keep the connection open. The last line is `{\"end\": true}`.",
			params: []openapi.Param{
				followParam, inQuery("after", "For JSON lines: continue after the line that had this `after`.", anyString),
			},
			answer: plainText, orLines: true, errors: codes(readErrors, wire.CodeNotFound),
		},
		{
			method: "GET", pattern: "/task/:id/events", needs: tokenOrSubmit, handle: (*call).taskEvents,
			id: "getTaskEvents", summary: "Get the history of a task, then its changes until it is finished",
			doc:    eventsDoc,
			params: []openapi.Param{lastEventParam, afterParam, eventWaitParam},
			answer: wire.EventPage{}, streams: true, otherAnswers: noMoreEvents,
			errors: codes(readErrors, wire.CodeNotFound, "upgrade_needed"),
		},
		{
			method: "GET", pattern: "/task/:id/stack", needs: tokenOrSubmit, handle: (*call).taskStack,
			id: "getTaskStack", summary: "Get the current stack trace of a running task",
			doc: "It looks like a Python traceback. This works for tasks in Python, and for the Go tasks that are part of " +
				"pytasks. The task keeps running.",
			answer: plainText,
			errors: codes(readErrors, wire.CodeNotFound, wire.CodeNotRunning, wire.CodeNoStack, wire.CodeBusy, "upgrade_needed"),
		},
		{
			method: "GET", pattern: "/task/:id/items", needs: tokenOrSubmit, handle: (*call).taskItems,
			id: "getTaskItems", summary: "Get what a task has yielded; ?follow=1 continues until it is finished",
			doc: "Each line is a JSON object. A line with `item` is the next item. A line with `attempt` says that the task " +
				"has started again, so discard the items before it. A line with `status` is the last one. " +
				"An empty line shows that the connection works.",
			params: []openapi.Param{followParam}, answer: jsonLines,
			errors: codes(readErrors, wire.CodeNotFound, wire.CodeNoItems, "no_blob"),
		},
		{
			method: "GET", pattern: "/task/:id/files", needs: tokenOrSubmit, handle: (*call).taskFiles,
			id: "listTaskFiles", summary: "List the files that a task takes and returns",
			answer: wire.TaskFileList{}, errors: codes(readErrors, wire.CodeNotFound),
		},
		{
			method: "GET", pattern: "/task/:id/files/:name", needs: tokenOrSubmit, handle: (*call).taskFile,
			id: "getTaskFile", summary: "Download a file of a task, by its name or its SHA-256",
			answer: anyFile, otherAnswers: partOfFile,
			errors: codes(readErrors, wire.CodeNotFound, "no_blob", wire.CodeDiskFull),
		},
		{
			method: "POST", pattern: "/files", needs: tokenOrSubmit, handle: (*call).upload,
			id: "uploadFile", summary: "Upload a file for the args of tasks",
			doc: "Send the content as the body, and put the answer into the args of a task. A file that no task uses is " +
				"deleted after an hour. Otherwise, it is kept as long as the task.",
			params: []openapi.Param{fileNameParam}, body: anyFile, answer: wire.File{},
			errors: codes(bodyErrors, writeErrors, wire.CodeUploadQuota, wire.CodeDiskFull, "upgrade_needed"),
		},
		{
			method: "GET", pattern: "/files/:sha256", needs: tokenOrSubmit, handle: (*call).file,
			id: "getFile", summary: "Download a file that you have uploaded, or that a task of yours refers to",
			answer: anyFile, otherAnswers: partOfFile,
			errors: codes(readErrors, wire.CodeNotFound, "no_blob", wire.CodeDiskFull),
		},
		{
			method: "GET", pattern: "/tasks", needs: tokenOrSubmit, handle: (*call).listTypes,
			id: "listTypes", summary: "List the task types that the cluster can run, with their args",
			answer: wire.TaskTypes{},
		},
		{
			method: "POST", pattern: runPattern, needs: tokenOrSubmit, handle: (*call).run,
			id: "runTask", summary: "Submit a task of this type: the body has its args, the query its options",
			params: runParams, body: wire.Object{}, answer: wire.Task{}, or202: true, errors: submitErrors,
		},
		{
			method: "POST", pattern: "/tasks/batch", needs: tokenOrSubmit, handle: (*call).submitBatch,
			id: "submitBatch", summary: "Submit up to 10,000 tasks, all or none",
			params: []openapi.Param{idempotencyParam}, body: wire.Batch{}, answer: wire.BatchQueued{},
			errors: submitErrors,
		},
		{
			method: "POST", pattern: "/tasks/retry", needs: tokenOrSubmit, handle: (*call).retryMany,
			id: "retryTasks", summary: "Retry all finished tasks that match a filter, newest first",
			doc: "Without `status`, this also retries tasks that succeeded. " + bulkDoc +
				" A task has one retry, so repeating a request runs nothing twice.",
			params: append(slices.Clip(bulkParams), retryReleaseParam), answer: wire.Retried{},
			errors: codes(submitErrors, readErrors, wire.CodeNotFound, "bad_cursor"),
		},
		{
			method: "POST", pattern: "/tasks/cancel", needs: tokenOrSubmit, handle: (*call).cancelMany,
			id: "cancelTasks", summary: "Cancel all unfinished tasks that match a filter, newest first",
			doc: bulkDoc, params: bulkParams, answer: wire.Cancelled{},
			errors: codes(readErrors, writeErrors, wire.CodeNotFound, "bad_cursor"),
		},
		{
			method: "POST", pattern: "/tasks/delete", needs: tokenOrSubmit, handle: (*call).deleteMany,
			id: "deleteTasks", summary: "Delete all finished tasks that match a filter, newest first",
			doc:    "Without `status`, this also deletes tasks that succeeded. " + bulkDoc,
			params: bulkParams, answer: wire.DeletedMany{},
			errors: codes(readErrors, writeErrors, "bad_cursor", "upgrade_needed"),
		},
		{
			method: "POST", pattern: "/tasks/wait", needs: tokenOrSubmit, handle: (*call).waitTasks, reads: true,
			id: "waitTasks", summary: "Wait for up to 10,000 tasks, and get each one as soon as it is finished",
			doc: "Each line of the answer is a Task in JSON, as `GET /task/{id}` returns it, but without the args. " +
				"If there is no such task, the line has its `id`, a `code` and a `message`. " +
				"While nothing happens, an empty line every few seconds shows that the connection works. " +
				"The answer ends after the last task. If it ends earlier, its last line has a `code` but no `id`: " +
				"`unfinished` means that the time in `?timeout=` is over, and `no_leader` that you should send the " +
				"remaining ids again, to another node if possible.",
			params: []openapi.Param{waitTimeoutParam}, body: wire.Wait{}, answer: jsonLines,
			errors: codes(bodyErrors, readErrors, wire.CodeBusy),
		},

		{
			method: "GET", pattern: "/schedules", needs: tokenOrSubmit, handle: (*call).schedules, catchUp: true,
			id: "listSchedules", summary: "List your schedules, or all if you may read everything",
			answer: wire.ScheduleList{},
		},
		{
			method: "POST", pattern: "/schedules", needs: tokenOrSubmit, handle: (*call).putSchedule,
			id: "putSchedule", summary: "Run a task at certain times: create a schedule, or replace the one with this name",
			doc: "The tasks belong to you, and each run checks your permissions. If you replace a schedule, it stays paused " +
				"if it was. Its next run stays at the same time, unless you change the times.",
			body: scheduleChange{}, answer: wire.Schedule{}, errors: codes(submitErrors, "conflict"),
		},
		{
			method: "GET", pattern: "/schedules/:name", needs: tokenOrSubmit, handle: (*call).schedule, catchUp: true,
			id: "getSchedule", summary: "Get a schedule with its next and its last runs", answer: wire.Schedule{},
			errors: codes(wire.CodeNotFound),
		},
		{
			method: "DELETE", pattern: "/schedules/:name", needs: tokenOrSubmit, handle: (*call).removeSchedule,
			id: "removeSchedule", summary: "Remove a schedule; its tasks continue",
			answer: wire.Done{}, errors: scheduleErrors,
		},
		{
			method: "POST", pattern: "/schedules/:name/pause", needs: tokenOrSubmit, handle: (*call).pauseSchedule,
			id: "pauseSchedule", summary: "Pause a schedule", answer: wire.Schedule{}, errors: scheduleErrors,
		},
		{
			method: "POST", pattern: "/schedules/:name/resume", needs: tokenOrSubmit, handle: (*call).resumeSchedule,
			id: "resumeSchedule", summary: "Resume a paused schedule; runs during the pause do not count as missed",
			answer: wire.Schedule{}, errors: scheduleErrors,
		},
		{
			method: "POST", pattern: "/schedules/:name/run", needs: tokenOrSubmit, handle: (*call).runSchedule,
			id: "runSchedule", summary: "Run the task of a schedule now; ?wait= waits for its result",
			params: []openapi.Param{waitParam}, answer: wire.Task{}, or202: true,
			errors: codes(scheduleErrors, "queue_full", wire.CodeTooLarge, wire.CodeDiskFull, "no_pack"),
		},

		{
			method: "GET", pattern: "/events", needs: tokenOrRead, handle: (*call).events,
			id: "getEvents", summary: "Follow the changes of tasks and workflows",
			doc: eventsDoc + " To continue after a break, send the id of your last event to any node. If the events after it " +
				"are no longer kept, you get a 410 with the code `events_gone`.",
			params: eventParams, answer: wire.EventPage{}, streams: true,
			errors: codes(readErrors, "events_gone", "upgrade_needed"),
		},
		{
			method: "GET", pattern: "/webhooks", needs: auth.Admin, handle: (*call).webhooks, catchUp: true,
			id: "listWebhooks", summary: "List the webhooks, and whether they accept their events",
			answer: wire.WebhookList{},
		},
		{
			method: "GET", pattern: "/webhooks/:name", needs: auth.Admin, handle: (*call).webhook, catchUp: true,
			id: "getWebhook", summary: "Get a webhook", answer: wire.Webhook{}, errors: codes(wire.CodeNotFound),
		},
		{
			method: "PUT", pattern: "/webhooks/:name", needs: auth.Admin, handle: (*call).putWebhook,
			id: "setWebhook", summary: "Send events to a URL, signed as in standardwebhooks.com",
			doc: "Creates the webhook, or replaces it. Each event is sent again until the webhook answers with a status from " +
				"200 to 299, for up to a day. By default, a webhook gets an event when a task or a workflow finishes.",
			body: webhookChange{}, answer: wire.Webhook{},
			errors: codes(bodyErrors, writeErrors, wire.CodeInvalid, wire.CodeNotFound, "conflict", "upgrade_needed"),
		},
		{
			method: "DELETE", pattern: "/webhooks/:name", needs: auth.Admin, handle: (*call).removeWebhook,
			id: "removeWebhook", summary: "Remove a webhook", answer: wire.Done{},
			errors: codes(writeErrors, wire.CodeNotFound, "upgrade_needed"),
		},
		{
			method: "POST", pattern: "/webhooks/:name/test", needs: auth.Admin, handle: (*call).testWebhook,
			id: "testWebhook", summary: "Send a message of the type test to a webhook, and get its answer",
			doc:    "If the webhook was disabled and accepts the message, it gets events again.",
			answer: wire.WebhookTest{}, errors: codes(writeErrors, wire.CodeNotFound, "conflict"),
		},

		{
			method: "GET", pattern: "/packs", needs: tokenOrRead, handle: (*call).packs, catchUp: true,
			id: "listPacks", summary: "List the packs of the cluster, and the nodes that have them",
			answer: wire.PackList{},
		},
		{
			method: "POST", pattern: "/packs", needs: auth.PacksWrite, handle: (*call).installPack,
			id: "installPack", summary: "Install a pack: send an archive, or JSON with the URL or the name of a pack",
			doc: "The installation continues if the connection ends; repeat the request to get its outcome. With " +
				"`Accept: application/x-ndjson`, a slow one has the status 200 and sends empty lines. " +
				"Its last line is the pack, or an error with its `status`.",
			params: installParams, body: wire.PackFrom{}, answer: wire.Pack{}, orLines: true, errors: packErrors,
		},
		{
			method: "GET", pattern: "/packs/:name", needs: tokenOrSubmit, handle: (*call).pack,
			id: "getPack", summary: "Get a pack and the JSON Schema of its task types",
			doc:    "Callers who may read everything also see its releases and nodes.",
			params: []openapi.Param{releaseParam}, answer: wire.Pack{}, errors: codes(wire.CodeNotFound),
		},
		{
			method: "DELETE", pattern: "/packs/:name", needs: auth.PacksWrite, handle: (*call).removePack,
			id: "removePack", summary: "Remove a pack; with ?force=true, unfinished tasks that need it fail",
			params: removeParams, answer: wire.Done{}, errors: packErrors,
		},
		{
			method: "POST", pattern: "/packs/:name/rollback", needs: auth.PacksWrite, handle: (*call).rollBackPack,
			id: "rollBackPack", summary: "Run new tasks on the previous release of a pack, or on ?release=",
			params: []openapi.Param{releaseParam}, answer: wire.Pack{}, errors: packErrors,
		},
		{
			method: "GET", pattern: "/env", needs: auth.PacksWrite, handle: (*call).env, catchUp: true,
			id: "listEnv", summary: "List the environment variables for tasks, without their values",
			answer: wire.EnvList{},
		},
		{
			method: "POST", pattern: "/env", needs: auth.PacksWrite, handle: (*call).setEnv,
			id: "setEnv", summary: "Set an environment variable for the tasks of a pack that declare it",
			body: envChange{}, answer: wire.Done{},
			errors: codes(bodyErrors, writeErrors, wire.CodeInvalid, "upgrade_needed"),
		},
		{
			method: "DELETE", pattern: "/env/:name", needs: auth.PacksWrite, handle: (*call).removeEnv,
			id: "removeEnv", summary: "Remove an environment variable for tasks",
			params: []openapi.Param{envPackParam}, answer: wire.Done{},
			errors: codes(writeErrors, wire.CodeNotFound, "upgrade_needed"),
		},
		{
			method: "GET", pattern: "/limits", needs: auth.TasksRead, handle: (*call).limits, catchUp: true,
			id: "listLimits", summary: "List the limits of task types, and how much of them is in use",
			answer: wire.LimitList{},
		},
		{
			method: "PUT", pattern: "/limits/:type", needs: auth.NodesWrite, handle: (*call).setLimit,
			id: "setLimit", summary: "Limit how many tasks of a type run at once or start in a period, or pause the type",
			body: wire.LimitChange{}, answer: wire.Done{},
			errors: codes(bodyErrors, writeErrors, wire.CodeInvalid, "upgrade_needed"),
		},
		{
			method: "DELETE", pattern: "/limits/:type", needs: auth.NodesWrite, handle: (*call).removeLimit,
			id: "removeLimit", summary: "Remove the limit of a task type",
			answer: wire.Done{}, errors: codes(writeErrors, wire.CodeNotFound, "upgrade_needed"),
		},

		{
			method: "GET", pattern: "/token", needs: public, handle: (*call).token,
			id: "getToken", summary: "Get a token for a user and a password in a JSON body",
			doc:  "Browsers cannot send a body with GET. Use POST, which does the same.",
			body: wire.Credentials{}, answer: wire.Token{}, errors: loginErrors,
		},
		{
			method: "POST", pattern: "/token", needs: public, handle: (*call).token,
			id: "makeToken", summary: "Get a token for a user and a password",
			doc: "You can use HTTP Basic instead of the body. Without a body, the header `Authorization: Bearer TOKEN` " +
				"renews a token until 24 hours after its login.",
			body: wire.Credentials{}, answer: wire.Token{},
			errors: codes(loginErrors, wire.CodeToken, wire.CodeForbidden),
		},
		{
			method: "POST", pattern: "/token/code", needs: anyToken, handle: (*call).makeLoginCode,
			id: "makeLoginCode", summary: "Get a code that signs a browser in as you",
			doc: "Open `/#login=CODE` in the browser. The page then exchanges the code for a token with `POST /token`. " +
				"A code works once, and only at this node.",
			params: []openapi.Param{codeLifetimeParam}, answer: wire.Code{},
		},
		{
			method: "GET", pattern: "/token/code", needs: public, handle: (*call).loginCode,
			id: "getLoginCode", summary: "Check that nobody has used a code yet",
			doc:    "Send the code as the header `Authorization: Bearer CODE`.",
			answer: wire.Code{}, errors: codes(wire.CodeNotFound),
		},
		{
			method: "GET", pattern: "/whoami", needs: anyone, handle: (*call).whoami,
			id: "whoami", summary: "Show who you are and what you may do, with or without a token",
			answer: wire.Whoami{},
		},
		{
			method: "GET", pattern: "/protected", needs: anyToken, handle: (*call).protected,
			id: "getClaims", summary: "Show what your token allows", answer: wire.Object{},
		},
		{
			method: "GET", pattern: "/.well-known/jwks.json", needs: public, handle: (*call).publicKeys,
			id: "getPublicKeys", summary: "Get the public keys that verify tokens", answer: wire.JWKS{},
		},
		{
			method: "GET", pattern: "/keys", needs: auth.Admin, handle: (*call).keys, catchUp: true,
			id: "listKeys", summary: "List the signing keys of tokens", answer: wire.KeyList{},
		},
		{
			method: "POST", pattern: "/keys/rotate", needs: auth.Admin, handle: (*call).rotateKeys,
			id: "rotateKeys", summary: "Sign tokens with a new key",
			doc:    "Tokens that were signed with an older key stay valid until they expire.",
			answer: wire.KeyList{}, errors: changeErrors,
		},
		{
			method: "GET", pattern: "/users", needs: auth.UsersWrite, handle: (*call).users, catchUp: true,
			id: "listUsers", summary: "List the users", answer: wire.UserList{},
		},
		{
			method: "POST", pattern: "/users", needs: auth.UsersWrite, handle: (*call).putUser,
			id: "putUser", summary: "Create or change a user",
			body: userChange{}, answer: wire.User{}, errors: codes(changeErrors, "name_reserved", "upgrade_needed"),
		},
		{
			method: "GET", pattern: "/users/:name", needs: auth.UsersWrite, handle: (*call).user, catchUp: true,
			id: "getUser", summary: "Get a user", answer: wire.User{}, errors: codes(readErrors, wire.CodeNotFound),
		},
		{
			method: "DELETE", pattern: "/users/:name", needs: auth.UsersWrite, handle: (*call).removeUser,
			id: "removeUser", summary: "Remove a user and revoke their tokens",
			doc:    "Their tasks remain, so the name stays reserved.",
			answer: wire.Done{}, errors: changeErrors,
		},
		{
			method: "POST", pattern: "/users/:name/password", needs: anyToken, handle: (*call).changePassword,
			id: "changePassword", summary: "Change a password and revoke the user's older tokens",
			doc:  "You can change your own password. For another user's password, you need the `users:write` scope.",
			body: passwordChange{}, answer: wire.Done{}, errors: codes(changeErrors, wire.CodeCredentials),
		},
		{
			method: "GET", pattern: "/audit", needs: auth.AuditRead, handle: (*call).audit, catchUp: true,
			id: "listAudit", summary: "Get the audit log, which shows who changed what",
			doc:    "Each line is an AuditLine in JSON.",
			params: auditParams, answer: jsonLines, errors: readErrors,
		},

		{
			method: "GET", pattern: "/cluster", needs: auth.TasksRead, handle: (*call).cluster, catchUp: true,
			id: "getCluster", summary: "Get the state and the health of the cluster as this node sees it",
			answer: wire.Cluster{},
		},
		{
			method: "GET", pattern: "/stats", needs: auth.TasksRead, handle: (*call).stats,
			id: "getStats", summary: "Get how many tasks were submitted and finished in the last hour, and how long they took",
			doc: "Each node counts by itself, so this works without a leader. A node that has just started does not count " +
				"tasks that were deleted before.",
			params: []openapi.Param{stepParam}, answer: wire.Stats{},
		},
		{
			method: "GET", pattern: "/cluster/secret", needs: auth.Admin, handle: (*call).secret, catchUp: true,
			id: "getSecretRotation", summary: "Get the progress of a change of the cluster's secret",
			answer: wire.Rotation{},
		},
		{
			method: "POST", pattern: "/cluster/secret", needs: auth.Admin, handle: (*call).rotateSecret,
			id: "rotateSecret", summary: "Replace the cluster's secret",
			body: secretChange{}, answer: wire.Rotation{}, errors: changeErrors,
		},
		{
			method: "POST", pattern: "/cluster/stepdown", needs: auth.NodesWrite, handle: (*call).stepDown,
			id: "stepDown", summary: "Transfer leadership to another node", answer: wire.Leader{},
			errors: codes(writeErrors, "no_successor"),
		},
		{
			method: "GET", pattern: "/snapshot", needs: auth.Admin, handle: (*call).snapshot,
			id: "getSnapshot", summary: "Download a snapshot of the whole cluster", answer: anyFile,
			errors: codes(readErrors, wire.CodeBusy, wire.CodeDiskFull),
		},
		{
			method: "GET", pattern: "/nodes", needs: auth.TasksRead, handle: (*call).nodes, catchUp: true,
			id: "listNodes", summary: "List the nodes of the cluster", answer: wire.NodeList{},
		},
		{
			method: "POST", pattern: "/nodes/:name/drain", needs: auth.NodesWrite, handle: (*call).drainNode,
			id: "drainNode", summary: "Stop giving tasks to a node until it is resumed",
			params: drainParams, answer: wire.Done{},
			errors: codes(writeErrors, wire.CodeNotFound, "last_node", "no_successor"),
		},
		{
			method: "DELETE", pattern: "/nodes/:name/drain", needs: auth.NodesWrite, handle: (*call).resumeNode,
			id: "resumeNode", summary: "Give tasks to a drained node again",
			answer: wire.Done{}, errors: codes(writeErrors, wire.CodeNotFound),
		},
		{
			method: "POST", pattern: "/nodes/:name/labels", needs: auth.NodesWrite, handle: (*call).labelNode,
			id: "labelNode", summary: "Change the labels of a node",
			params: []openapi.Param{forgetParam}, body: wire.LabelChange{}, answer: wire.Done{},
			errors: codes(writeErrors, bodyErrors, wire.CodeInvalid, wire.CodeNotFound),
		},
		{
			method: "DELETE", pattern: "/nodes/:name", needs: auth.NodesWrite, handle: (*call).removeNode,
			id: "removeNode", summary: "Remove a node that will not come back; ?force=true also removes a running node",
			params: []openapi.Param{evictParam}, answer: wire.Done{},
			errors: codes(writeErrors, wire.CodeNotFound, "unsafe", "copying", "node_alive"),
		},

		{
			method: "GET", pattern: "/livez", needs: public, handle: (*call).livez,
			id: "livez", summary: "Liveness check: this process is running", answer: plainText,
		},
		{
			method: "GET", pattern: "/readyz", needs: public, handle: (*call).readyz,
			id: "readyz", summary: "Readiness check: this node can handle requests",
			answer: plainText, otherAnswers: notReady,
		},
		{
			method: "GET", pattern: "/metrics", needs: auth.MetricsRead,
			handle: func(c *call) (any, error) {
				metrics.ServeHTTP(c, c.r)
				return nil, nil
			},
			id: "metrics", summary: "Get metrics for Prometheus, which may use HTTP Basic instead of a token",
			params: metricsParams, answer: plainText, errors: codes(readErrors, wire.CodeCredentials),
		},
	})
}

// Error codes that several routes share.
var (
	readErrors   = []string{"no_leader", wire.CodeTimeout}
	writeErrors  = []string{"no_leader", wire.CodeUnknown}
	bodyErrors   = []string{wire.CodeBadRequest, wire.CodeTooLarge}
	submitErrors = slices.Concat(bodyErrors, writeErrors, []string{
		wire.CodeUnknownType, wire.CodeUnknownRelease, wire.CodeInvalid, wire.CodeNoFile,
		"id_taken", "key_reused", "queue_full", wire.CodeDiskFull,
		"no_pack", wire.CodeBusy, "upgrade_needed",
	})
	scheduleErrors = codes(writeErrors, wire.CodeNotFound, wire.CodeInvalid, "conflict", "upgrade_needed")
	loginErrors    = slices.Concat(bodyErrors, readErrors, []string{wire.CodeCredentials, "no_keys"})
	changeErrors   = slices.Concat(bodyErrors, readErrors, writeErrors, []string{
		wire.CodeInvalid, wire.CodeNotFound, "last_admin", "conflict",
	})
	packErrors = slices.Concat(bodyErrors, readErrors, writeErrors, []string{
		wire.CodeNotFound, wire.CodeBadPack, "pack_busy", wire.CodeDiskFull, "conflict", "upgrade_needed",
	})
)

// codes joins error codes and lists of error codes.
func codes(lists ...any) (all []string) {
	for _, l := range lists {
		switch v := l.(type) {
		case string:
			all = append(all, v)
		case []string:
			all = append(all, v...)
		}
	}
	return all
}

// allErrors returns all error codes that a route can return, sorted.
func (rt *route) allErrors() []string {
	all := slices.Concat(rt.errors, []string{wire.CodeInternal, wire.CodeTooMany})
	if rt.needs != public {
		all = append(all, wire.CodeToken, "no_keys", wire.CodeForbidden, wire.CodeTimeout, wire.CodeBadRequest)
	}
	slices.Sort(all)
	return slices.Compact(all)
}
