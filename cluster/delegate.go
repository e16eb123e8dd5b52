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
)

// delegate receives memberlist's callbacks. Most run under memberlist's lock, so they only update
// the peer list, signal the change and return.
type delegate struct{ c *Cluster }

// NodeMeta returns this node's metadata for gossip.
func (d delegate) NodeMeta(int) []byte {
	m := d.c.ownMeta()
	return m.encode()
}

// NotifyJoin records a node that is now alive.
func (d delegate) NotifyJoin(n *memberlist.Node) { d.update(n) }

// NotifyUpdate records a node's new metadata.
func (d delegate) NotifyUpdate(n *memberlist.Node) { d.update(n) }

func (d delegate) update(n *memberlist.Node) {
	m, err := decodeMeta(n.Meta)
	id, _, ok := splitGossipName(n.Name)
	if err != nil || !ok || id == d.c.cfg.ID || d.c.IsAttached() {
		return // NotifyAlive has logged the reason; updateSelf maintains this node's own entry
	}
	d.c.peers.update(id, n.Address(), m, true)
	loops.Notify(d.c.gossip.peersChanged)
}

// NotifyLeave records a node that failed or left.
func (d delegate) NotifyLeave(n *memberlist.Node) {
	id, boot, ok := splitGossipName(n.Name)
	if !ok || id == d.c.cfg.ID || d.c.IsAttached() {
		return
	}
	d.c.peers.markGone(id, boot)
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
	m, err := decodeMeta(n.Meta)
	if err != nil {
		return err
	}
	id, boot, ok := splitGossipName(n.Name)
	if !ok || boot != m.boot {
		return fmt.Errorf("node name %q does not consist of an id and the boot number %d", n.Name, m.boot)
	}
	if id == d.c.cfg.ID {
		return nil
	}
	own := d.c.clusterID()
	if own == uuid.Nil || m.cluster == uuid.Nil || m.cluster == own {
		return d.c.checkLevels(m, n.Address())
	}
	if slices.Contains(d.c.formerClusters, m.cluster) {
		return d.c.refuseFormer(m, n.Address())
	}
	err = fmt.Errorf("node %q at %s belongs to cluster %s, this node to %s: %w; keep one cluster, and "+
		"restart the nodes of the other with empty data directories (after `pytasks cluster recover` or "+
		"`pytasks snapshot restore`, keep the new one)",
		m.name, n.Address(), m.cluster, own, ErrForeignCluster)
	d.c.lastForeign.Store(&foreignContact{m.name, err, time.Now()}) // memberlist does not wrap errors
	if d.c.warnings.due("foreign") {
		d.c.log.Warn("met a node of another cluster", "err", err)
	}
	return err
}

// checkLevels returns an error if the other node's build, or this node's own, is too old for the
// cluster.
func (c *Cluster) checkLevels(m meta, addr string) error {
	own := c.levels()
	if err := own.checkSupports(m.levels); err != nil {
		c.lastForeign.Store(&foreignContact{err: err})
		c.fatal(err)
		return err
	}
	if m.max >= own.current {
		return nil
	}
	if c.warnings.due("outdated release") {
		c.log.Warn("a node runs a release that is too old for this cluster; upgrade it to the release of the others",
			"name", m.name, "addr", addr, "level", own.current)
	}
	return fmt.Errorf("node %q at %s: %w", m.name, addr, ErrOutdated)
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
	if met := c.lastForeign.Load(); met != nil && time.Since(met.at) < warnEvery {
		return met.name
	}
	return ""
}

// refuseFormer refuses a node that is still in the cluster from which this one was recovered or
// restored. This node need not stop because of that.
func (c *Cluster) refuseFormer(m meta, addr string) error {
	err := fmt.Errorf("node %q at %s is still in cluster %s, which %s replaces: %w",
		m.name, addr, m.cluster, c.clusterID(), ErrForeignCluster)
	if c.warnings.due("outdated") {
		c.log.Warn("a node still runs in the cluster that this one replaces; restart it with an empty data directory",
			"name", m.name, "addr", addr, "cluster", m.cluster)
	}
	return err
}

// LocalState returns nothing: there is no state besides the metadata.
func (delegate) LocalState(bool) []byte { return nil }

// MergeRemoteState does nothing; see LocalState.
func (delegate) MergeRemoteState([]byte, bool) {}

const (
	maxMeta = 428 // bytes; memberlist panics above 512

	flagLeaving   byte = 1 // the node is shutting down on purpose
	flagLight     byte = 2 // it does not hold the log
	flagTemporary byte = 4 // see Config.Temporary
	flagNeedsLog  byte = 8 // see Config.NeedsLog

	flagUnreachable byte = 16 // other nodes cannot connect to it
	flagInvited     byte = 32 // see Config.Invitation
)

// meta is what gossip carries about a node besides its id and gossip address. Later builds may add
// fields at the end: a node ignores fields that it does not know and reads missing ones as zero.
type meta struct {
	levels
	upgraded  int64     // Levels.Since in Unix seconds; 0 means the zero time
	cluster   uuid.UUID // zero means none yet
	boot      uint64
	load      byte
	expect    byte // Config.BootstrapExpect until the node belongs to a cluster, then 0
	flags     byte
	name      string
	addr      string // cluster port
	info      []byte
	committed uint64 // its log is committed up to this index
}

// encode returns at most maxMeta bytes for any configuration that passes Config.validate.
func (m *meta) encode() []byte {
	b := make([]byte, 0, maxMeta)
	b = append(b, m.current)
	b = append(b, m.cluster[:]...)
	b = binary.BigEndian.AppendUint64(b, m.boot)
	b = append(b, m.load, m.expect, m.flags)
	for _, s := range []string{m.name, m.addr, string(m.info)} {
		b = append(b, byte(len(s)))
		b = append(b, s...)
	}
	b = append(b, m.max)
	b = binary.BigEndian.AppendUint64(b, uint64(m.upgraded))
	return binary.BigEndian.AppendUint64(b, m.committed)
}

func decodeMeta(b []byte) (m meta, err error) {
	const fixed = 1 + 16 + 8 + 3
	if len(b) < fixed {
		return m, fmt.Errorf("node meta is cut short")
	}
	m.levels = levels{current: b[0], max: 1}
	copy(m.cluster[:], b[1:17])
	m.boot = binary.BigEndian.Uint64(b[17:25])
	m.load, m.expect, m.flags = b[25], b[26], b[27]
	var name, addr []byte
	b = b[fixed:]
	for _, field := range []*[]byte{&name, &addr, &m.info} {
		if *field, b, err = cutField(b); err != nil {
			return m, fmt.Errorf("node meta is cut short")
		}
	}
	m.name, m.addr, m.info = string(name), string(addr), append([]byte(nil), m.info...)
	if len(b) >= 1+8 {
		m.max, m.upgraded = b[0], int64(binary.BigEndian.Uint64(b[1:]))
	}
	if len(b) >= 1+8+8 {
		m.committed = binary.BigEndian.Uint64(b[9:])
	}
	return m, nil
}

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

// UntilBeat returns the time until the next multiple of period since Open. Loops that use it wake the process
// together.
func (c *Cluster) UntilBeat(period time.Duration) time.Duration {
	return period - time.Since(c.opened)%period
}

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
