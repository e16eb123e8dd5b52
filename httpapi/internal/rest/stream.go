package rest

import (
	"errors"
	"fmt"
	"net/http"
	"strings"
	"sync"
	"time"

	"pytasks/httpapi/internal/problem"
)

// AnswerPulse is how often an answer that has nothing to send shows that it is alive. Proxies close
// silent connections.
const AnswerPulse = 5 * time.Second

// streamIdleTimeout is how long a client may take to read one part of a stream.
const streamIdleTimeout = time.Minute

// AcceptsLines reports whether the caller has asked for JSON lines.
func (c *Call) AcceptsLines() bool {
	return strings.Contains(c.Request.Header.Get("Accept"), TypeLines[0])
}

// Stream sends an answer in parts, in a way that gets through proxies. It sends the headers with the first part, so that an
// earlier error can still have its own status, and gives the client time to read each part.
type Stream struct {
	c           *Call
	contentType []string
	Buffered    bool // collect parts until Flush is called, instead of sending each at once
}

// Stream returns a stream for the answer.
func (c *Call) Stream(contentType []string) *Stream { return &Stream{c: c, contentType: contentType} }

// SetLastLine makes a stream of lines end with what line returns if the token ends, instead of with a
// closed connection.
func (w *Stream) SetLastLine(line func(*problem.Problem) []byte) {
	if g, ok := w.c.Writer.(*guard); ok {
		g.lastLine = line
	}
}

// Write sends a part of the answer.
func (w *Stream) Write(part []byte) (int, error) {
	if w.c.lostLog() {
		return 0, errLostLog
	}
	if !w.c.Began() {
		w.c.Header()["X-Accel-Buffering"] = []string{"no"} // otherwise nginx collects parts before it passes them on
		w.c.BeginAnswer(http.StatusOK, w.contentType)
	}
	control := http.NewResponseController(w.c.Writer)
	if err := control.SetWriteDeadline(time.Now().Add(streamIdleTimeout)); err != nil && !errors.Is(err, http.ErrNotSupported) {
		return 0, err
	}
	n, err := w.c.Write(part)
	if err == nil && !w.Buffered {
		err = w.Flush()
	}
	return n, err
}

// Flush sends what is still in the server's buffer.
func (w *Stream) Flush() error {
	err := http.NewResponseController(w.c.Writer).Flush()
	if errors.Is(err, http.ErrNotSupported) {
		return nil
	}
	return err
}

// PulseDuring calls work, which must not use c. If the caller accepts JSON lines, it sends empty lines in the
// meantime, but not before received is closed: net/http discards the request's body when the answer begins.
// The handler then answers as usual, and that becomes the last line.
func (c *Call) PulseDuring(received <-chan struct{}, work func()) {
	if !c.AcceptsLines() {
		work()
		return
	}
	done := make(chan struct{})
	var pulsing sync.WaitGroup
	pulsing.Go(func() {
		out := c.Stream(TypeLines)
		select {
		case <-received:
		case <-done:
		}
		for {
			select {
			case <-time.After(AnswerPulse):
				_, _ = out.Write([]byte("\n")) // an error means that the client has gone
			case <-done:
				return
			}
		}
	})
	defer func() {
		close(done)
		pulsing.Wait()
		if c.status != 0 {
			c.Writer, c.status = &lastLineWriter{ResponseWriter: c.Writer, header: c.Writer.Header().Clone()}, 0
		}
	}()
	work()
}

// lastLineWriter takes an answer with a JSON object, in one Write, after the status 200 was sent. It moves
// the status of an error into the object.
type lastLineWriter struct {
	http.ResponseWriter
	header http.Header // is never sent
	status int
}

func (w *lastLineWriter) Header() http.Header { return w.header }

func (w *lastLineWriter) WriteHeader(status int) { w.status = status }

func (w *lastLineWriter) Write(object []byte) (int, error) {
	if w.status < http.StatusBadRequest {
		return w.ResponseWriter.Write(object)
	}
	_, err := fmt.Fprintf(w.ResponseWriter, `{"status":%d,%s`, w.status, object[1:])
	return len(object), err
}

// SendLinesAt is how many bytes of finished tasks are collected before they are sent.
const SendLinesAt = 32 << 10
