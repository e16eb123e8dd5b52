package rest

import (
	"bytes"
	"cmp"
	"crypto/rand"
	"encoding/json"
	"errors"
	"strconv"

	"pytasks/fsm"
	"pytasks/httpapi/internal/admit"
	"pytasks/httpapi/internal/problem"
	"pytasks/httpapi/wire"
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
	wire.CodeUnknown: problem.MaybeDone +
		"Check with GET /task/<id>, or send the request again with the same id or Idempotency-Key.",
}

// Refuse answers with an error. If it is not a *problem, it is that of a failed read.
func (c *Call) Refuse(err error) {
	p, ok := err.(*problem.Problem)
	if !ok {
		p = &problem.Problem{Err: err}
	}
	if errors.Is(p.Err, fsm.ErrRevoked) {
		p = c.explainRevoked()
	}
	body := wire.Error{Message: p.Message, Code: p.Code, Detail: p.Detail, Status: p.Status}
	if p.Err != nil {
		body.Code, body.Message = c.explainError(p)
	}
	if len(p.IDs) == 1 {
		body.ID = p.IDs[0]
	} else {
		body.IDs = p.IDs
	}
	switch {
	case p.Faults != nil:
		body.Errors = p.Faults
	case p.PartFaults != nil:
		body.Errors = p.PartFaults
	case p.Field != "":
		body.Errors = map[string]string{p.Field: p.Text}
	}
	if p.Challenge != "" {
		c.Writer.Header()["Www-Authenticate"] = []string{p.Challenge}
	}
	a, _ := wire.LookupError(body.Code)
	if a.Retry && c.Writer.Header()["Retry-After"] == nil {
		c.retryAfter(1)
	}
	body.RequestID = c.RequestID()
	var text bytes.Buffer
	enc := json.NewEncoder(&text)
	enc.SetEscapeHTML(false) // messages have parts such as <id>
	_ = enc.Encode(body)     // cannot fail for these types
	c.send(&reply{a.Status, TypeJSON, text.Bytes()})
}

// explainError returns the code and the message for a problem that has an error of this node.
func (c *Call) explainError(p *problem.Problem) (code, message string) {
	code = cmp.Or(p.Code, problem.CodeOf(p.Err))
	if p.Code == "" && code == wire.CodeUnknown { // the connection to the leader broke, but repeating a read is safe
		code = wire.CodeTimeout
	}
	// An unknown code is a bug in this program: the answer is a 500, and the log has the details.
	if _, known := wire.LookupError(code); !known || code == wire.CodeInternal {
		c.Server.Logger.Error("request failed",
			"method", c.Request.Method, "path", c.Request.URL.Path, "request", c.RequestID(), "err", p.Err)
		code = wire.CodeInternal
	}
	switch {
	case fixedMessages[code] != "":
		return code, fixedMessages[code]
	case problem.TextOf(p.Err) == fsm.ErrQueueFull.Error(): // a leader of an earlier release gives no reason
		return code, "The queue is full. Try again later."
	}
	return code, problem.TextOf(p.Err)
}

// retryAfter tells the client to wait for some seconds before it tries again.
func (c *Call) retryAfter(seconds int) {
	c.Writer.Header()["Retry-After"] = []string{strconv.Itoa(seconds)}
}

// maxRequestID is the longest request id that a client can choose.
const maxRequestID = 64

// RequestID returns the id of the request: the X-Request-Id that the client or a proxy sent, or a
// new one. The answer has the same header.
func (c *Call) RequestID() string {
	h := c.Writer.Header()
	if id := h["X-Request-Id"]; len(id) == 1 {
		return id[0]
	}
	id := c.Request.Header.Get("X-Request-Id")
	if len(id) > maxRequestID || !admit.ValidID(id) {
		id = rand.Text()
	}
	h["X-Request-Id"] = []string{id}
	return id
}

var ErrNoPath = problem.New(wire.CodeNoPath,
	"There is nothing at this path. GET /docs shows the documentation of the API.")

var errWrongMethod = problem.New(wire.CodeMethod, "The method is not allowed for the requested URL.")

// FailFind returns the error for a failed read of one record. notFound is the answer if there is no such record.
func (c *Call) FailFind(err error, notFound *problem.Problem) error {
	switch {
	case problem.CodeOf(err) != wire.CodeNotFound:
		return err
	case c.TokenProblem != nil: // with a valid token, the caller might see the record
		return c.TokenProblem
	default:
		return notFound
	}
}
