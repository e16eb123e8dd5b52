// Package attach connects nodes that accept no connections.
//
// An attached node is a temporary node that does not gossip. Its [Client] keeps one connection to the
// [Gateway] of a node with the log. Each connection that it would open or accept is a stream in that
// one, so calls, probes and tunnels work as on any light node. [Reach] finds out that a node must attach.
//
// A visitor is a caller without the cluster's secret: a machine that redeems an invitation, or an
// invited node. It knows the cluster by the fingerprint of an authority, and can only redeem or attach.
package attach

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"maps"
	"net"
	"reflect"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/google/uuid"

	"pytasks/cluster/internal/loops"
	"pytasks/cluster/internal/membership"
	"pytasks/cluster/internal/streams"
	"pytasks/cluster/internal/transport"
	"pytasks/cluster/internal/wire"
	"pytasks/cluster/rpc"
)

const (
	// maxAttached is how many nodes can attach to one gateway. Others try the next one.
	maxAttached = 1000
	// announcePeriods is after how many keepalive periods a gateway repeats its announcement, and silentAnnouncements
	// how many may be missing before its nodes count as failed.
	announcePeriods, silentAnnouncements = 2, 3
	announceDebounce                     = 20 * time.Millisecond // changes within this time are announced together
)

var (
	errNoGatewayHere = rpc.NewError("no_gateway", "this node cannot be a gateway at the moment")
	errSuperseded    = errors.New("the node has connected again")
)

// Gateway holds the connections of the nodes that are attached to this one. It relays their connections,
// vouches for who they are, and tells the other nodes with the log that they are alive.
type Gateway struct {
	membership.Local
	net Transport
	log Log

	mu        sync.Mutex
	downlinks map[string]*downlink    // guarded by mu; by node id
	heard     map[string]wire.Version // guarded by mu; the last announcement of each gateway, by id
	turn      uint64                  // guarded by mu; of this gateway's last announcement
	changed   chan struct{}           // capacity 1: there is something to announce, or to expire
}

type downlink struct {
	*streams.Session
	id           string
	invited      bool
	wire.Version           // of the connection
	meta         wire.Meta // guarded by Gateway.mu
}

// NewGateway returns a gateway without nodes.
func NewGateway(local membership.Local, net Transport, log Log) *Gateway {
	return &Gateway{
		Local: local, net: net, log: log,
		downlinks: map[string]*downlink{}, heard: map[string]wire.Version{}, changed: make(chan struct{}, 1),
	}
}

// Serve serves a connection that redeems, attaches or is relayed; see transport.Hooks.
func (g *Gateway) Serve(ctx context.Context, proto byte, conn net.Conn, from transport.Caller, accepted func()) {
	switch proto {
	case wire.ProtoRedeem:
		g.serveRedeem(ctx, conn)
	case wire.ProtoAttach:
		g.serveAttached(ctx, conn, from, accepted)
	default:
		accepted()
		g.serveRoute(ctx, conn, nil)
		return
	}
	conn.Close()
}

func (g *Gateway) downlink(id string) *downlink {
	g.mu.Lock()
	defer g.mu.Unlock()
	return g.downlinks[id]
}

func (g *Gateway) canBeGateway() bool {
	return g.Cfg.Levels.Attach > 0 && g.Self.LogLevel() >= g.Cfg.Levels.Attach && !g.Self.IsLight() && g.log.InOwnLog()
}

