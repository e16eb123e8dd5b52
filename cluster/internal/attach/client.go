package attach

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
	"pytasks/cluster/internal/transport"
	"pytasks/cluster/internal/wire"
)

// leaderlessGateway is how long an attached node finds no leader before it looks for another gateway. Its own
// may be cut off from the others.
const leaderlessGateway = 2 * time.Second

// goodbyeTimeout is how long a node that leaves waits for its gateway, which may wait for a CallShort.
const goodbyeTimeout = 3 * time.Second

// betterGateway is why a node ends a connection that works.
type betterGateway struct{ addr string }

func (e *betterGateway) Error() string {
	return "this gateway knows no leader, but " + e.addr + " does"
}

// Client is an attached node's side of the connection to its gateway.
type Client struct {
	membership.Local
	net     Transport
	log     Log
	gateway *Gateway // this node's own, which serves the streams that arrive

	uplink  atomic.Pointer[uplink] // nil while there is no connection
	problem atomic.Pointer[string] // why the last attempt failed
	leaving chan struct{}          // capacity 1
}

// NewClient returns a client without a connection. own is the gateway of the same node.
func NewClient(own *Gateway) *Client {
	return &Client{Local: own.Local, net: own.net, log: own.log, gateway: own, leaving: make(chan struct{}, 1)}
}

// OpenRoute opens a relayed connection: through its gateway if this node is attached. ctx must have a deadline.
func (c *Client) OpenRoute(ctx context.Context, way wire.Route) (net.Conn, error) {
	if !c.Self.IsAttached() {
		return c.gateway.openRoute(ctx, way)
	}
	return beginRoute(ctx, way, 0, func() (net.Conn, error) {
		if u := c.uplink.Load(); u != nil {
			return u.Open()
		}
		return nil, wire.ErrNoGateway
	})
}

// LastProblem returns a colon and why the last attempt to attach failed, or "".
func (c *Client) LastProblem() string {
	if problem := c.problem.Load(); problem != nil {
		return ": " + strings.ReplaceAll(*problem, "\n", "; ")
	}
	return ""
}

type uplink struct {
	*streams.Session
	gateway string // node id
}

// Gateway returns the id of the node to which this one is attached now, or "".
func (c *Client) Gateway() string {
	if u := c.uplink.Load(); u != nil {
		return u.gateway
	}
	return ""
}

// Run keeps a connection to a gateway until ctx ends.
func (c *Client) Run(ctx context.Context) {
	last, first, pause := "", "", transport.RedialMin
	for turn := uint64(1); ctx.Err() == nil; turn++ {
		began := time.Now()
		gateway, err := c.attach(ctx, turn, c.gatewayAddrs(first, last))
		first = ""
		if better, ok := errors.AsType[*betterGateway](err); ok {
			first = better.addr
		}
		switch {
		case ctx.Err() != nil || c.Self.IsLeaving():
			return
		case errors.Is(err, wire.ErrRemoved), errors.Is(err, wire.ErrOutdated), errors.Is(err, wire.ErrNameTaken),
			errors.Is(err, wire.ErrForeignCluster):
			c.Self.Fatal(err)
			return
		case gateway != "":
			last = gateway
			c.Logger.Info("connection to the cluster ended, reconnecting",
				"gateway", c.Peers.Get(gateway).Name, "err", err)
		case c.Warnings.Due("attach"):
			c.Logger.Warn("cannot connect to the cluster, will retry", "err", err)
		}
		c.problem.Store(new(err.Error()))
		if time.Since(began) > transport.RedialMax && gateway != "" {
			pause = transport.RedialMin
		}
		loops.Sleep(ctx, pause)
		pause = min(2*pause, transport.RedialMax)
	}
}

