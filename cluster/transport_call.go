package cluster

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"runtime/debug"
	"slices"
	"sync/atomic"
	"time"

	"pytasks/cluster/internal/settings"
	"pytasks/cluster/internal/wire"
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
		return nil, fmt.Errorf("call %s with %d bytes: %w", name, len(body), wire.ErrTooLarge)
	}
	if c.life.Err() != nil {
		return nil, wire.ErrClosed
	}
	if id == c.cfg.ID {
		m, ok := c.methods[name]
		if !ok {
			return nil, fmt.Errorf("%w: %q", wire.ErrNoMethod, name)
		}
		return c.handle(ctx, m, id, slices.Clone(body))
	}
	client, err := c.link(ctx, id)
	if err != nil {
		return nil, err
	}
	return client.Call(ctx, name, body)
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
	run  settings.Handler
}

// relayedKey marks the contexts of calls that come from an attached node, or go to one.
type relayedKey struct{}

func isRelayed(ctx context.Context) bool { return ctx.Value(relayedKey{}) != nil }

// handle runs a handler, for this node or another one. It turns a panic into an error, so that one
// bad request does not crash the node.
func (c *Cluster) handle(ctx context.Context, m *method, from string, body []byte) (result []byte, err error) {
	start := time.Now()
	defer func() {
		if p := recover(); p != nil {
			c.log.Error("handler panicked", "method", m.name, "node", from, "err", p, "stack", string(debug.Stack()))
			err = fmt.Errorf("%w: handler of %s panicked", wire.ErrInternal, m.name)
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

const (
	dialTimeout = 3 * time.Second
	redialMin   = 50 * time.Millisecond
	redialMax   = time.Second
	// idleLink is how long an unused link to or from a light node stays open. Otherwise every pair of nodes
	// would end up exchanging pings.
	idleLink = 5 * time.Second

	// maxWitnesses is how many other nodes are asked whether a node still answers gossip, and
	// witnessTimeout how long they may take.
	maxWitnesses   = 2
	witnessTimeout = time.Second
)

var errMoved = errors.New("the node has moved to another address")

var errIdle = errors.New("the link was not used")

// link returns the open link to a node. If there is none, it dials.
func (c *Cluster) link(ctx context.Context, id string) (*rpc.Client, error) {
	for {
		addr, ok := c.peers.Addr(id)
		if !ok {
			return nil, fmt.Errorf("%w: %w: %s", wire.ErrUnreachable, wire.ErrUnknownMember, id)
		}
		if c.IsAttached() { // so that a link from before counts as one to another address
			addr += " through the gateway"
		}
		t := &c.links
		t.mu.Lock()
		slot := t.slots[id]
		if slot == nil {
			slot = &linkSlot{}
			t.slots[id] = slot
		}
		if slot.client != nil && slot.addr == addr && !slot.client.IsClosed() {
			client := slot.client
			slot.used = true
			t.mu.Unlock()
			return client, nil
		}
		if slot.err != nil && slot.addr == addr && time.Now().Before(slot.retry) {
			err := slot.err
			t.mu.Unlock()
			return nil, err
		}
		if slot.dialing == nil {
			if c.life.Err() != nil {
				t.mu.Unlock()
				return nil, wire.ErrClosed
			}
			slot.dialing = make(chan struct{})
			c.wg.Go(func() { c.dial(id, addr, slot) })
		}
		dialing := slot.dialing
		t.mu.Unlock()
		select {
		case <-dialing:
		case <-ctx.Done():
			return nil, fmt.Errorf("%w: %w", wire.ErrUnreachable, context.Cause(ctx))
		}
	}
}

// dial opens the link of a slot and serves it until it breaks. It continues if the caller that
// triggered it gives up, because others may also be waiting for it.
func (c *Cluster) dial(id, addr string, slot *linkSlot) {
	ctx, cancel := context.WithTimeout(c.life, dialTimeout)
	conn, r, _, err := c.dialNode(ctx, wire.ProtoCall, id, addr)
	cancel()
	var client *rpc.Client
	if err == nil {
		client = rpc.NewClient(conn, r, id, c.cfg.Timing.Keepalive)
	}

	t := &c.links
	t.mu.Lock()
	old := slot.client
	close(slot.dialing)
	slot.dialing, slot.client, slot.addr, slot.err = nil, client, addr, err
	if err != nil {
		slot.pause = min(max(2*slot.pause, redialMin), redialMax)
		slot.retry = time.Now().Add(slot.pause)
	} else {
		slot.pause = 0
	}
	t.mu.Unlock()
	if old != nil {
		old.Close(errMoved)
	}
	if err != nil {
		c.log.Debug("dial failed", "node", id, "addr", addr, "err", err)
		return
	}
	ended := make(chan struct{})
	var idle atomic.Bool
	c.wg.Go(func() {
		if c.awaitIdle(id, slot, client, ended) {
			idle.Store(true)
			client.Close(errIdle)
		}
	})
	err = client.Run()
	close(ended)
	t.mu.Lock()
	if slot.client == client {
		slot.client = nil // frees its buffers
	}
	t.mu.Unlock()
	if c.life.Err() == nil && !idle.Load() {
		c.log.Debug("link to node ended", "node", id, "addr", addr, "err", err)
		c.linkDown(id)
	}
}

// awaitIdle waits until a link to or from a light node is unused, and takes it out of its slot. It returns false
// if ended is closed first.
func (c *Cluster) awaitIdle(id string, slot *linkSlot, client *rpc.Client, ended <-chan struct{}) bool {
	for {
		select {
		case <-ended:
			return false
		case <-time.After(idleLink - time.Second + c.UntilBeat(time.Second)):
		}
		light := c.IsLight() || c.peers.Get(id).IsLight()
		c.links.mu.Lock()
		idle := light && slot.client == client && !slot.used && !client.HasCalls()
		if slot.used = false; idle {
			slot.client = nil
		}
		c.links.mu.Unlock()
		if idle {
			return true
		}
	}
}

// Methods returns the names of all methods that this node serves, sorted.
func (c *Cluster) Methods() []string { return slices.Sorted(maps.Keys(c.methods)) }
