package cluster

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"net"
	"runtime/debug"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"pytasks/cluster/internal/loops"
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

// CallLeader calls a method on the current leader. It returns ErrNoLeader at once if no leader is
// known. The called node may have just lost the leadership, so its handler must check.
func (c *Cluster) CallLeader(ctx context.Context, name string, body []byte) ([]byte, error) {
	id, known := c.Leader()
	if !known {
		return nil, wire.ErrNoLeader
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
	addr, ok := c.peers.Addr(id)
	if !ok {
		return 0, fmt.Errorf("probe: %w: %s", wire.ErrUnknownMember, id)
	}
	ctx, cancel := context.WithTimeout(ctx, dialTimeout)
	defer cancel()
	defer context.AfterFunc(c.life, cancel)()
	conn, _, h, err := c.dialOnce(ctx, wire.ProtoCall, id, addr)
	switch {
	case err == nil:
		conn.Close()
		c.noteAnswer(id)
		return h.Boot, nil
	case errors.Is(err, wire.ErrReplaced):
		if c.hasStopped(id) {
			return h.Boot, fmt.Errorf("probe %s at %s: %w: %w", id, addr, wire.ErrReplaced, wire.ErrStopped)
		}
		return h.Boot, fmt.Errorf("probe %s at %s: %w", id, addr, wire.ErrReplaced)
	case errors.Is(err, wire.ErrRefused) && !c.hasStopped(id):
		return 0, fmt.Errorf("probe %s: %s refuses connections, but the node may still run: %w", id, addr, wire.ErrUnreachable)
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
	run  settings.Handler
}

// relayedKey marks the contexts of calls that come from an attached node, or go to one.
type relayedKey struct{}

func isRelayed(ctx context.Context) bool { return ctx.Value(relayedKey{}) != nil }

// serve answers the calls of a node until its connection ends.
func (c *Cluster) serve(ctx context.Context, conn net.Conn, r *bufio.Reader, who caller) {
	from := who.id
	if who.relayed {
		ctx = context.WithValue(ctx, relayedKey{}, true)
	}
	defer c.links.addIncoming(from)()
	used, err := rpc.Serve(ctx, conn, r, c.cfg.Timing.Keepalive,
		func(ctx context.Context, name, body []byte) ([]byte, error) {
			if who.invited {
				m, err := c.invitedMethod(from, string(name))
				if err != nil {
					return nil, err
				}
				return c.handle(ctx, m, from, body)
			}
			m, ok := c.methods[string(name)]
			if !ok {
				return nil, fmt.Errorf("%w: %q", wire.ErrNoMethod, name)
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

// linkSlot holds the link to one other node, or the reason why there is none.
type linkSlot struct {
	client  *rpc.Client   // nil means none
	addr    string        // the address that client and err refer to
	dialing chan struct{} // closed when the running dial ends; nil means none
	err     error         // from the last dial
	pause   time.Duration // backoff; no new dial before retry
	retry   time.Time
	used    bool // since awaitIdle last looked
}

// linkTable holds one link for each node that this one has called.
type linkTable struct {
	mu       sync.Mutex
	slots    map[string]*linkSlot // guarded by mu
	incoming map[string]int       // open connections over which other nodes call this one, by id; guarded by mu
}

// addIncoming counts a connection that another node has opened. The caller must call done when it
// has ended.
func (t *linkTable) addIncoming(id string) (done func()) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.incoming[id]++
	return func() {
		t.mu.Lock()
		defer t.mu.Unlock()
		if t.incoming[id]--; t.incoming[id] == 0 {
			delete(t.incoming, id)
		}
	}
}

// forget drops the slot of a node, unless it is in use.
func (t *linkTable) forget(id string) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if slot := t.slots[id]; slot != nil && slot.client == nil && slot.dialing == nil {
		delete(t.slots, id)
	}
}

// retryNow ends the pauses after failed dials, because there is a new way to reach the nodes.
func (t *linkTable) retryNow() {
	t.mu.Lock()
	defer t.mu.Unlock()
	for _, slot := range t.slots {
		slot.retry, slot.pause = time.Time{}, 0
	}
}

func (t *linkTable) hasIncoming(id string) bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.incoming[id] > 0
}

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

// dialNode calls dialOnce and records in the peer list whether the node answered.
func (c *Cluster) dialNode(ctx context.Context, proto byte, expect, addr string) (
	net.Conn, *bufio.Reader, wire.Hello, error,
) {
	conn, r, h, err := c.dialOnce(ctx, proto, expect, addr)
	switch {
	case err == nil:
		c.noteAnswer(expect)
	case (errors.Is(err, wire.ErrRefused) || errors.Is(err, wire.ErrReplaced)) && c.peers.IsAlive(expect):
		c.wg.Go(func() { c.hasStopped(expect) }) // takes too long for the caller
	}
	return conn, r, h, err
}

// noteAnswer records that a node has accepted a connection.
func (c *Cluster) noteAnswer(id string) {
	if c.peers.MarkAnswered(id, "") {
		loops.Notify(c.gossip.peersChanged)
	}
}

// hasStopped reports whether the process of a node has stopped, after its port refused a connection.
// That alone does not prove it, because firewalls refuse connections, too. A process that still runs
// answers gossip, or it has a connection to this node open. Other nodes are asked as well, because a
// firewall may reject only this one. If the process has stopped, the peer list shows it.
func (c *Cluster) hasStopped(id string) bool {
	n, witnesses := c.peers.Witnesses(id, maxWitnesses)
	stopped, _, _ := c.stopChecks.Do(gossipName(id, n.Boot), func() (any, error) {
		if n.Gossip == "" || c.IsAttached() {
			return false, nil // there is no way to ask it
		}
		target := "@" + n.Gossip
		if n.Boot != 0 {
			target = gossipName(id, n.Boot) + target
		}
		ctx, cancel := context.WithTimeout(c.life, witnessTimeout)
		defer cancel()
		var asking sync.WaitGroup
		var answered atomic.Bool
		asking.Go(func() {
			if c.ping(target) == nil {
				answered.Store(true)
			}
		})
		for _, witness := range witnesses {
			asking.Go(func() {
				if _, err := c.Call(ctx, witness, wire.MethodPing, []byte(target)); err == nil {
					answered.Store(true)
				}
			})
		}
		asking.Wait()
		if answered.Load() || c.links.hasIncoming(id) || c.life.Err() != nil {
			return false, nil
		}
		if c.peers.MarkRefused(id, n.Boot) {
			loops.Notify(c.gossip.peersChanged)
		}
		return true, nil
	})
	return stopped.(bool)
}

// ping returns an error if a node does not answer gossip. target is its gossip name, which is "" for
// any node, then @ and its gossip address.
func (c *Cluster) ping(target string) error {
	if c.IsAttached() {
		return errNoGateway
	}
	name, gossip, _ := strings.Cut(target, "@")
	_, err := c.gossip.list.Ping(name, addr(gossip))
	return err
}

func (c *Cluster) handlePing(_ context.Context, _ string, body []byte) ([]byte, error) {
	return nil, c.ping(string(body))
}

// dialOnce connects to a node and exchanges hellos. ctx must have a deadline, which covers both.
func (c *Cluster) dialOnce(ctx context.Context, proto byte, expect, addr string) (
	conn net.Conn, r *bufio.Reader, h wire.Hello, err error,
) {
	relayed := c.IsAttached() || c.peers.Get(expect).Gateway != ""
	if relayed {
		conn, err = c.openRoute(ctx, wire.Route{From: c.cfg.ID, To: expect})
	} else {
		conn, err = c.dialDirect(ctx, expect, addr)
	}
	if err != nil {
		return nil, nil, h, err
	}
	deadline, _ := ctx.Deadline()
	if r, h, err = c.exchangeHellos(conn, proto, expect, deadline, relayed); err != nil {
		conn.Close()
		return nil, nil, h, fmt.Errorf("handshake with %s: %w: %w", addr, wire.ErrUnreachable, err)
	}
	return conn, r, h, nil
}

// dialError means that there was no TCP connection.
type dialError struct{ error }

func (e *dialError) Unwrap() error { return e.error }

// dialDirect connects to addr and starts TLS. ctx must have a deadline, which stays on the connection.
func (c *Cluster) dialDirect(ctx context.Context, expect, addr string) (net.Conn, error) {
	conn, err := c.cfg.Network.Dial(ctx, addr)
	if err != nil {
		reason := wire.ErrUnreachable
		if errors.Is(err, syscall.ECONNREFUSED) {
			reason = wire.ErrRefused
		}
		return nil, &dialError{fmt.Errorf("dial %s: %w: %w", addr, reason, err)}
	}
	conn, ok := c.mux.track(conn)
	if !ok {
		return nil, wire.ErrClosed
	}
	deadline, _ := ctx.Deadline()
	conn.SetDeadline(deadline)
	if conn, err = c.secureDialled(conn, expect); err != nil {
		conn.Close()
		return nil, fmt.Errorf("handshake with %s: %w: %w", addr, wire.ErrUnreachable, err)
	}
	return conn, nil
}
