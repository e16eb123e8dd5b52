package tasks

import (
	"context"
	"errors"
	"io"
	"net/http"
	"strconv"
	"time"

	"pytasks/fsm"
	"pytasks/httpapi/internal/rest"
)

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
	return e.sendTasks(status, c.AppendWarnings(append(e.appendRetriedAs(b[:len(b)-1], t), '}')))
}

// minSendTime is how long a client may take to read an answer with large args or results, plus a
// second per 64 KiB.
const minSendTime = time.Minute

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

	control := http.NewResponseController(e.Writer)
	limit := minSendTime + time.Duration(size)*time.Second/(64<<10)
	if err := control.SetWriteDeadline(time.Now().Add(limit)); err != nil && !errors.Is(err, http.ErrNotSupported) {
		return nil, err
	}
	defer control.SetWriteDeadline(time.Time{}) // for the next request on this connection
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
