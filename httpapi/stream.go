package httpapi

import (
	"errors"
	"fmt"
	"io"
	"net/http"
	"strings"
	"sync"
	"time"
)

// answerPulse is how often an answer that has nothing to send shows that it is alive. Proxies close
// silent connections.
const answerPulse = 5 * time.Second

// streamIdleTimeout is how long a client may take to read one part of a stream.
const streamIdleTimeout = time.Minute

// acceptsLines reports whether the caller has asked for JSON lines.
func (c *call) acceptsLines() bool { return strings.Contains(c.r.Header.Get("Accept"), typeLines[0]) }

// stream sends an answer in parts, in a way that gets through proxies. It sends the headers with the first part, so that an
// earlier error can still have its own status, and gives the client time to read each part.
type stream struct {
	c           *call
	contentType []string
	buffered    bool // collect parts until Flush is called, instead of sending each at once
}

// stream returns a stream for the answer.
func (c *call) stream(contentType []string) *stream { return &stream{c: c, contentType: contentType} }

// setLastLine makes a stream of lines end with what line returns if the token ends, instead of with a
// closed connection.
func (w *stream) setLastLine(line func(*problem) []byte) {
	if g, ok := w.c.w.(*guard); ok {
		g.lastLine = line
	}
}

// Write sends a part of the answer.
func (w *stream) Write(part []byte) (int, error) {
	if !w.c.began() {
		w.c.Header()["X-Accel-Buffering"] = []string{"no"} // otherwise nginx collects parts before it passes them on
		w.c.beginAnswer(http.StatusOK, w.contentType)
	}
	control := http.NewResponseController(w.c.w)
	if err := control.SetWriteDeadline(time.Now().Add(streamIdleTimeout)); err != nil && !errors.Is(err, http.ErrNotSupported) {
		return 0, err
	}
	n, err := w.c.Write(part)
	if err == nil && !w.buffered {
		err = w.Flush()
	}
	return n, err
}

// Flush sends what is still in the server's buffer.
func (w *stream) Flush() error {
	err := http.NewResponseController(w.c.w).Flush()
	if errors.Is(err, http.ErrNotSupported) {
		return nil
	}
	return err
}

// pulseDuring calls work, which must not use c. If the caller accepts JSON lines, it sends empty lines in the
// meantime, but not before received is closed: net/http discards the request's body when the answer begins.
// The handler then answers as usual, and that becomes the last line.
func (c *call) pulseDuring(received <-chan struct{}, work func()) {
	if !c.acceptsLines() {
		work()
		return
	}
	done := make(chan struct{})
	var pulsing sync.WaitGroup
	pulsing.Go(func() {
		out := c.stream(typeLines)
		select {
		case <-received:
		case <-done:
		}
		for {
			select {
			case <-time.After(answerPulse):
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
			c.w, c.status = &lastLineWriter{ResponseWriter: c.w, header: c.w.Header().Clone()}, 0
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

// endReader calls atEnd when its reader has ended.
type endReader struct {
	io.Reader
	atEnd func()
}

func (r endReader) Read(p []byte) (int, error) {
	n, err := r.Reader.Read(p)
	if err == io.EOF {
		r.atEnd()
	}
	return n, err
}
