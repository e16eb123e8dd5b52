package fsm

import (
	"bytes"
	"cmp"
	"crypto/sha256"
	"slices"
	"strings"

	"google.golang.org/protobuf/proto"

	"pytasks/fsm/internal/record"
)

// ScopeAdmin is the scope of administrators. It includes all permissions.
const ScopeAdmin = "admin"

// Limits that Apply checks must be the same on all nodes: otherwise their states differ.
const (
	maxUsers   = 10_000 // including removed users; see oldestRemovedUser
	maxHash    = 512    // of a password hash, in bytes
	maxAllowed = 1_000  // patterns for each user
	maxPattern = 255    // bytes
	maxScopes  = 32     // for each user
	maxScope   = 64     // bytes
)

// validUser reports whether the fields are within the limits.
func validUser(c *UserPut) bool {
	return ValidUserName(c.Name) && len(c.PasswordHash) <= maxHash &&
		validList(c.AllowedTasks, maxAllowed, maxPattern) && validList(c.Scopes, maxScopes, maxScope)
}

// ValidUserName reports whether a user can have a name: 1 to 64 letters, digits and ._-@
func ValidUserName(name string) bool {
	invalid := func(r rune) bool {
		isAlphanumeric := r >= 'a' && r <= 'z' || r >= 'A' && r <= 'Z' || r >= '0' && r <= '9'
		return !isAlphanumeric && !strings.ContainsRune("._-@", r)
	}
	return name != "" && len(name) <= record.MaxUserName && !strings.ContainsFunc(name, invalid)
}

// validList reports whether there are at most n strings, none of them empty or longer than size.
func validList(list []string, n, size int) bool {
	return len(list) <= n && !slices.ContainsFunc(list, func(s string) bool { return s == "" || len(s) > size })
}

// isAdmin reports whether a user is an administrator. nil is not.
func isAdmin(u *User) bool { return slices.Contains(u.GetScopes(), ScopeAdmin) }

// isLastAdmin reports whether u is the only administrator.
func (a *applier) isLastAdmin(u *User) bool {
	if !isAdmin(u) {
		return false
	}
	for _, other := range a.users {
		if other != u && isAdmin(other) {
			return false
		}
	}
	return true
}

// userPut creates or changes a user. A command that changes nothing succeeds, so a repeated command
// does not fail because the user exists.
func (a *applier) userPut(c *UserPut) (*Outcome, error) {
	old := a.users[c.Name]
	reserved := old.GetRemoved()
	if reserved {
		old = nil
	}
	isFull := old == nil && !reserved && len(a.users) >= maxUsers
	switch {
	case !validUser(c), c.Create && c.PasswordHash == "", isFull && a.oldestRemovedUser() == nil:
		return &Outcome{Code: Code_INVALID}, nil
	case old == nil && !c.Create && (c.PasswordHash == "" || c.KeepRights):
		return &Outcome{Code: Code_NOT_FOUND}, nil // there is no password or permission to keep
	case reserved && !c.Restore:
		return &Outcome{Code: Code_NAME_RESERVED}, nil
	}
	u := a.updatedUser(old, c)
	a.auditDetail = changesFrom(u, old)
	if reserved {
		a.auditDetail = "restored"
	}
	if a.Level() >= Level2 && !sameRights(u, old) {
		a.auditDetail += ": " + cmp.Or(strings.Join(slices.Concat(u.Scopes, u.AllowedTasks), ", "), "none")
	}
	switch {
	case a.auditDetail == "":
		return &Outcome{}, nil
	case old != nil && c.Create:
		return &Outcome{Code: Code_CONFLICT}, nil
	case a.isLastAdmin(old) && !isAdmin(u):
		return &Outcome{Code: Code_LAST_ADMIN}, nil
	}
	if isFull {
		a.mem.Users.Put(a.oldestRemovedUser().Name, nil)
	}
	a.mem.Users.Put(u.Name, u)
	return &Outcome{}, nil
}

// oldestRemovedUser returns the record of the user who was removed first, or nil if there is none. If there
// are maxUsers, a new user replaces it.
func (a *applier) oldestRemovedUser() (oldest *User) {
	for _, u := range a.users {
		if u.Removed && (oldest == nil ||
			cmp.Or(cmp.Compare(u.ChangedMs, oldest.ChangedMs), cmp.Compare(u.Name, oldest.Name)) < 0) {
			oldest = u
		}
	}
	return oldest
}

