// Package users keeps the users and their API keys. It does not check permissions: package httpapi does that when a
// request arrives. User.Epoch is the log index of the password, and tokens from earlier epochs are invalid. The last
// administrator cannot be removed.
//
// Tasks, workflows, schedules, files, events and cached results refer to their owner by name, and remain when
// that user is removed. A new user with the same name would own them. So the name stays reserved: the record of
// the user remains, with User.removed. UserPut.restore creates the user again, who then owns everything as before.
package users

import (
	"bytes"
	"cmp"
	"crypto/sha256"
	"slices"
	"strings"

	"google.golang.org/protobuf/proto"

	"pytasks/fsm/internal/record"
	"pytasks/fsm/internal/subject"
	"pytasks/fsm/internal/tables"
)

// Subject has the users, including removed ones.
type Subject struct {
	table *tables.Resident[*record.User]
}

// New returns the subject for a table.
func New(table *tables.Resident[*record.User]) *Subject { return &Subject{table} }

// Limits that Apply checks must be the same on all nodes: otherwise their states differ.
const (
	MaxUsers   = 10_000 // including removed users; see oldestRemovedUser
	maxHash    = 512    // of a password hash, in bytes
	maxAllowed = 1_000  // patterns for each user
	maxPattern = 255    // bytes
	maxScopes  = 32     // for each user
	maxScope   = 64     // bytes
)

// validUser reports whether the fields are within the limits.
func validUser(c *record.UserPut) bool {
	return ValidUserName(c.Name) && len(c.PasswordHash) <= maxHash &&
		validList(c.AllowedTasks, maxAllowed, maxPattern) && validList(c.Scopes, maxScopes, maxScope)
}

// ValidUserName reports whether a user can have a name: 1 to 64 letters, digits and ._-@
//
//fsm:export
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

// isLastAdmin reports whether u is the only administrator.
func (s *Subject) isLastAdmin(u *record.User) bool {
	if !record.IsAdmin(u) {
		return false
	}
	for _, other := range s.table.ByName {
		if other != u && record.IsAdmin(other) {
			return false
		}
	}
	return true
}

// Put creates or changes a user. A command that changes nothing succeeds, so a repeated command
// does not fail because the user exists. detail tells the audit log what the command changes.
func (s *Subject) Put(in subject.Input, c *record.UserPut) (code record.Code, detail string) {
	old := s.table.ByName[c.Name]
	reserved := old.GetRemoved()
	if reserved {
		old = nil
	}
	isFull := old == nil && !reserved && len(s.table.ByName) >= MaxUsers
	switch {
	case !validUser(c), c.Create && c.PasswordHash == "", isFull && s.oldestRemovedUser() == nil:
		return record.Code_INVALID, ""
	case old == nil && !c.Create && (c.PasswordHash == "" || c.KeepRights):
		return record.Code_NOT_FOUND, "" // there is no password or permission to keep
	case reserved && !c.Restore:
		return record.Code_NAME_RESERVED, ""
	}
	u := updatedUser(in, old, c)
	detail = changesFrom(u, old)
	if reserved {
		detail = "restored"
	}
	if in.Level >= record.Level2 && !sameRights(u, old) {
		detail += ": " + cmp.Or(strings.Join(slices.Concat(u.Scopes, u.AllowedTasks), ", "), "none")
	}
	switch {
	case detail == "":
		return record.Code_OK, detail
	case old != nil && c.Create:
		return record.Code_CONFLICT, detail
	case s.isLastAdmin(old) && !record.IsAdmin(u):
		return record.Code_LAST_ADMIN, detail
	}
	if isFull {
		s.table.Put(s.oldestRemovedUser().Name, nil)
	}
	s.table.Put(u.Name, u)
	return record.Code_OK, detail
}

