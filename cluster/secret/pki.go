package secret

import (
	"crypto/tls"
	"crypto/x509"
	"fmt"
	"os"
	"sync"
	"time"
)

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
func (i *FileIdentity) Server() *tls.Config {
	c := i.config()
	c.ClientAuth = tls.RequireAnyClientCert // verify checks the certificate
	c.GetCertificate = func(*tls.ClientHelloInfo) (*tls.Certificate, error) { return i.certificate(), nil }
	return c
}

// Client returns the configuration for opening connections.
func (i *FileIdentity) Client() *tls.Config {
	c := i.config()
	c.InsecureSkipVerify = true // verify checks the certificate
	c.GetClientCertificate = func(*tls.CertificateRequestInfo) (*tls.Certificate, error) { return i.certificate(), nil }
	return c
}

func (i *FileIdentity) config() *tls.Config {
	return &tls.Config{
		MinVersion: tls.VersionTLS13, NextProtos: []string{protocol}, ServerName: serverName,
		SessionTicketsDisabled: true, VerifyConnection: i.verify,
	}
}

func (i *FileIdentity) certificate() *tls.Certificate {
	i.mu.Lock()
	defer i.mu.Unlock()
	return i.leaf
}

func (i *FileIdentity) verify(s tls.ConnectionState) error {
	if s.NegotiatedProtocol != protocol || len(s.PeerCertificates) == 0 {
		return ErrForeign
	}
	i.mu.Lock()
	roots := i.roots
	i.mu.Unlock()
	intermediates := x509.NewCertPool()
	for _, cert := range s.PeerCertificates[1:] {
		intermediates.AddCert(cert)
	}
	return verifyLeaf(s.PeerCertificates[0], roots, intermediates, time.Now())
}
