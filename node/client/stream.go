package client

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/url"
)

// stream is a response that may take longer than its token is valid.
type stream struct {
	*http.Response
	base         string // of the node that sends it
	stopRenewing func()
}

// openStream sends a request to the first node that responds. The caller must call close.
func (c *Client) openStream(ctx context.Context, r request) (s *stream, err error) {
	err = c.tryNodes(ctx, r, func(base string) error {
		stop := c.keepRenewing(ctx, base)
		resp, err := c.open(ctx, base, r)
		if err != nil {
			stop()
			return err
		}
		s = &stream{resp, base, stop}
		return nil
	})
	return s, err
}

func (s *stream) close() {
	s.stopRenewing()
	_ = s.Body.Close() // everything that matters was read
}

// readStream passes the body of a response to read. If the node cuts it off because its token has expired, and
// the client has a newer one, readStream sends the request that next returns, and calls read again.
func (c *Client) readStream(ctx context.Context, next func() (request, error), read func(io.Reader) error) error {
	for {
		r, err := next()
		if err != nil {
			return err
		}
		s, err := c.openStream(ctx, r)
		if err != nil {
			return err
		}
		var broken error
		err = read(readerFunc(func(p []byte) (int, error) {
			n, err := s.Body.Read(p)
			if err != nil && err != io.EOF {
				broken = err
			}
			return n, err
		}))
		s.close()
		switch {
		case broken == nil:
			return err
		case ctx.Err() != nil:
			return context.Cause(ctx)
		case c.hasNewerToken(ctx, s.base, s.Request):
			continue
		}
		return c.whyCutOff(ctx, s.base, r, broken)
	}
}

// whyCutOff returns the error for a response that broke off. A node cannot say why it closes a connection, but if
// the token is the reason, it refuses the same request.
func (c *Client) whyCutOff(ctx context.Context, base string, r request, broken error) error {
	asking, cancel := context.WithTimeout(ctx, responseTimeout)
	defer cancel()
	resp, err := c.open(asking, base, request{method: http.MethodGet, path: r.path})
	if isRefusal(err) {
		return err
	}
	if err == nil {
		_ = resp.Body.Close() // only the status matters
	}
	return fmt.Errorf("lost the connection: %w", sendError(ctx, broken))
}

// Log copies what a task has printed to w. With follow, it continues until the task is finished.
func (c *Client) Log(ctx context.Context, id string, follow bool, w io.Writer) error {
	log := &logCopy{w: w}
	next := func() (request, error) {
		r := request{method: http.MethodGet, path: taskPath(id) + "/logs"}
		if log.at > 0 {
			sofar, err := c.do(ctx, r)
			if log.repeated = len(sofar); err != nil {
				return r, err
			}
		}
		if follow {
			r.query = url.Values{"follow": {"1"}}
		}
		return r, nil
	}
	err := c.readStream(ctx, next, log.copy)
	if _, refused := errors.AsType[*APIError](err); err != nil && !refused && log.tail != nil {
		return fmt.Errorf("read the log of task %s: %w", id, err)
	}
	return err
}

// logTail is how many bytes a logCopy remembers to find its place again.
const logTail = 512

// logCopy copies a log from several responses, each of which starts at the beginning.
type logCopy struct {
	w        io.Writer
	at       int    // how much of the last response was copied
	tail     []byte // the last bytes that were copied
	repeated int    // about how much of the next response is old output
}

func (l *logCopy) copy(body io.Reader) error {
	if l.at > 0 {
		old, err := io.ReadAll(io.LimitReader(body, int64(l.repeated)))
		if err != nil {
			return err
		}
		if err := l.continueIn(old); err != nil {
			return err
		}
	}
	_, err := io.Copy(l, body)
	return err
}

// continueIn copies the end of a log from where the last response broke off. That place moves if the node has
// left out the middle of a long log.
func (l *logCopy) continueIn(log []byte) error {
	if l.at > len(log) || !bytes.HasSuffix(log[:l.at], l.tail) {
		found := bytes.LastIndex(log, l.tail)
		if l.at = found + len(l.tail); found < 0 {
			l.at = 0
			if _, err := io.WriteString(l.w, "\n--- the connection was renewed; the log starts again ---\n"); err != nil {
				return err
			}
		}
	}
	_, err := l.Write(log[l.at:])
	return err
}

// Write copies new output.
func (l *logCopy) Write(part []byte) (int, error) {
	l.at += len(part)
	l.tail = append(l.tail, part...)
	l.tail = l.tail[max(0, len(l.tail)-logTail):]
	return l.w.Write(part)
}
