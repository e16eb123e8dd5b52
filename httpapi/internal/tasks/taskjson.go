package tasks

import (
	"context"
	"encoding/hex"
	"encoding/json"
	"io"
	"strconv"
	"strings"
	"time"

	"pytasks/fsm"
	"pytasks/httpapi/auth"
	"pytasks/httpapi/internal/jsonbuf"
	"pytasks/httpapi/internal/rest"
	"pytasks/httpapi/wire"
	"pytasks/taskpacks/rawjson"
)

// This file writes tasks as JSON. Large args and results stay on disk until they are sent:
// appendHead notes a gap in the buffer, and sendTasks fills it.

// encoder writes the tasks of one answer.
type encoder struct {
	*rest.Call
	tasks *API
	steps stepFinder
	gaps  []gap // in order
}

func (a *API) encoder(c *rest.Call) encoder { return encoder{Call: c, tasks: a, steps: *a.steps()} }

// appendTask writes a task with all its fields, but the args only on request. It leaves out fields
// that have no value yet, except for result.
func (e *encoder) appendTask(b []byte, t *fsm.Task, args bool) []byte {
	b = e.appendFields(e.appendHead(b, t, args, true), t)
	if t.Status == fsm.Status_PENDING {
		reason := t.Explanation.GetReason()
		if t.Explanation == nil { // the leader did not answer
			reason = e.tasks.Cluster.WhyNoNode(t.Where, t.Resources.Needs())
		}
		b = jsonbuf.TextField(b, "pending_reason", reason)
	} else if awaited := e.tasks.explainAfter(e.Call, t); awaited != nil {
		b = jsonbuf.Text(b, "pending_reason", awaited.Reason)
	} else if isHeldUp(t) {
		b = jsonbuf.Text(b, "pending_reason", t.Explanation.Reason)
	}
	if t.Saved != nil {
		b = appendCheckpoint(b, t)
	}
	if p := t.Progress; p != nil && t.Status == fsm.Status_STARTED {
		b = append(b, `,"progress":{"fraction":`...)
		b = strconv.AppendFloat(b, p.Fraction, 'f', -1, 64)
		b = jsonbuf.Text(b, "text", p.Text)
		if len(p.Data) > 0 {
			b = append(append(b, `,"data":`...), e.Values(p.Data, false)...)
		}
		b = append(b, '}')
	}
	b = e.appendContext(b, t)
	b = jsonbuf.Flag(b, "program", t.Program)
	b = jsonbuf.Flag(b, "open", t.Open)
	b = jsonbuf.TextField(b, "reads", t.Usage.GetReads())
	if t.Folder != nil {
		b = jsonbuf.Text(b, "folder", hex.EncodeToString(t.Folder))
		if changes := changesOf(t); changes != nil {
			text, _ := json.Marshal(changes) // cannot fail
			b = append(append(b, `,"changes":`...), text...)
		}
	}
	if t.Run != "" && len(t.Log) > 0 && t.Status.Final() {
		b = jsonbuf.Int(append(b, `,"printed":`...), int64(len(t.Log)))
	}
	if t.Error != nil {
		b = AppendTaskError(b, t.Error)
		b = jsonbuf.Text(b, "traceback", t.Error.Traceback)
		if t.Error.Exception != "" {
			b = append(append(b, `,"exception":`...), e.Values([]byte(t.Error.Exception), t.Tagged)...)
		}
		b = append(b, '}')
	}
	if len(t.PastAttempts) > 0 {
		b = append(b, `,"attempts":[`...)
		for i, p := range t.PastAttempts {
			b = e.tasks.appendPast(jsonbuf.Comma(b, i > 0), p)
		}
		b = append(b, ']')
	}
	return append(b, '}')
}

// appendCheckpoint describes the checkpoint of a task, without its content.
func appendCheckpoint(b []byte, t *fsm.Task) []byte {
	s := t.Saved
	b = strconv.AppendUint(append(b, `,"checkpoint":{"number":`...), s.Number, 10)
	b = jsonbuf.Int(append(b, `,"attempt":`...), int64(t.AttemptsDuring(s.Attempt)))
	b = jsonbuf.Time(append(b, `,"saved_at":`...), s.TimeMs)
	b = jsonbuf.Int(append(b, `,"size":`...), s.Size())
	if len(s.Files) > 0 {
		b = jsonbuf.Int(append(b, `,"files":`...), int64(len(s.Files)))
	}
	if s.Release != "" && s.Release != t.Release {
		b = jsonbuf.Text(b, "release", s.Release)
	}
	return append(b, '}')
}

