package security

import (
	"cmp"
	"crypto/tls"
	"fmt"
	"sync/atomic"

	"pytasks/node/config"
	"pytasks/taskpacks/textfile"
)

// Certificate is the HTTPS certificate of the API. Reload replaces it without a restart.
type Certificate struct {
	certFile, keyFile string
	current           atomic.Pointer[tls.Certificate]
}

// OpenCertificate reads a certificate and its private key from PEM files.
func OpenCertificate(certFile, keyFile string) (*Certificate, error) {
	c := &Certificate{certFile: certFile, keyFile: keyFile}
	return c, c.Reload()
}

// Reload reads the files again. If that fails, the old certificate stays in use.
func (c *Certificate) Reload() error {
	if err := config.CheckPrivate(c.keyFile); err != nil {
		return fmt.Errorf("--http-tls-key: %w", err)
	}
	cert, certErr := textfile.ReadASCII(c.certFile)
	key, keyErr := textfile.ReadASCII(c.keyFile)
	pair, err := tls.X509KeyPair(cert, key)
	err = cmp.Or(certErr, keyErr, err)
	if err != nil {
		return fmt.Errorf("read the HTTPS certificate: %w", err)
	}
	c.current.Store(&pair)
	return nil
}

// TLS returns the configuration of a server that uses the certificate.
func (c *Certificate) TLS() *tls.Config {
	return &tls.Config{
		MinVersion:     tls.VersionTLS12,
		NextProtos:     []string{"h2", "http/1.1"},
		GetCertificate: func(*tls.ClientHelloInfo) (*tls.Certificate, error) { return c.current.Load(), nil },
	}
}
