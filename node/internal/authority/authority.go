package authority

import (
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/sha256"
	"crypto/tls"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/pem"
	"errors"
	"fmt"
	"net/netip"
	"regexp"
	"slices"
	"strings"
	"sync"
	"time"

	"pytasks/fsm"
)

// Name is in the certificate of every node. Clients that pin the authority verify it instead of the host.
const Name = "pytasks.internal"

const (
	// A node serves a certificate for useFor. It is valid for clockSlack more, before and after that.
	useFor, clockSlack = 5 * 24 * time.Hour, 2 * 24 * time.Hour
	// maxHosts limits the names and addresses in a certificate. A machine with containers can have thousands.
	maxHosts = 64
)

// errNeedsUpgrade means that the cluster cannot store an authority yet.
var errNeedsUpgrade = fsm.ErrUpgradeNeeded.WithMessage("The cluster gets its own authority for TLS when all nodes " +
	"are upgraded. `pytasks cluster status` shows the progress.")

// Create returns the certificate of a new authority as DER, and its private key as PKCS #8.
func Create() (certificate, key []byte, err error) {
	private, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	if err != nil {
		return nil, nil, err
	}
	template := &x509.Certificate{
		// Browsers tell the authorities of several clusters apart by their names.
		Subject:   pkix.Name{CommonName: "pytasks cluster " + rand.Text()[:8]},
		NotBefore: time.Unix(0, 0), NotAfter: time.Date(9999, 12, 31, 23, 59, 59, 0, time.UTC), // see RFC 5280
		IsCA: true, BasicConstraintsValid: true, MaxPathLenZero: true,
		KeyUsage: x509.KeyUsageCertSign, ExtKeyUsage: []x509.ExtKeyUsage{x509.ExtKeyUsageServerAuth},
	}
	if certificate, err = x509.CreateCertificate(rand.Reader, template, template, private.Public(), private); err != nil {
		return nil, nil, err
	}
	key, err = x509.MarshalPKCS8PrivateKey(private)
	return certificate, key, err
}

// Config is what New needs.
type Config struct {
	State interface {
		Authority() *fsm.Authority // nil if there is none
		Level() uint32
	}
	// OpenKey returns the private key of a record as PKCS #8. nil means that this node must not sign.
	OpenKey func(*fsm.Authority) ([]byte, error)
	// Hosts returns the names and addresses of this node, the most important first. Invalid ones are ignored.
	Hosts func() []string
	Now   func() time.Time
}

// Authority is the cluster's authority as one node sees it. Without one, its methods return fsm.ErrUpgradeNeeded
// below cluster level 4, and otherwise fsm.ErrNoLeader.
type Authority struct {
	cfg Config

	mu    sync.Mutex
	leaf  *tls.Certificate // nil before the first one; guarded by mu
	hosts []string         // that leaf was made for; guarded by mu
}

// New returns the authority of a node.
func New(cfg Config) *Authority { return &Authority{cfg: cfg} }

func (a *Authority) record() (*fsm.Authority, error) {
	if r := a.cfg.State.Authority(); r != nil {
		return r, nil
	}
	if a.cfg.State.Level() < fsm.Level4 {
		return nil, errNeedsUpgrade
	}
	return nil, fsm.ErrNoLeader
}

// PEM returns the certificate of the authority.
func (a *Authority) PEM() ([]byte, error) {
	r, err := a.record()
	if err != nil {
		return nil, err
	}
	return pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: r.Certificate}), nil
}

// Fingerprint returns the SHA-256 of the authority's SubjectPublicKeyInfo.
func (a *Authority) Fingerprint() ([32]byte, error) {
	r, err := a.record()
	if err != nil {
		return [32]byte{}, err
	}
	parsed, err := x509.ParseCertificate(r.Certificate)
	if err != nil {
		return [32]byte{}, fmt.Errorf("read the certificate of the authority: %w", err)
	}
	return sha256.Sum256(parsed.RawSubjectPublicKeyInfo), nil
}

// Certificate returns this node's certificate, followed by that of the authority. It makes a new one if the last
// is old, or if the node's hosts or the authority have changed.
func (a *Authority) Certificate() (*tls.Certificate, error) {
	if a.cfg.OpenKey == nil {
		return nil, errors.New("an invited node has no certificate of the cluster's authority")
	}
	r, err := a.record()
	if err != nil {
		return nil, err
	}
	now, hosts := a.cfg.Now(), a.cfg.Hosts()
	a.mu.Lock()
	defer a.mu.Unlock()
	if !a.fits(r, hosts, now) {
		leaf, err := a.sign(r, hosts, now)
		if err != nil {
			return nil, fmt.Errorf("sign a certificate with the cluster's authority: %w", err)
		}
		a.leaf, a.hosts = leaf, hosts
	}
	return a.leaf, nil
}

// fits reports whether the last certificate can stay in use. mu is held.
func (a *Authority) fits(r *fsm.Authority, hosts []string, now time.Time) bool {
	if a.leaf == nil || !slices.Equal(a.leaf.Certificate[1], r.Certificate) || !slices.Equal(a.hosts, hosts) {
		return false
	}
	age := now.Sub(a.leaf.Leaf.NotBefore) - clockSlack
	return age > -time.Hour && age < useFor // it is negative after the clock was set back
}

// hostName matches the names that TLS libraries accept in a certificate. Some refuse all names for a bad one.
var hostName = regexp.MustCompile(`^([a-z0-9]([a-z0-9-]{0,61}[a-z0-9])?\.){0,9}[a-z]([a-z0-9-]{0,61}[a-z0-9])?$`)

// sign returns a new certificate with a new key.
func (a *Authority) sign(r *fsm.Authority, hosts []string, now time.Time) (*tls.Certificate, error) {
	parent, err := x509.ParseCertificate(r.Certificate)
	if err != nil {
		return nil, err
	}
	opened, err := a.cfg.OpenKey(r)
	if err != nil {
		return nil, err
	}
	signer, err := x509.ParsePKCS8PrivateKey(opened)
	if err != nil {
		return nil, err
	}
	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	if err != nil {
		return nil, err
	}
	template := &x509.Certificate{
		Subject: pkix.Name{CommonName: Name}, DNSNames: []string{Name}, BasicConstraintsValid: true,
		NotBefore: now.Add(-clockSlack), NotAfter: now.Add(useFor + clockSlack),
		KeyUsage: x509.KeyUsageDigitalSignature, ExtKeyUsage: []x509.ExtKeyUsage{x509.ExtKeyUsageServerAuth},
	}
	for i, host := range hosts[:min(len(hosts), maxHosts)] {
		switch ip, err := netip.ParseAddr(host); {
		case slices.Contains(hosts[:i], host) || ip.IsUnspecified():
		case err == nil:
			template.IPAddresses = append(template.IPAddresses, ip.Unmap().AsSlice())
		case len(host) <= 253 && hostName.MatchString(strings.ToLower(host)):
			template.DNSNames = append(template.DNSNames, strings.ToLower(host))
		}
	}
	der, err := x509.CreateCertificate(rand.Reader, template, parent, key.Public(), signer)
	if err != nil {
		return nil, err
	}
	leaf, err := x509.ParseCertificate(der)
	return &tls.Certificate{Certificate: [][]byte{der, r.Certificate}, PrivateKey: key, Leaf: leaf}, err
}
