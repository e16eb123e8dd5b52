// Package gossip finds the other nodes and tells whether they are alive. It runs memberlist, publishes
// this node's metadata, and records what it hears in membership.Peers.
package gossip

import (
	"context"
	"encoding/binary"
	"slices"
	"strconv"
	"strings"
	"sync/atomic"
	"time"

	"github.com/hashicorp/memberlist"
	"golang.org/x/sync/singleflight"

	"pytasks/cluster/internal/membership"
	"pytasks/cluster/internal/wire"
)

const (
	announceEvery = 500 * time.Millisecond // minimum time between two announcements of this node's load
	gossipTimeout = 3 * time.Second        // for TCP exchanges; Close may have to wait for one
	joinBatch     = 3                      // addresses contacted at a time after the start
	leaveTimeout  = 3 * time.Second        // for announcing that this node leaves
)

// Transport is what gossip needs of the connections between nodes.
type Transport interface {
	Call(ctx context.Context, id, name string, body []byte) ([]byte, error)
	Greet(ctx context.Context, id, addr string) (wire.Hello, error)
	HasIncoming(id string) bool
}

// Log is what gossip needs of the log.
type Log interface {
	Leader() (id string, known bool)
	Servers() membership.Servers
	Committed() uint64
}

// Gossip runs memberlist on this node.
type Gossip struct {
	membership.Local
	net Transport
	log Log

	// These are fixed after Open.
	list        *memberlist.Memberlist // nil on an invited node
	emptyPacket int                    // bytes; see GetBroadcasts
	ownAddress

	joined      atomic.Bool
	lastForeign atomic.Pointer[foreignContact]
	stopChecks  singleflight.Group // by node id and boot; see HasStopped
	leaveLock   chan struct{}      // capacity 1; held while memberlist leaves or shuts down
}

// foreignContact records the last node met by gossip that cannot be in the same cluster as this
// one.
type foreignContact struct {
	name string // "" means it is in the same cluster, but this node's build is too old for that cluster
	err  error
	at   time.Time
}

// New returns gossip that is not open yet.
func New(local membership.Local, net Transport, log Log) *Gossip {
	own := ownAddress{local: local}
	return &Gossip{Local: local, net: net, log: log, ownAddress: own, leaveLock: make(chan struct{}, 1)}
}

// Join exchanges the whole state with the node at a gossip address.
func (g *Gossip) Join(addr string) error {
	_, err := g.list.Join([]string{addr})
	return err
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
func (g *Gossip) announce(ctx context.Context) {
	var next time.Time
	announced := uint64(0) // the length of the log
	for {
		urgent := false
		var logDue <-chan time.Time // nil blocks forever
		if !g.Self.IsLight() {
			logDue = time.After(g.Cfg.Timing.AnnounceLog)
		}
		select {
		case <-ctx.Done():
			return
		case <-logDue:
			if g.sendLogLength() || announced == g.log.Committed() {
				continue
			}
		case <-g.Self.MetaChanged:
			urgent = true
		case <-g.Self.LoadChanged:
			select {
			case <-ctx.Done():
				return
			case <-g.Self.MetaChanged:
				urgent = true
			case <-time.After(time.Until(next)):
			}
		}
		announced = g.log.Committed()
		g.Self.Refresh()
		g.publishMeta(urgent)
		next = time.Now().Add(announceEvery)
	}
}

// publishMeta gives this node's metadata to gossip. In a small cluster memberlist sends a message
// only a few times, often twice to the same node. One in twenty messages does not reach every node
// until the next full exchange. So for urgent changes, the node also exchanges its state with some
// members directly.
func (g *Gossip) publishMeta(urgent bool) {
	if g.Self.IsAttached() {
		return
	}
	// Queues the update; the error only means that it was not sent within this time.
	g.list.UpdateNode(time.Millisecond)
	if !urgent {
		return
	}
	leader, _ := g.log.Leader()
	var addrs []string
	for _, n := range g.Peers.All() {
		if n.ID == leader && n.ID != g.Cfg.ID && n.Alive {
			addrs = append([]string{n.Gossip}, addrs...)
		} else if n.ID != g.Cfg.ID && n.Alive && !n.IsLight() {
			addrs = append(addrs, n.Gossip)
		}
	}
	for _, addr := range addrs[:min(len(addrs), joinBatch)] {
		if err := g.Join(addr); err != nil {
			g.Logger.Debug("exchange failed", "addr", addr, "err", err)
		}
	}
}

// msgLogLength is the first byte of a gossip message with the cluster's id, the length of a node's log and the
// node's id. Package raftlog needs that to notice lost entries.
const msgLogLength byte = 1

// sendLogLength tells the other nodes that hold the log how long this one's is. As metadata, that would reach
// each light node several times. If there are none, it sends nothing and returns false.
func (g *Gossip) sendLogLength() bool {
	if !g.Self.AllowsLight() || !slices.ContainsFunc(g.Peers.All(), membership.Peer.IsLight) {
		return false
	}
	cluster := g.Self.ClusterID()
	msg := append([]byte{msgLogLength}, cluster[:]...)
	msg = append(binary.BigEndian.AppendUint64(msg, g.log.Committed()), g.Cfg.ID...)
	for _, server := range g.log.Servers() {
		if n := g.Peers.Get(string(server.ID)); n.Alive && n.ID != g.Cfg.ID {
			to := memberlist.Address{Addr: n.Gossip, Name: gossipName(n.ID, n.Boot)}
			_ = g.list.SendToAddress(to, msg) // it is repeated after Timing.AnnounceLog
		}
	}
	return true
}

// Leave announces that this node is leaving, unless it is attached.
func (g *Gossip) Leave() error {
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
func (g *Gossip) Close() error {
	g.leaveLock <- struct{}{} // memberlist's Leave must not run after its Shutdown
	defer func() { <-g.leaveLock }()
	if g.list == nil {
		return nil
	}
	return g.list.Shutdown()
}

// secretMismatch reports whether a log line of memberlist is about a node with another secret or
// none.
func secretMismatch(line string) bool {
	return slices.ContainsFunc([]string{"decrypt", "Decrypt", "not encrypted", "is encrypted and"},
		func(part string) bool { return strings.Contains(line, part) })
}
