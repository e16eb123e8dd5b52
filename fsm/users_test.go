package fsm

import (
	"fmt"
	"slices"
	"strings"
	"testing"

	"google.golang.org/protobuf/proto"

	"pytasks/fsm/internal/subject/users"
)

func hashed(h string) func(*UserPut)         { return func(u *UserPut) { u.PasswordHash = h } }
func scopes(s ...string) func(*UserPut)      { return func(u *UserPut) { u.Scopes = s } }
func allowed(types ...string) func(*UserPut) { return func(u *UserPut) { u.AllowedTasks = types } }
func create(u *UserPut)                      { u.Create = true }
func keepRights(u *UserPut)                  { u.KeepRights = true }
func restore(u *UserPut)                     { u.Restore = true }

// TestUserPut follows a user from creation to removal.
func TestUserPut(t *testing.T) {
	m := newMachine(t)
	is := func(want *User) {
		t.Helper()
		m.mustFlush()
		if got := m.User("ann"); !proto.Equal(got, want) {
			t.Fatalf("entry %d: the user is\n  %v, want\n  %v", m.index, got, want)
		}
	}
	m.gives(Code_NOT_FOUND, userPut("ann", hashed(""), scopes("audit:read")))
	m.gives(Code_NOT_FOUND, userPut("ann", keepRights)) // a new password does not bring back a removed user
	m.gives(Code_INVALID, userPut("ann", create, hashed("")))
	if m.User("ann") != nil {
		t.Fatal("there is a user without a password")
	}
	made := userPut("ann", create, allowed("p.*"), scopes("tasks:read", "tasks:write"))
	m.ok(made)
	want := &User{
		Name: "ann", PasswordHash: "h1", AllowedTasks: []string{"p.*"}, Scopes: []string{"tasks:read", "tasks:write"},
		Epoch: m.index, CreatedMs: m.clock, ChangedMs: m.clock,
	}
	is(want)

	m.clock += 1000
	m.changes = nil
	m.ok(made, userPut("ann", hashed(""), keepRights)) // the same command again, and one that changes nothing
	is(want)
	for _, c := range m.changes {
		if c.Users {
			t.Errorf("the observer was told %+v", c)
		}
	}
	m.gives(Code_CONFLICT, userPut("ann", create, hashed("h2"), allowed("p.*"), scopes("tasks:read", "tasks:write")))
	m.gives(Code_CONFLICT, userPut("ann", create, allowed("p.*")))
	is(want)

	m.ok(userPut("ann", hashed("h2"), keepRights))
	want.PasswordHash, want.Epoch, want.ChangedMs = "h2", m.index, m.clock
	is(want)
	if !m.changes[len(m.changes)-1].Users {
		t.Error("the observer was not told")
	}
	m.clock += 1000
	m.ok(userPut("ann", hashed(""), scopes("packs:write")))
	want.Scopes, want.AllowedTasks, want.ChangedMs = []string{"packs:write"}, nil, m.clock
	is(want)
	m.ok(userRemove("ann"))
	is(nil)
	m.gives(Code_NOT_FOUND, userRemove("ann"))
}

// TestNameOfRemovedUser checks that nobody gets the name of a removed user by accident, and with it everything
// that this user owned.
func TestNameOfRemovedUser(t *testing.T) {
	m := newMachine(t)
	m.ok(userPut("old"), userRemove("old"), levelRaise(Level2), userPut("old"))
	m.ok(userPut("ann", scopes(ScopeAdmin)), userPut("bob", scopes(ScopeAdmin)), userRemove("ann"))
	m.mustFlush()
	if m.User("ann") != nil || len(m.Users()) != 2 {
		t.Errorf("ann was removed, but is %v; the users are %v", m.User("ann"), m.Users())
	}
	m.gives(Code_NOT_FOUND, userRemove("ann"))
	m.gives(Code_NOT_FOUND, userPut("ann", keepRights))
	m.gives(Code_NAME_RESERVED, userPut("ann"))
	m.gives(Code_NAME_RESERVED, userPut("ann", create))
	m.gives(Code_LAST_ADMIN, userRemove("bob"))
	back := userPut("ann", create, restore)
	m.ok(back, back)
	if u := m.User("ann"); u == nil || u.Epoch == 0 || u.Removed || len(u.Scopes) > 0 {
		t.Errorf("after the user was restored, ann is %v, want a new user", u)
	}
	m.mustFlush()
}

// TestUserTwiceInAnEntry checks that a second change in the same log entry has an effect, although
// both have the same index.
func TestUserTwiceInAnEntry(t *testing.T) {
	m := newMachine(t)
	m.do(userPut("ann", create), userPut("ann", hashed("h2")), userPut("bob"), userRemove("bob"))
	if got := m.User("ann"); got.PasswordHash != "h2" || got.Epoch != m.index || len(m.Users()) != 1 {
		t.Errorf("the users are %v", m.Users())
	}
}