// serveAttached serves the connection of an attached node until it ends. accepted is called once the node is known.
func (g *Gateway) serveAttached(ctx context.Context, conn net.Conn, from transport.Caller, accepted func()) {
	var request attachRequest
	if readMessage(conn, maxGreeting, &request) != nil {
		return
	}
	if request.AsksForLeader {
		var err error
		if _, known := g.log.Leader(); !known || !g.canBeGateway() {
			err = errNoGatewayHere
		}
		_ = writeReply(conn, nil, err)
		return
	}
	d := &downlink{id: request.ID, invited: from.Visitor}
	err := g.admitAttached(ctx, d, request, from)
	var holders []byte
	if err == nil {
		holders, err = json.Marshal(g.holders())
	}
	if writeReply(conn, holders, err) != nil || err != nil {
		g.Logger.Debug("node not attached", "addr", conn.RemoteAddr(), "err", err)
		return
	}
	accepted()
	d.Session = streams.New(conn, false, g.Cfg.Timing.Keepalive)
	g.changeDownlinks(func(all map[string]*downlink) {
		if old := all[d.id]; old != nil && d.Before(old.Version) {
			d.Close(errSuperseded)
			return
		} else if old != nil {
			old.Close(errSuperseded)
		}
		all[d.id] = d
	})
	err = d.Run(func(stream net.Conn) { g.serveRoute(ctx, stream, d) })
	g.changeDownlinks(func(all map[string]*downlink) {
		if all[d.id] == d {
			delete(all, d.id)
		}
	})
	g.Logger.Debug("attached node disconnected", "node", d.id, "err", err)
}

// admitAttached fills in d, or returns why the node cannot attach here.
func (g *Gateway) admitAttached(ctx context.Context, d *downlink, request attachRequest, from transport.Caller) error {
	m, err := wire.DecodeMeta(request.Meta)
	if err != nil || d.id == "" || len(d.id) > wire.MaxName || m.Name == "" || len(m.Name) > wire.MaxName ||
		len(m.Info) > wire.MaxInfo || from.ID != "" && from.ID != d.id {
		return errors.New("the request to attach is invalid")
	}
	g.mu.Lock()
	full := len(g.downlinks) >= maxAttached
	g.mu.Unlock()
	if full || !g.canBeGateway() || g.Self.IsLeaving() {
		return errNoGatewayHere
	}
	if d.invited {
		ctx, cancel := context.WithTimeout(ctx, visitTimeout)
		defer cancel()
		if err := g.Cfg.Visitors.Authenticate(ctx, d.id, request.Credential); err != nil {
			return err
		}
	}
	if m.Cluster != uuid.Nil && m.Cluster != g.Self.ClusterID() {
		return fmt.Errorf("%w, which a restored or recovered one has replaced: start this node again",
			wire.ErrForeignCluster)
	}
	if err := m.CheckSupports(g.Self.Levels()); err != nil {
		return err
	}
	for _, n := range g.Peers.All() {
		if n.ID == d.id && (!n.IsTemporary() || d.invited && !n.IsInvited()) {
			return fmt.Errorf("%w: another kind of node has the id %s", wire.ErrForbidden, d.id)
		}
		if d.invited && n.Name == m.Name && !n.IsTemporary() && (n.Alive || g.IsMember(g.log.Servers(), n.ID)) {
			return fmt.Errorf("name %q is %w; choose another --name", m.Name, wire.ErrNameTaken)
		}
	}
	// The rest of the metadata would let the node influence elections, upgrades or the choice of voters.
	d.meta = wire.Meta{
		Levels: wire.Levels{Current: g.Self.Levels().Current, Max: m.Max}, Cluster: g.Self.ClusterID(),
		Boot: m.Boot, Name: m.Name, Info: m.Info, Flags: wire.FlagLight | wire.FlagTemporary | m.Flags&wire.FlagLeaving,
	}
	if d.invited {
		d.meta.Flags |= wire.FlagInvited
	}
	d.Version = wire.Version{Boot: m.Boot, Turn: request.Turn}
	return nil
}

// changeDownlinks changes the attached nodes, and shows the result in the peer list at once.
func (g *Gateway) changeDownlinks(change func(map[string]*downlink)) {
	g.mu.Lock()
	defer g.mu.Unlock()
	change(g.downlinks)
	g.Peers.SetAttached(g.Cfg.ID, g.entries())
	loops.Notify(g.changed)
}

