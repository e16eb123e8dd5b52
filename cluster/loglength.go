package cluster

import (
	"encoding/binary"
	"slices"

	"github.com/hashicorp/memberlist"
)

// msgLogLength is the first byte of a gossip message with the cluster's id, the length of a node's log and the
// node's id. See lostentries.go for its purpose.
const msgLogLength byte = 1

// sendLogLength tells the other nodes that hold the log how long this one's is. As metadata, that would reach
// each light node several times. If there are none, it sends nothing and returns false.
func (c *Cluster) sendLogLength() bool {
	if !c.allowsLight() || !slices.ContainsFunc(c.peers.all(), peer.isLight) {
		return false
	}
	cluster := c.clusterID()
	msg := append([]byte{msgLogLength}, cluster[:]...)
	msg = append(binary.BigEndian.AppendUint64(msg, c.committed()), c.cfg.ID...)
	for _, server := range c.servers() {
		if n := c.peers.get(string(server.ID)); n.alive && n.id != c.cfg.ID {
			to := memberlist.Address{Addr: n.gossip, Name: gossipName(n.id, n.boot)}
			_ = c.gossip.list.SendToAddress(to, msg) // it is repeated after Timing.AnnounceLog
		}
	}
	return true
}

// NotifyMsg receives what sendLogLength has sent, and ignores other messages.
func (d delegate) NotifyMsg(msg []byte) {
	if len(msg) <= 1+16+8 || msg[0] != msgLogLength || [16]byte(msg[1:17]) != d.c.clusterID() {
		return
	}
	if d.c.peers.recordCommitted(string(msg[25:]), binary.BigEndian.Uint64(msg[17:])) {
		notify(d.c.gossip.peersChanged)
	}
}
