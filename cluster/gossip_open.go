package cluster

import (
	"fmt"
	"net"
	"slices"
	"strconv"
	"time"

	"github.com/hashicorp/memberlist"

	"pytasks/cluster/internal/settings"
	"pytasks/cluster/secret"
	"pytasks/cluster/telemetry"
)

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

// encryptGossip encrypts gossip with the key of the current secret and accepts the keys of all
// others. It follows changes of the ring.
func (c *Cluster) encryptGossip(conf *memberlist.Config) error {
	if c.cfg.Secrets == nil {
		return nil
	}
	keyring, err := memberlist.NewKeyring(nil, c.cfg.Secrets.Current().GossipKey())
	if err != nil {
		return fmt.Errorf("encrypt gossip: %w", err)
	}
	conf.Keyring, conf.GossipVerifyIncoming, conf.GossipVerifyOutgoing = keyring, true, true
	c.cfg.Secrets.Watch(func(all []secret.Secret) { followKeys(keyring, all) })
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
func (c *Cluster) reportGossip(line string) bool {
	if !secretMismatch(line) {
		return false
	}
	c.warnings.AuthFailed("gossip", line)
	return true
}

// leaveGossip turns a temporary node that gossips into an attached one.
func (c *Cluster) leaveGossip() {
	select {
	case c.leaveLock <- struct{}{}:
	case <-c.life.Done(): // Close holds the lock, and waits for this goroutine
		return
	}
	c.attachment.on.Store(true)
	_ = c.gossip.list.Shutdown() // it fails only to close its ports
	<-c.leaveLock
}
