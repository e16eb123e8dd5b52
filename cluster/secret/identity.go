package secret

import (
	"crypto/ed25519"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"crypto/x509/pkix"
	"errors"
	"fmt"
	"math/big"
	"net/url"
	"os"
	"slices"
	"strings"
	"sync"
	"time"
)

const (
	// protocol is the ALPN protocol that both sides must use.
	protocol = "pytasks/1"
	// leafLife is how long a node's certificate is valid. A new one is issued after two thirds of
	// that time.
	leafLife = 24 * time.Hour
	// leafEarly is how far in the past a certificate's validity starts, because clocks differ.
	leafEarly = time.Hour
	// serverName is in every certificate, but is not checked: nodes are identified by their ids.
	serverName = "pytasks"
)

// ErrForeign means that the other side has no certificate of this cluster.
var ErrForeign = errors.New("the other side has no certificate of this cluster: it has another secret, or none")

// Identity issues a node's certificates from the secrets in a ring. It follows changes of the ring.
type Identity struct {
	ring *Ring
	node string // id
	now  func() time.Time

	mu          sync.Mutex
	leaf        *tls.Certificate // guarded by mu; this node's certificate
	leafSecret  Secret           // guarded by mu; issued leaf
	roots       *x509.CertPool   // guarded by mu; the certificate authorities of rootSecrets
	rootSecrets []Secret         // guarded by mu
}

// NewIdentity returns the identity of the node with the given id. now is the clock.
func NewIdentity(ring *Ring, node string, now func() time.Time) *Identity {
	return &Identity{ring: ring, node: node, now: now}
}

// Server returns the configuration for accepting connections.
func (i *Identity) Server() *tls.Config { return mutualTLS(i.certificate, i.verify, i.now) }

// Client returns the configuration for opening connections. PeerID tells which node answered.
func (i *Identity) Client() *tls.Config { return mutualTLS(i.certificate, i.verify, i.now) }

// mutualTLS returns the configuration for either side of a connection. verify gets the other
// side's certificates, at least one.
func mutualTLS(
	own func() (*tls.Certificate, error), verify func(chain []*x509.Certificate) error, now func() time.Time,
) *tls.Config {
	return &tls.Config{
		MinVersion: tls.VersionTLS13, NextProtos: []string{protocol}, ServerName: serverName, Time: now,
		SessionTicketsDisabled: true, // so that every connection is checked against the current secrets
		GetCertificate:         func(*tls.ClientHelloInfo) (*tls.Certificate, error) { return own() },
		GetClientCertificate:   func(*tls.CertificateRequestInfo) (*tls.Certificate, error) { return own() },
		ClientAuth:             tls.RequireAnyClientCert,
		InsecureSkipVerify:     true, // VerifyConnection checks the certificate, on both sides
		VerifyConnection: func(s tls.ConnectionState) error {
			if s.NegotiatedProtocol != protocol || len(s.PeerCertificates) == 0 {
				return ErrForeign
			}
			return verify(s.PeerCertificates)
		},
	}
}

// verify checks the other side's certificate against all accepted secrets.
func (i *Identity) verify(chain []*x509.Certificate) error {
	roots, err := i.authorities()
	if err != nil {
		return err
	}
	return verifyLeaf(chain[0], roots, nil, i.now())
}

func verifyLeaf(leaf *x509.Certificate, roots, intermediates *x509.CertPool, now time.Time) error {
	_, err := leaf.Verify(x509.VerifyOptions{
		Roots: roots, Intermediates: intermediates, CurrentTime: now,
		KeyUsages: []x509.ExtKeyUsage{x509.ExtKeyUsageAny},
	})
	var invalid x509.CertificateInvalidError
	switch {
	case errors.As(err, &invalid) && invalid.Reason == x509.Expired:
		return fmt.Errorf("the certificate is only valid from %s to %s: check the clocks of both machines",
			leaf.NotBefore.Format(time.RFC3339), leaf.NotAfter.Format(time.RFC3339))
	case err != nil:
		return ErrForeign
	}
	return nil
}

// authorities returns the certificate authorities of all secrets.
func (i *Identity) authorities() (*x509.CertPool, error) {
	secrets := i.ring.Secrets()
	i.mu.Lock()
	defer i.mu.Unlock()
	if i.roots != nil && slices.Equal(secrets, i.rootSecrets) {
		return i.roots, nil
	}
	roots := x509.NewCertPool()
	for _, s := range secrets {
		ca, _, err := s.authority()
		if err != nil {
			return nil, err
		}
		roots.AddCert(ca)
	}
	i.roots, i.rootSecrets = roots, secrets
	return roots, nil
}

// certificate returns the node's certificate. It issues a new one if two thirds of the old one's
// lifetime have passed or the secret has changed.
func (i *Identity) certificate() (*tls.Certificate, error) {
	current, now := i.ring.Current(), i.now()
	i.mu.Lock()
	defer i.mu.Unlock()
	if i.leaf != nil && i.leafSecret == current {
		if left := i.leaf.Leaf.NotAfter.Sub(now); left > leafLife/3 && left <= leafLife {
			return i.leaf, nil
		}
	}
	leaf, err := current.issue(i.node, now)
	if err != nil {
		return nil, err
	}
	i.leaf, i.leafSecret = leaf, current
	return leaf, nil
}

