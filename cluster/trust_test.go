package cluster

import (
	"bytes"
	"context"
	"crypto/rand"
	"crypto/tls"
	"fmt"
	"io"
	"log/slog"
	"net"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/google/uuid"

	"pytasks/cluster/internal/wire"
	"pytasks/cluster/secret"
)

// logBuffer collects the logs of a node.
type logBuffer struct {
	mu   sync.Mutex
	text bytes.Buffer
}

func (l *logBuffer) Write(p []byte) (int, error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.text.Write(p)
}

func (l *logBuffer) count(part string) int {
	l.mu.Lock()
	defer l.mu.Unlock()
	return strings.Count(l.text.String(), part)
}

func logged(cfg *Config) *logBuffer {
	l := &logBuffer{}
	cfg.Logger = slog.New(slog.NewTextHandler(l, nil))
	return l
}

// TestTrustOtherSecret: a node with another secret, or none, cannot join. Both sides log that, but
// not for every packet.
func TestTrustOtherSecret(t *testing.T) {
	for name, ring := range map[string]*secret.Ring{"another": secret.NewRing(secret.New()), "none": nil} {
		t.Run(name, func(t *testing.T) {
			cfg := config(t, "a")
			inside := logged(&cfg)
			a := open(t, cfg)
			leader(t, []*testNode{a})
			other := config(t, "stranger")
			other.Join, other.Secrets = gossipAddrs([]*testNode{a}), ring
			outside := logged(&other)
			stranger := open(t, other)
			eventually(t, "both sides log it", func() bool {
				return inside.count("another secret, or with none, tried to connect to this node") > 0 && outside.count("not its HTTP or cluster port, and that both nodes have the same --secret-file") > 0
			})
			_, addr := a.Addrs()
			ctx, cancel := context.WithTimeout(t.Context(), time.Second)
			defer cancel()
			if _, err := stranger.transport.Greet(ctx, "", addr); err == nil {
				t.Error("a node with another secret can call")
			}
			if n := len(a.Members()); n != 1 {
				t.Errorf("a knows %d members, want itself", n)
			}
			if n := len(stranger.Members()); n != 1 {
				t.Errorf("the stranger knows %d members, want itself", n)
			}
			if n := inside.count("tried to connect to this node"); n > 2 {
				t.Errorf("a logged it %d times, want once for each port", n)
			}
		})
	}
}

// TestTrustWarnings: health checks and members that are stopping cause no warnings about other
// secrets.
func TestTrustWarnings(t *testing.T) {
	cfg := config(t, "a")
	log := logged(&cfg)
	a := open(t, cfg)
	leader(t, []*testNode{a})
	_, addr := a.Addrs()
	const calls = "tried to connect to this node"
	for name, sent := range map[string]string{"a health check": "", "half a record": "\x16\x03\x01"} {
		conn, err := net.Dial("tcp", addr)
		if err != nil {
			t.Fatal(err)
		}
		io.WriteString(conn, sent)
		conn.(*net.TCPConn).CloseWrite()
		io.Copy(io.Discard, conn) // until a closes the connection
		conn.Close()
		if n := log.count(calls); n != 0 {
			t.Errorf("%s: got %d warnings, want none", name, n)
		}
	}
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer l.Close()
	var servers sync.WaitGroup
	defer servers.Wait()
	servers.Go(func() { // a member that is stopping accepts the connection and closes it
		if conn, err := l.Accept(); err == nil {
			conn.Close()
		}
		stranger := secret.NewIdentity(secret.NewRing(secret.New()), "x", time.Now).Server()
		if conn, err := l.Accept(); err == nil {
			tls.Server(conn, stranger).Handshake()
			conn.Close()
		}
	})
	for _, test := range []struct {
		name string
		want int
	}{{"a member that stops", 0}, {"a node with another secret", 1}} {
		ctx, cancel := context.WithTimeout(t.Context(), 5*time.Second)
		if _, err := a.transport.Greet(ctx, "", l.Addr().String()); err == nil {
			t.Errorf("%s was accepted as a member", test.name)
		}
		cancel()
		if n := log.count("the node at a member's address has another secret"); n != test.want {
			t.Errorf("%s: got %d warnings, want %d", test.name, n, test.want)
		}
	}
	if n := log.count(calls); n != 0 {
		t.Errorf("a logged %d warnings about incoming connections, want none", n)
	}
}

