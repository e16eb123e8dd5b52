package tasks

import (
	"crypto/sha256"
	"errors"
	"maps"
	"net/http"
	"slices"
	"strings"
	"time"

	"pytasks/fsm"
	"pytasks/httpapi/internal/admit"
	"pytasks/httpapi/internal/jsonbuf"
	"pytasks/httpapi/internal/problem"
	"pytasks/httpapi/internal/rest"
	"pytasks/httpapi/wire"
	"pytasks/taskpacks/rawjson"
)

const (
	// idempotencyTTL is how long the cluster remembers an Idempotency-Key, unless too many newer
	// keys push it out.
	idempotencyTTL = 24 * time.Hour
	// maxIdempotencyKey is the longest Idempotency-Key, in characters.
	maxIdempotencyKey = 255
)

// RulesOf returns the rules for a request. If a light node has passed it on, the limits of both nodes apply.
func (a *API) RulesOf(c *rest.Call) *admit.Rules {
	rules := a.Rules
	if c.Entrance != nil && c.Entrance.MaxArgs < rules.MaxArgs {
		stricter := *rules
		stricter.MaxArgs, rules = c.Entrance.MaxArgs, &stricter
	}
	return rules
}

// Submitter returns what checks the tasks of a request.
func (a *API) Submitter(c *rest.Call) *admit.Submitter {
	by := a.RulesOf(c).For(&c.Sender)
	by.Trace, by.Start = admit.ReadTrace(c.Request.Header), admit.ReadStart(c.Request.Header)
	return by
}

// submit is POST /task.
func (a *API) submit(c *rest.Call) (any, error) {
	body, object, err := c.ReadObject("type", admit.NeedType, admit.MaxDepth+1) // the args are inside the object
	if err != nil {
		return nil, err
	}
	request := admit.ReadTask(object)
	return a.submitOne(c, &request, body)
}

// RunPattern is the route that runs a task of any type.
const RunPattern = "/run/:type"

// run is POST /run/:type. It does the same as POST /task, for generated clients, which have one
// function for each task type: the body has only the args, and options are query parameters.
func (a *API) run(c *rest.Call) (any, error) {
	body, args, p := c.ReadJSON("args", admit.NeedArgs, admit.MaxDepth)
	if p != nil {
		return nil, p
	}
	request := admit.ReadQueryTask(c.Query)
	request.TaskType, request.Args = jsonbuf.Quoted(c.Param("type")), args
	options := maps.Clone(c.Query)
	delete(options, "wait") // does not change what is queued
	return a.submitOne(c, &request, body, []byte("\n?"+options.Encode()))
}

// submitOne checks and queues one task, and answers. content is what must be the same when the
// client repeats an Idempotency-Key, beginning with the body.
func (a *API) submitOne(c *rest.Call, request *admit.Request, content ...[]byte) (any, error) {
	k, err := ReadIdempotencyKey(c, content...)
	if err != nil {
		return nil, err
	}
	n := new(fsm.NewTask)
	p := a.Submitter(c).NewTask(c.Request.Context(), request, n)
	if needsLog(c, k, p, n) {
		return c.PassOn(content[0])
	}
	if p != nil {
		out, err := a.Repeated(c, k, p)
		if err != nil {
			return nil, err
		}
		name, _ := rawjson.Text(request.TaskType)
		return a.SendQueued(c, out, string(name))
	}
	key := fsm.NewKey(c.Server.Now())
	n.Key = key[:]
	out, err := a.enqueue(c, []*fsm.NewTask{n}, k)
	if lacksLog(err) || err == nil && mayBeRetried(c, out, n, k) {
		return c.PassOn(content[0])
	}
	if err != nil {
		return nil, err
	}
	return a.SendQueued(c, out, n.Type)
}

// submitBatch is POST /tasks/batch.
func (a *API) submitBatch(c *rest.Call) (any, error) {
	const depth = admit.MaxDepth + 3 // the args are inside a task, a list and the object
	body, object, err := c.ReadObject("tasks", admit.NeedTasks, depth)
	if err != nil {
		return nil, err
	}
	by := a.Submitter(c)
	list, count, p := by.CheckBatch(object)
	if p != nil {
		return nil, p
	}
	k, err := ReadIdempotencyKey(c, body)
	if err != nil {
		return nil, err
	}

	var out *fsm.Outcome
	tasks, p := by.NewBatch(c.Request.Context(), list, count, c.Server.Now)
	if needsLog(c, k, p, tasks...) {
		return c.PassOn(body)
	}
	if p == nil {
		out, err = a.enqueue(c, tasks, k)
	} else {
		out, err = a.Repeated(c, k, p)
	}
	if lacksLog(err) {
		return c.PassOn(body)
	}
	if err != nil {
		return nil, err
	}
	b := jsonbuf.Strings(append(c.Buf[:0], `{"ids":`...), out.Ids)
	b = a.appendReleases(b, tasks)
	return c.JSON(http.StatusOK, c.AppendWarnings(append(b, '}'))), nil
}