// shownFields are the fields that lists show only on request.
type shownFields struct {
	args, result bool
	preview      bool // the beginning of the args, as text
	retriedAs    bool
}

// appendSummary writes a task as lists show it: without the traceback.
func (e *encoder) appendSummary(b []byte, t *fsm.Task, show shownFields) []byte {
	b = e.appendHead(b, t, show.args, show.result && t.Parts == nil) // the parts are in the list, with their results
	if show.preview {
		text := t.Args
		switch {
		case t.Tagged && e.Exact:
			text = rawjson.Readable(text)
		case t.Tagged:
			text = rawjson.Plain(text)
		}
		text = text[:min(len(text), previewBytes)]
		b = jsonbuf.Text(b, "preview", strings.ToValidUTF8(string(text), ""))
	}
	b = e.appendFields(b, t)
	if show.retriedAs {
		b = e.appendRetriedAs(b, t)
	}
	if t.Error != nil {
		b = append(AppendTaskError(b, t.Error), '}')
	}
	return append(b, '}')
}

// appendRetriedAs writes the id of a task's retry. It writes nothing if there is none, or if the
// caller may not see it: callers can choose ids, so the task with that id may be somebody else's.
func (e *encoder) appendRetriedAs(b []byte, t *fsm.Task) []byte {
	if !t.Status.Final() {
		return b
	}
	_, retry, err := e.tasks.findRetry(e.Call, t, rest.Stale)
	if err != nil || retry == nil || retry.Type != t.Type || !e.MaySee(retry) {
		return b
	}
	return jsonbuf.Text(b, "retried_as", retry.ID())
}

// appendHead writes the id, status and type of a task, and optionally its args and result. It
// leaves a gap for large ones.
func (e *encoder) appendHead(b []byte, t *fsm.Task, args, result bool) []byte {
	b = append(b, `{"id":`...)
	b = jsonbuf.String(b, t.ID())
	b = append(b, `,"status":"`...)
	b = append(b, t.Status.String()...)
	b = append(b, '"')
	if result {
		b = append(b, `,"result":`...)
		switch {
		case t.ResultBlob != nil:
			e.gaps = append(e.gaps, gap{at: len(b), blob: t.ResultBlob, tagged: t.Tagged})
		case t.Status != fsm.Status_SUCCESS:
			b = append(b, "{}"...)
		case t.Parts != nil:
			e.gaps = append(e.gaps, gap{at: len(b), list: t, tagged: t.Tagged})
		case len(t.Result) == 0:
			b = append(b, "null"...)
		default:
			b = append(b, e.Values(t.Result, t.Tagged)...)
		}
	}
	b = jsonbuf.Text(b, "type", t.Type)
	if args {
		b = append(b, `,"args":`...)
		if t.ArgsBlob != nil {
			e.gaps = append(e.gaps, gap{at: len(b), blob: t.ArgsBlob, tagged: t.Tagged})
		}
		b = append(b, e.Values(t.Args, t.Tagged)...)
	}
	return b
}

