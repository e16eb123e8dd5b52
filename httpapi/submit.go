package httpapi

import (
	"crypto/sha256"
	"errors"
	"fmt"
	"maps"
	"net/http"
	"time"

	"pytasks/fsm"
	"pytasks/httpapi/wire"
	"pytasks/taskpacks"
	"pytasks/taskpacks/rawjson"
)

// The routes that queue tasks differ only in where a task comes from. POST /task, POST /run/:type
// and POST /tasks/batch read it from the request, and POST /task/:id/retry (retry.go) copies an old
// task. All of them build a taskRequest, check it with newTask (request.go), and hand the result to
// the queue with commit.

const (
	// maxBatch is how many tasks one POST /tasks/batch may contain.
	maxBatch = 10_000
	// maxFaults is how many faults the answer to a batch lists at most.
	maxFaults = 100
	// idempotencyTTL is how long the cluster remembers an Idempotency-Key, unless too many newer
	// keys push it out.
	idempotencyTTL = 24 * time.Hour
	// maxIdempotencyKey is the longest Idempotency-Key, in characters.
	maxIdempotencyKey = 255
	// maxWarnings is how many warnings an answer has at most.
	maxWarnings = 10
)

// The messages about missing fields begin like those of the Python implementation, which clients
// may compare.
const (
	needType  = "You need to inform type"
	needArgs  = "You need to inform args dict"
	needTasks = "You need to inform tasks list"
)

// submit is POST /task.
func (c *call) submit() (any, error) {
	body, object, err := c.readObject("type", needType, maxDepth+1) // the args are inside the object
	if err != nil {
		return nil, err
	}
	request := readTask(object)
	return c.submitOne(&request, body)
}

// runPattern is the route that runs a task of any type.
const runPattern = "/run/:type"

// run is POST /run/:type. It does the same as POST /task, for generated clients, which have one
// function for each task type: the body has only the args, and options are query parameters.
func (c *call) run() (any, error) {
	body, args, p := c.readJSON("args", needArgs, maxDepth)
	if p != nil {
		return nil, p
	}
	request := readQueryTask(c.query)
	request.taskType, request.args = quoted(c.params.ByName("type")), args
	options := maps.Clone(c.query)
	delete(options, "wait") // does not change what is queued
	return c.submitOne(&request, body, []byte("\n?"+options.Encode()))
}

// submitOne checks and queues one task, and answers. content is what must be the same when the
// client repeats an Idempotency-Key.
func (c *call) submitOne(request *taskRequest, content ...[]byte) (any, error) {
	wait, err := parseWait(c.query)
	if err != nil {
		return nil, err
	}
	k, err := c.idempotencyKey(content...)
	if err != nil {
		return nil, err
	}
	n := new(fsm.NewTask)
	if p := c.newTask(c.r.Context(), request, n); p != nil {
		out, err := c.repeated(k, p, p)
		if err != nil {
			return nil, err
		}
		name, _ := rawjson.Text(request.taskType)
		return c.sendQueued(out, string(name), wait)
	}
	key := fsm.NewKey(c.api.Now())
	n.Key = key[:]
	out, err := c.enqueue([]*fsm.NewTask{n}, k)
	if err != nil {
		return nil, err
	}
	return c.sendQueued(out, n.Type, wait)
}

// submitBatch is POST /tasks/batch.
func (c *call) submitBatch() (any, error) {
	const depth = maxDepth + 3 // the args are inside a task, a list and the object
	body, object, err := c.readObject("tasks", needTasks, depth)
	if err != nil {
		return nil, err
	}
	var list []byte
	var other taskRequest // fields next to "tasks"
	for name, value := range rawjson.Members(object) {
		if string(name) == "tasks" {
			list = value
		} else {
			other.set(name, value)
		}
	}
	count, p := c.checkBatch(list, &other)
	if p != nil {
		return nil, p
	}
	k, err := c.idempotencyKey(body)
	if err != nil {
		return nil, err
	}

	// A batch may be large, so all records and all keys are one allocation each.
	var (
		records = make([]fsm.NewTask, count)
		keys    = make([]fsm.Key, count)
		tasks   = make([]*fsm.NewTask, 0, count)
		refused []batchProblem
	)
	for value := range rawjson.Elements(list) {
		i := len(tasks)
		request := readTask(value)
		if p := c.newTask(c.r.Context(), &request, &records[i]); p != nil {
			if p.err != nil { // no fault of this task: the others would wait for the cluster in vain, too
				refused = []batchProblem{{i, p}}
				break
			}
			if refused = append(refused, batchProblem{i, p}); len(refused) == maxFaults {
				break
			}
		}
		keys[i] = fsm.NewKey(c.api.Now())
		records[i].Key = keys[i][:]
		tasks = append(tasks, &records[i])
	}
	var out *fsm.Outcome
	if refused == nil {
		out, err = c.enqueue(tasks, k)
	} else {
		out, err = c.repeated(k, refused[0].problem, c.refuseBatch(refused))
	}
	if err != nil {
		return nil, err
	}
	b := appendStrings(append(c.buf[:0], `{"ids":`...), out.Ids)
	return c.json(http.StatusOK, c.appendWarnings(append(b, '}'))), nil
}