// needsLog reports whether this is a light node that cannot answer a submission with the problem p, which may
// be nil. It does not know files, the limits of other tasks, or whether a refused request repeats an earlier one.
func needsLog(c *rest.Call, k idempotencyKey, p *problem.Problem, tasks ...*fsm.NewTask) bool {
	switch {
	case !c.Server.IsLight():
		return false
	case p != nil:
		return k.Key != "" || errors.Is(p.Err, fsm.ErrNoLeader)
	}
	return slices.ContainsFunc(tasks, func(n *fsm.NewTask) bool { return n.Limit != nil })
}

// lacksLog reports whether enqueue has failed because only the log shows whether a request is a repeated one.
// That matters when the disks are too full for its arguments.
func lacksLog(err error) bool {
	p, ok := err.(*problem.Problem)
	return ok && p.Err == fsm.ErrNoLog // errors.Is matches every error with the same code
}

// mayBeRetried reports whether a light node has to show a finished task of an earlier request. Only the log
// says whether that was retried since.
func mayBeRetried(c *rest.Call, out *fsm.Outcome, n *fsm.NewTask, k idempotencyKey) bool {
	return (c.Wait > 0 || owesResult(c, out)) && out.Status.Final() && c.Server.IsLight() &&
		(n.CustomId != "" || k.Key != "" && out.Ids[0] != fsm.Key(n.Key).String())
}

// enqueue queues tasks, all or none.
func (a *API) enqueue(c *rest.Call, tasks []*fsm.NewTask, k idempotencyKey) (*fsm.Outcome, error) {
	s := &fsm.Submit{Tasks: tasks, IdempotencyKey: k.Key, BodyHash: k.Hash, KeepKeyMs: k.KeepMs}
	out, err := a.commit(c, s)
	if err != nil {
		return nil, a.failSubmit(s, out, err)
	}
	return out, nil
}

// Repeated handles a submission that has the problem p. The client may be repeating a request that was
// valid when the cluster accepted it, for example because the pack has been removed since. Then
// repeated returns the first outcome, because after an error, the client would believe that its
// tasks never ran. If the submission is new, it returns p.
func (a *API) Repeated(c *rest.Call, k idempotencyKey, p *problem.Problem) (*fsm.Outcome, error) {
	if k.Key == "" || errors.Is(p.Err, fsm.ErrNoLeader) { // after a 503, the client tries again anyway
		return nil, p
	}
	out, err := a.Tasks.Repeated(c.WriteContext(), &fsm.Submit{IdempotencyKey: k.Key, BodyHash: k.Hash})
	if errors.Is(err, fsm.ErrKeyReused) || err == nil && out == nil {
		return nil, p
	}
	return out, err
}

// idempotencyKey is the Idempotency-Key of a request.
type idempotencyKey struct {
	Key    string // "" if there is none
	Hash   []byte // of the request
	KeepMs int64
}

// ReadIdempotencyKey reads the Idempotency-Key header, and hashes what must be the same when the client
// repeats the request: its method, its path and content.
func ReadIdempotencyKey(c *rest.Call, content ...[]byte) (k idempotencyKey, err error) {
	header, ok := c.Request.Header["Idempotency-Key"]
	if !ok {
		return k, nil
	}
	key := header[0]
	valid := len(header) == 1 && len(key) >= 1 && len(key) <= maxIdempotencyKey
	for i := 0; i < len(key); i++ {
		valid = valid && key[i] >= 0x20 && key[i] < 0x7F
	}
	if !valid {
		return k, problem.Newf(wire.CodeBadRequest,
			"Send one Idempotency-Key header of 1 to %d printable ASCII characters.", maxIdempotencyKey)
	}
	if c.TokenProblem != nil {
		// Keys belong to users. If the token expired before a client repeats its request, the key
		// would count as a new one of an anonymous caller, and the task would run twice.
		return k, c.TokenProblem
	}
	h := sha256.New()
	h.Write([]byte(c.Request.Method + " " + c.Request.URL.Path + "\n"))
	for _, part := range content {
		h.Write(part)
	}
	return idempotencyKey{key, h.Sum(nil), idempotencyTTL.Milliseconds()}, nil
}

