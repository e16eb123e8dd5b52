package cluster

import (
	"cmp"
	"encoding/binary"
	"fmt"
	"slices"
	"time"

	"github.com/google/uuid"
	"github.com/hashicorp/memberlist"

	"pytasks/cluster/internal/loops"
	"pytasks/cluster/internal/membership"
	"pytasks/cluster/internal/wire"
)

// delegate receives memberlist's callbacks. Most run under memberlist's lock, so they only update
// the peer list, signal the change and return.
type delegate struct{ c *Cluster }

// NodeMeta returns this node's metadata for gossip.
func (d delegate) NodeMeta(int) []byte {
	m := d.c.ownMeta()
	return m.Encode()
}

// NotifyJoin records a node that is now alive.
func (d delegate) NotifyJoin(n *memberlist.Node) { d.update(n) }

// NotifyUpdate records a node's new metadata.
func (d delegate) NotifyUpdate(n *memberlist.Node) { d.update(n) }

func (d delegate) update(n *memberlist.Node) {
	m, err := wire.DecodeMeta(n.Meta)
	id, _, ok := splitGossipName(n.Name)
	if err != nil || !ok || id == d.c.cfg.ID || d.c.IsAttached() {
		return // NotifyAlive has logged the reason; updateSelf maintains this node's own entry
	}
	d.c.peers.Update(id, n.Address(), m, true)
	loops.Notify(d.c.gossip.peersChanged)
}

// NotifyLeave records a node that failed or left.
func (d delegate) NotifyLeave(n *memberlist.Node) {
	id, boot, ok := splitGossipName(n.Name)
	if !ok || id == d.c.cfg.ID || d.c.IsAttached() {
		return
	}
	d.c.peers.MarkGone(id, boot)
	loops.Notify(d.c.gossip.peersChanged)
}

// NotifyAlive rejects nodes that cannot be in this node's cluster.
func (d delegate) NotifyAlive(n *memberlist.Node) error { return d.check(n) }

// NotifyMerge rejects an exchange with members of another cluster.
func (d delegate) NotifyMerge(nodes []*memberlist.Node) error {
	for _, n := range nodes {
		if n.State != memberlist.StateAlive && n.State != memberlist.StateSuspect {
			continue
		}
		if err := d.check(n); err != nil {
			return err
		}
	}
	return nil
}

// check returns an error if a node cannot be in this node's cluster.
func (d delegate) check(n *memberlist.Node) error {
	m, err := wire.DecodeMeta(n.Meta)
	if err != nil {
		return err
	}
	id, boot, ok := splitGossipName(n.Name)
	if !ok || boot != m.Boot {
		return fmt.Errorf("node name %q does not consist of an id and the boot number %d", n.Name, m.Boot)
	}
	if id == d.c.cfg.ID {
		return nil
	}
	own := d.c.clusterID()
	if own == uuid.Nil || m.Cluster == uuid.Nil || m.Cluster == own {
		return d.c.checkLevels(m, n.Address())
	}
	if slices.Contains(d.c.formerClusters, m.Cluster) {
		return d.c.refuseFormer(m, n.Address())
	}
	err = fmt.Errorf("node %q at %s belongs to cluster %s, this node to %s: %w; keep one cluster, and "+
		"restart the nodes of the other with empty data directories (after `pytasks cluster recover` or "+
		"`pytasks snapshot restore`, keep the new one)",
		m.Name, n.Address(), m.Cluster, own, wire.ErrForeignCluster)
	d.c.lastForeign.Store(&foreignContact{m.Name, err, time.Now()}) // memberlist does not wrap errors
	if d.c.warnings.Due("foreign") {
		d.c.log.Warn("met a node of another cluster", "err", err)
	}
	return err
}

// checkLevels returns an error if the other node's build, or this node's own, is too old for the
// cluster.
func (c *Cluster) checkLevels(m wire.Meta, addr string) error {
	own := c.levels()
	if err := own.CheckSupports(m.Levels); err != nil {
		c.lastForeign.Store(&foreignContact{err: err})
		c.fatal(err)
		return err
	}
	if m.Max >= own.Current {
		return nil
	}
	if c.warnings.Due("outdated release") {
		c.log.Warn("a node runs a release that is too old for this cluster; upgrade it to the release of the others",
			"name", m.Name, "addr", addr, "level", own.Current)
	}
	return fmt.Errorf("node %q at %s: %w", m.Name, addr, wire.ErrOutdated)
}

