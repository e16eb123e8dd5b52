package rpc

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"net"
	"sync"
	"time"

	"pytasks/cluster/internal/loops"
)

var errClosed = errors.New("the connection was closed")

// Client is the calling side of a connection. All of its methods may be called at the same time.
type Client struct {
	peer    string
	in      *frameReader
	out     *frameWriter
	closed  chan struct{} // closed by Close
	answers sync.Pool     // holds channels of capacity 1

	mu      sync.Mutex
	next    uint32                 // guarded by mu: last request id
	waiting map[uint32]chan answer // guarded by mu; nil means closed
}

type answer struct {
	body []byte
	err  error
}

// NewClient returns a client for conn, from which r reads. peer names the other side in errors. The
// client sends a ping after about a period of keepalive without traffic, and the connection counts as
// broken if nothing arrives for five times that long. The caller must call Run.
func NewClient(conn net.Conn, r *bufio.Reader, peer string, keepalive time.Duration) *Client {
	silence := silentPeriods * keepalive
	return &Client{
		peer: peer, in: newFrameReader(conn, r, silence), out: newFrameWriter(conn, silence),
		closed: make(chan struct{}), answers: sync.Pool{New: func() any { return make(chan answer, 1) }},
		waiting: make(map[uint32]chan answer),
	}
}

// Run delivers answers until the connection ends, and returns why it ended.
func (c *Client) Run() error {
	var pings sync.WaitGroup
	pings.Go(func() { c.out.keepAlive(c.closed) })
	defer pings.Wait()
	err := c.read()
	c.Close(err)
	return err
}

// Close closes the connection and fails all calls that still wait for an answer. err is the reason.
// It is safe to call twice.
func (c *Client) Close(err error) {
	c.mu.Lock()
	waiting := c.waiting
	c.waiting = nil
	if waiting != nil {
		close(c.closed)
	}
	c.mu.Unlock()
	c.out.fail(err)
	for _, ch := range waiting {
		ch <- answer{err: fmt.Errorf("link to node %s broke: %w: %w", c.peer, ErrUnknown, err)}
	}
}

// IsClosed reports whether the connection has ended.
func (c *Client) IsClosed() bool { return loops.IsClosed(c.closed) }

// HasCalls reports whether calls wait for their answers.
func (c *Client) HasCalls() bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	return len(c.waiting) > 0
}

// Call sends a request and waits for the answer. The error is ErrUnreachable if the request was not
// sent, ErrUnknown if it was sent and not answered, and an *Error with the handler's code if the
// handler failed. The caller may reuse body afterwards.
func (c *Client) Call(ctx context.Context, method string, body []byte) ([]byte, error) {
	ch := c.answers.Get().(chan answer)
	c.mu.Lock()
	if c.waiting == nil {
		c.mu.Unlock()
		return nil, fmt.Errorf("%w: %w", ErrUnreachable, errClosed)
	}
	c.next++
	id := c.next
	c.waiting[id] = ch
	c.mu.Unlock()

	if err := c.out.sendPair(kindRequest, id, method, body); err != nil {
		if c.take(id) == nil {
			<-ch // from Close
		}
		return nil, fmt.Errorf("%w: %w", ErrUnreachable, err)
	}
	defer c.answers.Put(ch)
	select {
	case a := <-ch:
		return a.body, a.err
	case <-ctx.Done():
	}
	if c.take(id) == nil { // the answer came at the same moment
		a := <-ch
		return a.body, a.err
	}
	c.out.send(kindCancel, id, nil)
	return nil, fmt.Errorf("no answer: %w: %w", ErrUnknown, context.Cause(ctx))
}

// take removes a request from the waiting ones, and returns its channel. It returns nil if the
// caller has given up, or the answer is already on its way to the channel.
func (c *Client) take(id uint32) chan answer {
	c.mu.Lock()
	defer c.mu.Unlock()
	ch := c.waiting[id]
	delete(c.waiting, id)
	return ch
}

// read delivers answers until the connection ends.
func (c *Client) read() error {
	for {
		kind, id, payload, err := c.in.next()
		if err != nil {
			return err
		}
		var a answer
		switch kind {
		case kindResponse:
			a.body = payload
		case kindError:
			code, message, err := splitPair(payload)
			if err != nil {
				return err
			}
			a.err = NewError(string(code), string(message))
		case kindPing:
			continue
		default:
			return fmt.Errorf("unexpected frame of kind %d", kind)
		}
		if ch := c.take(id); ch != nil {
			ch <- a
		}
	}
}
