package httpapi

import (
	"bytes"
	"cmp"
	"context"
	"crypto/rand"
	"encoding/json"
	"errors"
	"strconv"

	"pytasks/fsm"
	"pytasks/httpapi/wire"
	"pytasks/taskpacks"
)

// Short names for the codes with which submissions are refused.
const (
	codeInvalid        = wire.CodeInvalid
	codeNotFound       = wire.CodeNotFound
	codeTooLarge       = wire.CodeTooLarge
	codeUnfinished     = wire.CodeUnfinished
	codeUnknownRelease = wire.CodeUnknownRelease
	codeUnknownType    = wire.CodeUnknownType
)

// fixedMessages replace the texts of errors with these codes.
var fixedMessages = map[string]string{
	wire.CodeNameReserved: "This name is reserved for a removed user, whose tasks remain. Choose another name. " +
		"To add the same person again, run `pytasks user add NAME --restore`, or send `\"restore\": true`.",
	wire.CodeInternal: "Internal Server Error",
	wire.CodeNoPack:   "The pack changed during this request. Nothing was queued; try again.",
	wire.CodeNoLeader: "The cluster has no leader right now. Nothing was queued or changed; try again. " +
		"If this lasts, `pytasks cluster status` says what to do.",
	wire.CodeTimeout: "The cluster did not answer in time. Try again.",
	wire.CodeUnknown: maybeDone +
		"Check with GET /task/<id>, or send the request again with the same id or Idempotency-Key.",
}

// maybeDone begins the message about a change of which the outcome is unknown.
const maybeDone = "The cluster did not confirm this, so it may or may not have been done. "

// mayRetry reports whether trying again may help after an error with this code.
func mayRetry(code string) bool {
	e, _ := wire.LookupError(code)
	return e.Retry
}

// codeAliases maps codes of package cluster to the codes that callers get for them.
var codeAliases = map[string]string{
	"outcome_unknown": wire.CodeUnknown,
	"not_leader":      wire.CodeNoLeader,
	"unreachable":     wire.CodeNoLeader,
	"refused":         wire.CodeNoLeader,
	"unknown_member":  wire.CodeNotFound,
}

// codedError is an error with a code for programs.
type codedError interface {
	error
	Code() string
}

// codeOf returns the code of the first error in err's chain that has one, or "" if none has.
func codeOf(err error) string {
	if coded, ok := errors.AsType[codedError](err); ok {
		code := coded.Code()
		if alias, ok := codeAliases[code]; ok {
			return alias
		}
		return code
	}
	if errors.Is(err, context.DeadlineExceeded) || errors.Is(err, context.Canceled) {
		return wire.CodeTimeout
	}
	return ""
}

// ofWrite returns the problem for a write that failed with err. A write that timed out may still have
// happened. ids are the tasks that it is about.
func ofWrite(err error, ids ...string) *problem {
	code := cmp.Or(codeOf(err), wire.CodeInternal)
	if code == wire.CodeTimeout {
		code = wire.CodeUnknown
	}
	return &problem{code: code, err: err, ids: ids}
}

// ofChange is ofWrite with advice on how to go on if the change may or may not have happened.
func ofChange(err error, advice string) *problem {
	if inDoubt(err) {
		return unconfirmed(advice)
	}
	return ofWrite(err)
}

// unconfirmed returns the problem for a change that may or may not have happened. advice tells the
// caller how to go on.
func unconfirmed(advice string) *problem {
	return &problem{code: wire.CodeUnknown, message: maybeDone + advice}
}

// refuse answers with an error. If it is not a *problem, it is that of a failed read.
func (c *call) refuse(err error) {
	p, ok := err.(*problem)
	if !ok {
		p = &problem{err: err}
	}
	body := wire.Error{Message: p.message, Code: p.code, Detail: p.detail, Status: p.status}
	if p.err != nil {
		body.Code, body.Message = c.explainError(p)
	}
	if len(p.ids) == 1 {
		body.ID = p.ids[0]
	} else {
		body.IDs = p.ids
	}
	switch {
	case p.faults != nil:
		body.Errors = p.faults
	case p.partFaults != nil:
		body.Errors = p.partFaults
	case p.field != "":
		body.Errors = map[string]string{p.field: p.text}
	}
	if p.challenge != "" {
		c.w.Header()["Www-Authenticate"] = []string{p.challenge}
	}
	a, _ := wire.LookupError(body.Code)
	if a.Retry && c.w.Header()["Retry-After"] == nil {
		c.retryAfter(1)
	}
	body.RequestID = c.requestID()
	var text bytes.Buffer
	enc := json.NewEncoder(&text)
	enc.SetEscapeHTML(false) // messages have parts such as <id>
	_ = enc.Encode(body)     // cannot fail for these types
	c.send(&reply{a.Status, typeJSON, text.Bytes()})
}

