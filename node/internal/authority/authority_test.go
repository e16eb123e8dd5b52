package authority

import (
	"crypto/sha256"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"pytasks/fsm"
)

// machine is the state, the clock and the hosts of a node.
type machine struct {
	record *fsm.Authority
	level  uint32
	now    time.Time
	hosts  []string
}

func (m *machine) Authority() *fsm.Authority { return m.record }
func (m *machine) Level() uint32             { return m.level }

func (m *machine) create(t *testing.T) {
	t.Helper()
	certificate, key, err := Create()
	if err != nil {
		t.Fatal(err)
	}
	m.record = &fsm.Authority{Certificate: certificate, Sealed: key}
}

func newMachine(t *testing.T, hosts ...string) (*machine, *Authority) {
	m := &machine{level: fsm.Level4, now: time.Now(), hosts: hosts}
	m.create(t)
	return m, New(Config{
		State: m, OpenKey: func(r *fsm.Authority) ([]byte, error) { return r.Sealed, nil },
		Hosts: func() []string { return m.hosts }, Now: func() time.Time { return m.now },
	})
}

func must[T any](v T, err error) T {
	if err != nil {
		panic(err)
	}
	return v
}

func roots(a *Authority) *x509.CertPool {
	pool := x509.NewCertPool()
	pool.AppendCertsFromPEM(must(a.PEM()))
	return pool
}

// serve starts a server that says whether a request had TLS, and returns its address.
func serve(t *testing.T, a *Authority) string {
	l := must(net.Listen("tcp", "127.0.0.1:0"))
	s := &http.Server{Handler: http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		fmt.Fprint(w, "tls=", r.TLS != nil)
		_, _ = io.Copy(w, io.LimitReader(strings.NewReader(strings.Repeat(" ", 1<<20)), 1<<20))
	})}
	ShowTLS(s)
	go s.Serve(NewListener(l, a.Certificate))
	t.Cleanup(func() { s.Close() })
	return l.Addr().String()
}

func get(url string, config *tls.Config) (string, error) {
	transport := &http.Transport{TLSClientConfig: config, ForceAttemptHTTP2: true}
	defer transport.CloseIdleConnections()
	answer, err := (&http.Client{Transport: transport, Timeout: time.Minute}).Get(url)
	if err != nil {
		return "", err
	}
	defer answer.Body.Close()
	body, err := io.ReadAll(answer.Body)
	return strings.TrimSpace(string(body)), err
}

func TestOnePortSpeaksBoth(t *testing.T) {
	_, a := newMachine(t)
	addr := serve(t, a)
	silent := must(net.Dial("tcp", addr)) // must not hold up the others
	defer silent.Close()
	for url, want := range map[string]string{"http://" + addr: "tls=false", "https://" + addr: "tls=true"} {
		if got, err := get(url, &tls.Config{RootCAs: roots(a), ServerName: Name}); got != want || err != nil {
			t.Errorf("%s: got %q and %v, want %q", url, got, err, want)
		}
	}
	_, other := newMachine(t)
	_, err := get("https://"+addr, &tls.Config{RootCAs: roots(other), ServerName: Name})
	if !errors.As(err, new(x509.UnknownAuthorityError)) {
		t.Errorf("with the authority of another cluster: got %v, want an unknown authority", err)
	}
}

func TestOtherClients(t *testing.T) {
	const strict = `import ssl, sys, urllib.request
context = ssl.create_default_context(cafile=sys.argv[1])
context.verify_flags |= ssl.VERIFY_X509_STRICT
direct = urllib.request.build_opener(urllib.request.ProxyHandler({}), urllib.request.HTTPSHandler(context=context))
print(direct.open(sys.argv[2]).read().decode())`
	_, a := newMachine(t, "bad_name", "Grüße", "", "127.0.0.1", "localhost")
	url, file := "https://"+serve(t, a), filepath.Join(t.TempDir(), "ca.pem")
	if err := os.WriteFile(file, must(a.PEM()), 0o600); err != nil {
		t.Fatal(err)
	}
	for _, args := range [][]string{
		{"python3", "-c", strict, file, url},
		{"curl", "-sS", "--noproxy", "*", "--cacert", file, url},
		{"curl", "-sS", "--noproxy", "*", "--cacert", file, "--tls-max", "1.2", url},
	} {
		if _, err := exec.LookPath(args[0]); err != nil {
			t.Skip(args[0] + " is not installed")
		}
		out, err := exec.CommandContext(t.Context(), args[0], args[1:]...).CombinedOutput()
		if got := strings.TrimSpace(string(out)); got != "tls=true" || err != nil {
			t.Errorf("%s: got %q and %v, want an answer over TLS", args[0], got, err)
		}
	}
}