// appendFields writes the fields that both lists and single tasks show, beginning with a comma.
func (e *encoder) appendFields(b []byte, t *fsm.Task) []byte {
	b = jsonbuf.TextField(b, "release", t.Release)
	b = jsonbuf.Flag(b, "latest", t.Latest)
	b = jsonbuf.Flag(b, "files_deleted", t.FilesDeleted)
	if newer := e.tasks.NewerScript(t); newer != "" && t.Status.Final() {
		b = jsonbuf.Text(b, "newer_release", newer)
	}
	b = append(b, `,"attempt":`...)
	b = jsonbuf.Int(b, int64(t.Attempts()))
	if t.Attempts() > 0 && t.NodeBoot != nil {
		b = jsonbuf.Text(b, "node", e.tasks.Tasks.NodeName(t.NodeBoot.Node))
	}
	b = jsonbuf.TextField(b, "owner", t.Owner)
	if t.Schedule != nil {
		b = jsonbuf.Text(b, "schedule", t.Schedule.Name)
	}
	if t.Cache.GetSource() != nil {
		b = append(b, `,"cached":true`...)
		b = jsonbuf.Text(b, "cached_from", fsm.Key(t.Cache.Source).String())
	}
	b = jsonbuf.Time(append(b, `,"created_at":`...), t.CreatedMs)
	b = jsonbuf.TimeField(b, "due_at", t.DueMs)
	b = jsonbuf.TimeField(b, "expires_at", t.Expires.GetAtMs())
	b = jsonbuf.TimeField(b, "deadline_at", t.Deadline.GetAtMs())
	// The record has no started_at until the attempt ends, and none at all if the attempt was
	// stopped.
	if t.Status == fsm.Status_STARTED || t.Status.Final() && t.AssignedMs > t.StartedMs {
		b = jsonbuf.TimeField(b, "assigned_at", t.AssignedMs)
	}
	b = jsonbuf.TimeField(b, "started_at", t.StartedMs)
	b = jsonbuf.TimeField(b, "finished_at", t.FinishedMs)
	b = e.appendLinks(e.appendStepOf(b, t), t)
	b = append(b, `,"priority":`...)
	b = jsonbuf.Int(b, int64(t.Priority))
	b = append(b, `,"tags":`...)
	b = jsonbuf.Strings(b, t.Tags)
	if t.Where != "" {
		b = append(b, `,"where":`...)
		b = jsonbuf.Labels(b, strings.Split(t.Where, ","))
	}
	b = appendResources(b, t.Resources)
	if t.Limit != nil {
		b = jsonbuf.Limit(append(b, `,"limit":`...), t.Limit)
	}
	if t.TimeoutMs > 0 {
		b = append(b, `,"timeout":`...)
		b = jsonbuf.Seconds(b, t.TimeoutMs)
	}
	if t.LostAfterMs > 0 {
		b = jsonbuf.Seconds(append(b, `,"lost_after":`...), t.LostAfterMs)
	}
	if t.Retry != nil {
		b = append(b, `,"retry":`...)
		b = appendRetry(b, t.Retry)
	}
	b = jsonbuf.TextField(b, "reason", t.Reason)
	return appendChoices(b, t)
}

// seesLinks reports whether the caller may see the ids of a task's relatives. Knowing the id of a task may be
// enough to read it, so that must not lead to other tasks.
func seesLinks(c *rest.Call, t *fsm.Task) bool {
	return c.Caller.Owns(t.Owner) || c.Caller.May(auth.TasksRead)
}

// appendLinks writes how a task is related to others.
func (e *encoder) appendLinks(b []byte, t *fsm.Task) []byte {
	if t.Parent != "" && seesLinks(e.Call, t) {
		b = jsonbuf.Text(b, "parent", t.Parent)
	}
	if t.Run != "" && seesLinks(e.Call, t) {
		b = jsonbuf.Int(append(jsonbuf.Text(b, "run", t.Run), `,"calls":`...), int64(t.Calls))
	}
	if t.Trace != nil {
		b = jsonbuf.Text(b, "traceparent", t.Trace.Traceparent)
	}
	b = jsonbuf.Flag(b, "cancelling", t.Cancelled && !t.Status.Final())
	if t.OnAbort != nil {
		b = jsonbuf.Text(b, "on_abort", t.OnAbort.Type)
	}
	if t.Graph != nil {
		b = e.appendGraph(b, t)
	}
	return b
}

// appendGraph writes how values flow to and from a task.
func (e *encoder) appendGraph(b []byte, t *fsm.Task) []byte {
	g := t.Graph
	if g.Readers > 0 {
		b = jsonbuf.Int(append(b, `,"readers":`...), int64(g.Readers))
	}
	b = jsonbuf.Flag(b, "held", g.Held != nil)
	if g.FailedInput != "" && seesLinks(e.Call, t) {
		b = jsonbuf.Text(b, "failed_input", g.FailedInput)
	}
	if g.Remakes != nil && seesLinks(e.Call, t) {
		b = jsonbuf.Text(b, "recomputes", t.ValueKey().String())
	}
	return b
}

// shownAfter is how many ids of the options after and inputs an answer has.
const shownAfter = 100

// appendContext writes the links that are too long for lists.
func (e *encoder) appendContext(b []byte, t *fsm.Task) []byte {
	if len(t.After) == 0 && t.Trace == nil || !seesLinks(e.Call, t) {
		return b
	}
	inputs := t.Inputs()
	if after := t.After[len(inputs):]; len(after) > 0 {
		b = jsonbuf.Strings(append(b, `,"after":`...), after[:min(len(after), shownAfter)])
		b = jsonbuf.Int(append(b, `,"after_count":`...), int64(len(after)))
	}
	if len(inputs) > 0 {
		shown := inputs[:min(len(inputs), shownAfter)]
		if t.Program { // its files build on those of all inputs
			shown = inputs
		}
		b = jsonbuf.Strings(append(b, `,"inputs":`...), shown)
		b = jsonbuf.Int(append(b, `,"input_count":`...), int64(len(inputs)))
	}
	b = jsonbuf.TextField(b, "tracestate", t.Trace.GetTracestate())
	b = jsonbuf.TextField(b, "baggage", t.Trace.GetBaggage())
	return b
}

