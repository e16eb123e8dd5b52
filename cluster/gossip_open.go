package cluster

import (
	"fmt"
	"net"
	"slices"
	"strconv"
	"time"

	"github.com/hashicorp/memberlist"

	"pytasks/cluster/internal/settings"
	"pytasks/cluster/internal/wire"
	"pytasks/cluster/secret"
	"pytasks/cluster/telemetry"
)

// Open binds the gossip address and starts memberlist. It does not contact other nodes yet.
func (g *gossiper) Open() error {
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
func (g *gossiper) encryptGossip(conf *memberlist.Config) error {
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
func (g *gossiper) reportGossip(line string) bool {
	if !secretMismatch(line) {
		return false
	}
	g.Warnings.AuthFailed("gossip", line)
	return true
}

// Start publishes this node's metadata, and keeps it and the contact to the others up until Life ends.
func (g *gossiper) Start() {
	g.Self.Refresh()
	g.publishMeta(false) // sends a message if another node has already found this one, but does not wait for it
	g.Life.Start(g.announce, g.rejoinLoop)
}

// Leave announces that this node is leaving, unless it is attached.
func (g *gossiper) Leave() error {
	g.leaveLock <- struct{}{}
	defer func() { <-g.leaveLock }()
	switch {
	case g.Life.Err() != nil:
		return wire.ErrClosed
	case g.Self.IsAttached():
		return nil
	}
	// Publish the leaving flag before memberlist's own leave message: its delegate cannot tell
	// a node that left from one that failed.
	g.publishMeta(true)
	return g.list.Leave(leaveTimeout)
}

// Close stops memberlist. Call it after Life has ended, or the node has attached. It is safe to call twice.
func (g *gossiper) Close() error {
	g.leaveLock <- struct{}{} // memberlist's Leave must not run after its Shutdown
	defer func() { <-g.leaveLock }()
	if g.list == nil {
		return nil
	}
	return g.list.Shutdown()
}
