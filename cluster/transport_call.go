package cluster

import (
	"context"
	"errors"
	"fmt"
	"runtime/debug"
	"slices"
	"sync/atomic"
	"time"

	"pytasks/cluster/internal/wire"
	"pytasks/cluster/rpc"
)

// Call runs a method on a node, which may be this one, and returns its answer.
func (t *carrier) Call(ctx context.Context, id, name string, body []byte) ([]byte, error) {
	result, err := t.CallQuietly(ctx, id, name, body)
	t.metrics.called(name, err)
	return result, err
}

// CallQuietly is Call without metrics.
func (t *carrier) CallQuietly(ctx context.Context, id, name string, body []byte) ([]byte, error) {
	if len(body)+len(name)+1 > rpc.MaxPayload {
		return nil, fmt.Errorf("call %s with %d bytes: %w", name, len(body), wire.ErrTooLarge)
	}
	if t.Life.Err() != nil {
		return nil, wire.ErrClosed
	}
	if id == t.Cfg.ID {
		m, ok := t.methods[name]
		if !ok {
			return nil, fmt.Errorf("%w: %q", wire.ErrNoMethod, name)
		}
		return t.handle(ctx, m, id, slices.Clone(body))
	}
	client, err := t.link(ctx, id)
	if err != nil {
		return nil, err
	}
	return client.Call(ctx, name, body)
}

// CallShort makes an internal call that should answer quickly.
func (t *carrier) CallShort(ctx context.Context, id, name string, body []byte) ([]byte, error) {
	ctx, cancel := context.WithTimeout(ctx, 2*time.Second)
	defer cancel()
	return t.Call(ctx, id, name, body)
}

// relayedKey marks the contexts of calls that come from an attached node, or go to one.
type relayedKey struct{}

// isRelayed reports whether the context of a handler belongs to such a call.
func isRelayed(ctx context.Context) bool { return ctx.Value(relayedKey{}) != nil }

// handle runs a handler, for this node or another one. It turns a panic into an error, so that one
// bad request does not crash the node.
func (t *carrier) handle(ctx context.Context, m *method, from string, body []byte) (result []byte, err error) {
	start := time.Now()
	defer func() {
		if p := recover(); p != nil {
			t.Logger.Error("handler panicked", "method", m.name, "node", from, "err", p, "stack", string(debug.Stack()))
			err = fmt.Errorf("%w: handler of %s panicked", wire.ErrInternal, m.name)
		}
		t.metrics.serves.WithLabelValues(m.name).Observe(time.Since(start).Seconds())
	}()
	return m.run(ctx, from, body)
}

// linkDown reports a broken connection to Config.OnLinkDown.
func (t *carrier) linkDown(id string) {
	if t.Cfg.OnLinkDown != nil && id != "" && id != t.Cfg.ID {
		t.Life.Go(func() { t.Cfg.OnLinkDown(id) })
	}
}

const (
	// The pause after a failed dial grows from redialMin to redialMax.
	redialMin = 50 * time.Millisecond
	redialMax = time.Second
	// idleLink is how long an unused link to or from a light node stays open. Otherwise every pair of nodes
	// would end up exchanging pings.
	idleLink = 5 * time.Second
)

var errMoved = errors.New("the node has moved to another address")

var errIdle = errors.New("the link was not used")

// link returns the open link to a node. If there is none, it dials.
func (t *carrier) link(ctx context.Context, id string) (*rpc.Client, error) {
	for {
		addr, ok := t.Peers.Addr(id)
		if !ok {
			return nil, fmt.Errorf("%w: %w: %s", wire.ErrUnreachable, wire.ErrUnknownMember, id)
		}
		if t.Self.IsAttached() { // so that a link from before counts as one to another address
			addr += " through the gateway"
		}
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
			if !t.Life.TryGo(func() { t.dial(id, addr, slot) }) {
				t.mu.Unlock()
				return nil, wire.ErrClosed
			}
			slot.dialing = make(chan struct{})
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
func (t *carrier) dial(id, addr string, slot *linkSlot) {
	ctx, cancel := context.WithTimeout(t.Life, dialTimeout)
	conn, r, _, err := t.dialNode(ctx, wire.ProtoCall, id, addr)
	cancel()
	var client *rpc.Client
	if err == nil {
		client = rpc.NewClient(conn, r, id, t.Cfg.Timing.Keepalive)
	}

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
		t.Logger.Debug("dial failed", "node", id, "addr", addr, "err", err)
		return
	}
	ended := make(chan struct{})
	var idle atomic.Bool
	t.Life.Go(func() {
		if t.awaitIdle(id, slot, client, ended) {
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
	if t.Life.Err() == nil && !idle.Load() {
		t.Logger.Debug("link to node ended", "node", id, "addr", addr, "err", err)
		t.linkDown(id)
	}
}

// awaitIdle waits until a link to or from a light node is unused, and takes it out of its slot. It returns false
// if ended is closed first.
func (t *carrier) awaitIdle(id string, slot *linkSlot, client *rpc.Client, ended <-chan struct{}) bool {
	for {
		select {
		case <-ended:
			return false
		case <-time.After(idleLink - time.Second + t.Self.UntilBeat(time.Second)):
		}
		light := t.Self.IsLight() || t.Peers.Get(id).IsLight()
		t.mu.Lock()
		idle := light && slot.client == client && !slot.used && !client.HasCalls()
		if slot.used = false; idle {
			slot.client = nil
		}
		t.mu.Unlock()
		if idle {
			return true
		}
	}
}
