package history

import (
	"bytes"
	"context"
	"crypto/sha256"
	"encoding/hex"
	"encoding/json"
	"errors"
	"io"
	"net"
	"net/http"
	"strconv"
	"time"
)

const (
	// maxResponse is the largest response that a client reads, in bytes.
	maxResponse = 4 << 20
	// maxRetryAfter is the longest time that a client waits because of a Retry-After header.
	maxRetryAfter = 2 * time.Second
)

// Node is a node that clients send requests to.
type Node struct {
	Name string // the node's name in the cluster
	URL  string // of the REST API, without a slash at the end
}

// client is one client of the cluster. It records every operation when that ends.
type client struct {
	number  int
	http    *http.Client
	timeout time.Duration // of one request
	rec     *Recorder
	chain   int // of its operations; see Op.Chain
}

// response is the result of a request.
type response struct {
	status     int // 0 means there was no complete response
	code       string
	retryAfter time.Duration // from the header of that name; 0 means there was none
	body       []byte
	notSent    bool // the request was never sent
	repeated   bool // net/http has sent it again, so an earlier try may have had an effect
}

// do sends one request. Only the request's own timeout can end it, and not ctx. Otherwise the end
// of a workload would leave many unknown outcomes.
func (c *client) do(ctx context.Context, method, url string, body []byte, key string) response {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), c.timeout)
	defer cancel()
	req, err := http.NewRequestWithContext(ctx, method, url, bytes.NewReader(body))
	if err != nil {
		return response{code: "io", notSent: true}
	}
	if body != nil {
		req.Header.Set("Content-Type", "application/json")
	}
	repeated, getBody := false, req.GetBody
	if key != "" {
		req.Header.Set("Idempotency-Key", key)
		req.GetBody = func() (io.ReadCloser, error) {
			repeated = true
			return getBody()
		}
	}
	resp, err := c.http.Do(req)
	if err != nil {
		// net/http repeats requests with an Idempotency-Key by itself. So a failed connection does
		// not prove that an earlier try was not sent.
		var op *net.OpError
		return response{code: "io", notSent: key == "" && errors.As(err, &op) && op.Op == "dial"}
	}
	defer resp.Body.Close()
	text, err := io.ReadAll(io.LimitReader(resp.Body, maxResponse))
	if err != nil {
		return response{code: "io"}
	}
	a := response{status: resp.StatusCode, body: text, repeated: repeated}
	if a.status >= http.StatusBadRequest {
		a.code = a.errorCode()
	}
	if s, err := strconv.Atoi(resp.Header.Get("Retry-After")); err == nil && s >= 0 {
		a.retryAfter = min(time.Duration(s)*time.Second, maxRetryAfter)
	}
	return a
}

func (a *response) errorCode() string {
	var e struct{ Code string }
	if json.Unmarshal(a.body, &e) != nil || e.Code == "" {
		return "http_" + strconv.Itoa(a.status)
	}
	return e.Code
}

// outcome returns what the response to a write means. After a rejection nothing has changed. Any
// other error may come from a write that still takes effect. A 4xx must hold for all tries of a request.
func (a *response) outcome() Outcome {
	switch {
	case a.notSent:
		return Refused
	case a.status == http.StatusOK || a.status == http.StatusAccepted:
		return OK
	case a.code == "no_leader" && !a.repeated || a.status >= 400 && a.status < 500:
		return Refused
	}
	return Unknown
}

// begin starts an operation. end records it.
func (c *client) begin(k Kind, n Node) Op {
	return Op{Client: c.number, Kind: k, Node: n.Name, Chain: c.chain, Call: c.rec.Now()}
}

func (c *client) end(op *Op, a response) {
	op.Return = c.rec.Now()
	op.Code = a.code
	c.rec.Add(*op)
}