func TestHosts(t *testing.T) {
	_, a := newMachine(t, "Node-1", "a.example.org", "a.example.org", "10.0.0.1", "::1", "0.0.0.0", "", "a_b", "-a", "*.org", "1.2.3")
	leaf := must(a.Certificate()).Leaf
	if want := []string{Name, "node-1", "a.example.org"}; !slices.Equal(leaf.DNSNames, want) {
		t.Errorf("got the names %q, want %q", leaf.DNSNames, want)
	}
	if got, want := fmt.Sprint(leaf.IPAddresses), "[10.0.0.1 ::1]"; got != want {
		t.Errorf("got the addresses %s, want %s", got, want)
	}
}

func TestRenewal(t *testing.T) {
	const day = 24 * time.Hour
	m, a := newMachine(t, "10.0.0.1")
	last := must(a.Certificate())
	for _, c := range []struct {
		what   string
		after  time.Duration
		change func()
		renews bool
	}{
		{"four days", 4 * day, func() {}, false},
		{"six days", 2 * day, func() {}, true},
		{"a clock that was set back", -30 * day, func() {}, true},
		{"a new address", 0, func() { m.hosts = []string{"10.0.0.2"} }, true},
		{"a new seal", 0, func() { m.record = &fsm.Authority{Certificate: m.record.Certificate, Sealed: m.record.Sealed} }, false},
		{"a new authority", 0, func() { m.create(t) }, true},
	} {
		m.now = m.now.Add(c.after)
		c.change()
		next := must(a.Certificate())
		if got := next != last; got != c.renews {
			t.Errorf("%s: renewed is %v, want %v", c.what, got, c.renews)
		}
		for _, skew := range []time.Duration{-47 * time.Hour, 47 * time.Hour} {
			options := x509.VerifyOptions{Roots: roots(a), DNSName: m.hosts[0], CurrentTime: m.now.Add(skew)}
			if _, err := next.Leaf.Verify(options); err != nil {
				t.Errorf("%s, with a client's clock off by %s: %v", c.what, skew, err)
			}
		}
		last = next
	}
	parent := must(x509.ParseCertificate(last.Certificate[1]))
	if got, want := must(a.Fingerprint()), sha256.Sum256(parent.RawSubjectPublicKeyInfo); got != want {
		t.Errorf("got the fingerprint %x, want %x", got, want)
	}
}

func TestWithoutCertificate(t *testing.T) {
	m, a := newMachine(t)
	if _, err := New(Config{State: m}).Certificate(); err == nil {
		t.Error("a node that must not sign got a certificate")
	}
	m.record = nil
	for level, want := range map[uint32]error{fsm.Level3: fsm.ErrUpgradeNeeded, fsm.Level4: fsm.ErrNoLeader} {
		m.level = level
		if _, err := a.PEM(); !errors.Is(err, want) {
			t.Errorf("level %d: got %v, want %v", level, err, want)
		}
	}
	addr := serve(t, a)
	if _, err := get("https://"+addr, nil); err == nil || !strings.Contains(err.Error(), "remote error: tls") {
		t.Errorf("got %v, want the server to end the handshake", err)
	}
	if got, err := get("http://"+addr, nil); got != "tls=false" {
		t.Errorf("plain HTTP: got %q and %v, want an answer", got, err)
	}
}

// sendingConn records what ReadFrom gets.
type sendingConn struct {
	net.Conn
	from io.Reader
}

func (c *sendingConn) ReadFrom(r io.Reader) (int64, error) {
	c.from = r
	return 0, nil
}

func TestPlainConnectionKeepsSendfile(t *testing.T) {
	plain, body := new(sendingConn), io.LimitReader(strings.NewReader("file"), 4)
	if _, err := io.Copy(&conn{Conn: plain}, body); err != nil || plain.from != body {
		t.Errorf("ReadFrom of the connection got %v and %v, want the body itself", plain.from, err)
	}
}