// TestTrustIdentity: a node that has the secret but uses the id of another node is refused, both as
// caller and as server.
func TestTrustIdentity(t *testing.T) {
	a := open(t, config(t, "a"))
	leader(t, []*testNode{a})
	_, addr := a.Addrs()
	dial := func(change func(*Config), expect string) error {
		cfg := config(t, "b"+uuid.NewString()[:8])
		cfg.Join = gossipAddrs([]*testNode{a})
		change(&cfg)
		b := open(t, cfg)
		ctx, cancel := context.WithTimeout(t.Context(), 2*time.Second)
		defer cancel()
		_, err := b.transport.Greet(ctx, expect, addr)
		return err
	}
	if err := dial(func(cfg *Config) {}, a.cfg.ID); err != nil {
		t.Errorf("itself: %v", err)
	}
	if err := dial(func(cfg *Config) {}, uuid.NewString()); err == nil {
		t.Error("the answer of an unexpected node was accepted")
	}
	as := func(id string) func(*Config) {
		return func(cfg *Config) { cfg.Identity = secret.NewIdentity(cfg.Secrets, id, time.Now) }
	}
	if err := dial(as(uuid.NewString()), a.cfg.ID); err == nil {
		t.Error("a node with the certificate of another node was accepted")
	}
	if err := dial(func(cfg *Config) {
		cfg.Identity = secret.NewIdentity(cfg.Secrets, cfg.ID, func() time.Time { return time.Now().Add(-100 * time.Hour) })
	}, a.cfg.ID); err == nil {
		t.Error("an expired certificate was accepted")
	}
}

// TestTrustRotation: the nodes change to another secret one after the other. No proposal fails and
// no node is lost. Afterwards the old secret does not work any more.
func TestTrustRotation(t *testing.T) {
	nodes := trio(t)
	old, next := testSecret(), secret.New()
	stop := make(chan struct{})
	var wg sync.WaitGroup
	count := 0
	wg.Go(func() {
		for {
			select {
			case <-stop:
				return
			default:
			}
			_, err := nodes[1].CallLeader(t.Context(), "propose", []byte(fmt.Sprint("during ", count)))
			if err != nil {
				t.Errorf("proposal %d: %v", count, err)
				return
			}
			count++
		}
	})
	steps := []func(*testNode){
		func(n *testNode) { n.cfg.Secrets.Add(next) },
		func(n *testNode) { n.cfg.Secrets.Use(next.ID()) },
		func(n *testNode) { n.cfg.Secrets.Set([]secret.Secret{next}) },
	}
	for _, step := range steps {
		for _, n := range nodes {
			step(n)
			for _, other := range followers(nodes, n) {
				if _, err := n.Probe(t.Context(), other.cfg.ID); err != nil { // a new connection uses the current secrets
					t.Errorf("new connection from %s to %s: %v", n.cfg.Name, other.cfg.Name, err)
				}
			}
			if _, err := n.CallLeader(t.Context(), "propose", []byte("between")); err != nil {
				t.Errorf("between: %v", err)
			}
		}
	}
	eventually(t, "all are alive to all", func() bool {
		for _, n := range nodes {
			for _, m := range n.Members() {
				if m.Status != Alive {
					return false
				}
			}
		}
		return true
	})
	close(stop)
	wg.Wait()
	if count == 0 {
		t.Error("no entry was proposed during the rotation")
	}
	late := config(t, "late")
	late.Join, late.Secrets = gossipAddrs(nodes), secret.NewRing(old)
	if n := open(t, late); len(n.Members()) != 1 {
		t.Error("the old secret still works")
	}
	fresh := config(t, "fresh")
	fresh.Join, fresh.Secrets = gossipAddrs(nodes), secret.NewRing(next)
	nodes = append(nodes, open(t, fresh))
	retrying := config(t, "retrying") // tries the old secret first, and then the new one
	retrying.Join, retrying.Secrets = gossipAddrs(nodes), secret.NewRing(old, next)
	retrying.OnMismatch = func(used secret.Secret) {
		if used != old {
			t.Errorf("OnMismatch: got the secret %s, want the old one", used.ID())
		}
		retrying.Secrets.Use(next.ID())
	}
	waitVoters(t, append(nodes, open(t, retrying)), 5)
}

