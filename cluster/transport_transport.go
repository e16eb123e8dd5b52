package cluster

import (
	"context"
	"maps"
	"net"
	"slices"

	"github.com/prometheus/client_golang/prometheus"

	"pytasks/cluster/internal/membership"
	"pytasks/cluster/internal/settings"
	"pytasks/cluster/internal/wire"
)

// method is a handler with its name.
type method struct {
	name string
	run  settings.Handler
}

// hooks leads to the parts that are built on the transport.
type hooks struct {
	// OpenRoute opens a connection to or from an attached node.
	OpenRoute func(ctx context.Context, way wire.Route) (net.Conn, error)
	// Gateway takes over a connection that attaches, redeems or is relayed. It calls accepted once it
	// knows the caller.
	Gateway func(ctx context.Context, proto byte, conn net.Conn, from caller, accepted func())
	// OnHello receives each hello that came directly from a node and was accepted.
	OnHello func(wire.Hello)
	// OnRefused is called, on its own goroutine, when the address of a live node has refused a connection.
	OnRefused func(id string)
}

// carrier is a node's cluster port, and its connections to the ports of the others.
type carrier struct {
	membership.Local
	linkTable
	// Hooks must be set before the first connection.
	Hooks hooks

	methods       map[string]*method // fixed after Handle
	listener      net.Listener       // nil until Listen
	raft, tunnels *queue
	conns         openConns
	handshakes    pendingHandshakes
	metrics       *callMetrics
}

// newCarrier returns a transport that can dial, but does not listen yet.
func newCarrier(local membership.Local) *carrier {
	t := &carrier{Local: local, methods: map[string]*method{}, raft: newQueue(), tunnels: newQueue()}
	t.slots, t.incoming = map[string]*linkSlot{}, map[string]int{}
	t.conns.conns, t.metrics = map[net.Conn]struct{}{}, newCallMetrics()
	return t
}

// Handle adds methods that other nodes may call. Call it before the first connection.
func (t *carrier) Handle(handlers map[string]settings.Handler) {
	for name, run := range handlers {
		t.methods[name] = &method{name, run}
	}
}

// Methods returns the names of all methods that this node serves, sorted.
func (t *carrier) Methods() []string { return slices.Sorted(maps.Keys(t.methods)) }

// Tunnels returns the listener for the connections that other nodes open with DialTunnel.
func (t *carrier) Tunnels() net.Listener { return t.tunnels }

// RaftConns returns the listener for the connections that other nodes open with DialRaft.
func (t *carrier) RaftConns() net.Listener { return t.raft }

// Metrics returns the metrics of calls.
func (t *carrier) Metrics() []prometheus.Collector {
	return []prometheus.Collector{t.metrics.calls, t.metrics.serves}
}

// hello introduces this node to the one with the given id.
func (t *carrier) hello(id string) wire.Hello {
	return wire.Hello{
		Levels: t.Self.Levels(), Cluster: t.Self.ClusterID(), ID: t.Cfg.ID, Boot: t.Cfg.Boot,
		Known: t.Peers.Get(id).Committed,
	}
}

// Close closes the port and all connections. Call it after Life has ended. It is safe to call twice.
func (t *carrier) Close() {
	t.tunnels.Close()
	t.raft.Close()
	if t.listener != nil {
		t.listener.Close()
	}
	t.conns.close()
}
