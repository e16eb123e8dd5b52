package light

import (
	"context"
	"fmt"
	"iter"
	"math/rand/v2"
	"net"
	"net/http"
	"time"

	"pytasks/cluster"
	"pytasks/fsm"
	"pytasks/node/internal/confirmed"
)

const (
	// dialTimeout leaves a request time to try another node.
	dialTimeout = 1500 * time.Millisecond
	// idleTunnel is how long a tunnel without requests stays open.
	idleTunnel = 10 * time.Second
	// maxStreams is how many requests share a tunnel. For more, a node opens another one.
	maxStreams = 1000
	// streamWindow is how many bytes of a body can be on their way. The window of a tunnel has room for all its
	// requests, or a few clients that stop reading would block the others.
	streamWindow = 256 << 10
	// continueTimeout is how long an upload with "Expect: 100-continue" waits for the other node to accept it.
	continueTimeout = 10 * time.Second
)

// tunnelProtocol returns the settings for both ends of a tunnel. It speaks HTTP/2, so that thousands of
// streams share one connection, and pings end them when the other node falls silent. The cluster port
// already encrypts it.
func tunnelProtocol() (*http.Protocols, *http.HTTP2Config) {
	protocols := new(http.Protocols)
	protocols.SetUnencryptedHTTP2(true)
	return protocols, &http.HTTP2Config{
		MaxConcurrentStreams:      maxStreams,
		MaxReceiveBufferPerStream: streamWindow, MaxReceiveBufferPerConnection: maxStreams * streamWindow,
		SendPingTimeout: time.Second, PingTimeout: 4 * time.Second, WriteByteTimeout: 5 * time.Second,
	}
}

// NewServer returns the server for requests that light nodes pass on, with the read timeout of the node's own
// server. Serve cluster.Cluster.Tunnels with it.
func NewServer(own *http.Server, handler http.Handler) *http.Server {
	s := &http.Server{Handler: handler, ErrorLog: own.ErrorLog, ReadTimeout: own.ReadTimeout}
	s.Protocols, s.HTTP2 = tunnelProtocol()
	return s
}

// Upstream sends requests of the API to nodes that hold the log. It implements httpapi.Upstream.
type Upstream struct {
	*http.Transport
	writes  *confirmed.Writes
	cluster *cluster.Cluster
	state   *fsm.State
}

// NewUpstream returns the upstream of a node.
func NewUpstream(c *cluster.Cluster, state *fsm.State, writes *confirmed.Writes) *Upstream {
	u := &Upstream{cluster: c, state: state, writes: writes}
	u.Transport = &http.Transport{
		DialContext: u.dial, DisableCompression: true, IdleConnTimeout: idleTunnel, ExpectContinueTimeout: continueTimeout,
	}
	u.Protocols, u.HTTP2 = tunnelProtocol()
	return u
}

// RoundTrip sends a request to the node whose id is the host of the URL.
func (u *Upstream) RoundTrip(r *http.Request) (*http.Response, error) {
	return u.writes.Pass(u.Transport, r)
}

func (u *Upstream) dial(ctx context.Context, _, addr string) (net.Conn, error) {
	id, _, _ := net.SplitHostPort(addr)
	ctx, cancel := context.WithTimeout(ctx, dialTimeout)
	defer cancel()
	conn, err := u.cluster.DialTunnel(ctx, id)
	if err != nil {
		return nil, fmt.Errorf("%w: %w", fsm.ErrNoLeader, err)
	}
	return conn, nil
}

// IsLight reports whether this node cannot answer from its own log.
func (u *Upstream) IsLight() bool { return u.cluster.IsLight() || u.state.IsExcerpt() }

// Applied returns the index of the last entry that this node has applied from its own log.
func (u *Upstream) Applied() uint64 { return u.state.LogApplied() }

// Nodes returns the ids of the nodes to try. The leader is first, because it has every write, unless it is
// shutting down: then it would end each wait at once.
func (u *Upstream) Nodes() iter.Seq[string] {
	return func(yield func(string) bool) {
		leader, known := u.cluster.Leader()
		tried := known && !u.state.NodeByID(leader).GetDraining()
		if tried && !yield(leader) {
			return
		}
		var good, others []string
		for _, m := range u.cluster.Members() {
			switch {
			case m.Role != cluster.Voter || tried && m.ID == leader:
			case m.Status == cluster.Alive && !u.state.NodeByID(m.ID).GetDraining():
				good = append(good, m.ID)
			default:
				others = append(others, m.ID)
			}
		}
		rand.Shuffle(len(good), func(i, j int) { good[i], good[j] = good[j], good[i] })
		for _, id := range append(good, others...) {
			if !yield(id) {
				return
			}
		}
	}
}
