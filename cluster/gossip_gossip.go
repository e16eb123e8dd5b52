package cluster

import (
	"context"
	"encoding/binary"
	"slices"
	"strconv"
	"strings"
	"sync/atomic"
	"time"

	"github.com/hashicorp/memberlist"

	"pytasks/cluster/internal/membership"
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

// msgLogLength is the first byte of a gossip message with the cluster's id, the length of a node's log and the
// node's id. The top of this file has its purpose.
const msgLogLength byte = 1

// sendLogLength tells the other nodes that hold the log how long this one's is. As metadata, that would reach
// each light node several times. If there are none, it sends nothing and returns false.
func (c *Cluster) sendLogLength() bool {
	if !c.allowsLight() || !slices.ContainsFunc(c.peers.All(), membership.Peer.IsLight) {
		return false
	}
	cluster := c.clusterID()
	msg := append([]byte{msgLogLength}, cluster[:]...)
	msg = append(binary.BigEndian.AppendUint64(msg, c.committed()), c.cfg.ID...)
	for _, server := range c.servers() {
		if n := c.peers.Get(string(server.ID)); n.Alive && n.ID != c.cfg.ID {
			to := memberlist.Address{Addr: n.Gossip, Name: gossipName(n.ID, n.Boot)}
			_ = c.gossip.list.SendToAddress(to, msg) // it is repeated after Timing.AnnounceLog
		}
	}
	return true
}
