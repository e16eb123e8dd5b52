package cluster

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"net"
	"runtime/debug"
	"slices"
	"time"

	"pytasks/cluster/rpc"
)

// Call runs a method on a node and returns its answer. If id is this node, it calls the handler
// directly. ErrUnreachable and ErrRefused are definite; ErrUnknown means that the method may have
// run. An error from a handler on another node keeps its code and its message, so errors.Is works.
// The caller may reuse body afterwards.
func (c *Cluster) Call(ctx context.Context, id, name string, body []byte) ([]byte, error) {
	result, err := c.call(ctx, id, name, body)
	c.metrics.called(name, err)
	return result, err
}

func (c *Cluster) call(ctx context.Context, id, name string, body []byte) ([]byte, error) {
	if len(body)+len(name)+1 > rpc.MaxPayload {
		return nil, fmt.Errorf("call %s with %d bytes: %w", name, len(body), ErrTooLarge)
	}
	if c.life.Err() != nil {
		return nil, ErrClosed
	}
	if id == c.cfg.ID {
		m, ok := c.methods[name]
		if !ok {
			return nil, fmt.Errorf("%w: %q", ErrNoMethod, name)
		}
		return c.handle(ctx, m, id, slices.Clone(body))
	}
	client, err := c.link(ctx, id)
	if err != nil {
		return nil, err
	}
	return client.Call(ctx, name, body)
}

// CallLeader calls a method on the current leader. It returns ErrNoLeader at once if no leader is
// known. The called node may have just lost the leadership, so its handler must check.
func (c *Cluster) CallLeader(ctx context.Context, name string, body []byte) ([]byte, error) {
	id, known := c.Leader()
	if !known {
		return nil, ErrNoLeader
	}
	return c.Call(ctx, id, name, body)
}

// Probe opens a new connection to the node and returns the boot number of the process that answers.
// A new boot number proves that the node restarted. ErrRefused means that the node's process has
// stopped; see hasStopped. ErrReplaced means that another node listens at its address; the boot
// number is then that node's. It comes with ErrStopped if the old process has stopped.
func (c *Cluster) Probe(ctx context.Context, id string) (boot uint64, err error) {
	if id == c.cfg.ID {
		return c.cfg.Boot, nil
	}
	addr, ok := c.peers.addr(id)
	if !ok {
		return 0, fmt.Errorf("probe: %w: %s", ErrUnknownMember, id)
	}
	ctx, cancel := context.WithTimeout(ctx, dialTimeout)
	defer cancel()
	defer context.AfterFunc(c.life, cancel)()
	conn, _, h, err := c.dialOnce(ctx, protoCall, id, addr)
	switch {
	case err == nil:
		conn.Close()
		c.noteAnswer(id)
		return h.boot, nil
	case errors.Is(err, ErrReplaced):
		if c.hasStopped(id) {
			return h.boot, fmt.Errorf("probe %s at %s: %w: %w", id, addr, ErrReplaced, ErrStopped)
		}
		return h.boot, fmt.Errorf("probe %s at %s: %w", id, addr, ErrReplaced)
	case errors.Is(err, ErrRefused) && !c.hasStopped(id):
		return 0, fmt.Errorf("probe %s: %s refuses connections, but the node may still run: %w", id, addr, ErrUnreachable)
	}
	return 0, fmt.Errorf("probe %s: %w", id, err)
}

// callShort makes an internal call that should answer quickly.
func (c *Cluster) callShort(ctx context.Context, id, name string, body []byte) ([]byte, error) {
	ctx, cancel := context.WithTimeout(ctx, 2*time.Second)
	defer cancel()
	return c.Call(ctx, id, name, body)
}

// method is a handler with its name.
type method struct {
	name string
	run  Handler
}

// serve answers the calls of the node with the id from until its connection ends.
func (c *Cluster) serve(ctx context.Context, conn net.Conn, r *bufio.Reader, from string) {
	defer c.links.addIncoming(from)()
	used, err := rpc.Serve(ctx, conn, r, c.cfg.Timing.Keepalive,
		func(ctx context.Context, name, body []byte) ([]byte, error) {
			m, ok := c.methods[string(name)]
			if !ok {
				return nil, fmt.Errorf("%w: %q", ErrNoMethod, name)
			}
			return c.handle(ctx, m, from, body)
		})
	if used && c.life.Err() == nil { // an unused connection was only a Probe
		c.log.Debug("link from node ended", "node", from, "err", err)
		c.linkDown(from)
	}
}

// handle runs a handler, for this node or another one. It turns a panic into an error, so that one
// bad request does not crash the node.
func (c *Cluster) handle(ctx context.Context, m *method, from string, body []byte) (result []byte, err error) {
	start := time.Now()
	defer func() {
		if p := recover(); p != nil {
			c.log.Error("handler panicked", "method", m.name, "node", from, "err", p, "stack", string(debug.Stack()))
			err = fmt.Errorf("%w: handler of %s panicked", ErrInternal, m.name)
		}
		c.metrics.served(m.name, time.Since(start))
	}()
	return m.run(ctx, from, body)
}

// linkDown reports a broken connection to Config.OnLinkDown.
func (c *Cluster) linkDown(id string) {
	if c.cfg.OnLinkDown != nil && id != "" && id != c.cfg.ID {
		c.wg.Go(func() { c.cfg.OnLinkDown(id) })
	}
}
