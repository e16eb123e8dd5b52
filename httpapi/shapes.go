package httpapi

import (
	"encoding/json"
	"fmt"
	"slices"
	"strings"
	"time"

	"pytasks/httpapi/openapi"
	"pytasks/httpapi/wire"
)

// The types in this file exist only for the OpenAPI document. They describe JSON that has no struct
// of its own: handlers read it with rawjson, or write it by appending to a buffer, so that args and
// results pass through unchanged. The tests check every request and answer against these types
// (describe_test.go). If a type lacks a field, they notice that only in answers, not in requests.
//
// If a type has a method JSONSchema, that method returns its schema. Otherwise the schema comes
// from the fields and their tags.

// newCacheShape describes whether a task may use an earlier result.
type newCacheShape struct{}

func (newCacheShape) JSONSchema() string { return wire.TaskOptions[wire.OptionCache].Schema() }

// anyObject is an object with any fields.
type anyObject struct{}

func (anyObject) JSONSchema() string { return `{"type":"object"}` }

// statusShape is the status of a task.
type statusShape string

func (statusShape) JSONSchema() string {
	return `{"type":"string","enum":["` + strings.ReplaceAll(statusNames(), ", ", `","`) + `"]}`
}

// labelChangeShape is the body of POST /nodes/:name/labels.
type labelChangeShape struct{}

func (labelChangeShape) JSONSchema() string {
	return `{"type":"object","description":"The labels to set. null removes a label.",` +
		`"additionalProperties":{"type":["string","null"],"pattern":"^[A-Za-z0-9._/-]{1,63}$"}}`
}

// batchShape is the body of POST /tasks/batch.
type batchShape struct {
	Tasks []wire.Submission `json:"tasks" required:"true" doc:"Up to 10,000 tasks. Either all are queued, or none."`
}

// batchQueuedShape is the answer to POST /tasks/batch.
type batchQueuedShape struct {
	IDs      []string      `json:"ids" doc:"In the order of the tasks."`
	Warnings warningsShape `json:"warnings,omitempty"`
}

// waitShape is the body of POST /tasks/wait.
type waitShape struct {
	IDs []string `json:"ids" required:"true" doc:"Up to 10,000 ids of tasks."`
}

// warningsShape are the warnings in the answer to a submission.
type warningsShape struct{}

func (warningsShape) JSONSchema() string {
	return `{"type":"array","items":{"type":"string"},` +
		`"description":"Fields of the request that were ignored, and reasons why a task cannot start yet."}`
}

// reasonShape is the reason why a task failed.
type reasonShape struct{}

func (reasonShape) JSONSchema() string {
	return `{"type":"string","description":"Why the task failed: error, panic, timeout, deadline, crash, memory, ` +
		`worker_lost or pack_removed. Or why it was revoked: cancelled or expired."}`
}

// taskShape is a task. Lists leave out args and results. The answer to a submission without ?wait=
// has only id, type and status.
type taskShape struct {
	ID         string             `json:"id"`
	Status     statusShape        `json:"status"`
	Result     json.RawMessage    `json:"result,omitempty" doc:"The return value; {} unless the status is SUCCESS."`
	Type       string             `json:"type"`
	Args       anyObject          `json:"args,omitempty"`
	Preview    string             `json:"preview,omitempty" doc:"The first 200 bytes of the args, as text; empty if the args are large. Only in lists with ?fields=preview."`
	Release    string             `json:"release,omitempty" doc:"The release of its pack."`
	Newer      string             `json:"newer_release,omitempty" doc:"A newer version of the task's script that the owner has run since. Only for finished tasks. To use it for a retry, send ?release=latest."`
	Attempt    int                `json:"attempt,omitempty" doc:"Number of the last attempt; 0 before the first."`
	Node       string             `json:"node,omitempty" doc:"The node of the last attempt."`
	Owner      string             `json:"owner,omitempty" doc:"The user who submitted the task."`
	Schedule   string             `json:"schedule,omitempty" doc:"The schedule that submitted the task."`
	Cached     bool               `json:"cached,omitempty" doc:"The task did not run: it has the result of an equal call."`
	CachedFrom string             `json:"cached_from,omitempty" doc:"The task that computed the result, if cached."`
	CreatedAt  time.Time          `json:"created_at,omitempty"`
	DueAt      time.Time          `json:"due_at,omitempty" doc:"When the task can start at the earliest."`
	ExpiresAt  time.Time          `json:"expires_at,omitempty" doc:"When the task is revoked, if it has not started by then."`
	Expires    float64            `json:"expires,omitempty" doc:"The option expires in seconds, if it was a duration."`
	Deadline   float64            `json:"deadline,omitempty" doc:"The option deadline in seconds, if it was a duration."`
	Cache      newCacheShape      `json:"cache,omitempty"`
	CustomID   bool               `json:"custom_id,omitempty" doc:"The id is a UUID, but a user chose it, or it is the id of a retry."`
	DeadlineAt time.Time          `json:"deadline_at,omitempty" doc:"When the task fails, if it has not finished by then."`
	AssignedAt time.Time          `json:"assigned_at,omitempty" doc:"When the node got the task. Only while the task runs, or if it was stopped while it ran."`
	StartedAt  time.Time          `json:"started_at,omitempty"`
	FinishedAt time.Time          `json:"finished_at,omitempty"`
	Workflow   string             `json:"workflow,omitempty" doc:"The workflow that the task belongs to."`
	Step       string             `json:"step,omitempty" doc:"The step of the workflow that the task belongs to."`
	Part       int                `json:"part,omitempty" doc:"If the step has each: the index of the item that the task runs for, from 0."`
	Priority   int                `json:"priority,omitempty"`
	Tags       []string           `json:"tags,omitempty"`
	Where      map[string]string  `json:"where,omitempty" doc:"Labels that a node must have to run the task."`
	CPU        float64            `json:"cpu,omitempty" doc:"How many CPUs the task needs; absent if it needs one CPU, no GPU, and no certain amount of memory."`
	Memory     int64              `json:"memory,omitempty" doc:"How much memory the task needs, in bytes."`
	GPU        int                `json:"gpu,omitempty" doc:"How many GPUs the task needs."`
	Limit      *limitShape        `json:"limit,omitempty"`
	Timeout    float64            `json:"timeout,omitempty" doc:"Time limit of an attempt in seconds."`
	Retry      *retryShape        `json:"retry,omitempty"`
	RetriedAs  string             `json:"retried_as,omitempty" doc:"The id of the task that retries this one. In lists, only with ?fields=retried_as."`
	Reason     reasonShape        `json:"reason,omitempty"`
	Pending    string             `json:"pending_reason,omitempty" doc:"Why a PENDING task has not started yet."`
	Progress   *progressShape     `json:"progress,omitempty" doc:"What a running task has reported."`
	Error      *taskErrorShape    `json:"error,omitempty"`
	Attempts   []pastAttemptShape `json:"attempts,omitempty" doc:"The attempts before the last one."`
	Warnings   warningsShape      `json:"warnings,omitempty"`
}