// explainError returns the code and the message for a problem that has an error of this node.
func (c *call) explainError(p *problem) (code, message string) {
	code = cmp.Or(p.code, codeOf(p.err))
	if p.code == "" && code == wire.CodeUnknown { // the connection to the leader broke, but repeating a read is safe
		code = wire.CodeTimeout
	}
	// An unknown code is a bug in this program: the answer is a 500, and the log has the details.
	if _, known := wire.LookupError(code); !known || code == wire.CodeInternal {
		c.api.Logger.Error("request failed",
			"method", c.r.Method, "path", c.r.URL.Path, "request", c.requestID(), "err", p.err)
		code = wire.CodeInternal
	}
	switch {
	case fixedMessages[code] != "":
		return code, fixedMessages[code]
	case textOf(p.err) == fsm.ErrQueueFull.Error(): // a leader of an earlier release gives no reason
		return code, "The queue is full. Try again later."
	}
	return code, textOf(p.err)
}

// retryAfter tells the client to wait for some seconds before it tries again.
func (c *call) retryAfter(seconds int) { c.w.Header()["Retry-After"] = []string{strconv.Itoa(seconds)} }

type errorBody = wire.Error

// maxRequestID is the longest request id that a client can choose.
const maxRequestID = 64

// requestID returns the id of the request: the X-Request-Id that the client or a proxy sent, or a
// new one. The answer has the same header.
func (c *call) requestID() string {
	h := c.w.Header()
	if id := h["X-Request-Id"]; len(id) == 1 {
		return id[0]
	}
	id := c.r.Header.Get("X-Request-Id")
	if len(id) > maxRequestID || !validID(id) {
		id = rand.Text()
	}
	h["X-Request-Id"] = []string{id}
	return id
}

// textOf returns the text of the error that has the code. It leaves out the errors that wrap it,
// because they may contain addresses.
func textOf(err error) string {
	if coded, ok := errors.AsType[codedError](err); ok {
		return coded.Error()
	}
	return err.Error()
}

// problem is an error that says how the API answers.
type problem struct {
	code    string // determines the status
	message string
	detail  string // more about the reason, or how to fix it

	// For a 400, the wrong field of the body, and the Python implementation's message about it.
	field, text string
	challenge   string            // for a 401, the WWW-Authenticate header
	faults      []taskpacks.Fault // for a 422, everything that is wrong with the task
	partFaults  any               // a list of everything that is wrong with the steps of a workflow, or the tasks of a batch

	ids    []string // of the tasks that it is about: the answer has one as "id", several as "ids"
	status string   // of the task with that id

	err error // why this node could not handle the request; nil if the request itself is wrong
}

// Error returns the problem as one text, for callers who do not see the fields of the answer.
func (p *problem) Error() string {
	switch {
	case p.err != nil:
		return textOf(p.err)
	case p.field != "":
		return p.text
	}
	return p.message
}

// asFaults returns the problem as a list of faults, for the answer to a batch.
func (p *problem) asFaults() []taskpacks.Fault {
	switch {
	case p.faults != nil:
		return p.faults
	case p.field != "":
		return []taskpacks.Fault{{Param: p.field, Code: p.code, Message: p.text}}
	}
	return []taskpacks.Fault{{Code: p.code, Message: p.message}}
}

func badRequest(message string) *problem {
	return &problem{code: wire.CodeBadRequest, message: message}
}

var errNoPath = &problem{
	code: wire.CodeNoPath, message: "There is nothing at this path. GET /docs shows the documentation of the API.",
}

var errWrongMethod = &problem{code: wire.CodeMethod, message: "The method is not allowed for the requested URL."}