// checkBatch checks a batch as a whole and returns how many tasks it has. other contains the fields
// next to the list.
func (c *call) checkBatch(list []byte, other *taskRequest) (count int, p *problem) {
	outside := c.checkTopLevel(other)
	switch {
	case list == nil || list[0] != '[':
		p := missing("tasks", needTasks)
		for _, f := range other.unknown {
			p.hintTypo(f.name, "tasks")
		}
		return 0, p
	case outside != nil:
		return 0, outside
	}
	for range rawjson.Elements(list) {
		count++
	}
	switch {
	case count == 0:
		return 0, invalid("tasks", needTasks+" of at least one task")
	case count > maxBatch:
		return 0, &problem{
			code:    wire.CodeTooLarge,
			message: fmt.Sprintf("The batch has more than %d tasks. Send it in several requests.", maxBatch),
		}
	}
	return count, nil
}

// checkTopLevel refuses options next to the list of tasks, because they would have no effect.
func (c *call) checkTopLevel(other *taskRequest) *problem {
	faults := c.checkUnknown(other)
	for _, name := range taskFields {
		if isSet(*other.field(name)) {
			faults = append(faults, taskpacks.Fault{
				Param: name, Code: "option",
				Message: "the field " + name + ` belongs in each task, not next to "tasks"`,
			})
		}
	}
	if faults == nil {
		return nil
	}
	return &problem{code: wire.CodeInvalid, message: faults[0].Message, faults: faults}
}

// batchProblem is the reason why one task of a batch is refused.
type batchProblem struct {
	task int // its index
	*problem
}

// batchFault is one thing that is wrong with a task of a batch.
type batchFault struct {
	Task int `json:"task"` // its index
	taskpacks.Fault
}

// refuseBatch returns an error with the status and message of the first refused task, and lists the faults
// of all of them.
func (c *call) refuseBatch(refused []batchProblem) error {
	first := refused[0]
	if first.err != nil {
		return first.problem
	}
	message := first.message
	if first.field != "" {
		message = first.message + ": " + first.text
	}
	var faults []batchFault
	for _, p := range refused {
		for _, f := range p.asFaults() {
			faults = append(faults, batchFault{p.task, f})
		}
	}
	return &problem{message: message, code: first.code, partFaults: faults[:min(len(faults), maxFaults)]}
}

// enqueue queues tasks, all or none.
func (c *call) enqueue(tasks []*fsm.NewTask, k idempotencyKey) (*fsm.Outcome, error) {
	s := &fsm.Submit{Tasks: tasks, IdempotencyKey: k.key, BodyHash: k.hash, KeepKeyMs: k.keepMs}
	out, err := c.commit(s)
	if err != nil {
		return nil, c.failSubmit(s, out, err)
	}
	return out, nil
}

// repeated handles a submission that has the problem p. The client may be repeating a request that was
// valid when the cluster accepted it, for example because the pack has been removed since. Then
// repeated returns the first outcome, because after an error, the client would believe that its
// tasks never ran. If the submission is new, it returns refusal.
func (c *call) repeated(k idempotencyKey, p *problem, refusal error) (*fsm.Outcome, error) {
	if k.key == "" || errors.Is(p.err, fsm.ErrNoLeader) { // after a 503, the client tries again anyway
		return nil, refusal
	}
	ctx, cancel := c.context()
	defer cancel()
	out, err := c.api.Tasks.Repeated(c.withActor(ctx), &fsm.Submit{IdempotencyKey: k.key, BodyHash: k.hash})
	if errors.Is(err, fsm.ErrKeyReused) || err == nil && out == nil {
		return nil, refusal
	}
	return out, err
}

