package gossip

import (
	"cmp"
	"encoding/binary"
	"fmt"
	"net"
	"slices"
	"strconv"
	"time"

	"github.com/google/uuid"
	"github.com/hashicorp/memberlist"

	"pytasks/cluster/internal/loops"
	"pytasks/cluster/internal/membership"
	"pytasks/cluster/internal/settings"
	"pytasks/cluster/internal/wire"
	"pytasks/cluster/secret"
	"pytasks/cluster/telemetry"
)

// delegate receives memberlist's callbacks. Most run under memberlist's lock, so they only update
// the peer list, signal the change and return.
type delegate struct{ *Gossip }

// NodeMeta returns this node's metadata for gossip.
func (g delegate) NodeMeta(int) []byte {
	m := g.Self.Meta()
	m.Committed = g.log.Committed()
	return m.Encode()
}

// NotifyJoin records a node that is now alive.
func (g delegate) NotifyJoin(n *memberlist.Node) { g.NotifyUpdate(n) }

// NotifyUpdate records a node's new metadata.
func (g delegate) NotifyUpdate(n *memberlist.Node) {
	m, err := wire.DecodeMeta(n.Meta)
	id, _, ok := splitGossipName(n.Name)
	if err != nil || !ok || id == g.Cfg.ID || g.Self.IsAttached() {
		return // NotifyAlive has logged the reason; Self.Refresh maintains this node's own entry
	}
	g.Peers.Update(id, n.Address(), m, true)
}

// NotifyLeave records a node that failed or left.
func (g delegate) NotifyLeave(n *memberlist.Node) {
	id, boot, ok := splitGossipName(n.Name)
	if !ok || id == g.Cfg.ID || g.Self.IsAttached() {
		return
	}
	g.Peers.MarkGone(id, boot)
}

// NotifyAlive rejects nodes that cannot be in this node's cluster.
func (g delegate) NotifyAlive(n *memberlist.Node) error { return g.check(n) }

// NotifyMerge rejects an exchange with members of another cluster.
func (g delegate) NotifyMerge(nodes []*memberlist.Node) error {
	for _, n := range nodes {
		if n.State != memberlist.StateAlive && n.State != memberlist.StateSuspect {
			continue
		}
		if err := g.check(n); err != nil {
			return err
		}
	}
	return nil
}

// check returns an error if a node cannot be in this node's cluster.
func (g delegate) check(n *memberlist.Node) error {
	m, err := wire.DecodeMeta(n.Meta)
	if err != nil {
		return err
	}
	id, boot, ok := splitGossipName(n.Name)
	if !ok || boot != m.Boot {
		return fmt.Errorf("node name %q does not consist of an id and the boot number %d", n.Name, m.Boot)
	}
	if id == g.Cfg.ID {
		return nil
	}
	own := g.Self.ClusterID()
	if own == uuid.Nil || m.Cluster == uuid.Nil || m.Cluster == own {
		return g.checkLevels(m, n.Address())
	}
	if slices.Contains(g.Self.Former, m.Cluster) {
		return g.refuseFormer(m, n.Address())
	}
	err = fmt.Errorf("node %q at %s belongs to cluster %s, this node to %s: %w; keep one cluster, and "+
		"restart the nodes of the other with empty data directories (after `pytasks cluster recover` or "+
		"`pytasks snapshot restore`, keep the new one)",
		m.Name, n.Address(), m.Cluster, own, wire.ErrForeignCluster)
	g.lastForeign.Store(&foreignContact{m.Name, err, time.Now()}) // memberlist does not wrap errors
	if g.Warnings.Due("foreign") {
		g.Logger.Warn("met a node of another cluster", "err", err)
	}
	return err
}

// checkLevels returns an error if the other node's build, or this node's own, is too old for the
// cluster.
func (g *Gossip) checkLevels(m wire.Meta, addr string) error {
	own := g.Self.Levels()
	if err := own.CheckSupports(m.Levels); err != nil {
		g.lastForeign.Store(&foreignContact{err: err})
		g.Self.Fatal(err)
		return err
	}
	if m.Max >= own.Current {
		return nil
	}
	if g.Warnings.Due("outdated release") {
		g.Logger.Warn("a node runs a release that is too old for this cluster; upgrade it to the release of the others",
			"name", m.Name, "addr", addr, "level", own.Current)
	}
	return fmt.Errorf("node %q at %s: %w", m.Name, addr, wire.ErrOutdated)
}

// ForeignNode returns the name of a node of another cluster that gossip met in the last minute, or "".
func (g *Gossip) ForeignNode() string {
	if met := g.lastForeign.Load(); met != nil && time.Since(met.at) < membership.WarnEvery {
		return met.name
	}
	return ""
}