// foreignContact records the last node met by gossip that cannot be in the same cluster as this
// one.
type foreignContact struct {
	name string // "" means it is in the same cluster, but this node's build is too old for that cluster
	err  error
	at   time.Time
}

// ForeignNode returns the name of a node that has the same secret but belongs to another cluster,
// if gossip met one in the last minute, else "".
func (c *Cluster) ForeignNode() string {
	if met := c.lastForeign.Load(); met != nil && time.Since(met.at) < membership.WarnEvery {
		return met.name
	}
	return ""
}

// refuseFormer refuses a node that is still in the cluster from which this one was recovered or
// restored. This node need not stop because of that.
func (c *Cluster) refuseFormer(m wire.Meta, addr string) error {
	err := fmt.Errorf("node %q at %s is still in cluster %s, which %s replaces: %w",
		m.Name, addr, m.Cluster, c.clusterID(), wire.ErrForeignCluster)
	if c.warnings.Due("outdated") {
		c.log.Warn("a node still runs in the cluster that this one replaces; restart it with an empty data directory",
			"name", m.Name, "addr", addr, "cluster", m.Cluster)
	}
	return err
}

// LocalState returns nothing: there is no state besides the metadata.
func (delegate) LocalState(bool) []byte { return nil }

// MergeRemoteState does nothing; see LocalState.
func (delegate) MergeRemoteState([]byte, bool) {}

// Waking up is most of what an idle light node costs, so it does all its regular work at one moment of each
// second. memberlist cannot change its intervals when the role changes. But its loops call the delegate
// without a lock, so they rest there.

const (
	// lightProbeRest is how many intervals a light node rests after a probe that was answered. Leases do not
	// depend on probes, because the leader has the heartbeats.
	lightProbeRest = 10
	// These are the bytes of a gossip packet that memberlist uses for its header and for encryption.
	packetHeader, packetEncryption = 2, 29
)

// emptyPacket returns how many bytes fit into a gossip packet.
func emptyPacket(conf *memberlist.Config) int {
	if conf.EncryptionEnabled() {
		return conf.UDPBufferSize - packetHeader - packetEncryption
	}
	return conf.UDPBufferSize - packetHeader
}

// rest blocks a loop of memberlist for up to some probe intervals if this node is light. News about members
// ends the rest.
func (c *Cluster) rest(intervals time.Duration) {
	news := c.MembersChanged()
	if !c.IsLight() || c.gossip.leaving.Load() {
		return
	}
	select {
	case <-time.After(c.UntilBeat(intervals * cmp.Or(c.cfg.Timing.GossipProbe, time.Second))):
	case <-news:
	case <-c.life.Done():
	}
}

// GetBroadcasts returns nothing: no message is for all nodes. If the whole packet is free, the caller is the
// gossip loop, and it has nothing to tell. Probes and their answers must not wait, and take up a part.
func (d delegate) GetBroadcasts(_, free int) [][]byte {
	if free == d.c.gossip.emptyPacket {
		d.c.rest(1) // not longer, because the node may have to refute a suspicion
	}
	return nil
}

// NotifyPingComplete rests between two probes.
func (d delegate) NotifyPingComplete(*memberlist.Node, time.Duration, []byte) {
	d.c.rest(lightProbeRest)
}

// AckPayload returns nothing: the answer to a probe carries no data.
func (delegate) AckPayload() []byte { return nil }

// NotifyMsg receives what sendLogLength has sent, and ignores other messages.
func (d delegate) NotifyMsg(msg []byte) {
	if len(msg) <= 1+16+8 || msg[0] != msgLogLength || [16]byte(msg[1:17]) != d.c.clusterID() {
		return
	}
	if d.c.peers.RecordCommitted(string(msg[25:]), binary.BigEndian.Uint64(msg[17:])) {
		loops.Notify(d.c.gossip.peersChanged)
	}
}