// oldestRemovedUser returns the record of the user who was removed first, or nil if there is none. If there
// are MaxUsers, a new user replaces it.
func (s *Subject) oldestRemovedUser() (oldest *record.User) {
	for _, u := range s.table.ByName {
		if u.Removed && (oldest == nil ||
			cmp.Or(cmp.Compare(u.ChangedMs, oldest.ChangedMs), cmp.Compare(u.Name, oldest.Name)) < 0) {
			oldest = u
		}
	}
	return oldest
}

// updatedUser returns the new record of a user. It shares no memory with the log entry.
func updatedUser(in subject.Input, old *record.User, c *record.UserPut) *record.User {
	u := &record.User{Name: strings.Clone(c.Name), CreatedMs: in.Clock, ChangedMs: in.Clock}
	if old != nil {
		u.Name, u.PasswordHash, u.Epoch, u.CreatedMs = old.Name, old.PasswordHash, old.Epoch, old.CreatedMs
		u.AllowedTasks, u.Scopes = old.AllowedTasks, old.Scopes
		u.ApiKeys, u.FirstEpoch, u.Narrowed = old.ApiKeys, old.FirstEpoch, old.Narrowed
	}
	if c.PasswordHash != "" && c.PasswordHash != u.PasswordHash {
		if in.Level >= record.Level3 {
			u.FirstEpoch = cmp.Or(u.FirstEpoch, u.Epoch)
		}
		u.PasswordHash, u.Epoch = strings.Clone(c.PasswordHash), in.Index
	}
	if !c.KeepRights {
		u.AllowedTasks, u.Scopes = record.CloneStrings(c.AllowedTasks), record.CloneStrings(c.Scopes)
	}
	keepsAll := includes(u.Scopes, old.GetScopes()) && includes(u.AllowedTasks, old.GetAllowedTasks())
	if in.Level >= record.Level4 && !keepsAll {
		u.Narrowed = in.Index
	}
	return u
}

// includes reports whether list has every text of part.
func includes(list, part []string) bool {
	return !slices.ContainsFunc(part, func(s string) bool { return !slices.Contains(list, s) })
}

