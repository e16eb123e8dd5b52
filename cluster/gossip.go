package cluster

import (
	"context"
	"fmt"
	"net"
	"slices"
	"strconv"
	"strings"
	"sync/atomic"
	"time"

	"github.com/google/uuid"
	"github.com/hashicorp/memberlist"

	"pytasks/cluster/internal/loops"
	"pytasks/cluster/internal/membership"
	"pytasks/cluster/internal/settings"
	"pytasks/cluster/internal/wire"
	"pytasks/cluster/telemetry"
)

const (
	announceEvery = 500 * time.Millisecond // minimum time between two announcements of this node's load
	gossipTimeout = 3 * time.Second        // for TCP exchanges; Close may have to wait for one
	leaveTimeout  = 3 * time.Second        // for announcing that this node leaves
	peersDebounce = 20 * time.Millisecond  // peer changes within this time are handled together
	stalePeerAge  = time.Hour              // when a dead node that is not a member of raft is forgotten
	// staleTemporaryAge is the same for temporary nodes, of which thousands may come and go in an hour.
	staleTemporaryAge = time.Minute
	// savePeersEvery is how often a node saves what it knows about the logs of the others. It saves new
	// addresses at once.
	savePeersEvery = 10 * time.Second
)

// gossip holds the state of memberlist on this node.
type gossip struct {
	list    *memberlist.Memberlist
	addr    string // advertised host:port
	load    atomic.Uint32
	leaving atomic.Bool

	emptyPacket int          // bytes; see GetBroadcasts
	found       foundAddress // zero if the address was given; fixed after Open

	// These channels have capacity 1; see notify.
	peersChanged chan struct{} // the peer list changed
	metaChanged  chan struct{} // this node's metadata changed, except for its load
	loadChanged  chan struct{} // this node's load changed
}

// openGossip binds the gossip address and starts memberlist. It does not contact other nodes yet.
func (c *Cluster) openGossip() error {
	host, portText, err := net.SplitHostPort(c.cfg.GossipAddr)
	if err != nil {
		return err
	}
	port, err := strconv.Atoi(portText)
	if err != nil {
		return fmt.Errorf("gossip address %q: the port is not a number", c.cfg.GossipAddr)
	}
	machine := addresses{lookup: net.LookupIP, detect: c.findAddress, log: c.log}
	clusterHost, _, _ := net.SplitHostPort(c.cfg.Addr)
	bind, advertise, err := machine.forGossip(host, c.cfg.Advertise, clusterHost)
	if err != nil {
		return err
	}
	if net.ParseIP(c.cfg.Advertise).IsUnspecified() {
		c.cfg.Advertise = "" // the cluster port must not advertise it either
	}
	conf := memberlist.DefaultLANConfig()
	if net.ParseIP(bind).IsLoopback() {
		conf = memberlist.DefaultLocalConfig()
	}
	conf.Name = gossipName(c.cfg.ID, c.cfg.Boot)
	conf.BindAddr, conf.BindPort = bind, port
	conf.AdvertiseAddr, conf.AdvertisePort = advertise, port
	conf.TCPTimeout = gossipTimeout
	conf.RetransmitMult = 4
	// Messages have about 100 bytes, and compressing them costs as much as all the rest of gossip.
	conf.EnableCompression = false
	conf.PushPullInterval = 10 * time.Second
	conf.DeadNodeReclaimTime = 15 * time.Second
	conf.SuspicionMaxTimeoutMult = 2 // with more, the last of three nodes shows the dead ones as alive for 20 s
	if err := c.encryptGossip(conf); err != nil {
		return err
	}
	d := delegate{c}
	conf.Delegate, conf.Events, conf.Alive, conf.Merge, conf.Ping = d, d, d, d, d
	c.gossip.emptyPacket = emptyPacket(conf)
	conf.Logger = telemetry.GossipLogger(c.log, c.reportGossip)
	if p := c.cfg.Timing.GossipProbe; p > 0 {
		conf.ProbeInterval, conf.ProbeTimeout = p, p/2
		conf.GossipInterval = min(conf.GossipInterval, p)
		conf.DeadNodeReclaimTime = 3 * p
	}
	if c.cfg.Network.Gossip != nil {
		if conf.Transport, err = c.cfg.Network.Gossip(c.cfg.GossipAddr, c.log); err != nil {
			return fmt.Errorf("open gossip transport: %w", err)
		}
	}
	if c.gossip.list, err = memberlist.Create(conf); err != nil {
		return settings.ListenError("--gossip", c.cfg.GossipAddr, err)
	}
	c.gossip.addr = c.gossip.list.LocalNode().Address()
	return nil
}

