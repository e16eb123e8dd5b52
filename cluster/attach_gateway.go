package cluster

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"maps"
	"net"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/google/uuid"

	"pytasks/cluster/internal/loops"
	"pytasks/cluster/internal/streams"
	"pytasks/cluster/internal/wire"
	"pytasks/cluster/rpc"
)

// Each node with the log is a gateway for attached nodes; see attach.go. It relays their connections, vouches for
// who they are, and tells the other nodes with the log that they are alive.

const (
	// maxAttached is how many nodes can attach to one gateway. Others try the next one.
	maxAttached = 1000
	// announcePeriods is after how many keepalive periods a gateway repeats its announcement, and silentAnnouncements
	// how many may be missing before its nodes count as failed.
	announcePeriods, silentAnnouncements = 2, 3
)

var (
	errNoGatewayHere = rpc.NewError("no_gateway", "this node cannot be a gateway at the moment")
	errSuperseded    = errors.New("the node has connected again")
)

// gateway holds the connections of the nodes that are attached to this one.
type gateway struct {
	mu        sync.Mutex
	downlinks map[string]*downlink    // guarded by mu; by node id
	heard     map[string]wire.Version // guarded by mu; the last announcement of each gateway, by id
	changed   chan struct{}           // capacity 1: there is something to announce, or to expire
}

type downlink struct {
	*streams.Session
	id           string
	invited      bool
	wire.Version           // of the connection
	meta         wire.Meta // guarded by gateway.mu
}

func (g *gateway) downlink(id string) *downlink {
	g.mu.Lock()
	defer g.mu.Unlock()
	return g.downlinks[id]
}

func (c *Cluster) canBeGateway() bool {
	return c.cfg.Levels.Attach > 0 && c.logLevel() >= c.cfg.Levels.Attach && !c.IsLight() && c.inOwnLog()
}

// serveAttached serves the connection of an attached node until it ends. accepted is called once the node is known.
func (c *Cluster) serveAttached(ctx context.Context, conn net.Conn, from caller, accepted func()) {
	var request attachRequest
	if readMessage(conn, maxGreeting, &request) != nil {
		return
	}
	if request.AsksForLeader {
		var err error
		if _, known := c.Leader(); !known || !c.canBeGateway() {
			err = errNoGatewayHere
		}
		_ = writeReply(conn, nil, err)
		return
	}
	d := &downlink{id: request.ID, invited: from.visitor}
	err := c.admitAttached(ctx, d, request, from)
	var holders []byte
	if err == nil {
		holders, err = json.Marshal(c.holders())
	}
	if writeReply(conn, holders, err) != nil || err != nil {
		c.log.Debug("node not attached", "addr", conn.RemoteAddr(), "err", err)
		return
	}
	accepted()
	d.Session = streams.New(conn, false, c.cfg.Timing.Keepalive)
	c.changeDownlinks(func(all map[string]*downlink) {
		if old := all[d.id]; old != nil && d.Before(old.Version) {
			d.Close(errSuperseded)
			return
		} else if old != nil {
			old.Close(errSuperseded)
		}
		all[d.id] = d
	})
	err = d.Run(func(stream net.Conn) { c.serveRoute(ctx, stream, d) })
	c.changeDownlinks(func(all map[string]*downlink) {
		if all[d.id] == d {
			delete(all, d.id)
		}
	})
	c.log.Debug("attached node disconnected", "node", d.id, "err", err)
}

// admitAttached fills in d, or returns why the node cannot attach here.
func (c *Cluster) admitAttached(ctx context.Context, d *downlink, request attachRequest, from caller) error {
	m, err := wire.DecodeMeta(request.Meta)
	if err != nil || d.id == "" || len(d.id) > wire.MaxName || m.Name == "" || len(m.Name) > wire.MaxName || len(m.Info) > wire.MaxInfo ||
		from.id != "" && from.id != d.id {
		return errors.New("the request to attach is invalid")
	}
	c.gateway.mu.Lock()
	full := len(c.gateway.downlinks) >= maxAttached
	c.gateway.mu.Unlock()
	if full || !c.canBeGateway() || c.gossip.leaving.Load() {
		return errNoGatewayHere
	}
	if d.invited {
		ctx, cancel := context.WithTimeout(ctx, visitTimeout)
		defer cancel()
		if err := c.cfg.Visitors.Authenticate(ctx, d.id, request.Credential); err != nil {
			return err
		}
	}
	if m.Cluster != uuid.Nil && m.Cluster != c.clusterID() {
		return fmt.Errorf("%w, which a restored or recovered one has replaced: start this node again", wire.ErrForeignCluster)
	}
	if err := m.CheckSupports(c.levels()); err != nil {
		return err
	}
	for _, n := range c.peers.All() {
		if n.ID == d.id && (!n.IsTemporary() || d.invited && !n.IsInvited()) {
			return fmt.Errorf("%w: another kind of node has the id %s", wire.ErrForbidden, d.id)
		}
		if d.invited && n.Name == m.Name && !n.IsTemporary() && (n.Alive || c.IsMember(n.ID)) {
			return fmt.Errorf("name %q is %w; choose another --name", m.Name, wire.ErrNameTaken)
		}
	}
	// The rest of the metadata would let the node influence elections, upgrades or the choice of voters.
	d.meta = wire.Meta{
		Levels: wire.Levels{Current: c.levels().Current, Max: m.Max}, Cluster: c.clusterID(), Boot: m.Boot, Name: m.Name,
		Info: m.Info, Flags: wire.FlagLight | wire.FlagTemporary | m.Flags&wire.FlagLeaving,
	}
	if d.invited {
		d.meta.Flags |= wire.FlagInvited
	}
	d.Version = wire.Version{Boot: m.Boot, Turn: request.Turn}
	return nil
}

