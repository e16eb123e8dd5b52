package attach

import (
	"context"
	"crypto/tls"
	"encoding/binary"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"net"
	"slices"
	"sync"
	"time"

	"pytasks/cluster/internal/membership"
	"pytasks/cluster/internal/settings"
	"pytasks/cluster/internal/transport"
	"pytasks/cluster/internal/wire"
	"pytasks/cluster/rpc"
)

// Transport is what this package needs of the connections between nodes.
type Transport interface {
	CallShort(ctx context.Context, id, name string, body []byte) ([]byte, error)
	CallQuietly(ctx context.Context, id, name string, body []byte) ([]byte, error)
	DialDirect(ctx context.Context, expect, addr string) (net.Conn, error)
	ServeConn(ctx context.Context, conn net.Conn, from transport.Caller, accepted func())
	RetryNow()
}

// Log is what this package needs of the log.
type Log interface {
	Leader() (id string, known bool)
	LeaderChanged() <-chan struct{}
	Servers() membership.Servers
	InOwnLog() bool
	Informants() []string
}

// attachRequest is the first message of an attached node.
type attachRequest struct {
	wire.NodeEntry
	Credential []byte `json:"credential,omitempty"` // of an invited node
	// AsksForLeader makes this only a question, which fails unless the gateway knows a leader.
	AsksForLeader bool `json:"asks_for_leader,omitempty"`
}

// holderList is what a gateway tells its nodes: who holds the log, the gateway itself first.
type holderList []wire.NodeEntry

// announcement lists all nodes that are attached to its sender.
type announcement struct {
	wire.Version
	Nodes []wire.NodeEntry `json:"nodes"`
}

const (
	maxGreeting = 8 << 10  // bytes of a message from a caller that may be anybody
	maxMessage  = 96 << 10 // bytes of a message from a node with the secret
	maxRedeem   = 4 << 10  // bytes of a request for Visitors.Redeem
	// visitTimeout is how long Visitors may take. A write may have to wait for an election.
	visitTimeout = 10 * time.Second
	// dialStagger is how long a node waits for one address before it also tries the next.
	dialStagger = 300 * time.Millisecond
)

// reply is the answer to a request to redeem or to attach.
type reply struct {
	Code   string `json:"code,omitempty"` // of the error; "" means none
	Reason string `json:"reason,omitempty"`
	Body   []byte `json:"body,omitempty"`
}

func writeReply(conn net.Conn, body []byte, err error) error {
	conn.SetDeadline(time.Now().Add(wire.HelloTimeout))
	if err != nil {
		return writeMessage(conn, 0, reply{Code: rpc.CodeOf(err), Reason: err.Error()})
	}
	return writeMessage(conn, 0, reply{Body: body})
}

// ask sends the first message of a connection, and returns the body of the reply.
func ask(ctx context.Context, conn net.Conn, proto byte, request any) ([]byte, error) {
	defer context.AfterFunc(ctx, func() { conn.Close() })()
	conn.SetDeadline(time.Now().Add(visitTimeout + wire.HelloTimeout))
	var r reply
	err := writeMessage(conn, proto, request)
	if err == nil {
		err = readMessage(conn, maxMessage, &r)
	}
	switch {
	case err != nil:
		return nil, wire.Unknown("ask "+conn.RemoteAddr().String(), err)
	case r.Code != "":
		return nil, rpc.NewError(r.Code, r.Reason)
	}
	return r.Body, conn.SetDeadline(time.Time{})
}

// writeMessage sends JSON after its length, a big-endian uint32. proto 0 sends no protocol byte before that.
func writeMessage(w io.Writer, proto byte, message any) error {
	text, err := json.Marshal(message)
	if err != nil {
		return err
	}
	var b []byte
	if proto != 0 {
		b = append(b, proto)
	}
	_, err = w.Write(append(binary.BigEndian.AppendUint32(b, uint32(len(text))), text...))
	return err
}

func readMessage(r io.Reader, limit uint32, message any) error {
	var size uint32
	if err := binary.Read(r, binary.BigEndian, &size); err != nil {
		return err
	}
	if size > limit {
		return fmt.Errorf("message of %d bytes; the maximum is %d", size, limit)
	}
	text := make([]byte, size)
	if _, err := io.ReadFull(r, text); err != nil {
		return err
	}
	return json.Unmarshal(text, message)
}

// Redeem passes a request to Visitors.Redeem on the first of addrs that has a certificate of the authority.
func Redeem(ctx context.Context, network settings.Network, addrs []string, authority [32]byte, request []byte) (
	[]byte, error,
) {
	conn, err := dialAny(ctx, network, shuffled(addrs), transport.VisitorTLS(authority))
	if err != nil {
		return nil, err
	}
	defer conn.Close()
	return ask(ctx, conn, wire.ProtoRedeem, request)
}

func shuffled(addrs []string) []string {
	addrs = slices.Clone(addrs)
	rand.Shuffle(len(addrs), func(i, j int) { addrs[i], addrs[j] = addrs[j], addrs[i] })
	return addrs
}

// dialAny returns a connection to one of addrs, with TLS unless config is nil. It prefers earlier addresses, but
// does not wait long for them: a firewall may drop the packets.
func dialAny(ctx context.Context, network settings.Network, addrs []string, config *tls.Config) (net.Conn, error) {
	var dials sync.WaitGroup
	defer dials.Wait()
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	type result struct {
		conn net.Conn
		err  error
	}
	results := make(chan result)
	dial := func(addr string) {
		conn, err := dialTLS(ctx, network, addr, config)
		select {
		case results <- result{conn, err}:
		case <-ctx.Done():
			if err == nil {
				conn.Close()
			}
		}
	}
	errs := []error{wire.ErrUnreachable}
	for started := 0; len(errs) <= len(addrs); {
		var next <-chan time.Time // nil blocks forever
		if started < len(addrs) {
			addr := addrs[started]
			dials.Go(func() { dial(addr) })
			started, next = started+1, time.After(dialStagger)
		}
		select {
		case r := <-results:
			if r.err == nil {
				return r.conn, nil
			}
			errs = append(errs, r.err)
		case <-next:
		case <-ctx.Done():
			return nil, errors.Join(append(errs, context.Cause(ctx))...)
		}
	}
	return nil, errors.Join(errs...)
}

func dialTLS(ctx context.Context, network settings.Network, addr string, config *tls.Config) (net.Conn, error) {
	ctx, cancel := context.WithTimeout(ctx, transport.DialTimeout)
	defer cancel()
	conn, err := network.Dial(ctx, addr)
	if err != nil || config == nil {
		return conn, err
	}
	secure := tls.Client(conn, config)
	if err := secure.HandshakeContext(ctx); err != nil {
		conn.Close()
		return nil, fmt.Errorf("handshake with %s: %w", addr, err)
	}
	return secure, nil
}
