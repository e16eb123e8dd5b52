package cluster

import (
	"context"
	"crypto/tls"
	"encoding/json"
	"errors"
	"fmt"
	"net"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"pytasks/cluster/internal/loops"
	"pytasks/cluster/internal/membership"
	"pytasks/cluster/internal/streams"
	"pytasks/cluster/internal/wire"
)

// An attached node is a temporary node that does not gossip, and accepts no connections. It keeps one connection
// to a node with the log, its gateway. Each connection that it would open or accept is a stream in that one, so
// calls, probes and tunnels work as on any light node. This file has the attached node's side, and gateway.go
// the other one.

// leaderlessGateway is how long an attached node finds no leader before it looks for another gateway. Its own
// may be cut off from the others.
const leaderlessGateway = 2 * time.Second

var errNoGateway = errors.New("this node has no connection to the cluster at the moment")

// betterGateway is why a node ends a connection that works.
type betterGateway struct{ addr string }

func (e *betterGateway) Error() string {
	return "this gateway knows no leader, but " + e.addr + " does"
}

// attachment is the state of this node's connection to its gateway.
type attachment struct {
	on      atomic.Bool            // this node has stopped gossiping, or never began; it stays set
	uplink  atomic.Pointer[uplink] // nil while there is no connection
	problem atomic.Pointer[string] // why the last attempt failed
	meta    loops.Signal           // this node's metadata has changed
}

// lastProblem returns a colon and why the last attempt to attach failed, or "".
func (a *attachment) lastProblem() string {
	if problem := a.problem.Load(); problem != nil {
		return ": " + strings.ReplaceAll(*problem, "\n", "; ")
	}
	return ""
}

type uplink struct {
	*streams.Session
	gateway string // node id
}

// Gateway returns the id of the node to which this one is attached now, or "".
func (c *Cluster) Gateway() string {
	if u := c.attachment.uplink.Load(); u != nil {
		return u.gateway
	}
	return ""
}

// stayAttached keeps a connection to a gateway until ctx ends.
func (c *Cluster) stayAttached(ctx context.Context) {
	last, first, pause := "", "", redialMin
	for turn := uint64(1); ctx.Err() == nil; turn++ {
		began := time.Now()
		gateway, err := c.attach(ctx, turn, c.gatewayAddrs(first, last))
		first = ""
		if better, ok := errors.AsType[*betterGateway](err); ok {
			first = better.addr
		}
		switch {
		case ctx.Err() != nil || c.gossip.leaving.Load():
			return
		case errors.Is(err, wire.ErrRemoved), errors.Is(err, wire.ErrOutdated), errors.Is(err, wire.ErrNameTaken),
			errors.Is(err, wire.ErrForeignCluster):
			c.fatal(err)
			return
		case gateway != "":
			last = gateway
			c.log.Info("connection to the cluster ended, reconnecting", "gateway", c.peers.Get(gateway).Name, "err", err)
		case c.warnings.Due("attach"):
			c.log.Warn("cannot connect to the cluster, will retry", "err", err)
		}
		c.attachment.problem.Store(new(err.Error()))
		if time.Since(began) > redialMax && gateway != "" {
			pause = redialMin
		}
		loops.Sleep(ctx, pause)
		pause = min(2*pause, redialMax)
	}
}

// gatewayAddrs returns the addresses to try. After the address first, which may be "", comes the leader, which saves
// a hop. last is the id of the gateway whose connection has just ended.
func (c *Cluster) gatewayAddrs(first, last string) []string {
	var addrs, down []string
	for _, n := range c.peers.All() {
		switch {
		case n.ID == c.cfg.ID || n.Addr == "" || n.IsLight():
		case n.Status() == membership.Alive:
			addrs = append(addrs, n.Addr)
		default:
			down = append(down, n.Addr)
		}
	}
	if c.cfg.Invitation != nil { // these may lead through a proxy
		down = append(down, c.cfg.Invitation.Addrs...)
	}
	leader, _ := c.Leader()
	var ordered []string
	avoid := c.peers.Get(last).Addr
	for _, addr := range slices.Concat([]string{first, c.peers.Get(leader).Addr}, shuffled(addrs), shuffled(down)) {
		if addr != "" && addr != avoid && !slices.Contains(ordered, addr) {
			ordered = append(ordered, addr)
		}
	}
	if avoid != "" {
		ordered = append(ordered, avoid)
	}
	return ordered
}

