package rest

import (
	"context"
	"encoding/base64"
	"encoding/json"
	"net/http"
	"strconv"
	"time"

	"pytasks/fsm"
	"pytasks/httpapi/auth"
	"pytasks/httpapi/internal/access"
)

// entranceHeader carries an Entrance. Only ServePassed reads it, so clients cannot forge one.
const entranceHeader = "Pytasks-Entrance"

// Entrance describes the light node that has received a request and passed it on, and what only that node
// knows about the caller. All other tokens are checked by both nodes.
type Entrance struct {
	Node       string           `json:"node"` // its name
	Addr       string           `json:"addr"` // of the client
	Anonymous  access.Anonymous `json:"anonymous"`
	MaxBody    int64            `json:"max_body"`
	MaxArgs    int64            `json:"max_args"`
	LocalAdmin bool             `json:"local_admin,omitempty"` // the caller has that node's LocalToken
	Task       []byte           `json:"task,omitempty"`        // the caller is this fsm.Task, which runs there
	TaskEnded  bool             `json:"task_ended,omitempty"`  // the token is that of a task that ran there
	Warnings   []string         `json:"warnings,omitempty"`    // of the submission that this request waits for
	// Shown is set for stale and linearizable reads: the log index that earlier ones have shown. A node that is
	// behind it refuses.
	Shown *uint64 `json:"shown,omitempty"`

	task *fsm.Task
}

type entranceKey struct{}

// entrance returns the value of entranceHeader for this request.
func (c *Call) entrance() (string, error) {
	a := c.Server
	e := Entrance{
		Node: a.Node, Addr: c.Request.RemoteAddr, Anonymous: a.Anonymous, MaxBody: a.MaxBody, MaxArgs: a.MaxArgs,
		LocalAdmin: c.Caller == access.LocalAdmin, Warnings: c.Warnings,
	}
	if c.Consistency != Default {
		e.Shown = new(max(a.shown.Load(), a.Upstream.Applied()))
	}
	if c.TokenProblem != nil {
		t, ofTask := a.TaskOf(Bearer(c.Request))
		e.TaskEnded = ofTask && t == nil
	}
	if t := c.Task; t != nil {
		caller := &fsm.Task{
			Key: t.Key, CustomId: t.CustomId, Type: t.Type, Release: t.Release, Attempt: t.Attempt,
			Owner: t.Owner, OwnerEpoch: t.OwnerEpoch, Priority: t.Priority, Trace: t.Trace,
		}
		var err error
		if e.Task, err = caller.MarshalVT(); err != nil {
			return "", err
		}
	}
	text, err := json.Marshal(e)
	return base64.StdEncoding.EncodeToString(text), err
}

// ServePassed answers a request that a light node has passed on. That node has applied its own rules for
// proxies, origins and rates. Only members of the cluster may be able to reach this handler.
func (a *Server) ServePassed(w http.ResponseWriter, r *http.Request) {
	e := new(Entrance)
	text, err := base64.StdEncoding.DecodeString(r.Header.Get(entranceHeader))
	if err == nil {
		err = json.Unmarshal(text, e)
	}
	if err == nil && e.Task != nil {
		e.task = new(fsm.Task)
		err = e.task.UnmarshalVT(e.Task)
	}
	if err != nil || a.IsLight() || e.Shown != nil && a.Upstream.Applied() < *e.Shown {
		w.WriteHeader(http.StatusMisdirectedRequest)
		return
	}
	r = r.WithContext(context.WithValue(r.Context(), entranceKey{}, e))
	r.RemoteAddr = e.Addr
	r.Header.Set("Via", "pytasks") // see IsLocal
	if e.Shown != nil {
		w = indexWriter{w, a.Upstream}
	}
	a.router.ServeHTTP(patientWriter{w}, r)
}

// appliedHeader has the log index of the node that has answered such a read. With it, stale reads at a light
// node never go back in time, although different nodes answer them.
const appliedHeader = "Pytasks-Applied"

// indexWriter sets appliedHeader after the handler has read the state.
type indexWriter struct {
	http.ResponseWriter
	node Upstream
}

func (w indexWriter) WriteHeader(status int) {
	w.Header().Set(appliedHeader, strconv.FormatUint(w.node.Applied(), 10))
	w.ResponseWriter.WriteHeader(status)
}

func (w indexWriter) Unwrap() http.ResponseWriter { return w.ResponseWriter }

// noteShown takes appliedHeader out of an answer.
func (a *Server) noteShown(h http.Header) {
	text := h.Get(appliedHeader)
	if text == "" {
		return
	}
	h.Del(appliedHeader)
	index, _ := strconv.ParseUint(text, 10, 64) // 0 changes nothing
	for old := a.shown.Load(); index > old && !a.shown.CompareAndSwap(old, index); {
		old = a.shown.Load()
	}
}

// patientWriter ignores write deadlines. In HTTP/2, they also end an answer that only has nothing to send, such as
// the log of a quiet task. The light node has its own deadlines for slow clients.
type patientWriter struct{ http.ResponseWriter }

func (patientWriter) SetWriteDeadline(time.Time) error { return nil }

func (w patientWriter) Unwrap() http.ResponseWriter { return w.ResponseWriter }

// anonymous returns the caller without a token, by the rules of the node that the client has called.
func (c *Call) anonymous() *auth.Principal {
	if c.Entrance != nil {
		return c.Entrance.Anonymous.Principal()
	}
	return c.Server.anonymous
}

// taskOf returns the Options.TaskOf for this request. The node that runs a task ends the task's requests.
func (c *Call) taskOf() func(token string) (*fsm.Task, bool) {
	if e := c.Entrance; e != nil {
		return func(string) (*fsm.Task, bool) { return e.task, e.task != nil || e.TaskEnded }
	}
	return c.Server.TaskOf
}