// TestTrustGarbage: invalid data end their connection and nothing else, with secrets and without.
func TestTrustGarbage(t *testing.T) {
	for _, plain := range []bool{false, true} {
		t.Run(fmt.Sprint("plain ", plain), func(t *testing.T) {
			cfg := config(t, "a")
			if plain {
				cfg.Secrets = nil
			}
			a := open(t, cfg)
			leader(t, []*testNode{a})
			_, addr := a.Addrs()
			noise := make([]byte, 200_000)
			_, _ = rand.Read(noise)
			hello := func(id string, proto byte) []byte {
				var b bytes.Buffer
				_ = wire.WriteHello(&b, proto, wire.Hello{Cluster: a.local.Self.ClusterID(), ID: id, Boot: 1, Expect: a.cfg.ID})
				return b.Bytes()
			}
			me := uuid.NewString()
			member := secret.NewIdentity(secret.NewRing(testSecret()), me, time.Now).Client()
			for name, sent := range map[string][]byte{
				"noise": noise, "nothing": nil, "a byte": {'C'}, "an unknown protocol": []byte("GET / HTTP/1.1\r\n\r\n"),
				"a hello of its full length": append([]byte{'C', 0xFF, 0xFF}, noise...), "an empty hello": {'R', 0, 0},
				"calls of noise":      append(hello(me, wire.ProtoCall), noise...),
				"an enormous frame":   append(hello(me, wire.ProtoCall), 0xFF, 0xFF, 0xFF, 0xFF, 1, 1, 1),
				"raft of noise":       append(hello(me, wire.ProtoRaft), noise...),
				"another node's name": append(hello(a.cfg.ID, wire.ProtoCall), noise...),
			} {
				for _, inside := range []bool{false, true} {
					if plain && inside {
						continue
					}
					conn, err := net.Dial("tcp", addr)
					if err != nil {
						t.Fatalf("%s: %v", name, err)
					}
					_ = conn.SetDeadline(time.Now().Add(5 * time.Second))
					var to net.Conn = conn
					if inside {
						to = tls.Client(conn, member)
					}
					_, _ = to.Write(sent)
					if half, ok := conn.(*net.TCPConn); ok && !inside {
						_ = half.CloseWrite()
					}
					if name != "nothing" && name != "a byte" || !inside { // the node waits for more bytes
						_, _ = io.Copy(io.Discard, to)
					}
					conn.Close()
				}
			}
			if _, _, err := a.Propose(t.Context(), []byte("after")); err != nil {
				t.Errorf("after it all: %v", err)
			}
		})
	}
}

// loggedTrio is trioOf, and collects the logs of all three nodes.
func loggedTrio(t testing.TB, config func(t testing.TB, name string) Config) ([]*testNode, *logBuffer) {
	t.Helper()
	log := &logBuffer{}
	return trioOf(t, func(t testing.TB, name string) Config {
		cfg := config(t, name)
		cfg.Logger = slog.New(slog.NewTextHandler(log, nil))
		return cfg
	}), log
}
