package fsm

import (
	"bytes"
	"crypto/sha256"
	"encoding/binary"
	"slices"
	"strings"

	"google.golang.org/protobuf/proto"
)

// MaxAPIKeys is how many API keys a user can have. They are part of the user's record, and go with it.
const MaxAPIKeys = 100

// KeyWithHash returns the user's API key with this hash, or nil. It is safe to call on a nil user. The time
// that it takes shows nothing of use, because a hash does not lead to its key.
func (u *User) KeyWithHash(hash []byte) *ApiKey {
	for _, k := range u.GetApiKeys() {
		if bytes.Equal(k.Hash, hash) {
			return k
		}
	}
	return nil
}

// KeyNamed returns the user's API key with this name, or nil. It is safe to call on a nil user.
func (u *User) KeyNamed(name string) *ApiKey {
	for _, k := range u.GetApiKeys() {
		if k.Name == name {
			return k
		}
	}
	return nil
}

// ID returns the number by which commands and records refer to the key: the beginning of its hash. It is 0 for nil.
func (k *ApiKey) ID() uint64 {
	if k == nil {
		return 0
	}
	return binary.BigEndian.Uint64(k.Hash) | 1
}

// lacksKey reports whether id is that of an API key which the user does not have.
func (u *User) lacksKey(id uint64) bool {
	return id != 0 && !slices.ContainsFunc(u.GetApiKeys(), func(k *ApiKey) bool { return k.ID() == id })
}

// HadEpoch reports whether the user has this epoch now, or had it before a new password. That is not so for
// the epochs from before they were removed and restored. It is false for a nil user.
func (u *User) HadEpoch(epoch uint64) bool {
	return u != nil && (epoch == u.Epoch || u.FirstEpoch != 0 && u.FirstEpoch <= epoch && epoch < u.Epoch)
}

func (a *applier) apiKeyAdd(c *ApiKeyAdd) (*Outcome, error) {
	u, k := a.users[c.User], c.Key
	switch {
	case k == nil || !ValidUserName(k.Name) || len(k.Hash) != sha256.Size ||
		!validList(k.AllowedTasks, maxAllowed, maxPattern) || !validList(k.Scopes, maxScopes, maxScope):
		return &Outcome{Code: Code_INVALID}, nil
	case u == nil || u.Removed:
		return &Outcome{Code: Code_NOT_FOUND}, nil
	case u.KeyWithHash(k.Hash) != nil: // the command was applied before
		return &Outcome{}, nil
	case u.KeyNamed(k.Name) != nil:
		return &Outcome{Code: Code_CONFLICT}, nil
	case len(u.ApiKeys) >= MaxAPIKeys:
		return &Outcome{Code: Code_INVALID}, nil
	}
	u = proto.CloneOf(u)
	u.ApiKeys = append(u.ApiKeys, &ApiKey{
		Name: strings.Clone(k.Name), Hash: bytes.Clone(k.Hash), Scopes: cloneStrings(k.Scopes),
		AllowedTasks: cloneStrings(k.AllowedTasks), ExpiresMs: k.ExpiresMs, CreatedMs: a.clock(),
		ReadOnly: k.ReadOnly,
	})
	a.putUser(u.Name, u)
	return &Outcome{}, nil
}

func (a *applier) apiKeyRevoke(c *ApiKeyRevoke) (*Outcome, error) {
	u := a.users[c.User]
	if u.KeyWithHash(c.Hash) == nil {
		return &Outcome{Code: Code_NOT_FOUND}, nil
	}
	id := u.KeyWithHash(c.Hash).ID()
	a.pauseSchedules(func(s *Schedule) bool { return s.Origin.GetApiKey() == id })
	u = proto.CloneOf(u)
	u.ApiKeys = slices.DeleteFunc(u.ApiKeys, func(k *ApiKey) bool { return bytes.Equal(k.Hash, c.Hash) })
	a.putUser(u.Name, u)
	return &Outcome{}, nil
}

func (a *applier) apiKeyUse(c *ApiKeyUse) (*Outcome, error) {
	u := a.users[c.User]
	k := u.KeyWithHash(c.Hash)
	if k == nil {
		return &Outcome{Code: Code_NOT_FOUND}, nil
	}
	if k.UsedMs != c.UsedMs {
		u = proto.CloneOf(u)
		u.KeyWithHash(c.Hash).UsedMs = c.UsedMs
		a.putUser(u.Name, u)
	}
	return &Outcome{}, nil
}
