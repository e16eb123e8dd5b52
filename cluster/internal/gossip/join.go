package gossip

import (
	"context"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"net"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/google/uuid"

	"pytasks/cluster/internal/loops"
	"pytasks/cluster/internal/membership"
	"pytasks/cluster/internal/wire"
	"pytasks/cluster/secret"
)

const (
	firstJoinTimeout = 5 * time.Second       // how long Open waits for the first contact
	joinBackoff      = 30 * time.Millisecond // first pause between attempts until one succeeds
)

// JoinAtStart contacts all join addresses at once. It returns when one has answered, all have
// failed, or time is up. It returns an error only if waiting does not help: the name is taken, or
// the others belong to another cluster.
func (g *Gossip) JoinAtStart(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, firstJoinTimeout)
	defer cancel()
	addrs := g.resolve(ctx, g.Cfg.Join)
	results := make(chan error, len(addrs))
	foreign, mismatch, used := false, false, g.usedSecret()
	for _, addr := range addrs {
		g.Life.Go(func() { results <- g.Join(addr) })
	}
	for range addrs {
		select {
		case err := <-results:
			if err == nil {
				g.joined.Store(true)
				return g.checkName()
			}
			g.reportJoinFailure(err)
			text := err.Error() // memberlist does not wrap errors
			foreign = foreign || strings.Contains(text, wire.ErrForeignCluster.Error()) ||
				strings.Contains(text, wire.ErrOutdated.Error())
			mismatch = mismatch || secretMismatch(text)
		case <-ctx.Done():
			return nil
		}
	}
	if met := g.lastForeign.Load(); foreign && met != nil {
		return met.err
	}
	if mismatch {
		g.Cfg.OnMismatch(used)
	}
	return nil
}

// usedSecret returns the secret that this node uses, or the zero value if it has none.
func (g *Gossip) usedSecret() (s secret.Secret) {
	if g.Cfg.Secrets != nil {
		s = g.Cfg.Secrets.Current()
	}
	return s
}

// checkName returns an error if another live node had this node's name first.
func (g *Gossip) checkName() error {
	for _, n := range g.Peers.All() {
		if n.Name != g.Cfg.Name || n.ID == g.Cfg.ID || n.Status() != membership.Alive || !n.Seen || n.IsInvited() {
			continue
		}
		own := g.Self.ClusterID()
		if own == uuid.Nil && n.Cluster == uuid.Nil && g.Cfg.ID < n.ID {
			continue // both are new, and the other one gives way
		}
		if own != uuid.Nil && n.Cluster == uuid.Nil {
			continue // the other one is new
		}
		if n.Addr == g.Self.Addr {
			continue // its process has stopped, because this one has its port
		}
		return fmt.Errorf("name %q is %w at %s; choose another --name", g.Cfg.Name, wire.ErrNameTaken, n.Addr)
	}
	return nil
}

// rejoinLoop contacts the join addresses until one answers. After that it regularly contacts every
// known member that is not alive. memberlist alone never heals a partition that lasts longer than
// it remembers dead nodes.
func (g *Gossip) rejoinLoop(ctx context.Context) {
	pause, logged := joinBackoff, ""
	for {
		wait := pause
		// If this node has found its address itself, the others may know only an earlier one.
		if g.joined.Load() || len(g.Cfg.Join) == 0 && !g.FoundAddress() {
			wait = g.Cfg.Timing.Rejoin
		}
		if !loops.Sleep(ctx, wait+rand.N(wait/5+1)) {
			return
		}
		if g.Self.IsLeaving() || g.Self.IsAttached() {
			continue
		}
		pause = min(2*pause, g.Cfg.Timing.Rejoin)
		addrs := g.unreachedAddrs(ctx)
		if len(addrs) == 0 { // every known node is alive, so one of them has contacted this node
			g.markJoined()
		}
		if len(addrs) > joinBatch && g.joined.Load() {
			rand.Shuffle(len(addrs), func(i, j int) { addrs[i], addrs[j] = addrs[j], addrs[i] })
			addrs = addrs[:joinBatch]
		}
		answered, mismatch, used := false, false, g.usedSecret()
		for _, addr := range addrs {
			if ctx.Err() != nil {
				return
			}
			if err := g.Join(addr); err != nil {
				g.reportJoinFailure(err)
				mismatch = mismatch || secretMismatch(err.Error())
				continue
			}
			answered = true
			g.Peers.MarkAnswered("", addr)
			g.markJoined()
		}
		if mismatch && !answered {
			g.Cfg.OnMismatch(used)
		}
		early := time.Since(g.Self.Opened) <= min(firstJoinTimeout, g.Cfg.Timing.Rejoin)
		if reason := g.WaitingReason(); reason != logged && !early {
			logged = reason
			if reason != "" {
				g.Logger.Warn("this node is not in a cluster yet", "reason", reason)
			}
		}
	}
}

// WaitingReason returns why this node is not in a cluster yet, or "" if it is in one.
func (g *Gossip) WaitingReason() string {
	if g.Self.ClusterID() != uuid.Nil {
		return ""
	}
	others := slices.DeleteFunc(slices.Clone(g.Cfg.Join), func(addr string) bool {
		return addr == g.Cfg.GossipAddr || addr == g.Self.GossipAddr
	})
	return waitingReason(g.Peers.All(), g.Cfg.ID, g.Cfg.BootstrapExpect, others)
}