// attach connects to a gateway, and serves the connection until it ends. It returns the gateway's id, or "" if
// none has accepted this node, and always an error.
func (c *Cluster) attach(ctx context.Context, turn uint64, addrs []string) (gateway string, err error) {
	m := c.ownMeta()
	request := attachRequest{NodeEntry: wire.NodeEntry{ID: c.cfg.ID, Meta: m.Encode(), Turn: turn}}
	if c.cfg.Invitation != nil {
		request.Credential = c.cfg.Invitation.Credential
	}
	conn, err := dialAny(ctx, c.cfg.Network, addrs, c.gatewayTLS())
	if err != nil {
		return "", err
	}
	defer conn.Close()
	body, err := ask(ctx, conn, wire.ProtoAttach, request)
	if err != nil {
		return "", err
	}
	var holders holderList
	if err := json.Unmarshal(body, &holders); err != nil || len(holders) == 0 {
		return "", fmt.Errorf("%s has sent no valid list of nodes", conn.RemoteAddr())
	}
	u := &uplink{Session: streams.New(conn, true, c.cfg.Timing.Keepalive), gateway: holders[0].ID}
	defer context.AfterFunc(ctx, func() { u.Close(wire.ErrClosed) })()
	c.takeHolders(holders)
	c.wg.Go(func() { c.talkToGateway(u) })
	c.attachment.uplink.Store(u)
	c.links.retryNow()
	c.log.Info("attached to the cluster", "gateway", c.peers.Get(u.gateway).Name, "addr", conn.RemoteAddr())
	err = u.Run(func(stream net.Conn) { c.serveRoute(ctx, stream, nil) })
	c.attachment.uplink.Store(nil)
	return u.gateway, err
}

// talkToGateway exchanges what gossip would carry, until the connection ends. It ends a connection that leads
// to no leader.
func (c *Cluster) talkToGateway(u *uplink) {
	control, err := u.Open()
	if err != nil {
		return
	}
	defer control.Close()
	changed := c.attachment.meta.Wait()
	if writeMessage(control, 0, wire.Route{}) != nil {
		return
	}
	c.wg.Go(func() {
		for {
			var holders holderList
			if err := readMessage(control, maxMessage, &holders); err != nil {
				u.Close(err)
				return
			}
			c.takeHolders(holders)
		}
	})
	var leaderless <-chan time.Time // nil blocks forever
	for {
		elected := c.LeaderChanged()
		if _, known := c.Leader(); known {
			leaderless = nil
		} else if leaderless == nil {
			leaderless = time.After(leaderlessGateway)
		}
		select {
		case <-elected:
		case <-changed:
			changed = c.attachment.meta.Wait()
			m := c.ownMeta()
			_ = writeMessage(control, 0, m.Encode()) // the reader notices a broken stream
		case <-leaderless:
			leaderless = nil
			addr := c.findGatewayWithLeader(u.gateway)
			if _, known := c.Leader(); addr != "" && !known {
				u.Close(&betterGateway{addr})
			}
		case <-u.Done():
			return
		}
	}
}

// findGatewayWithLeader returns the address of another gateway that knows a leader, or "". Without one, a new
// connection would only break the requests that work without a leader.
func (c *Cluster) findGatewayWithLeader(current string) string {
	var asking sync.WaitGroup
	defer asking.Wait()
	ctx, cancel := context.WithTimeout(c.life, dialTimeout)
	defer cancel()
	own := c.peers.Get(current).Addr
	addrs := slices.DeleteFunc(c.gatewayAddrs("", ""), func(addr string) bool { return addr == own })
	answers := make(chan string, len(addrs))
	for _, addr := range addrs {
		asking.Go(func() {
			conn, err := dialTLS(ctx, c.cfg.Network, addr, c.gatewayTLS())
			if err == nil {
				defer conn.Close()
				_, err = ask(ctx, conn, wire.ProtoAttach, attachRequest{AsksForLeader: true})
			}
			if err != nil {
				addr = ""
			}
			answers <- addr
		})
	}
	for range addrs {
		if addr := <-answers; addr != "" {
			return addr
		}
	}
	return ""
}

// gatewayTLS returns the configuration for connections to a gateway, or nil if they have no TLS.
func (c *Cluster) gatewayTLS() *tls.Config {
	switch {
	case c.cfg.Invitation != nil:
		return visitorTLS(c.cfg.Invitation.Authority)
	case c.cfg.Identity != nil:
		return c.cfg.Identity.Client()
	}
	return nil
}

// takeHolders replaces what this node knows about the others.
func (c *Cluster) takeHolders(holders holderList) {
	for _, h := range holders {
		if m, err := wire.DecodeMeta(h.Meta); err == nil {
			c.peers.Update(h.ID, h.Gossip, m, !h.Down)
		}
	}
	for _, n := range c.peers.All() {
		if n.ID != c.cfg.ID && !slices.ContainsFunc(holders, func(h wire.NodeEntry) bool { return h.ID == n.ID }) {
			c.peers.Remove(n.ID)
		}
	}
	c.adoptFromGossip(c.peers.All())
	loops.Notify(c.gossip.peersChanged)
}

// leaveGateway announces that this node leaves. The gateway confirms that by ending the connection.
func (c *Cluster) leaveGateway() error {
	u := c.attachment.uplink.Load()
	if u == nil {
		return errNoGateway
	}
	c.publishMeta(true)
	select {
	case <-u.Done():
		return nil
	case <-time.After(leaveTimeout):
		return errors.New("the gateway does not answer")
	}
}
