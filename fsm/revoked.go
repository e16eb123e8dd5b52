package fsm

import (
	"slices"
	"strings"
)

// isRevoked reports whether the key or the token of the current command's sender has ended since a node accepted
// it, or their user has lost rights. That node may have been stalled, or the request may have taken long.
func (a *applier) isRevoked() bool {
	actor := a.actor
	if a.keys.IsRevoked(actor) {
		return true
	}
	if actor.GetEpoch() == 0 {
		return false
	}
	u := a.users[actor.User]
	return !u.HadEpoch(actor.Epoch) || u.Narrowed != actor.Narrowed || actor.ByPassword && u.Epoch != actor.Epoch ||
		lacksKey(u, actor.ApiKey)
}

// refuseRevoked returns the outcome of a command for which isRevoked is true. A Submit that was applied before the
// revocation keeps its outcome, and so does a command with which its sender has revoked themselves. For other
// commands, see Queue.send.
func (a *applier) refuseRevoked(c *Command) (*Outcome, error) {
	self, put, revoke := a.users[a.actor.User], c.GetUserPut(), c.GetApiKeyRevoke()
	switch {
	case self == nil:
	case self.Removed && c.GetUserRemove().GetName() == self.Name,
		revoke.GetUser() == self.Name && self.KeyWithHash(revoke.Hash) == nil:
		return &Outcome{Code: Code_NOT_FOUND}, nil
	case !self.Removed && put.GetName() == self.Name && changesFrom(a.updatedUser(self, put), self) == "":
		return &Outcome{}, nil
	}
	if tasks := c.GetSubmit().GetTasks(); len(tasks) > 0 && len(tasks[0].Key) == len(Key{}) {
		if old, err := a.task(Key(tasks[0].Key)); err != nil {
			return nil, err
		} else if old != nil {
			return a.alreadyApplied(c.GetSubmit())
		}
	}
	return &Outcome{Code: Code_ACTOR_REVOKED}, nil
}

// KeyInAddr separates the address in Actor.addr from the name of the API key that the caller has sent.
const KeyInAddr = " key "

// NamesRevokedKey reports whether an actor from below Level4 names an API key that its user does not have. Apply
// cannot check that while older nodes may replay the log, so the leader does.
func (s *State) NamesRevokedKey(a *Actor) bool {
	_, name, hasKey := strings.Cut(a.GetAddr(), KeyInAddr)
	return hasKey && a.Epoch == 0 && !a.FromTask() && s.User(a.User).KeyNamed(name) == nil
}

// includes reports whether list has every text of part.
func includes(list, part []string) bool {
	return !slices.ContainsFunc(part, func(s string) bool { return !slices.Contains(list, s) })
}
