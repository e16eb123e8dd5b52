package doctor

import (
	"context"
	"errors"
	"io"
	"net"
	"net/netip"
	"sync"
	"time"

	"github.com/hashicorp/memberlist"

	"pytasks/cluster/secret"
)

const (
	pingTimeout = time.Second
	pingTries   = 3 // UDP may lose a packet
)

// ping sends gossip's ping to a node, which answers only if it has one of the secrets. The node does
// not take the sender for a member.
func ping(ctx context.Context, addr netip.AddrPort, secrets []secret.Secret) error {
	var keys [][]byte
	for _, s := range secrets {
		keys = append(keys, s.GossipKey())
	}
	for try := 0; try < pingTries*max(1, len(keys)) && ctx.Err() == nil; try++ {
		conf := memberlist.DefaultLANConfig()
		conf.Name, conf.LogOutput = "doctor", io.Discard
		conf.ProbeTimeout, conf.ProbeInterval = pingTimeout, 2*pingTimeout
		if len(keys) > 0 {
			conf.Keyring, _ = memberlist.NewKeyring(keys, keys[try%len(keys)]) // the lengths are valid
		}
		if err := pingOnce(conf, addr); !errors.As(err, new(memberlist.NoPingResponseError)) {
			return err
		}
	}
	return errors.New("the port is open, but no node of this cluster answers")
}

func pingOnce(conf *memberlist.Config, addr netip.AddrPort) error {
	conn, err := net.DialUDP("udp", nil, net.UDPAddrFromAddrPort(addr))
	if err != nil {
		return err
	}
	transport := &pingTransport{conn: conn, packets: make(chan *memberlist.Packet, 1)}
	transport.reader.Go(transport.read)
	defer transport.Shutdown()
	conf.Transport = transport
	list, err := memberlist.Create(conf)
	if err != nil {
		return err
	}
	defer list.Shutdown()
	_, err = list.Ping("", conn.RemoteAddr())
	return err
}

// pingTransport is a memberlist.Transport that talks to one address and listens on no port. It
// advertises port 0, so the answer comes back the way the ping went, also through NAT.
type pingTransport struct {
	conn    *net.UDPConn
	packets chan *memberlist.Packet // capacity 1
	reader  sync.WaitGroup
}

// read passes the first packet on.
func (t *pingTransport) read() {
	buf := make([]byte, 2048)
	if n, err := t.conn.Read(buf); err == nil && n > 0 {
		t.packets <- &memberlist.Packet{Buf: buf[:n], From: t.conn.RemoteAddr(), Timestamp: time.Now()}
	}
}

func (t *pingTransport) FinalAdvertiseAddr(string, int) (net.IP, int, error) {
	return t.conn.LocalAddr().(*net.UDPAddr).IP, 0, nil
}

func (t *pingTransport) WriteTo(packet []byte, _ string) (time.Time, error) {
	_, err := t.conn.Write(packet)
	return time.Now(), err
}

func (t *pingTransport) DialTimeout(string, time.Duration) (net.Conn, error) {
	return nil, errors.ErrUnsupported
}

func (t *pingTransport) PacketCh() <-chan *memberlist.Packet { return t.packets }
func (t *pingTransport) StreamCh() <-chan net.Conn           { return nil }

func (t *pingTransport) Shutdown() error {
	t.conn.Close() // a second call fails, which is harmless
	t.reader.Wait()
	return nil
}
