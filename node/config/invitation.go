package config

import "pytasks/node/internal/invitetext"

// Invitation is what `pytasks invite` prints, after package invite has taken it out of Join.
type Invitation = invitetext.Invitation

// Invited is what an invited node has instead of the cluster's secret. It converts to cluster.Invitation.
type Invited struct {
	Addrs      []string
	Authority  [32]byte
	Credential []byte // nil until the node has opened its data directory
}

// IsProtected reports whether the node has a secret, or will get one or a credential with its invitation.
// Otherwise, it must listen only on loopback.
func (c *Credentials) IsProtected() bool { return len(c.Secrets) > 0 || c.Invitation != nil }
