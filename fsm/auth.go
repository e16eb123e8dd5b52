package fsm

import (
	"bytes"
	"strings"

	"pytasks/fsm/internal/record"
	"pytasks/fsm/internal/tables"
	"pytasks/fsm/store"
)

// Limits that Apply checks must be the same on all nodes: otherwise their states differ.
const (
	maxKeys     = 8
	maxKeyText  = 64       // of an id or an algorithm, in bytes
	maxKeyBytes = 16 << 10 // of a public key, or of an encrypted key or secret, in bytes
)

// Keys of the records in tables.BucketAuth. Those of environment variables begin with envPrefix, and those of
// webhooks with webhookPrefix.
const (
	authKeys     = "keys"
	authRotation = "rotation"
)

// authState has everything that is encrypted with the cluster secret, and the rotation of that
// secret.
type authState struct {
	keys           *SigningKeys            // nil until the first SigningKeysPut
	secretRotation *SecretRotation         // nil if none is in progress
	env            map[string]*EnvVariable // by envKey
	envIndex       uint64                  // see State.EnvIndex; not stored
	webhooks       map[string]*Webhook     // by name
}

func validKey(k *SigningKey) bool {
	return k.Id != "" && len(k.Id) <= maxKeyText &&
		len(k.Algorithm) <= maxKeyText && len(k.SealedBy) <= maxKeyText &&
		len(k.PublicDer) <= maxKeyBytes && len(k.Sealed) <= maxKeyBytes
}

func validRotation(r *SecretRotation) bool {
	return r.To != "" && len(r.To) <= maxKeyText && len(r.From) <= maxKeyText &&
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
	old := a.auth.keys
	same, err := sameBytes(&SigningKeys{Keys: c.Keys}, &SigningKeys{Keys: old.GetKeys()})
	switch {
	case err != nil:
		return nil, err
	case same && c.Version <= old.GetVersion():
		return &Outcome{}, nil
	case c.Version != old.GetVersion():
		return &Outcome{Code: Code_CONFLICT}, nil
	}
	keys := new(SigningKeys)
	if err := a.putAuth(authKeys, &SigningKeys{Keys: c.Keys, Version: a.changes.Index}, keys); err != nil {
		return nil, err
	}
	a.auth.keys, a.changes.SigningKeys = keys, true
	return &Outcome{}, nil
}

// secretRotate starts, continues or ends a rotation. It succeeds if the rotation is already in that
// phase, because the command may be applied twice. StartedMs is when the first phase began.
func (a *applier) secretRotate(c *SecretRotate) (*Outcome, error) {
	old, next := a.auth.secretRotation, c.Rotation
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
	a.changes.SecretRotation = true
	if next == nil {
		a.auditDetail = old.To
		a.auth.secretRotation = nil
		a.mem.Auth.Put(authRotation, nil)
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
	r := new(SecretRotation)
	if err := a.putAuth(authRotation, next, r); err != nil {
		return nil, err
	}
	a.auth.secretRotation = r
	return &Outcome{}, nil
}

// sameSecrets reports whether r and other are phases of the same rotation.
func sameSecrets(r *SecretRotation, other *SecretRotation) bool {
	return r.From == other.From && r.To == other.To && bytes.Equal(r.Sealed, other.Sealed)
}

func sameBytes(a, b record.Message) (bool, error) {
	x, err := a.MarshalVT()
	if err != nil {
		return false, err
	}
	y, err := b.MarshalVT()
	return bytes.Equal(x, y), err
}

// putAuth stores a record in tables.BucketAuth. It also fills in stored, a copy of the record that shares no
// memory with the log entry.
func (a *applier) putAuth(name string, record, stored record.Message) error {
	val, err := record.MarshalVT()
	if err != nil {
		return err
	}
	a.mem.Auth.Put(name, val)
	a.mem.Bytes += len(val)
	return stored.UnmarshalVT(val)
}

func (c *contents) loadAuth(tx store.Tx) error {
	a := &c.auth
	a.env, a.envIndex, a.webhooks = map[string]*EnvVariable{}, c.applied, map[string]*Webhook{}
	return tx.Bucket(tables.BucketAuth).Each(func(k, v []byte) error {
		switch string(k) {
		case authKeys:
			a.keys = new(SigningKeys)
			return a.keys.UnmarshalVT(v)
		case authRotation:
			a.secretRotation = new(SecretRotation)
			return a.secretRotation.UnmarshalVT(v)
		}
		if strings.HasPrefix(string(k), envPrefix) {
			variable := new(EnvVariable)
			a.env[string(k)] = variable
			return variable.UnmarshalVT(v)
		}
		if name, ok := strings.CutPrefix(string(k), webhookPrefix); ok {
			webhook := new(Webhook)
			a.webhooks[name] = webhook
			return webhook.UnmarshalVT(v)
		}
		return store.Damaged("the bucket %s has a record %q", tables.BucketAuth, k)
	})
}

// SigningKeys returns the keys that sign tokens, nil if there are none yet.
func (s *State) SigningKeys() *SigningKeys {
	s.mu.RLock()
	defer s.mu.RUnlock()
	return s.visible().auth.keys
}

// SecretRotation returns the rotation of the cluster secret that is in progress, nil if there is
// none.
func (s *State) SecretRotation() *SecretRotation {
	s.mu.RLock()
	defer s.mu.RUnlock()
	return s.visible().auth.secretRotation
}
