package harness

import (
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/pem"
	"fmt"
	"math/big"
	"net"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"testing"
	"time"

	"pytasks/cluster/secret"
	"pytasks/node/config"
)

// newCertificate returns a self-signed certificate for 127.0.0.1, its key, and a pool that trusts
// it.
func newCertificate(t *testing.T, serial int64) (cert, key []byte, pool *x509.CertPool) {
	t.Helper()
	private, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	if err != nil {
		t.Fatal(err)
	}
	template := &x509.Certificate{
		SerialNumber: big.NewInt(serial), Subject: pkix.Name{CommonName: "test"}, IPAddresses: []net.IP{net.IPv4(127, 0,
			0, 1)},
		NotBefore: time.Now().Add(-time.Hour), NotAfter: time.Now().Add(time.Hour), IsCA: true, BasicConstraintsValid: true,
	}
	der, err := x509.CreateCertificate(rand.Reader, template, template, private.Public(), private)
	if err != nil {
		t.Fatal(err)
	}
	keyDER, err := x509.MarshalPKCS8PrivateKey(private)
	if err != nil {
		t.Fatal(err)
	}
	cert = pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: der})
	pool = x509.NewCertPool()
	pool.AppendCertsFromPEM(cert)
	return cert, pem.EncodeToMemory(&pem.Block{Type: "PRIVATE KEY", Bytes: keyDER}), pool
}

// DefaultSecret returns the cluster secret of all nodes that a test gives no other one.
var DefaultSecret = sync.OnceValue(secret.New)

// WriteCertificate writes a new certificate for 127.0.0.1 to files, and returns a pool that trusts
// it.
func WriteCertificate(t *testing.T, certFile, keyFile string, serial int64) *x509.CertPool {
	t.Helper()
	cert, key, pool := newCertificate(t, serial)
	for file, text := range map[string][]byte{certFile: cert, keyFile: key} {
		if err := os.WriteFile(file, text, 0o600); err != nil {
			t.Fatal(err)
		}
	}
	return pool
}

// WriteSecretFile writes cluster secrets to a file, and returns its path.
func WriteSecretFile(t *testing.T, secrets ...secret.Secret) string {
	t.Helper()
	var text strings.Builder
	for _, s := range secrets {
		text.WriteString(s.Text() + "\n")
	}
	file := filepath.Join(t.TempDir(), "secret")
	if err := os.WriteFile(file, []byte(text.String()), 0o600); err != nil {
		t.Fatal(err)
	}
	return file
}

// AdminPassword returns the password of the first user. One of the nodes has it as soon as all are
// ready.
func (ps Cluster) AdminPassword() string {
	ps[0].T.Helper()
	for _, p := range ps.withHidden() {
		if text, err := os.ReadFile(filepath.Join(p.Dir, "data", config.PasswordFile)); err == nil {
			return strings.TrimSpace(string(text))
		}
	}
	ps[0].T.Fatalf("no node has the file %s", config.PasswordFile)
	return ""
}

// Login returns a token of a user.
func (p *Process) Login(user, password string) string {
	p.T.Helper()
	body := fmt.Sprintf(`{"user":%q,"password":%q}`, user, password)
	var token string
	Eventually(p.T, 30*time.Second, user+" gets a token", func() error { // the node may not know a new user yet
		a, err := p.Send(http.MethodPost, "/token", body)
		if err == nil && a.Status != http.StatusOK {
			err = fmt.Errorf("got %v", a)
		}
		token = StringField(a.Body, "token")
		return err
	})
	return token
}

// Bearer returns the header that carries a token.
func Bearer(token string) []string { return []string{"Authorization", "Bearer " + token} }
