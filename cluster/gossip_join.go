package cluster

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
	joinBatch        = 3                     // addresses contacted per attempt after the start
	joinBackoff      = 30 * time.Millisecond // first pause between attempts until one succeeds
)

// joinAtStart contacts all join addresses at once. It returns when one has answered, all have
// failed, or time is up. It returns an error only if waiting does not help: the name is taken, or
// the others belong to another cluster.
func (c *Cluster) joinAtStart(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, firstJoinTimeout)
	defer cancel()
	addrs := c.resolve(ctx, c.cfg.Join)
	results := make(chan error, len(addrs))
	foreign, mismatch, used := false, false, c.usedSecret()
	for _, addr := range addrs {
		c.wg.Go(func() {
			_, err := c.gossip.list.Join([]string{addr})
			results <- err
		})
	}
	for range addrs {
		select {
		case err := <-results:
			if err == nil {
				c.joined.Store(true)
				return c.checkName()
			}
			c.reportJoinFailure(err)
			text := err.Error() // memberlist does not wrap errors
			foreign = foreign || strings.Contains(text, wire.ErrForeignCluster.Error()) || strings.Contains(text, wire.ErrOutdated.Error())
			mismatch = mismatch || secretMismatch(text)
		case <-ctx.Done():
			return nil
		}
	}
	if met := c.lastForeign.Load(); foreign && met != nil {
		return met.err
	}
	if mismatch {
		c.cfg.OnMismatch(used)
	}
	return nil
}

// usedSecret returns the secret that this node uses, or the zero value if it has none.
func (c *Cluster) usedSecret() (s secret.Secret) {
	if c.cfg.Secrets != nil {
		s = c.cfg.Secrets.Current()
	}
	return s
}

// checkName returns an error if another live node had this node's name first.
func (c *Cluster) checkName() error {
	for _, n := range c.peers.All() {
		if n.Name != c.cfg.Name || n.ID == c.cfg.ID || n.Status() != membership.Alive || !n.Seen || n.IsInvited() {
			continue
		}
		own := c.clusterID()
		if own == uuid.Nil && n.Cluster == uuid.Nil && c.cfg.ID < n.ID {
			continue // both are new, and the other one gives way
		}
		if own != uuid.Nil && n.Cluster == uuid.Nil {
			continue // the other one is new
		}
		if n.Addr == c.addr {
			continue // its process has stopped, because this one has its port
		}
		return fmt.Errorf("name %q is %w at %s; choose another --name", c.cfg.Name, wire.ErrNameTaken, n.Addr)
	}
	return nil
}

// rejoinLoop contacts the join addresses until one answers. After that it regularly contacts every
// known member that is not alive. memberlist alone never heals a partition that lasts longer than
// it remembers dead nodes.
func (c *Cluster) rejoinLoop(ctx context.Context) {
	pause, logged := joinBackoff, ""
	for {
		wait := pause
		// If this node has found its address itself, the others may know only an earlier one.
		if c.joined.Load() || len(c.cfg.Join) == 0 && !c.FoundAddress() {
			wait = c.cfg.Timing.Rejoin
		}
		select {
		case <-ctx.Done():
			return
		case <-time.After(wait + rand.N(wait/5+1)):
		}
		if c.gossip.leaving.Load() || c.IsAttached() {
			continue
		}
		pause = min(2*pause, c.cfg.Timing.Rejoin)
		addrs := c.unreachedAddrs(ctx)
		if len(addrs) == 0 { // every known node is alive, so one of them has contacted this node
			c.markJoined()
		}
		if len(addrs) > joinBatch && c.joined.Load() {
			rand.Shuffle(len(addrs), func(i, j int) { addrs[i], addrs[j] = addrs[j], addrs[i] })
			addrs = addrs[:joinBatch]
		}
		answered, mismatch, used := false, false, c.usedSecret()
		for _, addr := range addrs {
			if ctx.Err() != nil {
				return
			}
			if _, err := c.gossip.list.Join([]string{addr}); err != nil {
				c.reportJoinFailure(err)
				mismatch = mismatch || secretMismatch(err.Error())
				continue
			}
			answered = true
			if c.peers.MarkAnswered("", addr) {
				loops.Notify(c.gossip.peersChanged)
			}
			c.markJoined()
		}
		if mismatch && !answered {
			c.cfg.OnMismatch(used)
		}
		loops.Notify(c.wakeBootstrap)
		early := time.Since(c.opened) <= min(firstJoinTimeout, c.cfg.Timing.Rejoin)
		if reason := c.WaitingReason(); reason != logged && !early {
			logged = reason
			if reason != "" {
				c.log.Warn("this node is not in a cluster yet", "reason", reason)
			}
		}
	}
}