// submit sends a task to a node. If wait is above 0, it waits for the end of the task.
func (c *client) submit(ctx context.Context, n Node, r *request, wait time.Duration) (Op, response) {
	op := c.begin(Submit, n)
	op.Key, op.Payload = r.key, r.payload()
	path := "/task"
	if wait > 0 {
		path += "?wait=" + wait.String()
	}
	a := c.do(ctx, http.MethodPost, n.URL+path, r.body, r.key)
	op.Outcome = a.outcome()
	task := r.tasks[0]
	var got struct{ ID, Status string }
	if json.Unmarshal(a.body, &got) == nil && got.ID != "" {
		task.ID = got.ID
	} else if op.Outcome == OK { // an invalid response proves nothing
		op.Outcome, a.code = Unknown, "io"
	}
	op.Tasks = []Task{task}
	if op.Outcome == OK {
		if final(got.Status) {
			op.Final = got.Status
		}
		if wait > 0 {
			op.Record = decodeRecord(a.body)
		}
	}
	c.end(&op, a)
	return op, a
}

// batch submits several tasks in one request.
func (c *client) batch(ctx context.Context, n Node, r *request) (Op, response) {
	op := c.begin(Batch, n)
	op.Key, op.Payload = r.key, r.payload()
	a := c.do(ctx, http.MethodPost, n.URL+"/tasks/batch", r.body, r.key)
	op.Outcome = a.outcome()
	op.Tasks = append(op.Tasks, r.tasks...)
	var got struct{ IDs []string }
	if json.Unmarshal(a.body, &got) == nil && len(got.IDs) == len(op.Tasks) {
		for i := range op.Tasks {
			op.Tasks[i].ID = got.IDs[i]
		}
	} else if op.Outcome == OK {
		op.Outcome, a.code = Unknown, "io"
	}
	c.end(&op, a)
	return op, a
}

// read reads a task. If wait is above 0, it waits for the end of the task and ignores consistency.
func (c *client) read(ctx context.Context, n Node, id, consistency string, wait time.Duration) (Op, response) {
	op := c.begin(Read, n)
	op.Tasks = []Task{{ID: id}}
	query := "?consistency=" + consistency
	op.Consistency = consistency
	if wait > 0 {
		op.Kind, op.Consistency = Wait, ""
		query = "?wait=" + wait.String()
	}
	a := c.do(ctx, http.MethodGet, n.URL+"/task/"+id+query, nil, "")
	op.Outcome = a.outcome()
	switch {
	case op.Outcome == OK:
		if op.Record = decodeRecord(a.body); op.Record == nil {
			op.Outcome, a.code = Unknown, "io"
		}
	case a.code == "not_found":
		op.Outcome, op.Record = OK, &Record{Status: Absent}
	}
	c.end(&op, a)
	return op, a
}

// cancel cancels a task.
func (c *client) cancel(ctx context.Context, n Node, id string) (Op, response) {
	op := c.begin(Cancel, n)
	op.Tasks = []Task{{ID: id}}
	a := c.do(ctx, http.MethodPost, n.URL+"/task/"+id+"/cancel", nil, "")
	op.Outcome = a.outcome()
	var got struct{ Status string }
	if json.Unmarshal(a.body, &got) == nil && final(got.Status) && (op.Outcome == OK || a.code == "finished") {
		op.Final = got.Status
	}
	c.end(&op, a)
	return op, a
}

// decodeRecord returns the task in the body of a response, or nil if there is none.
func decodeRecord(body []byte) *Record {
	var got struct {
		ID, Status, Node, Reason string
		Attempt                  int
		Result                   json.RawMessage
		Attempts                 []Past
		Args                     struct{ N int }
	}
	if json.Unmarshal(body, &got) != nil || got.ID == "" || got.Status == "" {
		return nil
	}
	r := &Record{
		Status: got.Status, N: got.Args.N, Attempt: got.Attempt, Node: got.Node,
		Reason: got.Reason, Past: got.Attempts, Sum: checksum(body),
	}
	if got.Status == "SUCCESS" {
		r.Result = string(got.Result)
	}
	return r
}

// checksum returns a short hash.
func checksum(b []byte) string {
	h := sha256.Sum256(b)
	return hex.EncodeToString(h[:8])
}