// authority returns the certificate authority of a secret. It is the same on every node.
func (s Secret) authority() (*x509.Certificate, ed25519.PrivateKey, error) {
	key := ed25519.NewKeyFromSeed(s.derive("authority", ed25519.SeedSize))
	template := &x509.Certificate{
		SerialNumber: big.NewInt(1), Subject: pkix.Name{CommonName: "pytasks " + s.ID()},
		NotBefore: time.Date(2020, 1, 1, 0, 0, 0, 0, time.UTC), NotAfter: time.Date(9999, 12, 31, 0, 0, 0, 0, time.UTC),
		IsCA: true, BasicConstraintsValid: true, MaxPathLenZero: true, KeyUsage: x509.KeyUsageCertSign,
	}
	// Ed25519 needs no randomness.
	der, err := x509.CreateCertificate(rand.Reader, template, template, key.Public(), key)
	if err != nil {
		return nil, nil, fmt.Errorf("create the certificate authority: %w", err)
	}
	cert, err := x509.ParseCertificate(der)
	if err != nil {
		return nil, nil, fmt.Errorf("create the certificate authority: %w", err)
	}
	return cert, key, nil
}

// issue creates a certificate for a node.
func (s Secret) issue(node string, now time.Time) (*tls.Certificate, error) {
	ca, caKey, err := s.authority()
	if err != nil {
		return nil, err
	}
	public, private, err := ed25519.GenerateKey(rand.Reader)
	if err != nil {
		return nil, fmt.Errorf("create a key: %w", err)
	}
	der, err := x509.CreateCertificate(rand.Reader, &x509.Certificate{ // with a random serial number
		Subject:  pkix.Name{CommonName: node},
		DNSNames: []string{serverName}, URIs: []*url.URL{nodeURI(node)},
		NotBefore: now.Add(-leafEarly), NotAfter: now.Add(leafLife),
		BasicConstraintsValid: true, KeyUsage: x509.KeyUsageDigitalSignature,
		ExtKeyUsage: []x509.ExtKeyUsage{x509.ExtKeyUsageClientAuth, x509.ExtKeyUsageServerAuth},
	}, ca, public, caKey)
	if err != nil {
		return nil, fmt.Errorf("create a certificate: %w", err)
	}
	leaf, err := x509.ParseCertificate(der)
	if err != nil {
		return nil, fmt.Errorf("create a certificate: %w", err)
	}
	return &tls.Certificate{Certificate: [][]byte{der}, PrivateKey: private, Leaf: leaf}, nil
}

const (
	uriScheme = "pytasks"
	uriHost   = "node"
)

func nodeURI(node string) *url.URL {
	return &url.URL{Scheme: uriScheme, Host: uriHost, Path: "/" + node}
}

// PeerID returns the id of the node at the other end, if its certificate contains one, as the URI
// "pytasks://node/<id>".
func PeerID(s tls.ConnectionState) (id string, ok bool) {
	if len(s.PeerCertificates) == 0 {
		return "", false
	}
	for _, u := range s.PeerCertificates[0].URIs {
		if u.Scheme == uriScheme && u.Host == uriHost {
			return strings.TrimPrefix(u.Path, "/"), true
		}
	}
	return "", false
}

// FileIdentity is an identity with certificates of the operator's own certificate authority.
type FileIdentity struct {
	files                     *Files
	caFile, certFile, keyFile string

	mu    sync.Mutex
	leaf  *tls.Certificate // guarded by mu
	roots *x509.CertPool   // guarded by mu
}

// NewFileIdentity reads PEM files: the certificate authority, the node's certificate with any
// intermediate certificates, and its key, which other users must not be able to read. If a
// certificate contains a node id (see PeerID), it is only valid for that node.
func NewFileIdentity(caFile, certFile, keyFile string) (*FileIdentity, error) {
	return Files{}.OpenIdentity(caFile, certFile, keyFile)
}

// OpenIdentity is NewFileIdentity with f.Decode.
func (f Files) OpenIdentity(caFile, certFile, keyFile string) (*FileIdentity, error) {
	i := &FileIdentity{files: &f, caFile: caFile, certFile: certFile, keyFile: keyFile}
	return i, i.Reload()
}

// Reload reads the files again. If it fails, the old certificates stay in use.
func (i *FileIdentity) Reload() error {
	ca, err := i.files.text(os.ReadFile(i.caFile))
	if err != nil {
		return fmt.Errorf("read the certificate authority: %w", err)
	}
	roots := x509.NewCertPool()
	if !roots.AppendCertsFromPEM(ca) {
		return fmt.Errorf("%s contains no PEM certificate", i.caFile)
	}
	cert, err := i.files.text(os.ReadFile(i.certFile))
	if err != nil {
		return fmt.Errorf("read the node's certificate: %w", err)
	}
	key, err := i.files.text(readPrivate(i.keyFile))
	if err != nil {
		return fmt.Errorf("read the key of the node's certificate: %w", err)
	}
	leaf, err := tls.X509KeyPair(cert, key)
	if err != nil {
		return fmt.Errorf("read the node's certificate: %w", err)
	}
	i.mu.Lock()
	defer i.mu.Unlock()
	i.leaf, i.roots = &leaf, roots
	return nil
}

// Server returns the configuration for accepting connections.
func (i *FileIdentity) Server() *tls.Config { return mutualTLS(i.certificate, i.verify, time.Now) }

// Client returns the configuration for opening connections.
func (i *FileIdentity) Client() *tls.Config { return mutualTLS(i.certificate, i.verify, time.Now) }

func (i *FileIdentity) certificate() (*tls.Certificate, error) {
	i.mu.Lock()
	defer i.mu.Unlock()
	return i.leaf, nil
}

func (i *FileIdentity) verify(chain []*x509.Certificate) error {
	i.mu.Lock()
	roots := i.roots
	i.mu.Unlock()
	intermediates := x509.NewCertPool()
	for _, cert := range chain[1:] {
		intermediates.AddCert(cert)
	}
	return verifyLeaf(chain[0], roots, intermediates, time.Now())
}
