package httpapi

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"

	"pytasks/fsm"
	"pytasks/httpapi/wire"
)

const (
	// maxWaitIDs is how many tasks one POST /tasks/wait may wait for.
	maxWaitIDs = 10_000
	// maxWaitBody is enough for that many ids, in bytes.
	maxWaitBody = maxWaitIDs * (wire.MaxIDLen + 8)
	// maxWatched is how many tasks all requests together may wait for. Each takes about 200 bytes of
	// memory.
	maxWatched = 2_000_000
	// sendLinesAt is how many bytes of finished tasks are collected before they are sent.
	sendLinesAt = 32 << 10
)

// waitTasks is POST /tasks/wait.
func (c *call) waitTasks() (any, error) {
	var body wire.Wait
	c.bodyLimit = maxWaitBody
	if err := c.readStruct(&body); err != nil {
		return nil, err
	}
	c.releaseBody() // now, because waiting may take long
	if len(body.IDs) > maxWaitIDs {
		return nil, &problem{
			code:    wire.CodeTooLarge,
			message: fmt.Sprintf("One request can wait for up to %d tasks. Send several requests.", maxWaitIDs),
		}
	}
	ctx := c.r.Context()
	if text := c.query.Get("timeout"); text != "" {
		timeout, ok := parseDuration(text)
		if !ok || timeout <= 0 {
			return nil, badRequest("timeout must be a time such as 10m or 1.5 (seconds)")
		}
		var cancel context.CancelFunc
		ctx, cancel = context.WithTimeout(ctx, timeout)
		defer cancel()
	}
	if !c.api.watched.TryAcquire(int64(len(body.IDs))) {
		return nil, &problem{
			code:    wire.CodeBusy,
			message: "Too many clients wait for tasks at this node. Try again later, or use another node.",
		}
	}
	defer c.api.watched.Release(int64(len(body.IDs)))
	c.api.streams.Inc()
	defer c.api.streams.Dec()

	out := &taskLines{call: c, out: c.stream(typeLines)}
	out.out.buffered = true
	out.out.setLastLine(problemLine)
	err := c.api.Tasks.WaitEach(ctx, body.IDs, out)
	switch {
	case err == nil:
	case out.broken:
		// Close the connection, so that the client notices that something is missing.
		panic(http.ErrAbortHandler)
	case c.r.Context().Err() != nil: // the client has gone, or its token has ended
	case errors.Is(err, context.DeadlineExceeded):
		out.end(wire.CodeUnfinished, "The other tasks did not finish within the timeout.")
	case !c.began():
		return nil, err
	case errors.Is(err, fsm.ErrNoLeader):
		out.end(codeOf(err), "This node is shutting down, or has lost contact with the cluster. "+
			"Send the remaining ids again, to another node if possible.")
	default:
		c.api.Logger.Error("cannot go on waiting for tasks", "request", c.requestID(), "err", err)
		return nil, err
	}
	return nil, nil
}

// taskLines sends finished tasks as lines of JSON. It implements TaskReceiver. Lines are collected
// in call.buf, and sent by Flush or when there are enough of them.
type taskLines struct {
	*call
	out    *stream
	broken bool // a line could not be sent completely
}

// MaySee reports whether the caller may see a task.
func (l *taskLines) MaySee(t *fsm.Task) bool { return l.maySee(t) }

// Finished adds the line of a task.
func (l *taskLines) Finished(t *fsm.Task) error {
	start := len(l.buf)
	l.gaps = l.gaps[:0]
	l.buf = l.appendTask(l.buf, t, false) // callers know the args, which may be larger than all results
	joinLines(l.buf[start:])
	if len(l.gaps) == 0 {
		return l.endLine()
	}
	blobs, closeBlobs, err := l.openBlobs()
	if err != nil {
		l.buf = l.buf[:start]
		return l.addProblem(t.ID(), &problem{code: codeOf(err), message: textOf(err)})
	}
	defer closeBlobs()
	for i, b := range blobs {
		blobs[i] = lineReader{b}
	}
	l.buf = append(l.buf, '\n')
	err = l.writeFilled(l.out, blobs)
	l.buf, l.broken = l.buf[:0], err != nil
	return err
}

// NotFound adds a line that says that there is no such task.
func (l *taskLines) NotFound(id string) error {
	if l.tokenProblem != nil { // with a valid token the caller might see the task
		return l.addProblem(id, l.tokenProblem)
	}
	return l.addProblem(id, noSuchTask(id))
}

func (l *taskLines) addProblem(id string, p *problem) error {
	l.buf = appendString(append(l.buf, `{"id":`...), id)
	l.buf = appendText(l.buf, "code", p.code)
	l.buf = append(appendText(l.buf, "message", p.message), '}')
	return l.endLine()
}

func (l *taskLines) endLine() error {
	l.buf = append(l.buf, '\n')
	if len(l.buf) < sendLinesAt {
		return nil
	}
	return l.send()
}

func (l *taskLines) send() error {
	_, err := l.out.Write(l.buf)
	l.buf, l.broken = l.buf[:0], err != nil
	return err
}

// Flush sends the collected lines, or an empty one if there are none.
func (l *taskLines) Flush() error {
	if len(l.buf) == 0 {
		l.buf = append(l.buf, '\n')
	}
	if err := l.send(); err != nil {
		return err
	}
	return l.out.Flush()
}

// end adds a last line that says why there are no more tasks.
func (l *taskLines) end(code, message string) {
	l.buf = append(l.buf, problemLine(&problem{code: code, message: message})...)
	_ = l.Flush() // an error means that the client has gone
}

// joinLines replaces the line breaks in a JSON text with spaces. They can only be between values:
// inside strings, JSON escapes them.
func joinLines(text []byte) {
	for i, ch := range text {
		if ch == '\n' || ch == '\r' {
			text[i] = ' '
		}
	}
}

// lineReader reads JSON without its line breaks.
type lineReader struct{ io.Reader }

func (r lineReader) Read(b []byte) (int, error) {
	n, err := r.Reader.Read(b)
	joinLines(b[:n])
	return n, err
}
