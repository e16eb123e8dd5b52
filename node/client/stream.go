package client

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"time"

	"pytasks/taskpacks/forms"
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

// snapshotStall is how long a snapshot stream may pause before the client gives up.
const snapshotStall = 2 * time.Minute

// Snapshot opens a stream with a snapshot of the cluster and passes it to read. If the stream
// breaks, the reader returns an error; the snapshot must then start over.
func (c *Client) Snapshot(ctx context.Context, read func(io.Reader) error) error {
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	r := request{method: http.MethodGet, path: "/snapshot"}
	resp, err := c.openStream(ctx, r)
	if err != nil {
		return err
	}
	defer resp.close()
	stalled := time.AfterFunc(snapshotStall, func() {
		cancel(fmt.Errorf("received nothing for %s", forms.FormatDuration(snapshotStall)))
	})
	defer stalled.Stop()
	body := readerFunc(func(p []byte) (int, error) {
		n, err := resp.Body.Read(p)
		stalled.Reset(snapshotStall)
		if err != nil && !errors.Is(err, io.EOF) {
			err = fmt.Errorf("lost the connection while receiving the snapshot: %w", sendError(ctx, err))
			if c.hasNewerToken(ctx, resp.base, resp.Request) {
				err = fmt.Errorf("%w; if its token has expired, raise --token-ttl", err)
			}
		}
		return n, err
	})
	return read(body)
}

type readerFunc func([]byte) (int, error)

func (f readerFunc) Read(p []byte) (int, error) { return f(p) }