// changeDownlinks changes the attached nodes, and shows the result in the peer list at once.
func (c *Cluster) changeDownlinks(change func(map[string]*downlink)) {
	g := &c.gateway
	g.mu.Lock()
	defer g.mu.Unlock()
	change(g.downlinks)
	if c.peers.SetAttached(c.cfg.ID, g.entries()) {
		loops.Notify(c.gossip.peersChanged)
	}
	loops.Notify(g.changed)
}

// entries describes the attached nodes. mu is held.
func (g *gateway) entries() []wire.NodeEntry {
	var nodes []wire.NodeEntry
	for _, d := range g.downlinks {
		nodes = append(nodes, wire.NodeEntry{ID: d.id, Meta: d.meta.Encode(), Turn: d.Turn})
	}
	slices.SortFunc(nodes, func(a, b wire.NodeEntry) int { return strings.Compare(a.ID, b.ID) })
	return nodes
}

// holders returns the nodes with the log, without the metadata that changes all the time.
func (c *Cluster) holders() holderList {
	ids := []string{c.cfg.ID}
	for _, server := range c.servers() {
		if id := string(server.ID); id != c.cfg.ID {
			ids = append(ids, id)
		}
	}
	var list holderList
	for _, id := range ids {
		n := c.peers.Get(id)
		n.Committed, n.Load = 0, 0
		list = append(list, wire.NodeEntry{ID: id, Meta: n.Encode(), Gossip: n.Gossip, Down: !n.Alive})
	}
	return list
}

// talkToAttached is the other end of talkToGateway.
func (c *Cluster) talkToAttached(control net.Conn, d *downlink) {
	c.wg.Go(func() {
		var encoded []byte
		for readMessage(control, maxGreeting, &encoded) == nil {
			if m, err := wire.DecodeMeta(encoded); err == nil && m.Flags&wire.FlagLeaving != 0 {
				c.changeDownlinks(func(map[string]*downlink) { d.meta.Flags |= wire.FlagLeaving })
				loops.Sleep(c.life, 2*peersDebounce) // so that runGateway announces it
				d.Close(wire.ErrClosed)              // leaveGateway waits for this
				return
			}
		}
	})
	for sent := []byte(nil); ; {
		changed := c.MembersChanged()
		holders, err := json.Marshal(c.holders())
		if err == nil && !bytes.Equal(holders, sent) {
			sent, err = holders, writeMessage(control, 0, json.RawMessage(holders))
		}
		if err != nil {
			return
		}
		select {
		case <-changed:
		case <-d.Done():
			return
		}
	}
}

// serveRoute serves a relayed connection, or passes it on. d is the attached node that has sent it, or nil if a
// node with the secret vouches for the route.
func (c *Cluster) serveRoute(ctx context.Context, conn net.Conn, d *downlink) {
	conn.SetDeadline(time.Now().Add(wire.HelloTimeout))
	var way wire.Route
	if readMessage(conn, maxGreeting, &way) != nil {
		conn.Close()
		return
	}
	if d != nil {
		way.From, way.Invited = d.id, d.invited
	}
	if way.To == c.cfg.ID {
		c.serveConn(ctx, conn, caller{id: way.From, relayed: true, invited: way.Invited}, func() {})
		return
	}
	defer conn.Close()
	conn.SetDeadline(time.Time{})
	switch {
	case d != nil && way.To == "":
		c.talkToAttached(conn, d)
	case d != nil && hasServer(c.servers(), way.To), !way.Invited && c.gateway.downlink(way.To) != nil:
		ctx, cancel := context.WithTimeout(ctx, dialTimeout)
		next, err := c.openRoute(ctx, way)
		if cancel(); err == nil {
			next.SetDeadline(time.Time{})
			splice(conn, next)
		}
	}
}

// splice copies in both directions until one side ends.
func splice(a, b net.Conn) {
	pass := func(to, from net.Conn) {
		_, _ = io.Copy(to, from)
		to.Close()
		from.Close()
	}
	var back sync.WaitGroup
	back.Go(func() { pass(a, b) })
	pass(b, a)
	back.Wait()
}

