package client

import (
	"context"
	"fmt"
	"io"
	"net/http"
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