// changesFrom describes for the audit log how a record differs from the old one.
func changesFrom(u *record.User, old *record.User) string {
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
func sameRights(u *record.User, other *record.User) bool {
	return slices.Equal(u.AllowedTasks, other.GetAllowedTasks()) && slices.Equal(u.Scopes, other.GetScopes())
}

// Remove removes a user. From Level2 on, the name stays reserved.
func (s *Subject) Remove(in subject.Input, c *record.UserRemove) record.Code {
	u := s.table.ByName[c.Name]
	switch {
	case u == nil, u.Removed:
		return record.Code_NOT_FOUND
	case s.isLastAdmin(u):
		return record.Code_LAST_ADMIN
	}
	if in.Level >= record.Level2 {
		s.table.Put(u.Name, &record.User{Name: u.Name, ChangedMs: in.Clock, Removed: true})
	} else {
		s.table.Put(u.Name, nil)
	}
	return record.Code_OK
}

// Record returns the record with a name, even if that user was removed; nil if there is none.
func (s *Subject) Record(name string) *record.User { return s.table.ByName[name] }

// User returns the record of a user, nil if there is none.
//
//fsm:export
func (s *Subject) User(name string) *record.User {
	if u := s.table.ByName[name]; !u.GetRemoved() {
		return u
	}
	return nil
}

// Users returns the records of all users, sorted by name.
//
//fsm:export
func (s *Subject) Users() []*record.User {
	return slices.DeleteFunc(s.table.Sorted(), (*record.User).GetRemoved)
}

// MaxAPIKeys is how many API keys a user can have. They are part of the user's record, and go with it.
//
//fsm:export
const MaxAPIKeys = 100

// AddKey gives a user an API key.
func (s *Subject) AddKey(in subject.Input, c *record.ApiKeyAdd) record.Code {
	u, k := s.table.ByName[c.User], c.Key
	switch {
	case k == nil || !ValidUserName(k.Name) || len(k.Hash) != sha256.Size || len(k.Inviter) > record.MaxUserName ||
		!validList(k.AllowedTasks, maxAllowed, maxPattern) || !validList(k.Scopes, maxScopes, maxScope):
		return record.Code_INVALID
	case u == nil || u.Removed:
		return record.Code_NOT_FOUND
	case u.KeyWithHash(k.Hash) != nil: // the command was applied before
		return record.Code_OK
	case u.KeyNamed(k.Name) != nil:
		return record.Code_CONFLICT
	case len(u.ApiKeys) >= MaxAPIKeys:
		return record.Code_INVALID
	}
	u = proto.CloneOf(u)
	u.ApiKeys = append(u.ApiKeys, &record.ApiKey{
		Name: strings.Clone(k.Name), Hash: bytes.Clone(k.Hash), Scopes: record.CloneStrings(k.Scopes),
		AllowedTasks: record.CloneStrings(k.AllowedTasks), ExpiresMs: k.ExpiresMs, CreatedMs: in.Clock,
		ReadOnly: k.ReadOnly, Inviter: strings.Clone(k.Inviter), InviterKey: k.InviterKey,
	})
	s.table.Put(u.Name, u)
	return record.Code_OK
}

// RevokeKey removes an API key.
func (s *Subject) RevokeKey(c *record.ApiKeyRevoke) record.Code {
	u := s.table.ByName[c.User]
	if u.KeyWithHash(c.Hash) == nil {
		return record.Code_NOT_FOUND
	}
	u = proto.CloneOf(u)
	u.ApiKeys = slices.DeleteFunc(u.ApiKeys, func(k *record.ApiKey) bool { return bytes.Equal(k.Hash, c.Hash) })
	s.table.Put(u.Name, u)
	return record.Code_OK
}

// RevokeKeysIf removes the API keys of all users that match.
func (s *Subject) RevokeKeysIf(matches func(*record.ApiKey) bool) {
	for _, u := range s.table.ByName {
		if slices.ContainsFunc(u.ApiKeys, matches) {
			u = proto.CloneOf(u)
			u.ApiKeys = slices.DeleteFunc(u.ApiKeys, matches)
			s.table.Put(u.Name, u)
		}
	}
}

// UseKey stores the last use of an API key.
func (s *Subject) UseKey(c *record.ApiKeyUse) record.Code {
	u := s.table.ByName[c.User]
	k := u.KeyWithHash(c.Hash)
	if k == nil {
		return record.Code_NOT_FOUND
	}
	if k.UsedMs != c.UsedMs {
		u = proto.CloneOf(u)
		u.KeyWithHash(c.Hash).UsedMs = c.UsedMs
		s.table.Put(u.Name, u)
	}
	return record.Code_OK
}

// IsRevoked reports whether the API key or the password of an actor has ended, or their user has lost rights.
// actor may be nil.
func (s *Subject) IsRevoked(actor *record.Actor) bool {
	if actor.GetEpoch() == 0 {
		return false
	}
	u := s.table.ByName[actor.User]
	return !u.HadEpoch(actor.Epoch) || u.Narrowed != actor.Narrowed || actor.ByPassword && u.Epoch != actor.Epoch ||
		record.LacksKey(u, actor.ApiKey)
}

// Refuse returns the outcome of a command whose actor is revoked. If the actor has revoked themselves with an earlier
// copy of this command, the outcome is that of any repeated command.
func (s *Subject) Refuse(in subject.Input, c *record.Command) record.Code {
	self, put, revoke := s.table.ByName[in.Actor.User], c.GetUserPut(), c.GetApiKeyRevoke()
	switch {
	case self == nil:
	case self.Removed && c.GetUserRemove().GetName() == self.Name,
		revoke.GetUser() == self.Name && self.KeyWithHash(revoke.Hash) == nil:
		return record.Code_NOT_FOUND
	case !self.Removed && put.GetName() == self.Name && changesFrom(updatedUser(in, self, put), self) == "":
		return record.Code_OK
	}
	return record.Code_ACTOR_REVOKED
}