// openRoute opens a relayed connection. Its errors are ErrUnreachable, because a gateway cannot tell whether a
// process has stopped. ctx must have a deadline.
func (c *Cluster) openRoute(ctx context.Context, way wire.Route) (conn net.Conn, err error) {
	proto := byte(0)
	switch u, d := c.attachment.uplink.Load(), c.gateway.downlink(way.To); {
	case u != nil:
		conn, err = u.Open()
	case c.IsAttached():
		err = errNoGateway
	case d != nil:
		conn, err = d.Open()
	default:
		next := c.peers.Get(way.To)
		if next.Gateway != "" && (!next.Alive || next.Gateway == c.cfg.ID) {
			return nil, fmt.Errorf("node %s is not connected: %w", way.To, wire.ErrUnreachable)
		} else if next.Gateway != "" {
			next = c.peers.Get(next.Gateway)
		}
		conn, err = c.dialDirect(ctx, next.ID, next.Addr)
		proto = wire.ProtoRoute
	}
	if err == nil {
		deadline, _ := ctx.Deadline()
		conn.SetDeadline(deadline)
		if err = writeMessage(conn, proto, way); err != nil {
			conn.Close()
		}
	}
	if err != nil {
		return nil, fmt.Errorf("relay to node %s: %w: %s", way.To, wire.ErrUnreachable, err.Error())
	}
	return conn, nil
}

// runGateway announces the attached nodes, and ends the connections that must not go on. It rests while the
// cluster has no attached nodes.
func (c *Cluster) runGateway(ctx context.Context) {
	g, period := &c.gateway, announcePeriods*c.cfg.Timing.Keepalive
	var announced time.Time // when this node last had nodes to announce
	var last []wire.NodeEntry
	var due <-chan time.Time // nil blocks forever
	for turn := uint64(1); ; turn++ {
		repeat := false
		select {
		case <-ctx.Done():
			return
		case <-g.changed:
			loops.Sleep(ctx, peersDebounce)
		case <-due:
			due, repeat = nil, true
		}
		g.mu.Lock()
		downlinks, nodes := slices.Collect(maps.Values(g.downlinks)), g.entries()
		g.mu.Unlock()
		for _, d := range downlinks {
			switch n := c.peers.Get(d.id); {
			case d.Before(wire.Version{Boot: n.Boot, Turn: n.Turn}):
				d.Close(errSuperseded)
			case d.invited && !c.admits(d.id), !c.canBeGateway():
				d.Close(errNoGatewayHere)
			}
		}
		if len(nodes) > 0 {
			announced = time.Now()
		}
		recent := time.Since(announced) < silentAnnouncements*period
		if recent && (repeat || !sameEntries(nodes, last)) {
			c.sendAnnouncement(ctx, announcement{wire.Version{Boot: c.cfg.Boot, Turn: turn}, nodes})
			last = nodes
		}
		changed, others := c.peers.ExpireAttached(silentAnnouncements * period)
		if changed {
			loops.Notify(c.gossip.peersChanged)
		}
		if due == nil && (recent || others) {
			due = time.After(period)
		}
	}
}

func sameEntries(a, b []wire.NodeEntry) bool {
	return slices.EqualFunc(a, b, func(x, y wire.NodeEntry) bool {
		return x.ID == y.ID && x.Turn == y.Turn && bytes.Equal(x.Meta, y.Meta)
	})
}

// sendAnnouncement does not wait for the answers, so that a silent node does not delay the news for the others.
func (c *Cluster) sendAnnouncement(ctx context.Context, a announcement) {
	body, err := json.Marshal(a)
	for _, server := range c.servers() {
		if id := string(server.ID); id != c.cfg.ID && err == nil {
			c.wg.Go(func() { _, _ = c.callShort(ctx, id, wire.MethodAttached, body) }) // it is repeated
		}
	}
}

func (c *Cluster) handleAttached(_ context.Context, from string, body []byte) ([]byte, error) {
	var a announcement
	if err := json.Unmarshal(body, &a); err != nil {
		return nil, fmt.Errorf("decode the list of attached nodes: %w", err)
	}
	g := &c.gateway
	g.mu.Lock()
	defer g.mu.Unlock()
	if a.Before(g.heard[from]) {
		return nil, nil
	}
	g.heard[from] = a.Version
	if c.peers.SetAttached(from, a.Nodes) {
		c.links.retryNow()
		loops.Notify(c.gossip.peersChanged)
		loops.Notify(g.changed)
	}
	return nil, nil
}

// serveRedeem answers Redeem.
func (c *Cluster) serveRedeem(ctx context.Context, conn net.Conn) {
	var request []byte
	if readMessage(conn, maxGreeting, &request) != nil || len(request) > maxRedeem {
		return
	}
	ctx, cancel := context.WithTimeout(ctx, visitTimeout)
	defer cancel()
	answer, err := c.cfg.Visitors.Redeem(ctx, request)
	_ = writeReply(conn, answer, err) // the caller asks again
}