// updatedUser returns the new record of a user. It shares no memory with the log entry.
func (a *applier) updatedUser(old *User, c *UserPut) *User {
	u := &User{Name: strings.Clone(c.Name), CreatedMs: a.clock(), ChangedMs: a.clock()}
	if old != nil {
		u.Name, u.PasswordHash, u.Epoch, u.CreatedMs = old.Name, old.PasswordHash, old.Epoch, old.CreatedMs
		u.AllowedTasks, u.Scopes = old.AllowedTasks, old.Scopes
		u.ApiKeys, u.FirstEpoch, u.Narrowed = old.ApiKeys, old.FirstEpoch, old.Narrowed
	}
	if c.PasswordHash != "" && c.PasswordHash != u.PasswordHash {
		if a.Level() >= Level3 {
			u.FirstEpoch = cmp.Or(u.FirstEpoch, u.Epoch)
		}
		u.PasswordHash, u.Epoch = strings.Clone(c.PasswordHash), a.changes.Index
	}
	if !c.KeepRights {
		u.AllowedTasks, u.Scopes = record.CloneStrings(c.AllowedTasks), record.CloneStrings(c.Scopes)
	}
	if a.Level() >= Level4 && !(includes(u.Scopes, old.GetScopes()) && includes(u.AllowedTasks, old.GetAllowedTasks())) {
		u.Narrowed = a.changes.Index
	}
	return u
}

// changesFrom describes for the audit log how a record differs from the old one.
func changesFrom(u *User, old *User) string {
	switch {
	case old == nil:
		return "created"
	case u.PasswordHash == old.PasswordHash && sameRights(u, old):
		return ""
	case u.PasswordHash == old.PasswordHash:
		return "rights"
	case sameRights(u, old):
		return "password"
	}
	return "password, rights"
}

// sameRights reports whether two users have the same permissions. nil has none.
func sameRights(u *User, other *User) bool {
	return slices.Equal(u.AllowedTasks, other.GetAllowedTasks()) && slices.Equal(u.Scopes, other.GetScopes())
}

func (a *applier) userRemove(c *UserRemove) (*Outcome, error) {
	u := a.users[c.Name]
	switch {
	case u == nil, u.Removed:
		return &Outcome{Code: Code_NOT_FOUND}, nil
	case a.isLastAdmin(u):
		return &Outcome{Code: Code_LAST_ADMIN}, nil
	}
	if a.Level() >= Level2 {
		a.mem.Users.Put(u.Name, &User{Name: u.Name, ChangedMs: a.clock(), Removed: true})
	} else {
		a.mem.Users.Put(u.Name, nil)
	}
	// Otherwise, they would start again without notice if the user is restored. The schedules of packs do not depend
	// on who installed them.
	a.pauseSchedules(func(s *Schedule) bool { return s.Owner == u.Name && s.Plan.Pack == "" })
	return &Outcome{}, nil
}

// User returns the record of a user, nil if there is none.
func (s *State) User(name string) *User {
	s.mu.RLock()
	defer s.mu.RUnlock()
	if u := s.visible().users[name]; !u.GetRemoved() {
		return u
	}
	return nil
}

// Users returns the records of all users, sorted by name.
func (s *State) Users() []*User {
	s.mu.RLock()
	defer s.mu.RUnlock()
	return slices.DeleteFunc(s.visible().mem.Users.Sorted(), (*User).GetRemoved)
}

// MaxAPIKeys is how many API keys a user can have. They are part of the user's record, and go with it.
const MaxAPIKeys = 100

// lacksKey reports whether id is that of an API key which the user does not have.
func lacksKey(u *User, id uint64) bool {
	return id != 0 && !slices.ContainsFunc(u.GetApiKeys(), func(k *ApiKey) bool { return k.ID() == id })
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
		Name: strings.Clone(k.Name), Hash: bytes.Clone(k.Hash), Scopes: record.CloneStrings(k.Scopes),
		AllowedTasks: record.CloneStrings(k.AllowedTasks), ExpiresMs: k.ExpiresMs, CreatedMs: a.clock(),
		ReadOnly: k.ReadOnly,
	})
	a.mem.Users.Put(u.Name, u)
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
	a.mem.Users.Put(u.Name, u)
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
		a.mem.Users.Put(u.Name, u)
	}
	return &Outcome{}, nil
}
