package wire

import (
	"net/http"
	"strings"
)

// The codes of errors. They are for programs and do not change. ErrorCodes says what they mean.
const (
	CodeBadRequest     = "bad_request"
	CodeBadCursor      = "bad_cursor"
	CodeToken          = "token_*" // stands for all codes that begin with token_
	CodeCredentials    = "invalid_credentials"
	CodeForbidden      = "forbidden"
	CodeTLSRequired    = "tls_required"
	CodeNotFound       = "not_found"
	CodeUnknownType    = "unknown_type"
	CodeUnknownRelease = "unknown_release"
	CodeNoPath         = "no_such_path"
	CodeMethod         = "method_not_allowed"
	CodeFinished       = "finished"
	CodeUnfinished     = "unfinished"
	CodeNoItems        = "no_items"
	CodeNotRunning     = "not_running"
	CodeNoStack        = "no_stack"
	CodeIDTaken        = "id_taken"
	CodeUnsafe         = "unsafe"
	CodePackBusy       = "pack_busy"
	CodeNodeAlive      = "node_alive"
	CodeNoSuccessor    = "no_successor"
	CodeLastNode       = "last_node"
	CodeLastAdmin      = "last_admin"
	CodeConflict       = "conflict"
	CodeNameReserved   = "name_reserved"
	CodeUpgradeNeeded  = "upgrade_needed"
	CodeEventsGone     = "events_gone"
	CodeValueLost      = "value_lost"
	CodeTooLarge       = "too_large"
	CodeUploadQuota    = "upload_quota"
	CodeInvalid        = "invalid_task"
	CodeBadPack        = "bad_pack"
	CodeNoFile         = "no_file"
	CodeKeyReused      = "key_reused"
	CodeTooMany        = "too_many_requests"
	CodeQueueFull      = "queue_full"
	CodeInternal       = "internal"
	CodeNoBlob         = "no_blob"
	CodeCopying        = "copying"
	CodeNoKeys         = "no_keys"
	CodeDiskFull       = "disk_full"
	CodeBusy           = "busy"
	CodeNoPack         = "no_pack"
	CodeNoLeader       = "no_leader"
	CodeTimeout        = "timeout"
	CodeUnknown        = "unknown"
)

// ErrorCode describes the errors that have one code.
type ErrorCode struct {
	Code    string
	Status  int    // of HTTP
	Retry   bool   // trying again may help, so the answer has Retry-After
	Meaning string // for the manual, in CommonMark
}