// entries describes the attached nodes. mu is held.
func (g *Gateway) entries() []wire.NodeEntry {
	var nodes []wire.NodeEntry
	for _, d := range g.downlinks {
		nodes = append(nodes, wire.NodeEntry{ID: d.id, Meta: d.meta.Encode(), Turn: d.Turn})
	}
	slices.SortFunc(nodes, func(a, b wire.NodeEntry) int { return strings.Compare(a.ID, b.ID) })
	return nodes
}

// holders returns the nodes with the log, without the metadata that changes all the time.
func (g *Gateway) holders() holderList {
	ids := []string{g.Cfg.ID}
	for _, server := range g.log.Servers() {
		if id := string(server.ID); id != g.Cfg.ID {
			ids = append(ids, id)
		}
	}
	var list holderList
	for _, id := range ids {
		n := g.Peers.Get(id)
		n.Committed, n.Load = 0, 0
		list = append(list, wire.NodeEntry{ID: id, Meta: n.Encode(), Gossip: n.Gossip, Down: !n.Alive})
	}
	return list
}

// talkToAttached is the other end of talkToGateway.
func (g *Gateway) talkToAttached(control net.Conn, d *downlink) {
	g.Life.Go(func() {
		var encoded []byte
		for readMessage(control, maxGreeting, &encoded) == nil {
			if m, err := wire.DecodeMeta(encoded); err == nil && m.Flags&wire.FlagLeaving != 0 {
				g.changeDownlinks(func(map[string]*downlink) { d.meta.Flags |= wire.FlagLeaving })
				// Otherwise the others may hear first that the node is gone, and take it for failed.
				g.announce(g.Life, g.nextAnnouncement()).Wait()
				d.Close(wire.ErrClosed) // Client.Leave waits for this
				return
			}
		}
	})
	for sent := []byte(nil); ; {
		changed := g.Peers.Changed()
		holders, err := json.Marshal(g.holders())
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
func (g *Gateway) serveRoute(ctx context.Context, conn net.Conn, d *downlink) {
	conn.SetDeadline(time.Now().Add(wire.HelloTimeout))
	var way wire.Route
	if readMessage(conn, maxGreeting, &way) != nil {
		conn.Close()
		return
	}
	if d != nil {
		way.From, way.Invited = d.id, d.invited
	}
	if way.To == g.Cfg.ID {
		g.net.ServeConn(ctx, conn, transport.Caller{ID: way.From, Relayed: true, Invited: way.Invited}, func() {})
		return
	}
	defer conn.Close()
	conn.SetDeadline(time.Time{})
	switch {
	case d != nil && way.To == "":
		g.talkToAttached(conn, d)
	case d != nil && g.log.Servers().Has(way.To), !way.Invited && g.downlink(way.To) != nil:
		ctx, cancel := context.WithTimeout(ctx, transport.DialTimeout)
		next, err := g.openRoute(ctx, way)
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

// openRoute opens a relayed connection to a node that is attached here, or through its gateway.
func (g *Gateway) openRoute(ctx context.Context, way wire.Route) (net.Conn, error) {
	if d := g.downlink(way.To); d != nil {
		return beginRoute(ctx, way, 0, d.Open)
	}
	next := g.Peers.Get(way.To)
	if next.Gateway != "" && (!next.Alive || next.Gateway == g.Cfg.ID) {
		return nil, fmt.Errorf("node %s is not connected: %w", way.To, wire.ErrUnreachable)
	} else if next.Gateway != "" {
		next = g.Peers.Get(next.Gateway)
	}
	dial := func() (net.Conn, error) { return g.net.DialDirect(ctx, next.ID, next.Addr) }
	return beginRoute(ctx, way, wire.ProtoRoute, dial)
}

// beginRoute opens a connection, and says where it leads. Its errors are ErrUnreachable, because a gateway
// cannot tell whether a process has stopped. ctx must have a deadline.
func beginRoute(ctx context.Context, way wire.Route, proto byte, open func() (net.Conn, error)) (net.Conn, error) {
	conn, err := open()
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

// Run announces the attached nodes, and ends the connections that must not go on. It rests while the
// cluster has no attached nodes.
func (g *Gateway) Run(ctx context.Context) {
	period := announcePeriods * g.Cfg.Timing.Keepalive
	var announced time.Time // when this node last had nodes to announce
	var last []wire.NodeEntry
	var due <-chan time.Time // nil blocks forever
	for {
		repeat := false
		select {
		case <-ctx.Done():
			return
		case <-g.changed:
			loops.Sleep(ctx, announceDebounce)
		case <-due:
			due, repeat = nil, true
		}
		g.mu.Lock()
		downlinks := slices.Collect(maps.Values(g.downlinks))
		g.mu.Unlock()
		for _, d := range downlinks {
			switch n := g.Peers.Get(d.id); {
			case d.Before(n.Version()):
				d.Close(errSuperseded)
			case d.invited && !g.Cfg.Visitors.IsAdmitted(d.id), !g.canBeGateway():
				d.Close(errNoGatewayHere)
			}
		}
		a := g.nextAnnouncement()
		if len(a.Nodes) > 0 {
			announced = time.Now()
		}
		recent := time.Since(announced) < silentAnnouncements*period
		if recent && (repeat || !reflect.DeepEqual(a.Nodes, last)) {
			g.announce(ctx, a)
			last = a.Nodes
		}
		others := g.Peers.ExpireAttached(silentAnnouncements * period)
		if due == nil && (recent || others) {
			due = time.After(period)
		}
	}
}

// nextAnnouncement lists the nodes that are attached now.
func (g *Gateway) nextAnnouncement() announcement {
	g.mu.Lock()
	defer g.mu.Unlock()
	g.turn++
	return announcement{wire.Version{Boot: g.Cfg.Boot, Turn: g.turn}, g.entries()}
}

// announce sends a to the other nodes with the log. It does not wait, so that a silent node does not delay the
// news for the others. The result waits for the calls to live nodes.
func (g *Gateway) announce(ctx context.Context, a announcement) (live *sync.WaitGroup) {
	live = new(sync.WaitGroup)
	body, _ := json.Marshal(a) // cannot fail
	for _, server := range g.log.Servers() {
		id := string(server.ID)
		call := func() { _, _ = g.net.CallShort(ctx, id, wire.MethodAttached, body) } // it is repeated
		switch {
		case id == g.Cfg.ID:
		case g.Peers.Get(id).Alive:
			live.Add(1)
			g.Life.Go(func() { defer live.Done(); call() })
		default:
			g.Life.Go(call)
		}
	}
	return live
}

// HandleAttached receives the announcement of another gateway.
func (g *Gateway) HandleAttached(_ context.Context, from string, body []byte) ([]byte, error) {
	var a announcement
	if err := json.Unmarshal(body, &a); err != nil {
		return nil, fmt.Errorf("decode the list of attached nodes: %w", err)
	}
	g.mu.Lock()
	defer g.mu.Unlock()
	if a.Before(g.heard[from]) {
		return nil, nil
	}
	g.heard[from] = a.Version
	if g.Peers.SetAttached(from, a.Nodes) {
		g.net.RetryNow()
		loops.Notify(g.changed)
	}
	return nil, nil
}

// serveRedeem answers Redeem.
func (g *Gateway) serveRedeem(ctx context.Context, conn net.Conn) {
	var request []byte
	if readMessage(conn, maxGreeting, &request) != nil || len(request) > maxRedeem {
		return
	}
	ctx, cancel := context.WithTimeout(ctx, visitTimeout)
	defer cancel()
	answer, err := g.Cfg.Visitors.Redeem(ctx, request)
	_ = writeReply(conn, answer, err) // the caller asks again
}