// TestUserLimits checks the limits for users.
func TestUserLimits(t *testing.T) {
	many := func(n, size int) []string { return slices.Repeat([]string{strings.Repeat("a", size)}, n) }
	for name, tt := range map[string]struct {
		cmd  *Command
		want Code
	}{
		"longest name":      {userPut("a.B-9_@" + strings.Repeat("x", 57)), Code_OK},
		"long name":         {userPut(strings.Repeat("x", 65)), Code_INVALID},
		"no name":           {userPut(""), Code_INVALID},
		"a space":           {userPut("a b"), Code_INVALID},
		"a slash":           {userPut("a/b"), Code_INVALID},
		"zero":              {userPut("a\x00b"), Code_INVALID},
		"letters of others": {userPut("ä"), Code_INVALID},
		"no UTF-8":          {userPut("a\xff"), Code_INVALID},
		"longest hash":      {userPut("a", hashed(strings.Repeat("h", 512))), Code_OK},
		"long hash":         {userPut("a", hashed(strings.Repeat("h", 513))), Code_INVALID},
		"most patterns":     {userPut("a", allowed(many(1000, 255)...)), Code_OK},
		"many patterns":     {userPut("a", allowed(many(1001, 1)...)), Code_INVALID},
		"long pattern":      {userPut("a", allowed(many(1, 256)...)), Code_INVALID},
		"empty pattern":     {userPut("a", allowed("")), Code_INVALID},
		"most scopes":       {userPut("a", scopes(many(32, 64)...)), Code_OK},
		"many scopes":       {userPut("a", scopes(many(33, 1)...)), Code_INVALID},
		"long scope":        {userPut("a", scopes(many(1, 65)...)), Code_INVALID},
		"empty scope":       {userPut("a", scopes("")), Code_INVALID},
	} {
		t.Run(name, func(t *testing.T) {
			m := newMachine(t)
			m.gives(tt.want, tt.cmd)
			if got := len(m.Users()); got != map[Code]int{Code_OK: 1}[tt.want] {
				t.Errorf("%d users", got)
			}
			m.mustFlush()
		})
	}
}

// TestMaxUsers checks the maximum number of users. Existing users can still be changed.
func TestMaxUsers(t *testing.T) {
	m := newMachine(t)
	var cmds []*Command
	for i := range users.MaxUsers {
		cmds = append(cmds, userPut(fmt.Sprint("u", i)))
	}
	m.do(cmds...)
	m.gives(Code_INVALID, userPut("more"))
	m.ok(userPut("u7", hashed("h2")), userRemove("u8"), userPut("more"))
	if got := len(m.Users()); got != users.MaxUsers {
		t.Errorf("%d users, want %d", got, users.MaxUsers)
	}

	// Removed users count, too, but a new user replaces the one who was removed first.
	m.ok(levelRaise(Level2), userRemove("u2"))
	m.clock++
	m.ok(userRemove("u1"), userPut("another"), userPut("u2", restore))
	m.gives(Code_INVALID, userPut("u1"))
}

// TestLastAdmin checks that the last administrator cannot be removed.
func TestLastAdmin(t *testing.T) {
	m := newMachine(t)
	m.ok(userPut("ann", scopes("tasks:read")), userPut("ann", scopes()), userRemove("ann")) // there was no administrator yet
	m.ok(userPut("ann", scopes("tasks:read", ScopeAdmin)), userPut("bob"))
	m.gives(Code_LAST_ADMIN, userRemove("ann"))
	m.gives(Code_LAST_ADMIN, userPut("ann", hashed(""), scopes("tasks:read")))
	m.ok(userRemove("bob"), userPut("ann", hashed("h2"), keepRights), userPut("ann", hashed(""), scopes(ScopeAdmin)))
	m.ok(userPut("bob", scopes(ScopeAdmin)), userRemove("ann"))
	m.gives(Code_LAST_ADMIN, userRemove("bob"))
	outs := m.do(userPut("ann", scopes(ScopeAdmin)), userRemove("bob"), userRemove("ann"))
	if outs[1].Code != Code_OK || outs[2].Code != Code_LAST_ADMIN {
		t.Errorf("two admins removed in one entry: %v", outs)
	}
}

// TestUsersReload checks that users, keys and rotation survive a restart, whether they come from
// the store or from the log, and that records do not keep a log entry in memory.
func TestUsersReload(t *testing.T) {
	dir := t.TempDir()
	m := openMachine(t, dir)
	m.index++
	data := encoded(t, m.index, m.clock, userPut("ann", allowed("p.*"), scopes(ScopeAdmin)), keysPut(0, "k1"),
		secretPut(0, &SecretRotation{From: "s1", To: "s2", Sealed: []byte("x"), Phase: 1}))
	m.FSM().Apply(data)
	user := &User{Name: "ann", PasswordHash: "h1", AllowedTasks: []string{"p.*"}, Scopes: []string{"admin"}, Epoch: 1, CreatedMs: m.clock, ChangedMs: m.clock}
	keys := &SigningKeys{Keys: []*SigningKey{{Id: "k1", Algorithm: "EdDSA", Sealed: []byte("k1")}}, Version: 1}
	rotation := &SecretRotation{From: "s1", To: "s2", Sealed: []byte("x"), Phase: 1, Version: 1, StartedMs: m.clock}
	clear(data.Data)
	check := func() {
		t.Helper()
		if !proto.Equal(m.User("ann"), user) || !proto.Equal(m.SigningKeys(), keys) || !proto.Equal(m.SecretRotation(), rotation) {
			t.Fatalf("there are %v, %v, %v; want %v, %v, %v", m.User("ann"), m.SigningKeys(), m.SecretRotation(), user, keys, rotation)
		}
	}
	check()
	if err := m.Close(); err != nil {
		t.Fatal(err)
	}
	m = openMachine(t, dir)
	defer m.Close()
	check()
	other := newMachine(t)
	other.ok(userPut("bob"), keysPut(0, "k9"), secretPut(0, &SecretRotation{To: "s9", Phase: 1}))
	if err := other.FSM().Restore(readCloser{strings.NewReader(string(snapshotBytes(t, m.State)))}); err != nil {
		t.Fatal(err)
	}
	m = other
	check()
	if m.User("bob") != nil {
		t.Error("a user outlived a restore")
	}
	if c := m.changes[len(m.changes)-1]; !c.Reset || !c.Users || !c.SigningKeys || !c.SecretRotation {
		t.Errorf("the observer was told %+v", c)
	}
}