// AppendTaskError writes the error of a task without the closing brace.
func AppendTaskError(b []byte, e *fsm.Failure) []byte {
	b = append(b, `,"error":{"type":`...)
	b = jsonbuf.String(b, e.Type)
	return jsonbuf.Text(b, "message", e.Message)
}

func appendRetry(b []byte, r *fsm.Retry) []byte {
	b = append(b, `{"max_attempts":`...)
	b = jsonbuf.Int(b, int64(r.MaxAttempts))
	b = append(b, `,"initial":`...)
	b = jsonbuf.Seconds(b, r.InitialMs)
	b = append(b, `,"factor":`...)
	b = strconv.AppendFloat(b, r.Factor, 'f', -1, 64)
	b = append(b, `,"max":`...)
	b = jsonbuf.Seconds(b, r.MaxMs)
	b = append(b, `,"jitter":`...)
	b = strconv.AppendFloat(b, r.Jitter, 'f', -1, 64)
	if r.On != nil {
		b = jsonbuf.Strings(append(b, `,"on":`...), r.On.Failures)
	}
	return append(b, '}')
}

// appendPast writes an earlier attempt of a task.
func (a *API) appendPast(b []byte, p *fsm.PastAttempt) []byte {
	b = append(b, `{"attempt":`...)
	b = jsonbuf.Int(b, int64(p.Number()))
	b = jsonbuf.Text(b, "node", a.Tasks.NodeName(p.Node))
	b = jsonbuf.TimeField(b, "started_at", p.StartMs)
	b = jsonbuf.TimeField(b, "ended_at", p.EndMs)
	b = jsonbuf.Text(b, "reason", p.Reason)
	b = jsonbuf.Text(b, "message", p.Message)
	return append(b, '}')
}

// appendResources writes what a task needs, if it needs more or less than one CPU.
func appendResources(b []byte, r *fsm.Resources) []byte {
	if r == nil {
		return b
	}
	needs := r.Needs()
	b = append(b, `,"cpu":`...)
	b = strconv.AppendFloat(b, float64(needs.CPU)/1000, 'f', -1, 64)
	if needs.Memory > 0 {
		b = append(b, `,"memory":`...)
		b = jsonbuf.Int(b, needs.Memory)
	}
	if needs.GPUs > 0 {
		b = append(b, `,"gpu":`...)
		b = jsonbuf.Int(b, needs.GPUs)
	} else if needs.GPUShare > 0 { // released clients read gpu as an integer
		b = strconv.AppendFloat(append(b, `,"gpu":1,"gpu_exact":`...), float64(needs.GPUShare)/1000, 'f', -1, 64)
	}
	if r.Concurrency > 1 {
		b = jsonbuf.Int(append(b, `,"concurrency":`...), int64(r.Concurrency))
	}
	return b
}

// appendChoices writes what the caller has chosen for a task, where the other fields show only the effect. A client
// needs it to submit the same task again, and to tell a chosen id from a generated one.
func appendChoices(b []byte, t *fsm.Task) []byte {
	if _, looksGenerated := fsm.ParseKey(t.CustomId); looksGenerated {
		b = append(b, `,"custom_id":true`...)
	}
	if ms := t.Expires.GetAfterMs(); ms > 0 {
		b = jsonbuf.Seconds(append(b, `,"expires":`...), ms)
	}
	if ms := t.Deadline.GetAfterMs(); ms > 0 {
		b = jsonbuf.Seconds(append(b, `,"deadline":`...), ms)
	}
	switch cache := t.Cache.GetOptions(); {
	case cache == nil:
	case cache.Renew:
		b = append(b, `,"cache":false`...)
	case cache.MaxAgeMs > 0:
		b = jsonbuf.Seconds(append(b, `,"cache":`...), cache.MaxAgeMs)
	default:
		b = append(b, `,"cache":true`...)
	}
	return b
}

// gap is a place in the answer for a value that may be large, and that is not in memory.
type gap struct {
	at   int       // offset in Call.Buf
	blob *fsm.Blob // nil if it is a list
	list *fsm.Task // a workflow step with parts: the list of their results belongs here

	tagged    bool // see rest.Call.Values
	converted bool // the value is sent in another form than it is stored, so its size is not known
}

