package httpapi

import (
	"fmt"
	"slices"

	"pytasks/httpapi/openapi"
	"pytasks/httpapi/wire"
)

// This file has the parameters and the special answers of routes, for the OpenAPI document.

// Answers that are neither a success nor a wire.Error.
var (
	notModified = []openapi.Answer{{
		Status: 304, Doc: "The content has not changed since the ETag in If-None-Match.",
	}}
	partOfFile = []openapi.Answer{
		{Status: 206, Doc: "The part of the file that the Range header asks for."},
		{Status: 304, Doc: "The content has not changed since the ETag in If-None-Match."},
		{Status: 416, Doc: "The file does not have the part that the Range header asks for."},
	}
	noMoreEvents = []openapi.Answer{{
		Status: 204, Doc: "You have all events, and there will be no more. After this answer, browsers do not connect again.",
	}}
	notReady = []openapi.Answer{{
		Status: 503, Doc: "A check failed.",
		Content: []openapi.Content{{Type: string(plainText), Schema: stringSchema}},
	}}
)

var stringSchema = openapi.Object{{Name: "type", Value: "string"}}

func inQuery(name, doc, schema string) openapi.Param {
	return openapi.Param{Name: name, In: openapi.InQuery, Doc: doc, Schema: openapi.MustParse(schema)}
}

// repeatable returns a query parameter that can occur several times.
func repeatable(name, doc string) openapi.Param {
	return openapi.Param{Name: name, In: openapi.InQuery, Doc: doc, Schema: stringSchema, Many: true}
}

// limitParam returns the parameter for the length of a page.
func limitParam(most, normal int) openapi.Param {
	return inQuery("limit", "", fmt.Sprintf(`{"type":"integer","minimum":1,"maximum":%d,"default":%d}`, most, normal))
}

// shared returns a parameter that several operations have. The document defines it once.
func shared(p openapi.Param) openapi.Param {
	p.Shared = p.Name
	return p
}

// optionParams returns the query parameters that are options of a task.
func optionParams() (params []openapi.Param) {
	for _, o := range wire.OptionsIn(wire.InQuery) {
		p := inQuery(o.Param(), o.TextDescription(), o.QuerySchema())
		p.Many = o.Repeats()
		params = append(params, shared(p))
	}
	return params
}

// eventsDoc describes the three formats in which clients can get events.
const eventsDoc = "The answer is a stream of server-sent events. With `Accept: application/x-ndjson`, it is a " +
	"stream of JSON lines, and with `?wait=`, a JSON object with a list of events. The events look the same in all three."

// bulkDoc describes how to change all tasks that match a filter.
const bulkDoc = "Each request changes up to `limit` tasks. " +
	"Repeat it with `?cursor=` until the answer has no `next_cursor`."

const (
	anyString = `{"type":"string"}`
	flag      = `{"type":"boolean","default":false}`
)