// idempotencyKey is the Idempotency-Key of a request.
type idempotencyKey struct {
	key    string // "" if there is none
	hash   []byte // of the request
	keepMs int64
}

// idempotencyKey reads the Idempotency-Key header, and hashes what must be the same when the client
// repeats the request: its method, its path and content.
func (c *call) idempotencyKey(content ...[]byte) (k idempotencyKey, err error) {
	header, ok := c.r.Header["Idempotency-Key"]
	if !ok {
		return k, nil
	}
	key := header[0]
	valid := len(header) == 1 && len(key) >= 1 && len(key) <= maxIdempotencyKey
	for i := 0; i < len(key); i++ {
		valid = valid && key[i] >= 0x20 && key[i] < 0x7F
	}
	if !valid {
		return k, &problem{
			code: wire.CodeBadRequest,
			message: fmt.Sprintf(
				"Send one Idempotency-Key header of 1 to %d printable ASCII characters.", maxIdempotencyKey),
		}
	}
	if c.tokenProblem != nil {
		// Keys belong to users. If the token expired before a client repeats its request, the key
		// would count as a new one of an anonymous caller, and the task would run twice.
		return k, c.tokenProblem
	}
	h := sha256.New()
	h.Write([]byte(c.r.Method + " " + c.r.URL.Path + "\n"))
	for _, part := range content {
		h.Write(part)
	}
	return idempotencyKey{key, h.Sum(nil), idempotencyTTL.Milliseconds()}, nil
}

// commit hands a submission to the queue and waits until the cluster has committed it.
func (c *call) commit(s *fsm.Submit) (*fsm.Outcome, error) {
	ctx, cancel := c.contextFor(c.reserved)
	defer cancel()
	defer c.releaseBody() // now, because waiting for the result may take long
	out, err := c.api.Tasks.Submit(c.withActor(ctx), s)
	if err != nil || out.Status.Final() {
		return out, err
	}
	c.warnIfNoNode(s.Tasks)
	c.warnOfLimits(s.Tasks)
	return out, nil
}

// failSubmit returns the error for a submission that failed with err.
func (c *call) failSubmit(s *fsm.Submit, out *fsm.Outcome, err error) error {
	switch code := codeOf(err); {
	case code == wire.CodeUnknown || code == wire.CodeTimeout:
		return ofWrite(err, idsOf(s.Tasks)...)
	case code == wire.CodeDiskFull && out.GetNode() != 0:
		return ofWrite(fsm.ErrDiskFull.WithMessage("The disk of node " + c.api.Tasks.NodeName(out.GetNode()) +
			" is nearly full. Nothing was queued; free or add some space there, then try again."))
	default:
		return ofWrite(err, out.GetIds()...)
	}
}

// idsOf returns the ids that tasks get when they are queued.
func idsOf(tasks []*fsm.NewTask) []string {
	ids := make([]string, len(tasks))
	for i, n := range tasks {
		if ids[i] = n.CustomId; n.CustomId == "" {
			ids[i] = fsm.Key(n.Key).String()
		}
	}
	return ids
}

// sendQueued answers a submission: with the task and its result if it finishes within wait,
// otherwise with its id.
func (c *call) sendQueued(out *fsm.Outcome, taskType string, wait time.Duration) (any, error) {
	id := out.Ids[0]
	c.w.Header()["Location"] = []string{"/task/" + id}
	status := http.StatusOK
	if wait > 0 {
		if t, err := c.waitFor(id, wait); err == nil {
			if v, err := c.sendTask(t, waitStatus(t), true); err == nil || c.began() {
				return v, err
			}
		}
		status = http.StatusAccepted // the task is queued, so the caller must get its id even if waiting failed
	}
	b := append(c.buf[:0], `{"id":`...)
	b = appendString(b, id)
	b = appendText(b, "type", taskType)
	b = append(b, `,"status":"`...)
	b = append(b, out.Status.String()...)
	return c.json(status, c.appendWarnings(append(b, '"', '}'))), nil
}

// appendWarnings adds the warnings to the JSON object at the end of b.
func (c *call) appendWarnings(b []byte) []byte {
	if c.warnings == nil {
		return b
	}
	b = append(b[:len(b)-1], `,"warnings":`...)
	return append(appendStrings(b, c.warnings), '}')
}