// refuseFormer refuses a node that is still in the cluster from which this one was recovered or
// restored. This node need not stop because of that.
func (g *Gossip) refuseFormer(m wire.Meta, addr string) error {
	err := fmt.Errorf("node %q at %s is still in cluster %s, which %s replaces: %w",
		m.Name, addr, m.Cluster, g.Self.ClusterID(), wire.ErrForeignCluster)
	if g.Warnings.Due("outdated") {
		g.Logger.Warn("a node still runs in the cluster that this one replaces; restart it with an empty data directory",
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
func (g *Gossip) rest(intervals time.Duration) {
	news := g.Peers.Changed()
	if g.Self.IsLight() && !g.Self.IsLeaving() {
		loops.SleepUnless(g.Life, g.Self.UntilBeat(intervals*cmp.Or(g.Cfg.Timing.GossipProbe, time.Second)), news)
	}
}

// GetBroadcasts returns nothing: no message is for all nodes. If the whole packet is free, the caller is the
// gossip loop, and it has nothing to tell. Probes and their answers must not wait, and take up a part.
func (g delegate) GetBroadcasts(_, free int) [][]byte {
	if free == g.emptyPacket {
		g.rest(1) // not longer, because the node may have to refute a suspicion
	}
	return nil
}

// NotifyPingComplete rests between two probes.
func (g delegate) NotifyPingComplete(*memberlist.Node, time.Duration, []byte) {
	g.rest(lightProbeRest)
}

// AckPayload returns nothing: the answer to a probe carries no data.
func (delegate) AckPayload() []byte { return nil }

// NotifyMsg receives what sendLogLength has sent, and ignores other messages.
func (g delegate) NotifyMsg(msg []byte) {
	if len(msg) <= 1+16+8 || msg[0] != msgLogLength || [16]byte(msg[1:17]) != g.Self.ClusterID() {
		return
	}
	g.Peers.RecordCommitted(string(msg[25:]), binary.BigEndian.Uint64(msg[17:]))
}

// Open binds the gossip address and starts memberlist. It does not contact other nodes yet.
func (g *Gossip) Open() error {
	host, portText, err := net.SplitHostPort(g.Cfg.GossipAddr)
	if err != nil {
		return err
	}
	port, err := strconv.Atoi(portText)
	if err != nil {
		return fmt.Errorf("gossip address %q: the port is not a number", g.Cfg.GossipAddr)
	}
	machine := addresses{lookup: net.LookupIP, detect: g.findAddress, log: g.Logger}
	clusterHost, _, _ := net.SplitHostPort(g.Cfg.Addr)
	bind, advertise, err := machine.forGossip(host, g.Cfg.Advertise, clusterHost)
	if err != nil {
		return err
	}
	conf := memberlist.DefaultLANConfig()
	if net.ParseIP(bind).IsLoopback() {
		conf = memberlist.DefaultLocalConfig()
	}
	conf.Name = gossipName(g.Cfg.ID, g.Cfg.Boot)
	conf.BindAddr, conf.BindPort = bind, port
	conf.AdvertiseAddr, conf.AdvertisePort = advertise, port
	conf.TCPTimeout = gossipTimeout
	conf.RetransmitMult = 4
	// Messages have about 100 bytes, and compressing them costs as much as all the rest of gossip.
	conf.EnableCompression = false
	conf.PushPullInterval = 10 * time.Second
	conf.DeadNodeReclaimTime = 15 * time.Second
	conf.SuspicionMaxTimeoutMult = 2 // with more, the last of three nodes shows the dead ones as alive for 20 s
	if err := g.encryptGossip(conf); err != nil {
		return err
	}
	d := delegate{g}
	conf.Delegate, conf.Events, conf.Alive, conf.Merge, conf.Ping = d, d, d, d, d
	g.emptyPacket = emptyPacket(conf)
	conf.Logger = telemetry.GossipLogger(g.Logger, g.reportGossip)
	if p := g.Cfg.Timing.GossipProbe; p > 0 {
		conf.ProbeInterval, conf.ProbeTimeout = p, p/2
		conf.GossipInterval = min(conf.GossipInterval, p)
		conf.DeadNodeReclaimTime = 3 * p
	}
	if g.Cfg.Network.Gossip != nil {
		if conf.Transport, err = g.Cfg.Network.Gossip(g.Cfg.GossipAddr, g.Logger); err != nil {
			return fmt.Errorf("open gossip transport: %w", err)
		}
	}
	if g.list, err = memberlist.Create(conf); err != nil {
		return settings.ListenError("--gossip", g.Cfg.GossipAddr, err)
	}
	g.Self.GossipAddr = g.list.LocalNode().Address()
	return nil
}

// encryptGossip encrypts gossip with the key of the current secret and accepts the keys of all
// others. It follows changes of the ring.
func (g *Gossip) encryptGossip(conf *memberlist.Config) error {
	if g.Cfg.Secrets == nil {
		return nil
	}
	keyring, err := memberlist.NewKeyring(nil, g.Cfg.Secrets.Current().GossipKey())
	if err != nil {
		return fmt.Errorf("encrypt gossip: %w", err)
	}
	conf.Keyring, conf.GossipVerifyIncoming, conf.GossipVerifyOutgoing = keyring, true, true
	g.Cfg.Secrets.Watch(func(all []secret.Secret) { followKeys(keyring, all) })
	return nil
}

// followKeys updates the keyring to the keys of the given secrets. It adds a key before using it,
// and switches to the new primary key before removing old ones.
func followKeys(keyring *memberlist.Keyring, all []secret.Secret) {
	for _, s := range all {
		_ = keyring.AddKey(s.GossipKey()) // the length is always valid
	}
	_ = keyring.UseKey(all[0].GossipKey())
	if len(keyring.GetKeys()) == len(all) {
		return
	}
	// memberlist reads the slice of keys while RemoveKey shifts it, so only the last key may be
	// removed. UseKey moves a key to the front. After this loop, the unwanted keys are at the end.
	for _, s := range slices.Backward(all) {
		_ = keyring.UseKey(s.GossipKey())
	}
	for _, key := range slices.Backward(keyring.GetKeys()[len(all):]) {
		_ = keyring.RemoveKey(key)
	}
}

// reportGossip logs a warning if a log line of memberlist says that another node has a different secret,
// or none. It returns whether it did.
func (g *Gossip) reportGossip(line string) bool {
	if !secretMismatch(line) {
		return false
	}
	g.Warnings.AuthFailed("gossip", line)
	return true
}