// waitingReason implements WaitingReason for the node self. peers are the nodes that it knows, and
// join holds the join addresses of the others.
func waitingReason(peers []membership.Peer, self string, expect int, join []string) string {
	reached, founders := false, 0
	for _, n := range peers {
		if n.Status() != membership.Alive {
			continue
		}
		reached = reached || n.ID != self
		if int(n.Expect) == expect {
			founders++
		}
	}
	addrs, unreached := strings.Join(join, ", "), ""
	if !reached && len(join) > 0 {
		unreached = "cannot reach " + addrs +
			": --join needs the gossip address (--gossip) of a running node with the same secret"
	}
	switch missing := expect - founders; {
	case expect == 0 && unreached != "":
		return unreached
	case expect == 0:
		return "no node at " + addrs + " is in a cluster yet: start one without --join, or all with --bootstrap-expect"
	case missing > 0:
		text := fmt.Sprintf("waiting for %d more nodes to bootstrap the cluster (--bootstrap-expect %d)", missing, expect)
		if missing == 1 {
			text = strings.Replace(text, "nodes", "node", 1)
		}
		if unreached != "" {
			text += "; " + unreached
		}
		return text
	}
	return "the nodes are bootstrapping the cluster; if this takes longer than a few seconds, check their logs"
}

// markJoined records the first contact and then checks that this node's name is free.
func (g *Gossip) markJoined() {
	if g.joined.Swap(true) {
		return
	}
	if err := g.checkName(); err != nil {
		g.Self.Fatal(err)
	}
}

// unreachedAddrs returns the gossip addresses of join hosts and known members that are not alive.
func (g *Gossip) unreachedAddrs(ctx context.Context) []string {
	servers := g.log.Servers()
	var known, alive []string
	for _, n := range g.Peers.All() {
		switch {
		case n.Alive:
			alive = append(alive, n.Gossip)
		case n.Gossip != "" && (servers.Has(n.ID) || !n.Seen && !n.IsLight()):
			known = append(known, n.Gossip)
		}
	}
	var addrs []string
	for _, addr := range append(g.resolve(ctx, g.Cfg.Join), known...) {
		if !slices.Contains(alive, addr) && !slices.Contains(addrs, addr) {
			addrs = append(addrs, addr)
		}
	}
	return addrs
}

// resolve turns host:port pairs into IP addresses. It returns all addresses of a name, but not this
// node's own.
func (g *Gossip) resolve(ctx context.Context, hostports []string) []string {
	var addrs []string
	for _, hostport := range hostports {
		host, port, err := net.SplitHostPort(hostport)
		if err != nil {
			continue // settings.Validate has already checked this
		}
		ctx, cancel := context.WithTimeout(ctx, gossipTimeout)
		ips, err := net.DefaultResolver.LookupIPAddr(ctx, host)
		cancel()
		if err != nil {
			g.Logger.Debug("join address does not resolve", "addr", hostport, "err", err)
			continue
		}
		for _, ip := range ips {
			addr := net.JoinHostPort(ip.String(), port)
			if addr != g.Self.GossipAddr && !slices.Contains(addrs, addr) {
				addrs = append(addrs, addr)
			}
		}
	}
	return addrs
}

// ContactJoinAddrs contacts all join addresses, so that this node knows every node that is running.
// It returns an error if half of the addresses or more are silent, because the nodes there could
// bootstrap another cluster. A refused connection does not count as silence: no node runs there
// yet, and when one starts, it will find this node.
func (g *Gossip) ContactJoinAddrs(ctx context.Context) error {
	addrs := g.resolve(ctx, g.Cfg.Join)
	own, _, _ := net.SplitHostPort(g.Self.GossipAddr)
	// A name may resolve to both IPv4 and IPv6, but nodes listen on only one of them.
	addrs = slices.DeleteFunc(addrs, func(addr string) bool {
		host, _, _ := net.SplitHostPort(addr)
		return strings.Contains(host, ":") != strings.Contains(own, ":")
	})
	var silentAddrs atomic.Int32
	var wg sync.WaitGroup
	for _, addr := range addrs {
		wg.Go(func() {
			if err := g.Join(addr); err != nil && silent(err) {
				silentAddrs.Add(1)
			}
		})
	}
	wg.Wait()
	if all, answered := len(addrs)+1, len(addrs)+1-int(silentAddrs.Load()); answered < membership.Majority(all) {
		return fmt.Errorf("only %d of the %d addresses in --join answer, but more than half must, or the others could "+
			"bootstrap a second cluster: start them, or remove them from --join", answered, all)
	}
	return nil
}

// silent reports whether nothing answered at an address, not even with a refusal. It searches the
// text of the error, because memberlist does not wrap errors.
func silent(err error) bool {
	text := err.Error()
	return slices.ContainsFunc([]string{"timeout", "timed out", "deadline exceeded", "unreachable", "no route to host"},
		func(part string) bool { return strings.Contains(text, part) })
}

// reportJoinFailure logs why another node did not accept this one. A node with another secret
// closes the connection without giving a reason.
func (g *Gossip) reportJoinFailure(err error) {
	text := err.Error()
	hungUp := errors.Is(err, io.EOF) || errors.Is(err, syscall.ECONNRESET) ||
		strings.HasSuffix(strings.TrimSpace(text), "EOF") || strings.Contains(text, "connection reset")
	if hungUp || secretMismatch(text) {
		g.Warnings.AuthFailed("join", text)
	}
	g.Logger.Debug("join failed", "err", err)
}

// Start publishes this node's metadata, and keeps it and the contact to the others up until Life ends.
func (g *Gossip) Start() {
	g.Self.Refresh()
	g.publishMeta(false) // sends a message if another node has already found this one, but does not wait for it
	g.Life.Start(g.announce, g.rejoinLoop)
}