// gossipName returns the node's name in memberlist, which is different after each restart. If a
// restarted node kept its name, memberlist would refuse it at a new address until the old entry had
// been dead for a while, about half a minute in total.
func gossipName(id string, boot uint64) string { return id + "." + strconv.FormatUint(boot, 10) }

// splitGossipName splits a name made by gossipName.
func splitGossipName(name string) (id string, boot uint64, ok bool) {
	dot := strings.LastIndexByte(name, '.')
	if dot <= 0 {
		return "", 0, false
	}
	boot, err := strconv.ParseUint(name[dot+1:], 10, 64)
	return name[:dot], boot, err == nil
}

// ownMeta returns the metadata that gossip carries about this node.
func (c *Cluster) ownMeta() wire.Meta {
	m := wire.Meta{
		Levels: c.levels(), Cluster: c.clusterID(), Boot: c.cfg.Boot, Load: byte(c.gossip.load.Load()),
		Name: c.cfg.Name, Addr: c.addr, Info: c.cfg.Info, Committed: c.committed(),
	}
	if since := c.cfg.Levels.Since; !since.IsZero() {
		m.Upgraded = since.Unix()
	}
	if m.Cluster == uuid.Nil {
		m.Expect = byte(c.cfg.BootstrapExpect)
	}
	if c.gossip.leaving.Load() {
		m.Flags |= wire.FlagLeaving
	}
	if c.IsLight() {
		m.Flags |= wire.FlagLight
	}
	if c.cfg.NeedsLog {
		m.Flags |= wire.FlagNeedsLog
	}
	if c.cfg.Temporary {
		m.Flags |= wire.FlagTemporary
	}
	if c.cfg.Invitation != nil {
		m.Flags |= wire.FlagInvited
	}
	if c.Unreachable() != "" {
		m.Flags |= wire.FlagUnreachable
	}
	return m
}

// announce publishes this node's metadata when it changes: the load and the length of the log at limited
// rates, everything else at once.
func (c *Cluster) announce(ctx context.Context) {
	var next time.Time
	announced := uint64(0) // the length of the log
	for {
		urgent := false
		var logDue <-chan time.Time // nil blocks forever
		if !c.IsLight() {
			logDue = time.After(c.cfg.Timing.AnnounceLog)
		}
		select {
		case <-ctx.Done():
			return
		case <-logDue:
			if c.sendLogLength() || announced == c.committed() {
				continue
			}
		case <-c.gossip.metaChanged:
			urgent = true
		case <-c.gossip.loadChanged:
			select {
			case <-ctx.Done():
				return
			case <-c.gossip.metaChanged:
				urgent = true
			case <-time.After(time.Until(next)):
			}
		}
		announced = c.committed()
		c.updateSelf()
		c.publishMeta(urgent)
		next = time.Now().Add(announceEvery)
	}
}

