// Package keys keeps the keys that sign tokens, the certificate authority, and the current rotation of the cluster
// secret. To replace any of them, a command names the version that it replaces. So if two nodes do it at once, one
// of them is refused.
//
// API keys are part of their user's record: see package users.
package keys

import (
	"bytes"
	"slices"
	"strings"

	"google.golang.org/protobuf/proto"

	"pytasks/fsm/internal/record"
	"pytasks/fsm/internal/subject"
	"pytasks/fsm/internal/tables"
)

// Subject has the signing keys, the rotation and the authority. Each table has at most one record, with the name "".
type Subject struct {
	keys      *tables.Resident[*record.SigningKeys]
	rotation  *tables.Resident[*record.SecretRotation]
	authority *tables.Resident[*record.Authority]
}

// New returns the subject for its tables.
func New(
	keys *tables.Resident[*record.SigningKeys], rotation *tables.Resident[*record.SecretRotation],
	authority *tables.Resident[*record.Authority],
) *Subject {
	return &Subject{keys, rotation, authority}
}

// Limits that Apply checks must be the same on all nodes: otherwise their states differ.
const (
	maxKeys     = 8
	MaxKeyBytes = 16 << 10 // of a public key, or of an encrypted key or secret, in bytes
)

func validKey(k *record.SigningKey) bool {
	return k.Id != "" && max(len(k.Id), len(k.Algorithm), len(k.SealedBy)) <= subject.MaxKeyText &&
		max(len(k.PublicDer), len(k.Sealed)) <= MaxKeyBytes
}

func validRotation(r *record.SecretRotation) bool {
	return r.To != "" && len(r.To) <= subject.MaxKeyText && len(r.From) <= subject.MaxKeyText &&
		len(r.Sealed) <= MaxKeyBytes && r.Phase > 0
}

// Put replaces the signing keys. If the keys are the same, the command was applied
// before, and it succeeds.
func (s *Subject) Put(in subject.Input, c *record.SigningKeysPut) record.Code {
	invalid := func(k *record.SigningKey) bool { return !validKey(k) }
	if len(c.Keys) == 0 || len(c.Keys) > maxKeys || slices.ContainsFunc(c.Keys, invalid) {
		return record.Code_INVALID
	}
	old := s.SigningKeys()
	same := proto.Equal(&record.SigningKeys{Keys: c.Keys}, &record.SigningKeys{Keys: old.GetKeys()})
	switch {
	case same && c.Version <= old.GetVersion():
		return record.Code_OK
	case c.Version != old.GetVersion():
		return record.Code_CONFLICT
	}
	s.keys.Put("", record.Detach(&record.SigningKeys{Keys: c.Keys, Version: in.Index}))
	return record.Code_OK
}

// PutAuthority replaces the certificate authority. If it is the same, the command was applied before.
func (s *Subject) PutAuthority(in subject.Input, c *record.AuthorityPut) record.Code {
	old := s.Authority()
	switch {
	case min(len(c.Certificate), len(c.Sealed)) == 0, max(len(c.Certificate), len(c.Sealed)) > MaxKeyBytes,
		len(c.SealedBy) > subject.MaxKeyText:
		return record.Code_INVALID
	case bytes.Equal(c.Certificate, old.GetCertificate()) && bytes.Equal(c.Sealed, old.GetSealed()):
		return record.Code_OK
	case c.Version != old.GetVersion():
		return record.Code_CONFLICT
	}
	s.authority.Put("", record.Detach(&record.Authority{
		Certificate: c.Certificate, Sealed: c.Sealed, SealedBy: c.SealedBy, Version: in.Index,
	}))
	return record.Code_OK
}

// Rotate starts, continues or ends a rotation. It succeeds if the rotation is already in that phase, because the
// command may be applied twice. StartedMs is when the first phase began. For the audit log, Rotate returns the new
// secret's id if it has ended a rotation.
func (s *Subject) Rotate(in subject.Input, c *record.SecretRotate) (code record.Code, detail string) {
	old, next := s.SecretRotation(), c.Rotation
	continues := old != nil && next != nil && sameSecrets(next, old)
	switch {
	case next != nil && !validRotation(next):
		return record.Code_INVALID, ""
	case old == nil && next == nil, continues && c.Version <= old.Version && next.Phase == old.Phase:
		return record.Code_OK, ""
	case c.Version != old.GetVersion():
		return record.Code_CONFLICT, ""
	case next == nil:
		s.rotation.Put("", nil)
		return record.Code_OK, old.To
	}
	next = &record.SecretRotation{
		From: next.From, To: next.To, Sealed: next.Sealed, Phase: next.Phase, Version: in.Index, StartedMs: in.Clock,
	}
	if continues {
		next.StartedMs = old.StartedMs
	}
	s.rotation.Put("", record.Detach(next))
	return record.Code_OK, ""
}

// sameSecrets reports whether r and other are phases of the same rotation.
func sameSecrets(r *record.SecretRotation, other *record.SecretRotation) bool {
	return r.From == other.From && r.To == other.To && bytes.Equal(r.Sealed, other.Sealed)
}

// StartNewCluster deletes the keys and the rotation, which are encrypted with secrets of the old cluster.
// The authority stays, because clients and invited nodes have pinned it.
func (s *Subject) StartNewCluster() {
	s.keys.Put("", nil)
	s.rotation.Put("", nil)
}

// IsRevoked reports whether the key that has signed the token of an actor is gone. actor may be nil.
func (s *Subject) IsRevoked(actor *record.Actor) bool {
	signed := func(k *record.SigningKey) bool { return strings.HasPrefix(k.Id, actor.SigningKey) }
	return actor.GetSigningKey() != "" && !slices.ContainsFunc(s.SigningKeys().GetKeys(), signed)
}

// SigningKeys returns the keys that sign tokens, nil if there are none yet.
//
//fsm:export
func (s *Subject) SigningKeys() *record.SigningKeys { return s.keys.ByName[""] }

// SecretRotation returns the rotation of the cluster secret that is in progress, nil if there is
// none.
//
//fsm:export
func (s *Subject) SecretRotation() *record.SecretRotation { return s.rotation.ByName[""] }

// Authority returns the cluster's certificate authority, nil if there is none yet.
//
//fsm:export
func (s *Subject) Authority() *record.Authority { return s.authority.ByName[""] }
