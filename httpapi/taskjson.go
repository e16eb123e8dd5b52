package httpapi

import (
	"context"
	"errors"
	"io"
	"net/http"
	"strconv"
	"strings"
	"time"

	"pytasks/fsm"
)

// This file writes tasks as JSON. Large args and results stay on disk until they are sent:
// appendHead notes a gap in the buffer, and sendTasks fills it.

// gap is a place in call.buf for a value that may be large, and that is not in memory.
type gap struct {
	at   int       // offset in call.buf
	blob *fsm.Blob // nil if it is a list
	list *fsm.Task // a workflow step with parts: the list of their results belongs here
}

// appendTask writes a task with all its fields, but the args only on request. It leaves out fields
// that have no value yet, except for result.
func (c *call) appendTask(b []byte, t *fsm.Task, args bool) []byte {
	b = c.appendFields(c.appendHead(b, t, args, true), t)
	if t.Status == fsm.Status_PENDING {
		reason := t.Explanation.GetReason()
		if t.Explanation == nil { // the leader did not answer
			reason = c.api.Cluster.WhyNoNode(t.Where, t.Resources.Needs())
		}
		if reason != "" {
			b = appendText(b, "pending_reason", reason)
		}
	}
	if p := t.Progress; p != nil && t.Status == fsm.Status_STARTED {
		b = append(b, `,"progress":{"fraction":`...)
		b = strconv.AppendFloat(b, p.Fraction, 'f', -1, 64)
		b = appendText(b, "text", p.Text)
		b = append(b, '}')
	}
	if t.Error != nil {
		b = appendTaskError(b, t.Error)
		b = appendText(b, "traceback", t.Error.Traceback)
		if t.Error.Exception != "" {
			b = append(append(b, `,"exception":`...), t.Error.Exception...)
		}
		b = append(b, '}')
	}
	if len(t.PastAttempts) > 0 {
		b = append(b, `,"attempts":[`...)
		for i, p := range t.PastAttempts {
			if i > 0 {
				b = append(b, ',')
			}
			b = c.api.appendPast(b, p)
		}
		b = append(b, ']')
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
func (c *call) appendSummary(b []byte, t *fsm.Task, show shownFields) []byte {
	b = c.appendHead(b, t, show.args, show.result && t.Parts == nil) // the parts are in the list, with their results
	if show.preview {
		text := t.Args[:min(len(t.Args), previewBytes)]
		b = appendText(b, "preview", strings.ToValidUTF8(string(text), ""))
	}
	b = c.appendFields(b, t)
	if show.retriedAs {
		b = c.appendRetriedAs(b, t)
	}
	if t.Error != nil {
		b = append(appendTaskError(b, t.Error), '}')
	}
	return append(b, '}')
}

// appendRetriedAs writes the id of a task's retry. It writes nothing if there is none, or if the
// caller may not see it: callers can choose ids, so the task with that id may be somebody else's.
func (c *call) appendRetriedAs(b []byte, t *fsm.Task) []byte {
	if !t.Status.Final() {
		return b
	}
	retry, err := c.api.Tasks.Task(c.r.Context(), fsm.RetryID(t.ID()), Stale)
	if err != nil || retry.Type != t.Type || !c.maySee(retry) {
		return b
	}
	return appendText(b, "retried_as", retry.ID())
}

// appendHead writes the id, status and type of a task, and optionally its args and result. It
// leaves a gap for large ones.
func (c *call) appendHead(b []byte, t *fsm.Task, args, result bool) []byte {
	b = append(b, `{"id":`...)
	b = appendString(b, t.ID())
	b = append(b, `,"status":"`...)
	b = append(b, t.Status.String()...)
	b = append(b, '"')
	if result {
		b = append(b, `,"result":`...)
		switch {
		case t.ResultBlob != nil:
			c.gaps = append(c.gaps, gap{at: len(b), blob: t.ResultBlob})
		case t.Status != fsm.Status_SUCCESS:
			b = append(b, "{}"...)
		case t.Parts != nil:
			c.gaps = append(c.gaps, gap{at: len(b), list: t})
		case len(t.Result) == 0:
			b = append(b, "null"...)
		default:
			b = append(b, t.Result...)
		}
	}
	b = appendText(b, "type", t.Type)
	if args {
		b = append(b, `,"args":`...)
		if t.ArgsBlob != nil {
			c.gaps = append(c.gaps, gap{at: len(b), blob: t.ArgsBlob})
		}
		b = append(b, t.Args...)
	}
	return b
}

// appendFields writes the fields that both lists and single tasks show, beginning with a comma.
func (c *call) appendFields(b []byte, t *fsm.Task) []byte {
	if t.Release != "" {
		b = appendText(b, "release", t.Release)
	}
	if newer := c.api.newerScript(t); newer != "" && t.Status.Final() {
		b = appendText(b, "newer_release", newer)
	}
	b = append(b, `,"attempt":`...)
	b = appendInt(b, int64(t.Attempt))
	if t.Attempt > 0 && t.NodeBoot != nil {
		b = appendText(b, "node", c.api.Tasks.NodeName(t.NodeBoot.Node))
	}
	if t.Owner != "" {
		b = appendText(b, "owner", t.Owner)
	}
	if t.Schedule != nil {
		b = appendText(b, "schedule", t.Schedule.Name)
	}
	if t.Cache.GetSource() != nil {
		b = append(b, `,"cached":true`...)
		b = appendText(b, "cached_from", fsm.Key(t.Cache.Source).String())
	}
	b = appendTime(append(b, `,"created_at":`...), t.CreatedMs)
	b = appendTimeField(b, "due_at", t.DueMs)
	b = appendTimeField(b, "expires_at", t.Expires.GetAtMs())
	b = appendTimeField(b, "deadline_at", t.Deadline.GetAtMs())
	// The record has no started_at until the attempt ends, and none at all if the attempt was
	// stopped.
	if t.Status == fsm.Status_STARTED || t.Status.Final() && t.AssignedMs > t.StartedMs {
		b = appendTimeField(b, "assigned_at", t.AssignedMs)
	}
	b = appendTimeField(b, "started_at", t.StartedMs)
	b = appendTimeField(b, "finished_at", t.FinishedMs)
	b = c.appendStepOf(b, t)
	b = append(b, `,"priority":`...)
	b = appendInt(b, int64(t.Priority))
	b = append(b, `,"tags":`...)
	b = appendStrings(b, t.Tags)
	if t.Where != "" {
		b = append(b, `,"where":`...)
		b = appendWhere(b, t.Where)
	}
	b = appendResources(b, t.Resources)
	if t.Limit != nil {
		b = appendLimit(append(b, `,"limit":`...), t.Limit)
	}
	if t.TimeoutMs > 0 {
		b = append(b, `,"timeout":`...)
		b = appendSeconds(b, t.TimeoutMs)
	}
	if t.Retry != nil {
		b = append(b, `,"retry":`...)
		b = appendRetry(b, t.Retry)
	}
	if t.Reason != "" {
		b = appendText(b, "reason", t.Reason)
	}
	return appendChoices(b, t)
}

// appendTaskError writes the error of a task without the closing brace.
func appendTaskError(b []byte, e *fsm.Failure) []byte {
	b = append(b, `,"error":{"type":`...)
	b = appendString(b, e.Type)
	return appendText(b, "message", e.Message)
}

// appendWhere writes the labels that a node must have to run a task.
func appendWhere(b []byte, where string) []byte {
	b = append(b, '{')
	for i := 0; where != ""; i++ {
		var label string
		label, where, _ = strings.Cut(where, ",")
		key, value, _ := strings.Cut(label, "=")
		if i > 0 {
			b = append(b, ',')
		}
		b = appendString(b, key)
		b = append(b, ':')
		b = appendString(b, value)
	}
	return append(b, '}')
}

func appendRetry(b []byte, r *fsm.Retry) []byte {
	b = append(b, `{"max_attempts":`...)
	b = appendInt(b, int64(r.MaxAttempts))
	b = append(b, `,"initial":`...)
	b = appendSeconds(b, r.InitialMs)
	b = append(b, `,"factor":`...)
	b = strconv.AppendFloat(b, r.Factor, 'f', -1, 64)
	b = append(b, `,"max":`...)
	b = appendSeconds(b, r.MaxMs)
	b = append(b, `,"jitter":`...)
	b = strconv.AppendFloat(b, r.Jitter, 'f', -1, 64)
	if r.On != nil {
		b = appendStrings(append(b, `,"on":`...), r.On.Failures)
	}
	return append(b, '}')
}

// appendPast writes an earlier attempt of a task.
func (a *api) appendPast(b []byte, p *fsm.PastAttempt) []byte {
	b = append(b, `{"attempt":`...)
	b = appendInt(b, int64(p.Attempt))
	b = appendText(b, "node", a.Tasks.NodeName(p.Node))
	b = appendTimeField(b, "started_at", p.StartMs)
	b = appendTimeField(b, "ended_at", p.EndMs)
	b = appendText(b, "reason", p.Reason)
	b = appendText(b, "message", p.Message)
	return append(b, '}')
}

// sendTask answers with a task, and with its args on request.
func (c *call) sendTask(t *fsm.Task, status int, args bool) (any, error) {
	b := c.appendTask(c.buf[:0], t, args)
	return c.sendTasks(status, c.appendWarnings(append(c.appendRetriedAs(b[:len(b)-1], t), '}')))
}

// minSendTime is how long a client may take to read an answer with large args or results, plus a
// second per 64 KiB.
const minSendTime = time.Minute

// sendTasks answers with the tasks in b, and copies large args and results from disk into the
// gaps.
func (c *call) sendTasks(status int, b []byte) (any, error) {
	if len(c.gaps) == 0 {
		return c.json(status, b), nil
	}
	blobs, closeBlobs, err := c.openBlobs()
	if err != nil {
		return nil, err
	}
	defer closeBlobs()
	c.buf = append(b, '\n')
	size, known := c.gapBytes()
	if !known {
		c.beginAnswer(status, typeJSON)
		out := c.stream(typeJSON)
		out.buffered = true
		return nil, c.writeFilled(out, blobs)
	}

	control := http.NewResponseController(c.w)
	limit := minSendTime + time.Duration(size)*time.Second/(64<<10)
	if err := control.SetWriteDeadline(time.Now().Add(limit)); err != nil && !errors.Is(err, http.ErrNotSupported) {
		return nil, err
	}
	defer control.SetWriteDeadline(time.Time{}) // for the next request on this connection
	c.w.Header()["Content-Length"] = []string{strconv.FormatInt(int64(len(c.buf))+size, 10)}
	c.beginAnswer(status, typeJSON)
	if err := c.writeFilled(c.w, blobs); err != nil {
		// The client has gone, or notices that the answer is shorter than Content-Length.
		c.api.Logger.Debug("answer cut off", "path", c.r.URL.Path, "err", err)
	}
	return nil, nil
}

// gapBytes returns the size of the blobs that belong in the gaps. known is false if there are also
// lists, whose size is not known before they are sent.
func (c *call) gapBytes() (size int64, known bool) {
	known = true
	for _, g := range c.gaps {
		size += g.blob.GetSize()
		known = known && g.blob != nil
	}
	return size, known
}

// openBlobs opens the blobs that belong in the gaps. The caller must call closeBlobs.
func (c *call) openBlobs() (blobs []io.Reader, closeBlobs func(), err error) {
	size, known := c.gapBytes()
	ctx, cancel := c.contextFor(size)
	if !known { // the list is read while it is sent, which may take long
		ctx, cancel = context.WithCancel(c.r.Context())
	}
	var opened []io.Closer
	closeBlobs = func() {
		for _, r := range opened {
			_ = r.Close() // it was only read
		}
		cancel()
	}
	for _, g := range c.gaps {
		open := func() (io.ReadCloser, error) { return c.api.Tasks.Blob(ctx, g.blob) }
		if g.list != nil {
			open = func() (io.ReadCloser, error) { return c.api.Tasks.Result(ctx, g.list) }
		}
		r, err := open()
		if err != nil {
			closeBlobs()
			return nil, nil, err
		}
		blobs, opened = append(blobs, r), append(opened, r)
	}
	return blobs, closeBlobs, nil
}

// writeFilled writes c.buf, with the blobs in its gaps.
func (c *call) writeFilled(w io.Writer, blobs []io.Reader) error {
	at := 0
	for i, g := range c.gaps {
		if _, err := w.Write(c.buf[at:g.at]); err != nil {
			return err
		}
		if _, err := io.Copy(w, blobs[i]); err != nil {
			return err
		}
		at = g.at
	}
	_, err := w.Write(c.buf[at:])
	return err
}