type limitShape struct {
	Key     string `json:"key"`
	Running int    `json:"running,omitempty"`
	Rate    string `json:"rate,omitempty"`
}

type retryShape struct {
	MaxAttempts int     `json:"max_attempts"`
	Initial     float64 `json:"initial" doc:"In seconds."`
	Factor      float64 `json:"factor"`
	Max         float64 `json:"max" doc:"In seconds."`
	Jitter      float64 `json:"jitter"`

	On []string `json:"on,omitempty" doc:"The failures after which the task is retried; absent if it is retried after every failure."`
}

type progressShape struct {
	Fraction float64 `json:"fraction" doc:"0 to 1."`
	Text     string  `json:"text"`
}

type taskErrorShape struct {
	Type      string `json:"type"`
	Message   string `json:"message"`
	Traceback string `json:"traceback,omitempty"`

	Exception json.RawMessage `json:"exception,omitempty" doc:"For Python: the classes, args and attributes of the exception, from which the Python client rebuilds it."`
}

type pastAttemptShape struct {
	Attempt   int       `json:"attempt"`
	Node      string    `json:"node"`
	StartedAt time.Time `json:"started_at,omitempty"`
	EndedAt   time.Time `json:"ended_at,omitempty"`
	Reason    string    `json:"reason"`
	Message   string    `json:"message"`
}

// taskListShape is the answer to GET /task.
type taskListShape struct {
	Items      []taskShape `json:"items"`
	NextCursor string      `json:"next_cursor,omitempty" doc:"The ?cursor= of the next page; absent on the last page."`
}

// taskTypesShape is the answer to GET /tasks.
type taskTypesShape map[string]taskTypeShape

type taskTypeShape struct {
	Protected bool              `json:"require_authorization"`
	Args      map[string]string `json:"args" doc:"The types of the parameters, in Python's notation."`
	Returns   string            `json:"returns,omitempty" doc:"The type of the result; absent if it can be any value."`
}

// jwksShape is the answer to GET /.well-known/jwks.json, a JSON Web Key Set (RFC 7517).
type jwksShape struct {
	Keys []anyObject `json:"keys"`
}

// credentialsShape is the body of GET and POST /token.
type credentialsShape struct {
	User     string `json:"user" required:"true"`
	Password string `json:"password" required:"true"`
}

// packFromShape is the JSON body of POST /packs, see readPackSource.
type packFromShape struct {
	URL    string `json:"url" doc:"URL of an archive."`
	Name   string `json:"name" doc:"The name of a pack in an index that the node knows. Together with url, it is the name to give the pack."`
	SHA256 string `json:"sha256" doc:"Expected hash of the archive."`
}

// errorShape is the answer to every request that fails.
type errorShape struct {
	Message   string      `json:"message" doc:"For people."`
	Code      string      `json:"code" doc:"For programs; codes do not change."`
	RequestID string      `json:"request_id" doc:"The X-Request-Id of the request, which is also in the logs."`
	Detail    string      `json:"detail,omitempty"`
	Errors    faultsShape `json:"errors,omitempty"`
	ID        string      `json:"id,omitempty" doc:"The id of the task that the error is about. It may have been queued."`
	IDs       []string    `json:"ids,omitempty" doc:"The ids, if the error is about several tasks. They may have been queued."`
	Status    statusShape `json:"status,omitempty" doc:"The status of the task with this id."`
}

// faultsShape lists what is wrong with a request.
type faultsShape struct{}

func (faultsShape) JSONSchema() string {
	const text = `{"type":"string"}`
	return `{"description":"A list of everything that is wrong with a task or a workflow. ` +
		`For other requests, an object with the field that is missing or invalid.","anyOf":[` +
		`{"type":"array","items":{"type":"object","required":["message"],"properties":{` +
		`"task":{"type":"integer","description":"The index of the task in a batch."},` +
		`"step":{"type":"string","description":"The step of a workflow."},` +
		`"param":` + text + `,"code":` + text + `,"message":` + text + `,"got":` + text + `,"want":` + text + `}}},` +
		`{"type":"object","additionalProperties":` + text + `}]}`
}

// Answers that are neither a success nor an errorShape.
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
			Schema: openapi.MustParse(statusShape("").JSONSchema()),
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
			Schema: openapi.MustParse(statusShape("").JSONSchema()),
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