// commit hands a submission to the queue and waits until the cluster has committed it.
func (a *API) commit(c *rest.Call, s *fsm.Submit) (*fsm.Outcome, error) {
	ctx, cancel := c.ContextFor(c.Reserved)
	defer cancel()
	defer c.ReleaseBody() // now, because waiting for the result may take long
	out, err := a.Tasks.Submit(c.WithActor(ctx), s)
	if err != nil || out.Status.Final() {
		return out, err
	}
	a.WarnIfNoNode(c, s.Tasks)
	a.WarnOfLimits(c, s.Tasks)
	if i := slices.IndexFunc(s.Tasks, (*fsm.NewTask).GetProgram); i >= 0 && i < len(out.Ids) {
		t, err := a.Tasks.Task(ctx, out.Ids[i], rest.Default)
		if err == nil && strings.HasPrefix(t.Explanation.GetReason(), fsm.HeldBack) {
			c.Warn("the program is " + t.Explanation.Reason)
		}
	}
	return out, nil
}

// failSubmit returns the error for a submission that failed with err.
func (a *API) failSubmit(s *fsm.Submit, out *fsm.Outcome, err error) error {
	switch code := problem.CodeOf(err); {
	case code == wire.CodeUnknown || code == wire.CodeTimeout:
		return problem.OfWrite(err, IDsOf(s.Tasks)...)
	case code == wire.CodeDiskFull && out.GetNode() != 0:
		return problem.OfWrite(fsm.ErrDiskFull.WithMessage("The disk of node " + a.Tasks.NodeName(out.GetNode()) +
			" is nearly full. Nothing was queued. Free or add some space there, or cancel waiting tasks with large " +
			"arguments: `pytasks cluster status` shows how much is missing."))
	default:
		return problem.OfWrite(err, out.GetIds()...)
	}
}

// IDsOf returns the ids that tasks get when they are queued.
func IDsOf(tasks []*fsm.NewTask) []string {
	ids := make([]string, len(tasks))
	for i, n := range tasks {
		if ids[i] = n.CustomId; n.CustomId == "" {
			ids[i] = fsm.Key(n.Key).String()
		}
	}
	return ids
}

// owesResult reports whether the answer needs the result even without ?wait=. POST /run/:type promises generated
// clients that the status SUCCESS comes with it. A task has that status at once if it is cached or repeated.
func owesResult(c *rest.Call, out *fsm.Outcome) bool {
	return out.Status == fsm.Status_SUCCESS && c.Param("type") != ""
}

// SendQueued answers a submission: with the task and its result if it finishes within ?wait=,
// otherwise with its id.
func (a *API) SendQueued(c *rest.Call, out *fsm.Outcome, taskType string) (any, error) {
	id := out.Ids[0]
	c.Header()["Location"] = []string{"/task/" + id}
	status := http.StatusOK
	if owesResult(c, out) {
		c.Wait = max(c.Wait, c.Server.WriteTimeout) // this node may have to catch up
	}
	if c.Wait > 0 {
		if t, err := a.waitFor(c, id); err == nil {
			if v, err := a.sendTask(c, t, waitStatus(t), true); err == nil || c.Began() {
				return v, err
			}
		}
		if owesResult(c, out) {
			return nil, problem.OfStatus(wire.CodeTimeout, id, out.Status,
				"The task has succeeded, but this node cannot read its result right now. Try again.")
		}
		status = http.StatusAccepted // the task is queued, so the caller must get its id even if waiting failed
	}
	b := append(c.Buf[:0], `{"id":`...)
	b = jsonbuf.String(b, id)
	b = jsonbuf.Text(b, "type", taskType)
	b = jsonbuf.TextField(b, "release", a.releaseOfMeta(taskType))
	b = append(b, `,"status":"`...)
	b = append(b, out.Status.String()...)
	return c.JSON(status, c.AppendWarnings(append(b, '"', '}'))), nil
}

// WarnIfNoNode adds a warning for each kind of task that no node can run now, however idle it is.
func (a *API) WarnIfNoNode(c *rest.Call, tasks []*fsm.NewTask) {
	type kind struct {
		where string
		needs fsm.Amounts
	}
	var checked map[kind]bool // the tasks of a batch often need the same
	for _, n := range tasks {
		if n.Where == "" && n.Resources == nil {
			continue
		}
		k := kind{n.Where, n.Resources.Needs()}
		if checked[k] {
			continue
		}
		if checked == nil {
			checked = map[kind]bool{}
		}
		checked[k] = true
		if reason := a.Cluster.WhyNoNode(k.where, k.needs); reason != "" {
			c.Warn(reason + ": the task waits until a node can run it")
		}
	}
}
