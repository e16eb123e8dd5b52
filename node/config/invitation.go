package config

import "time"

// Invitation is what `pytasks invite` prints, after package invite has taken it out of Join.
type Invitation struct {
	ID        string
	Secret    []byte
	Temporary bool
	Expires   time.Time
	Addrs     []string // of the cluster ports of nodes with the log
	Authority [32]byte // SHA-256 of the public key of the cluster's authority

	// These replace Config.HTTP and Config.RequireTLS if the cluster turns out to require TLS, unless they are zero.
	SecureHTTP string
	RequireTLS bool
}

// Invited is what an invited node has instead of the cluster's secret. It converts to cluster.Invitation.
type Invited struct {
	Addrs      []string
	Authority  [32]byte
	Credential []byte // nil until the node has opened its data directory
}

// IsProtected reports whether the node has a secret, or will get one or a credential with its invitation.
// Otherwise, it must listen only on loopback.
func (c *Credentials) IsProtected() bool { return len(c.Secrets) > 0 || c.Invitation != nil }