// sendTask answers with a task, and with its args on request.
func (a *API) sendTask(c *rest.Call, t *fsm.Task, status int, args bool) (any, error) {
	e := a.encoder(c)
	b := e.appendTask(c.Buf[:0], t, args)
	b = e.appendRetriedAs(b[:len(b)-1], t)
	if t.Usage != nil {
		var used fsm.Used
		t.SetUsed(&used)
		text, _ := json.Marshal(ViewUsage(&used)) // cannot fail for finite numbers
		b = append(append(b, `,"usage":`...), text...)
	}
	return e.sendTasks(status, c.AppendWarnings(append(b, '}')))
}

// ViewUsage converts what tasks have used.
func ViewUsage(u *fsm.Used) wire.Usage {
	seconds := func(us int64) float64 { return float64(us) / 1e6 }
	return wire.Usage{CPU: seconds(u.CpuUs), PeakMemory: u.Memory, Phases: wire.Phases{
		Waiting: seconds(u.WaitingUs), Environment: seconds(u.EnvironmentUs), Importing: seconds(u.ImportUs),
		Transfer: seconds(u.TransferUs), Computing: seconds(u.ComputeUs),
	}, GPU: seconds(u.GpuUs), GPUBusy: seconds(u.GpuBusyUs), GPUMemory: u.GpuMemory}
}

// sendTasks answers with the tasks in b, and copies large args and results from disk into the
// gaps.
func (e *encoder) sendTasks(status int, b []byte) (any, error) {
	if len(e.gaps) == 0 {
		return e.JSON(status, b), nil
	}
	blobs, closeBlobs, err := e.openBlobs()
	if err != nil {
		return nil, err
	}
	defer closeBlobs()
	e.Buf = append(b, '\n')
	size, known := e.gapBytes()
	if !known {
		e.BeginAnswer(status, rest.TypeJSON)
		out := e.Stream(rest.TypeJSON)
		out.Buffered = true
		return nil, e.writeFilled(out, blobs)
	}

	e.ExtendDeadline(time.Duration(size) * time.Second / (64 << 10))
	e.Writer.Header()["Content-Length"] = []string{strconv.FormatInt(int64(len(e.Buf))+size, 10)}
	e.BeginAnswer(status, rest.TypeJSON)
	if err := e.writeFilled(e.Writer, blobs); err != nil {
		// The client has gone, or notices that the answer is shorter than Content-Length.
		e.Server.Logger.Debug("answer cut off", "path", e.Request.URL.Path, "err", err)
	}
	return nil, nil
}

// gapBytes returns the size of the blobs that belong in the gaps. known is false if there are also
// lists or converted values, whose size is not known before they are sent.
func (e *encoder) gapBytes() (size int64, known bool) {
	known = true
	for _, g := range e.gaps {
		size += g.blob.GetSize()
		known = known && g.blob != nil && !g.converted
	}
	return size, known
}

// openBlobs opens the blobs that belong in the gaps. The caller must call closeBlobs.
func (e *encoder) openBlobs() (blobs []io.Reader, closeBlobs func(), err error) {
	size, known := e.gapBytes()
	ctx, cancel := e.ContextFor(size)
	if !known { // the list is read while it is sent, which may take long
		ctx, cancel = context.WithCancel(e.Request.Context())
	}
	var opened []io.Closer
	closeBlobs = func() {
		for _, r := range opened {
			_ = r.Close() // it was only read
		}
		cancel()
	}
	for i, g := range e.gaps {
		open := func() (io.ReadCloser, error) { return e.tasks.Tasks.Blob(ctx, g.blob) }
		if g.list != nil {
			open = func() (io.ReadCloser, error) { return e.tasks.Tasks.Result(ctx, g.list) }
		}
		r, err := open()
		if err != nil {
			closeBlobs()
			return nil, nil, err
		}
		opened = append(opened, r)
		values, converted, err := e.ValuesReader(r, g.tagged)
		if err != nil {
			closeBlobs()
			return nil, nil, err
		}
		blobs, e.gaps[i].converted = append(blobs, values), converted
	}
	return blobs, closeBlobs, nil
}

// writeFilled writes e.Buf, with the blobs in its gaps.
func (e *encoder) writeFilled(w io.Writer, blobs []io.Reader) error {
	at := 0
	for i, g := range e.gaps {
		if _, err := w.Write(e.Buf[at:g.at]); err != nil {
			return err
		}
		if _, err := io.Copy(w, blobs[i]); err != nil {
			return err
		}
		at = g.at
	}
	_, err := w.Write(e.Buf[at:])
	return err
}