// WaitingReason returns why this node is not in a cluster yet and what to do about it, or "" if it
// is in one.
func (c *Cluster) WaitingReason() string {
	if c.clusterID() != uuid.Nil {
		return ""
	}
	if c.IsAttached() {
		return "connecting to the cluster" + c.attachment.lastProblem()
	}
	others := slices.DeleteFunc(slices.Clone(c.cfg.Join), func(addr string) bool {
		return addr == c.cfg.GossipAddr || addr == c.gossip.addr
	})
	return waitingReason(c.peers.All(), c.cfg.ID, c.cfg.BootstrapExpect, others)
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
func (c *Cluster) markJoined() {
	if c.joined.Swap(true) {
		return
	}
	if err := c.checkName(); err != nil {
		c.fatal(err)
	}
}

// unreachedAddrs returns the gossip addresses of join hosts and known members that are not alive.
func (c *Cluster) unreachedAddrs(ctx context.Context) []string {
	roles := c.roles()
	var known, alive []string
	for _, n := range c.peers.All() {
		_, member := roles[n.ID]
		switch {
		case n.Alive:
			alive = append(alive, n.Gossip)
		case n.Gossip != "" && (member || !n.Seen && !n.IsLight()):
			known = append(known, n.Gossip)
		}
	}
	var addrs []string
	for _, addr := range append(c.resolve(ctx, c.cfg.Join), known...) {
		if !slices.Contains(alive, addr) && !slices.Contains(addrs, addr) {
			addrs = append(addrs, addr)
		}
	}
	return addrs
}

// resolve turns host:port pairs into IP addresses. It returns all addresses of a name, but not this
// node's own.
func (c *Cluster) resolve(ctx context.Context, hostports []string) []string {
	var addrs []string
	for _, hostport := range hostports {
		host, port, err := net.SplitHostPort(hostport)
		if err != nil {
			continue // validate has already checked this
		}
		ctx, cancel := context.WithTimeout(ctx, gossipTimeout)
		ips, err := net.DefaultResolver.LookupIPAddr(ctx, host)
		cancel()
		if err != nil {
			c.log.Debug("join address does not resolve", "addr", hostport, "err", err)
			continue
		}
		for _, ip := range ips {
			addr := net.JoinHostPort(ip.String(), port)
			if addr != c.gossip.addr && !slices.Contains(addrs, addr) {
				addrs = append(addrs, addr)
			}
		}
	}
	return addrs
}

// contactJoinAddrs contacts all join addresses, so that this node knows every node that is running.
// It returns an error if half of the addresses or more are silent, because the nodes there could
// bootstrap another cluster. A refused connection does not count as silence: no node runs there
// yet, and when one starts, it will find this node.
func (c *Cluster) contactJoinAddrs(ctx context.Context) error {
	addrs := c.resolve(ctx, c.cfg.Join)
	own, _, _ := net.SplitHostPort(c.gossip.addr)
	// A name may resolve to both IPv4 and IPv6, but nodes listen on only one of them.
	addrs = slices.DeleteFunc(addrs, func(addr string) bool {
		host, _, _ := net.SplitHostPort(addr)
		return strings.Contains(host, ":") != strings.Contains(own, ":")
	})
	var silentAddrs atomic.Int32
	var wg sync.WaitGroup
	for _, addr := range addrs {
		wg.Go(func() {
			if _, err := c.gossip.list.Join([]string{addr}); err != nil && silent(err) {
				silentAddrs.Add(1)
			}
		})
	}
	wg.Wait()
	if all, answered := len(addrs)+1, len(addrs)+1-int(silentAddrs.Load()); answered < majority(all) {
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

const (
	// maxHandshakes is how many connections may be in their handshake at once. It limits what
	// connections from outside the cluster can cost.
	maxHandshakes = 256
)

// secretMismatch reports whether a log line of memberlist is about a node with another secret or
// none.
func secretMismatch(line string) bool {
	return slices.ContainsFunc([]string{"decrypt", "Decrypt", "not encrypted", "is encrypted and"},
		func(part string) bool { return strings.Contains(line, part) })
}

// reportJoinFailure logs why another node did not accept this one. A node with another secret
// closes the connection without giving a reason.
func (c *Cluster) reportJoinFailure(err error) {
	text := err.Error()
	hungUp := errors.Is(err, io.EOF) || errors.Is(err, syscall.ECONNRESET) ||
		strings.HasSuffix(strings.TrimSpace(text), "EOF") || strings.Contains(text, "connection reset")
	if hungUp || secretMismatch(text) {
		c.warnings.AuthFailed("join", text)
	}
	c.log.Debug("join failed", "err", err)
}