// ErrorCodes lists all errors of the API, ordered by status.
var ErrorCodes = []ErrorCode{
	{CodeBadRequest, http.StatusBadRequest, false,
		"The body, a query parameter or a header is malformed, or a required field is missing."},
	{CodeBadCursor, http.StatusBadRequest, false, "The cursor is invalid. Leave it out to start again."},
	{CodeToken, http.StatusUnauthorized, false,
		"The token is missing or not valid. The rest of the code says why, as in `token_missing`, " +
			"`token_expired` or `token_revoked`."},
	{CodeCredentials, http.StatusUnauthorized, false, "The user or the password is wrong."},
	{CodeForbidden, http.StatusForbidden, false, "The caller may not do this. The message says what is missing."},
	{CodeTLSRequired, http.StatusForbidden, false,
		"The node runs with `--require-tls`, and the request came from another machine in clear text."},
	{CodeNotFound, http.StatusNotFound, false,
		"The task, workflow, pack or other object does not exist, or the caller may not see it."},
	{CodeUnknownType, http.StatusNotFound, false, "No installed pack has this task type."},
	{CodeUnknownRelease, http.StatusNotFound, false,
		"The task names a release that is not installed. If the release is a script, the Python client sends " +
			"the script again."},
	{CodeNoPath, http.StatusNotFound, false, "The API has no such path."},
	{CodeMethod, http.StatusMethodNotAllowed, false, "The path does not take this method."},
	{CodeFinished, http.StatusConflict, false, "The task or the workflow has already finished."},
	{CodeUnfinished, http.StatusConflict, false, "The task or the workflow has not finished yet."},
	{CodeNoItems, http.StatusConflict, false, "The task did not return a list, so it has no items."},
	{CodeNotRunning, http.StatusConflict, false, "The task is not running."},
	{CodeNoStack, http.StatusConflict, false,
		"Only Python tasks, and Go tasks that are part of pytasks, have stack traces."},
	{CodeIDTaken, http.StatusConflict, false, "Another task has this id."},
	{CodeUnsafe, http.StatusConflict, false, "The change would leave the cluster without a reachable majority."},
	{CodePackBusy, http.StatusConflict, false,
		"Unfinished tasks need the pack, or it is being removed."},
	{CodeNodeAlive, http.StatusConflict, false, "The node to remove is running."},
	{CodeNoSuccessor, http.StatusConflict, false, "No other voting node is up and has enough of the log to lead."},
	{CodeLastNode, http.StatusConflict, false, "No other node takes tasks."},
	{CodeLastAdmin, http.StatusConflict, false,
		"No administrator would be left. First give another user the scope `admin`."},
	{CodeConflict, http.StatusConflict, false,
		"The object exists already, was changed in the meantime, or does not allow this change."},
	{CodeNameReserved, http.StatusConflict, false, "The name belongs to a removed user, whose tasks remain."},
	{CodeUpgradeNeeded, http.StatusConflict, false,
		"The request needs a feature that some nodes do not have. Upgrade all nodes first."},
	{CodeEventsGone, http.StatusGone, false, "Events after this position have been deleted."},
	{CodeValueLost, http.StatusGone, false, "The only copy of an ephemeral value is lost or damaged."},
	{CodeTooLarge, http.StatusRequestEntityTooLarge, false,
		"The request is too large, even if you have nothing queued. Nothing was queued. Split a batch, unless the message has other advice."},
	{CodeUploadQuota, http.StatusRequestEntityTooLarge, false, "The file exceeds the quota for uploads."},
	{CodeInvalid, http.StatusUnprocessableEntity, false,
		"The task is invalid, and `errors` lists everything that is wrong with it. Invalid users, labels, " +
			"secrets and variables have this code too."},
	{CodeBadPack, http.StatusUnprocessableEntity, false, "The pack cannot be installed. The message says why."},
	{CodeNoFile, http.StatusUnprocessableEntity, false,
		"The arguments refer to a file that you have not uploaded, or that was deleted. Nothing was queued. " +
			"Upload it again."},
	{CodeKeyReused, http.StatusUnprocessableEntity, false, "The Idempotency-Key was used for a different request."},
	{CodeTooMany, http.StatusTooManyRequests, true,
		"The caller has sent too many requests or login attempts. Nothing was queued."},
	{CodeQueueFull, http.StatusTooManyRequests, true,
		"The queue, or the room for unfetched results, has reached the limit that the message names. Nothing was queued."},
	{CodeInternal, http.StatusInternalServerError, false,
		"A bug in pytasks. Search the logs of the nodes for the `request_id`."},
	{CodeNoBlob, http.StatusServiceUnavailable, true,
		"No reachable node has the arguments, the result or the file."},
	{CodeCopying, http.StatusServiceUnavailable, true,
		"The node cannot be removed yet, because the others are still copying large arguments, results and packs."},
	{CodeNoKeys, http.StatusServiceUnavailable, true, "The cluster has no signing key for tokens yet."},
	{CodeDiskFull, http.StatusServiceUnavailable, true,
		"This node or a voting node has less free disk space than its `--min-free-disk`. Nothing was queued. " +
			"Tasks that are already queued still run."},
	{CodeBusy, http.StatusServiceUnavailable, true,
		"The node handles too many large or waiting requests. Nothing was queued. Send large requests one after " +
			"the other."},
	{CodeNoPack, http.StatusServiceUnavailable, true, "The pack changed during the request. Nothing was queued."},
	{CodeNoLeader, http.StatusServiceUnavailable, true, "The cluster has no leader. Nothing was queued or changed."},
	{CodeTimeout, http.StatusServiceUnavailable, true, "The cluster did not answer in time."},
	{CodeUnknown, http.StatusServiceUnavailable, true,
		"The change may or may not have been made. Look up the `id` in the answer, or send the request again " +
			"with the same id or Idempotency-Key."},
}

// LookupError returns the row of ErrorCodes for a code. ok is false if the code is unknown.
func LookupError(code string) (e ErrorCode, ok bool) {
	if strings.HasPrefix(code, "token_") {
		code = CodeToken
	}
	for _, e := range ErrorCodes {
		if e.Code == code {
			return e, true
		}
	}
	return e, false
}

// Error is the answer to every request that fails.
type Error struct {
	Message   string   `json:"message" doc:"For people."`
	Code      string   `json:"code" doc:"For programs; codes do not change."`
	Errors    any      `json:"errors,omitempty"` // a list of faults, or a map with the invalid field
	Detail    string   `json:"detail,omitempty"`
	ID        string   `json:"id,omitempty" doc:"The id of the task that the error is about. It may have been queued."`
	IDs       []string `json:"ids,omitempty" doc:"The ids, if the error is about several tasks. They may have been queued."`
	Status    string   `json:"status,omitempty" enum:"SCHEDULED,PENDING,STARTED,RETRY,SUCCESS,FAILURE,REVOKED" doc:"The status of the task with this id."`
	RequestID string   `json:"request_id" doc:"The X-Request-Id of the request, which is also in the logs."`
}

// JSONProperties returns the schema of errors.
func (Error) JSONProperties() string {
	const text = `{"type":"string"}`
	return `{"errors":{"description":"A list of everything that is wrong with a task or a workflow. ` +
		`For other requests, an object with the field that is missing or invalid.","anyOf":[` +
		`{"type":"array","items":{"type":"object","required":["message"],"properties":{` +
		`"task":{"type":"integer","description":"The index of the task in a batch."},` +
		`"step":{"type":"string","description":"The step of a workflow."},` +
		`"param":` + text + `,"code":` + text + `,"message":` + text + `,"got":` + text + `,"want":` + text + `}}},` +
		`{"type":"object","additionalProperties":` + text + `}]}}`
}
