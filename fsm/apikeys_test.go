package fsm

import (
	"crypto/sha256"
	"fmt"
	"testing"
)

func keyHash(secret string) []byte {
	sum := sha256.Sum256([]byte(secret))
	return sum[:]
}

func apiKeyAdd(user, name, secret string) *Command {
	key := &ApiKey{Name: name, Hash: keyHash(secret), Scopes: []string{"tasks:read"}, ExpiresMs: 9, UsedMs: 5}
	return &Command{Kind: &Command_ApiKeyAdd{ApiKeyAdd: &ApiKeyAdd{User: user, Key: key}}}
}

func apiKeyRevoke(user, secret string) *Command {
	return &Command{Kind: &Command_ApiKeyRevoke{ApiKeyRevoke: &ApiKeyRevoke{User: user, Hash: keyHash(secret), Name: "web"}}}
}

func apiKeyUse(user, secret string, at int64) *Command {
	return &Command{Kind: &Command_ApiKeyUse{ApiKeyUse: &ApiKeyUse{User: user, Hash: keyHash(secret), UsedMs: at}}}
}

// TestAPIKeys follows keys through repeated commands, a new password and the removal of their user.
func TestAPIKeys(t *testing.T) {
	m := newMachine(t)
	m.ok(levelRaise(Level3), userPut("ann"), userPut("bob"))
	m.gives(Code_NOT_FOUND, apiKeyAdd("eve", "web", "1"))
	m.gives(Code_INVALID, apiKeyAdd("ann", "a b", "1"))
	m.ok(apiKeyAdd("ann", "web", "1"), apiKeyAdd("ann", "web", "1"), apiKeyAdd("bob", "web", "2"))
	m.gives(Code_CONFLICT, apiKeyAdd("ann", "web", "3"))
	before := m.User("ann")
	m.ok(apiKeyUse("ann", "1", 77), userPut("ann", hashed("h2"), scopes("audit:read")))
	m.mustFlush()
	if keys := m.User("ann").ApiKeys; len(keys) != 1 || keys[0].UsedMs != 77 || keys[0].CreatedMs != m.clock {
		t.Errorf("after a use and a new password, the keys are %v", keys)
	}
	if got := before.ApiKeys[0].UsedMs; got != 0 {
		t.Errorf("a record that a reader holds has the last use %d, want 0", got)
	}

	m.gives(Code_NOT_FOUND, apiKeyRevoke("bob", "1"))
	m.ok(apiKeyRevoke("ann", "1"), apiKeyAdd("ann", "web", "3"))
	m.gives(Code_NOT_FOUND, apiKeyRevoke("ann", "1")) // a repeated command leaves the newer key alone
	m.gives(Code_NOT_FOUND, apiKeyUse("ann", "1", 78))
	for i := 1; i < MaxAPIKeys; i++ {
		m.ok(apiKeyAdd("ann", fmt.Sprint(i), fmt.Sprint("more", i)))
	}
	m.gives(Code_INVALID, apiKeyAdd("ann", "last", "4"))

	m.ok(userRemove("ann"))
	m.gives(Code_NOT_FOUND, apiKeyAdd("ann", "web", "5"))
	m.ok(userPut("ann", create, restore))
	if keys := m.User("ann").ApiKeys; len(keys) > 0 {
		t.Errorf("a restored user has %d keys, want none", len(keys))
	}
}

// TestHadEpoch checks that the tasks of a user stay theirs after new passwords, but not after a removal.
func TestHadEpoch(t *testing.T) {
	m := newMachine(t)
	m.ok(levelRaise(Level3))
	var epochs []uint64
	for _, hash := range []string{"h1", "h2", "h3"} {
		m.ok(userPut("ann", hashed(hash)))
		epochs = append(epochs, m.User("ann").Epoch)
		for _, epoch := range epochs {
			if u := m.User("ann"); !u.HadEpoch(epoch) || u.HadEpoch(0) || u.HadEpoch(m.index+1) {
				t.Errorf("%v should have had the epoch %d, and none before or after their own", u, epoch)
			}
		}
	}
	m.ok(userRemove("ann"))
	m.ok(userPut("ann", create, restore))
	m.ok(userPut("ann", hashed("h4")))
	for _, epoch := range epochs {
		if m.User("ann").HadEpoch(epoch) {
			t.Errorf("the restored user has had the epoch %d of the removed one", epoch)
		}
	}
}