// publishMeta gives this node's metadata to gossip. In a small cluster memberlist sends a message
// only a few times, often twice to the same node. One in twenty messages does not reach every node
// until the next full exchange. So for urgent changes, the node also exchanges its state with some
// members directly.
func (c *Cluster) publishMeta(urgent bool) {
	if c.IsAttached() {
		c.attachment.meta.Broadcast()
		return
	}
	// Queues the update; the error only means that it was not sent within this time.
	c.gossip.list.UpdateNode(time.Millisecond)
	if !urgent {
		return
	}
	leader, _ := c.Leader()
	var addrs []string
	for _, n := range c.peers.All() {
		if n.ID == leader && n.ID != c.cfg.ID && n.Alive {
			addrs = append([]string{n.Gossip}, addrs...)
		} else if n.ID != c.cfg.ID && n.Alive && !n.IsLight() {
			addrs = append(addrs, n.Gossip)
		}
	}
	for _, addr := range addrs[:min(len(addrs), joinBatch)] {
		if _, err := c.gossip.list.Join([]string{addr}); err != nil {
			c.log.Debug("exchange failed", "addr", addr, "err", err)
		}
	}
}

// updateSelf updates this node's own entry in the peer list.
func (c *Cluster) updateSelf() {
	c.peers.Update(c.cfg.ID, c.gossip.addr, c.ownMeta(), true)
	loops.Notify(c.gossip.peersChanged)
}

// watchPeers reacts to changes of the peer list: it adopts the cluster id, saves addresses and
// wakes the loops that depend on the members.
func (c *Cluster) watchPeers(ctx context.Context) {
	var saved []membership.SavedPeer
	var savedAt time.Time
	save := func(peers []membership.SavedPeer) {
		if err := membership.SaveJSON(&c.cfg, membership.PeersFile, peers); err != nil {
			// The next round tries again, in a minute at the latest.
			c.log.Warn("cannot save the addresses of other nodes", "err", err)
			return
		}
		saved, savedAt = peers, time.Now()
	}
	defer func() {
		if next := c.savedPeers(c.peers.All()); !slices.Equal(next, saved) {
			save(next)
		}
	}()
	cleanup := time.NewTicker(time.Minute)
	defer cleanup.Stop()
	sameAddress := func(a, b membership.SavedPeer) bool { a.Committed = b.Committed; return a == b }
	for {
		peers := c.peers.All()
		c.adoptFromGossip(peers)
		next := c.savedPeers(peers)
		if !slices.EqualFunc(next, saved, sameAddress) ||
			time.Since(savedAt) > savePeersEvery && !slices.Equal(next, saved) {
			save(next)
		}
		c.membersChanged.Broadcast()
		loops.Notify(c.wakeBootstrap)
		loops.Notify(c.wakeReconcile)
		select {
		case <-ctx.Done():
			return
		case <-time.After(peersDebounce):
		}
		select {
		case <-ctx.Done():
			return
		case <-c.gossip.peersChanged:
		case <-cleanup.C:
			c.removeStalePeers()
		}
	}
}

// savedPeers returns the peers in the form of peers.json, without this node and temporary ones. A light
// node saves only what it needs to find the cluster, so that it seldom writes.
func (c *Cluster) savedPeers(peers []membership.Peer) []membership.SavedPeer {
	var saved []membership.SavedPeer
	r := c.role.roster.Load()
	for _, n := range peers {
		if n.ID == c.cfg.ID || n.Addr == "" || n.IsTemporary() || r != nil && len(r.Servers) > 0 && !r.lists(n.ID) {
			continue
		}
		p := membership.SavedPeer{ID: n.ID, Name: n.Name, Gossip: n.Gossip, Addr: n.Addr, Light: n.IsLight()}
		if r == nil {
			p.Committed = n.Committed
		}
		saved = append(saved, p)
	}
	return saved
}

// removeStalePeers forgets nodes that have been gone for long and are not members of raft.
func (c *Cluster) removeStalePeers() {
	roles := c.roles()
	for _, n := range c.peers.All() {
		keep := stalePeerAge
		if c.isLightMember(n) {
			keep = c.cfg.Timing.Forget
		} else if n.IsTemporary() {
			keep = staleTemporaryAge
		}
		if _, ok := roles[n.ID]; !ok && n.ID != c.cfg.ID && n.Status() != membership.Alive && time.Since(n.Since) > keep {
			c.peers.Remove(n.ID)
			c.links.forget(n.ID)
		}
	}
}
