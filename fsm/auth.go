package fsm

import (
	"bytes"

	"google.golang.org/protobuf/proto"

	"pytasks/fsm/internal/record"
	"pytasks/fsm/internal/subject"
)

// Limits that Apply checks must be the same on all nodes: otherwise their states differ.
const (
	maxKeys     = 8
	maxKeyBytes = 16 << 10 // of a public key, or of an encrypted key or secret, in bytes
)

func validKey(k *SigningKey) bool {
	return k.Id != "" && len(k.Id) <= subject.MaxKeyText &&
		len(k.Algorithm) <= subject.MaxKeyText && len(k.SealedBy) <= subject.MaxKeyText &&
		len(k.PublicDer) <= maxKeyBytes && len(k.Sealed) <= maxKeyBytes
}

func validRotation(r *SecretRotation) bool {
	return r.To != "" && len(r.To) <= subject.MaxKeyText && len(r.From) <= subject.MaxKeyText &&
		len(r.Sealed) <= maxKeyBytes && r.Phase > 0
}

// signingKeysPut replaces the signing keys. If the keys are the same, the command was applied
// before, and it succeeds.
func (a *applier) signingKeysPut(c *SigningKeysPut) (*Outcome, error) {
	if len(c.Keys) == 0 || len(c.Keys) > maxKeys {
		return &Outcome{Code: Code_INVALID}, nil
	}
	for _, k := range c.Keys {
		if !validKey(k) {
			return &Outcome{Code: Code_INVALID}, nil
		}
	}
	old := a.mem.SigningKeys.ByName[""]
	same := proto.Equal(&SigningKeys{Keys: c.Keys}, &SigningKeys{Keys: old.GetKeys()})
	switch {
	case same && c.Version <= old.GetVersion():
		return &Outcome{}, nil
	case c.Version != old.GetVersion():
		return &Outcome{Code: Code_CONFLICT}, nil
	}
	a.mem.SigningKeys.Put("", record.Detach(&SigningKeys{Keys: c.Keys, Version: a.changes.Index}))
	return &Outcome{}, nil
}

// secretRotate starts, continues or ends a rotation. It succeeds if the rotation is already in that
// phase, because the command may be applied twice. StartedMs is when the first phase began.
func (a *applier) secretRotate(c *SecretRotate) (*Outcome, error) {
	old, next := a.mem.Rotation.ByName[""], c.Rotation
	if next != nil && !validRotation(next) {
		return &Outcome{Code: Code_INVALID}, nil
	}
	if old == nil && next == nil {
		return &Outcome{}, nil
	}
	if old != nil && next != nil && c.Version <= old.Version && next.Phase == old.Phase && sameSecrets(next, old) {
		return &Outcome{}, nil
	}
	if c.Version != old.GetVersion() {
		return &Outcome{Code: Code_CONFLICT}, nil
	}
	if next == nil {
		a.auditDetail = old.To
		a.mem.Rotation.Put("", nil)
		return &Outcome{}, nil
	}
	started := a.clock()
	if old != nil && sameSecrets(next, old) {
		started = old.StartedMs
	}
	next = &SecretRotation{
		From: next.From, To: next.To, Sealed: next.Sealed, Phase: next.Phase,
		Version: a.changes.Index, StartedMs: started,
	}
	a.mem.Rotation.Put("", record.Detach(next))
	return &Outcome{}, nil
}

// sameSecrets reports whether r and other are phases of the same rotation.
func sameSecrets(r *SecretRotation, other *SecretRotation) bool {
	return r.From == other.From && r.To == other.To && bytes.Equal(r.Sealed, other.Sealed)
}

// SigningKeys returns the keys that sign tokens, nil if there are none yet.
func (s *State) SigningKeys() *SigningKeys {
	s.mu.RLock()
	defer s.mu.RUnlock()
	return s.visible().mem.SigningKeys.ByName[""]
}

// SecretRotation returns the rotation of the cluster secret that is in progress, nil if there is
// none.
func (s *State) SecretRotation() *SecretRotation {
	s.mu.RLock()
	defer s.mu.RUnlock()
	return s.visible().mem.Rotation.ByName[""]
}
