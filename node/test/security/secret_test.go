package security

import (
	"crypto/tls"
	"crypto/x509"
	"fmt"
	"math/big"
	"net"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	"pytasks/cluster/secret"
	"pytasks/node/config"
	"pytasks/node/test/harness"
)

// TestSecretRotation changes the cluster's secret while tasks run, and none of them fails.
// Afterwards a node with the new secret can join and one with the old secret cannot. The nodes can
// still restart with the secret file that they were started with.
func TestSecretRotation(t *testing.T) {
	harness.SkipIfShort(t)
	old := secret.New()
	file := harness.WriteSecretFile(t, old)
	ps := harness.StartCluster(t, 3, "--secret-file", file)
	s := &target{ps: ps, secret: old, admin: ps[0].Login(config.FirstUser, ps.AdminPassword())}
	token := s.user(t, "steady", nil, []string{"*"})
	done := s.load(t, token)
	out := ps[1].CLI("secret", "rotate", "--token", s.admin)
	done()
	next, err := secret.Parse(strings.TrimSpace(strings.SplitN(out, "\n", 2)[0]))
	if err != nil {
		t.Fatalf("%v: %s", err, out)
	}
	for _, c := range []struct {
		name   string
		secret secret.Secret
		joins  bool
	}{{"old", old, false}, {"new", next, true}} {
		p := harness.NewProcess(t, "with-"+c.name,
			append(ps.JoinFlags(), "--secret-file", harness.WriteSecretFile(t, c.secret))...)
		p.Start()
		if c.joins {
			p.WaitReady()
			continue
		}
		harness.Eventually(t, time.Minute, "the node with the old secret logs the reason", func() error {
			if !strings.Contains(p.Log(), "secret") {
				return fmt.Errorf("its log says %s", p.Log())
			}
			return nil
		})
		if a, err := p.Send(http.MethodGet, "/readyz", ""); err == nil && a.Status == http.StatusOK {
			t.Error("a node with the old secret is ready")
		}
		p.Kill()
	}
	for _, p := range ps { // their files still have the old secret
		p.Stop()
		p.Start()
		p.WaitReady()
	}
	if !strings.Contains(ps[0].Log(), "has been replaced") {
		t.Error("a node that starts with the old secret does not log that it was replaced")
	}
	if shown := strings.TrimSpace(ps[0].CLI("secret", "show", "--data-dir",
		filepath.Join(ps[0].Dir, "data"))); shown != next.Text() {
		t.Error("secret show does not print the new secret")
	}
	ps[2].Request(http.StatusOK, http.MethodPost, "/task?wait=30s",
		`{"type":"test.main.myProtectedTask","args":{"x":1,"y":2}}`, harness.Bearer(token)...)
}

// TestHTTPS checks the API over TLS, and that SIGHUP loads a new certificate while the node runs.
func TestHTTPS(t *testing.T) {
	dir := t.TempDir()
	cert, key := filepath.Join(dir, "cert.pem"), filepath.Join(dir, "key.pem")
	first := harness.WriteCertificate(t, cert, key, 1)
	const maxConnections = 8
	p := harness.NewProcess(t, "secure", "--http-tls-cert", cert, "--http-tls-key", key, "--max-connections",
		fmt.Sprint(maxConnections))
	p.Start()
	serial := func(pool *x509.CertPool) (*big.Int, error) {
		conn, err := tls.Dial("tcp", strings.TrimPrefix(p.URL, "http://"), &tls.Config{RootCAs: pool})
		if err != nil {
			return nil, err
		}
		defer conn.Close()
		return conn.ConnectionState().PeerCertificates[0].SerialNumber, nil
	}
	waitSerial := func(pool *x509.CertPool, number int64) {
		t.Helper()
		harness.Eventually(t, time.Minute, "the node uses the certificate", func() error {
			got, err := serial(pool)
			if err == nil && got.Int64() != number {
				err = fmt.Errorf("it has the serial number %v", got)
			}
			return err
		})
	}
	waitSerial(first, 1)
	second := harness.WriteCertificate(t, cert, key, 2)
	p.Signal(syscall.SIGHUP)
	waitSerial(second, 2)
	if err := os.WriteFile(cert, []byte("nonsense"), 0o600); err != nil {
		t.Fatal(err)
	}
	p.Signal(syscall.SIGHUP)
	harness.Eventually(t, 30*time.Second, "the node logs that it cannot read the certificate", func() error {
		if !strings.Contains(p.Log(), "the old one stays in use") {
			return fmt.Errorf("its log says %s", p.Log())
		}
		return nil
	})
	waitSerial(second, 2)

	// Connections above the limit wait until others are closed.
	var held []net.Conn
	for range maxConnections {
		conn, err := net.Dial("tcp", strings.TrimPrefix(p.URL, "http://"))
		if err != nil {
			t.Fatal(err)
		}
		defer conn.Close()
		held = append(held, conn)
	}
	handshake := func(patience time.Duration) error {
		d := tls.Dialer{NetDialer: &net.Dialer{Timeout: patience}, Config: &tls.Config{RootCAs: second}}
		conn, err := d.Dial("tcp", strings.TrimPrefix(p.URL, "http://"))
		if err == nil {
			conn.Close()
		}
		return err
	}
	if err := handshake(500 * time.Millisecond); err == nil {
		t.Errorf("connection %d was served", maxConnections+1)
	}
	held[0].Close()
	if err := handshake(30 * time.Second); err != nil {
		t.Errorf("after another connection was closed: %v", err)
	}
}
