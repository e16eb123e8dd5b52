package cluster

import (
	"cmp"
	"time"

	"github.com/hashicorp/memberlist"
)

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