// gatewayAddrs returns the addresses to try. After the address first, which may be "", comes the leader, which saves
// a hop. last is the id of the gateway whose connection has just ended.
func (c *Client) gatewayAddrs(first, last string) []string {
	var addrs, down []string
	for _, n := range c.Peers.All() {
		switch {
		case n.ID == c.Cfg.ID || n.Addr == "" || n.IsLight():
		case n.Status() == membership.Alive:
			addrs = append(addrs, n.Addr)
		default:
			down = append(down, n.Addr)
		}
	}
	if c.Cfg.Invitation != nil { // these may lead through a proxy
		down = append(down, c.Cfg.Invitation.Addrs...)
	}
	leader, _ := c.log.Leader()
	var ordered []string
	avoid := c.Peers.Get(last).Addr
	for _, addr := range slices.Concat([]string{first, c.Peers.Get(leader).Addr}, shuffled(addrs), shuffled(down)) {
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
func (c *Client) attach(ctx context.Context, turn uint64, addrs []string) (gateway string, err error) {
	m := c.Self.Meta()
	request := attachRequest{NodeEntry: wire.NodeEntry{ID: c.Cfg.ID, Meta: m.Encode(), Turn: turn}}
	if c.Cfg.Invitation != nil {
		request.Credential = c.Cfg.Invitation.Credential
	}
	conn, err := dialAny(ctx, c.Cfg.Network, addrs, c.gatewayTLS())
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
	u := &uplink{Session: streams.New(conn, true, c.Cfg.Timing.Keepalive), gateway: holders[0].ID}
	defer context.AfterFunc(ctx, func() { u.Close(wire.ErrClosed) })()
	c.takeHolders(holders)
	c.Life.Go(func() { c.talkToGateway(u) })
	c.uplink.Store(u)
	c.net.RetryNow()
	c.Logger.Info("attached to the cluster", "gateway", c.Peers.Get(u.gateway).Name, "addr", conn.RemoteAddr())
	err = u.Run(func(stream net.Conn) { c.gateway.serveRoute(ctx, stream, nil) })
	c.uplink.Store(nil)
	return u.gateway, err
}

// talkToGateway exchanges what gossip would carry, until the connection ends. It ends a connection that leads
// to no leader.
func (c *Client) talkToGateway(u *uplink) {
	control, err := u.Open()
	if err != nil {
		return
	}
	defer control.Close()
	if writeMessage(control, 0, wire.Route{}) != nil {
		return
	}
	c.Life.Go(func() {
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
		elected := c.log.LeaderChanged()
		if _, known := c.log.Leader(); known {
			leaderless = nil
		} else if leaderless == nil {
			leaderless = time.After(leaderlessGateway)
		}
		select {
		case <-elected:
		case <-c.leaving:
			m := c.Self.Meta()
			_ = writeMessage(control, 0, m.Encode()) // the reader notices a broken stream
		case <-leaderless:
			leaderless = nil
			addr := c.findGatewayWithLeader(u.gateway)
			if _, known := c.log.Leader(); addr != "" && !known {
				u.Close(&betterGateway{addr})
			}
		case <-u.Done():
			return
		}
	}
}

// findGatewayWithLeader returns the address of another gateway that knows a leader, or "". Without one, a new
// connection would only break the requests that work without a leader.
func (c *Client) findGatewayWithLeader(current string) string {
	var asking sync.WaitGroup
	defer asking.Wait()
	ctx, cancel := context.WithTimeout(c.Life, transport.DialTimeout)
	defer cancel()
	own := c.Peers.Get(current).Addr
	addrs := slices.DeleteFunc(c.gatewayAddrs("", ""), func(addr string) bool { return addr == own })
	answers := make(chan string, len(addrs))
	for _, addr := range addrs {
		asking.Go(func() {
			conn, err := dialTLS(ctx, c.Cfg.Network, addr, c.gatewayTLS())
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
func (c *Client) gatewayTLS() *tls.Config {
	switch {
	case c.Cfg.Invitation != nil:
		return transport.VisitorTLS(c.Cfg.Invitation.Authority)
	case c.Cfg.Identity != nil:
		return c.Cfg.Identity.Client()
	}
	return nil
}

// takeHolders replaces what this node knows about the others.
func (c *Client) takeHolders(holders holderList) {
	for _, h := range holders {
		if m, err := wire.DecodeMeta(h.Meta); err == nil {
			c.Peers.Update(h.ID, h.Gossip, m, !h.Down)
		}
	}
	for _, n := range c.Peers.All() {
		if n.ID != c.Cfg.ID && !slices.ContainsFunc(holders, func(h wire.NodeEntry) bool { return h.ID == n.ID }) {
			c.Peers.Remove(n.ID)
		}
	}
	c.Self.AdoptFrom(c.Peers.All())
}

// Leave announces that this node leaves. The gateway confirms that by ending the connection.
func (c *Client) Leave() error {
	u := c.uplink.Load()
	if u == nil {
		return wire.ErrNoGateway
	}
	loops.Notify(c.leaving)
	select {
	case <-u.Done():
		return nil
	case <-time.After(goodbyeTimeout):
		return errors.New("the gateway does not answer")
	}
}