// The parameters of the routes.
var (
	waitParam = shared(inQuery("wait",
		"Wait up to this time for the result: seconds, or with a unit (`10s`). "+
			"The status is 202 if the task is not finished by then.", anyString))
	waitTimeoutParam = inQuery("timeout",
		"End the answer after this time: seconds, or with a unit (`10m`). The default is to wait for all tasks.", anyString)
	consistencyParam = inQuery("consistency",
		"`stale` returns the data of this node. "+
			"`linearizable` includes every change that was confirmed before the request.",
		`{"type":"string","enum":["default","stale","linearizable"]}`)
	releaseParam      = inQuery("release", "One of the pack's releases.", anyString)
	retryReleaseParam = inQuery("release",
		"The release to run the tasks on. By default, tasks of scripts run the same version again, and other tasks run "+
			"on the current release of their pack. `latest` is the newest version of a script that the owner of the task "+
			"has run.", anyString)
	idempotencyParam = shared(openapi.Param{
		Name: "Idempotency-Key", In: openapi.InHeader,
		Doc: "Makes it safe to repeat the request: the same request with the same key gets the first answer again. " +
			"The cluster remembers a key for 24 h, unless there are too many newer ones (1,000,000 by default).",
		Schema: openapi.MustParse(fmt.Sprintf(`{"type":"string","minLength":1,"maxLength":%d}`, maxIdempotencyKey)),
	})
	runParams = slices.Concat([]openapi.Param{waitParam}, optionParams(), []openapi.Param{idempotencyParam})
	// filterParams select tasks.
	filterParams = []openapi.Param{
		inQuery("id", "Only tasks whose id begins with this.", anyString),
		{
			Name: "status", In: openapi.InQuery, Doc: "Only tasks with one of these statuses.", Many: true,
			Schema: openapi.MustParse(wire.Status("").JSONSchema()),
		},
		inQuery("type", "Only tasks of this type. `*` stands for any text: `pack.*` means all tasks of a pack.", anyString),
		inQuery("tag", "Only tasks with this tag.", anyString),
		inQuery("owner", "Only tasks of this user.", anyString),
		inQuery("node", "Only tasks whose last attempt was on this node.", anyString),
		inQuery("error", "Only failed tasks with this text in the type or the message of their error. "+
			"Upper and lower case make no difference.", anyString),
		inQuery("cause", "Only failed tasks of one group: the `cause` from `GET /tasks/failures`.", anyString),
		inQuery("since", "Only tasks that were created since this time: RFC 3339, or how long ago it was (`1h`).", anyString),
		inQuery("until", "Only tasks that were created before this time.", anyString),
		inQuery("retried", "Only tasks that have a retry, or with `false`, only those that have none.", `{"type":"boolean"}`),
		inQuery("workflow", "Only tasks of the workflow with this id.", anyString),
		inQuery("step", "Only the task of this step, and those of its parts. Requires `workflow`.", anyString),
	}
	failuresParams = append(
		slices.DeleteFunc(slices.Clone(filterParams), func(p openapi.Param) bool { return p.Name == "status" }),
		limitParam(maxLimit, defaultLimit), consistencyParam,
	)
	listParams = append(slices.Clip(filterParams),
		limitParam(maxLimit, defaultLimit),
		cursorParam,
		consistencyParam,
		inQuery("fields", "Also return these fields, separated by commas: `args`, `result`, `preview` (the beginning of the "+
			"args) and `retried_as`. A page ends early after 8 MiB of them.", anyString),
	)
	bulkParams = append(slices.Clip(filterParams),
		inQuery("all", "Change all tasks. Required if there is no filter.", flag),
		limitParam(maxLimit, maxLimit),
		cursorParam,
	)
	lastEventParam = shared(openapi.Param{
		Name: "Last-Event-ID", In: openapi.InHeader, Schema: stringSchema,
		Doc: "The id of your last event. Browsers send it when they connect again.",
	})
	afterParam = shared(inQuery("after",
		"The same as Last-Event-ID, for clients that cannot send headers.", anyString))
	eventWaitParam = inQuery("wait",
		"Answer with a JSON object instead of a stream, and wait up to this time for events: "+
			"seconds, or with a unit (`30s`).", anyString)
	eventParams = []openapi.Param{
		lastEventParam, afterParam, eventWaitParam,
		inQuery("since", "Start with the events since this time: RFC 3339, or how long ago it was (`1h`). "+
			"The default is now.", anyString),
		{
			Name: "status", In: openapi.InQuery, Doc: "Only changes to one of these statuses.", Many: true,
			Schema: openapi.MustParse(wire.Status("").JSONSchema()),
		},
		inQuery("type", "Only tasks of this type. `*` stands for any text: `pack.*` means all tasks of a pack.", anyString),
		inQuery("tag", "Only tasks with this tag.", anyString),
		inQuery("owner", "Only tasks and workflows of this user.", anyString),
		inQuery("workflow", "Only the workflow with this id, and its tasks.", anyString),
		inQuery("kind", "Only events of tasks, or only those of workflows.", `{"type":"string","enum":["task","workflow"]}`),
	}
	cursorParam = inQuery("cursor", "The `next_cursor` of the previous page.", anyString)
	auditParams = []openapi.Param{
		inQuery("after", "Only lines after this log index.", `{"type":"integer","minimum":0,"default":0}`),
		limitParam(maxAudit, defaultAudit),
		inQuery("last", "Only the newest lines, at most this many.",
			fmt.Sprintf(`{"type":"integer","minimum":1,"maximum":%d}`, maxAudit)),
		inQuery("since", "Only lines since this time: RFC 3339, or how long ago it was (`10m`).", anyString),
		inQuery("changes", "Leave out everything about tasks and workflows, and uploaded files.", flag),
	}
	installParams = []openapi.Param{
		inQuery("name", "The name to give the pack in an archive.", anyString),
		inQuery("sha256", "Expected hash of the archive.", `{"type":"string","pattern":"^[0-9a-fA-F]{64}$"}`),
	}
	fileNameParam = inQuery("name", "The name of the file. Without a Content-Type header, the type follows from its "+
		"extension.", anyString)
	envPackParam = inQuery("pack", "Remove the variable only for this pack.", anyString)
	removeParams = []openapi.Param{
		releaseParam,
		inQuery("force", "Remove the pack even if unfinished tasks need it. These tasks fail.", flag),
	}
	codeLifetimeParam = inQuery("lifetime", "How long the code works: seconds, or with a unit (`10m`); at most an hour. "+
		"The default is a minute.", anyString)
	drainParams = []openapi.Param{
		inQuery("timeout", "How long running tasks may take to finish: seconds, or with a unit (`10s`). "+
			"The default is the node's --drain-timeout.", anyString),
		inQuery("force", "Drain the node even if no other node takes tasks.", flag),
	}
	evictParam = inQuery("force",
		"Remove the node even if it is running. It stops, and its data directory cannot be used again.", flag)
	metricsParams = []openapi.Param{repeatable("name[]", "Only metrics with this name.")}
	forgetParam   = inQuery("forget", "First restore the labels that the node was started with.", flag)
	stepParam     = inQuery("step", "How much time each point covers, such as `30s` or `10m`: a multiple of 10 s that "+
		"divides an hour evenly. The default is a minute.", anyString)
	omitArgsParam = inQuery("omit_args", "Leave out the `args`, which may be large.", flag)
	followParam   = inQuery("follow", "Continue until the task is finished.",
		`{"type":"string","enum":["1","0","true","false"]}`)
)
