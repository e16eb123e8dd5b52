package fsm

import (
	"context"
	"errors"
	"testing"

	"pytasks/fsm/internal/record"
)

// withKey returns the actor for a request of ann with an API key, as a node sees it now.
func withKey(m *machine, secret string) *Actor {
	u := m.User("ann")
	return &Actor{User: u.Name, Epoch: u.Epoch, Narrowed: u.Narrowed, ApiKey: u.KeyWithHash(keyHash(secret)).ID()}
}

func from(a *Actor, c *Command) *Command {
	c.Actor = a
	return c
}

// TestRevoked checks which changes end which kind of credential, between a request and its command.
func TestRevoked(t *testing.T) {
	both := scopes("tasks:write", "audit:read")
	for name, c := range map[string]struct {
		changes          []*Command
		key, token, task bool // whether it ends
	}{
		"revoked key":         {changes: []*Command{apiKeyRevoke("ann", "1"), apiKeyAdd("ann", "web", "3")}, key: true},
		"another revoked key": {changes: []*Command{apiKeyRevoke("ann", "2")}},
		"new password":        {changes: []*Command{userPut("ann", both, hashed("h2"))}, token: true},
		"more rights":         {changes: []*Command{userPut("ann", scopes("audit:read", "tasks:read", "tasks:write"))}},
		"fewer rights":        {[]*Command{userPut("ann", scopes("audit:read"))}, true, true, true},
		"removed user":        {[]*Command{userRemove("ann")}, true, true, true},
		"restored user":       {[]*Command{userRemove("ann"), userPut("ann", both, create, restore)}, true, true, true},
		"new signing key":     {changes: []*Command{keysPut(2, "k2", "k1-long")}},
		"dropped signing key": {changes: []*Command{keysPut(2, "k2")}, token: true},
	} {
		t.Run(name, func(t *testing.T) {
			m := newMachine(t)
			m.ok(levelRaise(Level4), keysPut(0, "k1-long"), userPut("ann", both),
				apiKeyAdd("ann", "web", "1"), apiKeyAdd("ann", "other", "2"))
			key, token, ofTask := withKey(m, "1"), withKey(m, ""), withKey(m, "")
			token.ByPassword, token.SigningKey = true, "k1"
			before := from(key, submit(task(1)))
			m.ok(before)
			for _, change := range c.changes {
				m.ok(change)
			}
			m.ok(before) // applied twice, it keeps its outcome
			for i, ends := range []bool{c.key, c.token, c.task} {
				actor, want := []*Actor{key, token, ofTask}[i], Code_OK
				if ends {
					want = Code_ACTOR_REVOKED
				}
				m.gives(want, from(actor, submit(task(2+i))))
				if _, err := m.Task(k(2 + i).String()); errors.Is(err, ErrNotFound) != ends {
					t.Errorf("the task of %v: got %v, want it to exist: %t", actor, err, !ends)
				}
				m.gives(want, from(actor, schedulePut()))
			}
		})
	}
}

// TestRevokeOneself applies commands twice that end the credential with which they were sent.
func TestRevokeOneself(t *testing.T) {
	m := newMachine(t)
	m.ok(levelRaise(Level4), userPut("ann", scopes("users:write")), apiKeyAdd("ann", "web", "1"))
	for _, c := range []*Command{apiKeyRevoke("ann", "1"), userPut("ann", hashed("h2")), userRemove("ann")} {
		c.Actor = withKey(m, "1")
		c.Actor.ByPassword = true
		m.ok(c)
		if record.Kinds[record.NumberOf(c)].Removes {
			m.gives(Code_NOT_FOUND, c) // Queue treats it as a success
		} else {
			m.ok(c)
		}
	}
}

func TestLevelOfActor(t *testing.T) {
	if got := RequiredLevel(from(&Actor{User: "ann", Epoch: 1}, tick(1))); got != Level4 {
		t.Errorf("an actor with an epoch needs level %d, want 4", got)
	}
}

// TestRevokedOnSecondTry: the first try may have worked, so the caller must not hear that nothing has changed.
func TestRevokedOnSecondTry(t *testing.T) {
	inQueue(t, func(_ context.Context, call int, _ []*Command) ([]*Outcome, error) {
		if call == 0 {
			return nil, ErrUnknown
		}
		return []*Outcome{{Code: Code_ACTOR_REVOKED}}, nil
	}, func(t *testing.T, q *Queue, _ *fakeLog) {
		for _, want := range []error{ErrUnknown, ErrRevoked} {
			if err := q.UserRemove(t.Context(), "ann"); !errors.Is(err, want) {
				t.Errorf("got %v, want %v", err, want)
			}
		}
	})
}

// TestRevokeStopsWhatKeySet checks that schedules and webhooks stop with the key that has set them last.
func TestRevokeStopsWhatKeySet(t *testing.T) {
	m := newMachine(t)
	named := func(name string) *Command { return schedulePut(func(p *SchedulePut) { p.Name = name }) }
	m.ok(levelRaise(Level3), userPut("ann", scopes(ScopeAdmin)), apiKeyAdd("ann", "old", "1"), apiKeyAdd("ann", "new", "2"))
	m.ok(from(&Actor{User: "ann"}, named("level 3")))
	m.ok(levelRaise(Level4))
	old, next := withKey(m, "1"), withKey(m, "2")
	m.ok(from(old, named("old")), from(old, named("taken over")), from(withKey(m, ""), named("login")), from(old, webhookPut()))
	m.ok(from(next, named("taken over")))
	m.ok(webhookAck(&WebhookAck{Name: "pager", Version: m.Webhook("pager").Version, Progress: &WebhookProgress{Number: 1}}))
	s := m.Schedule("old")
	m.ok(fire(s.Version, s.NextMs, s.NextMs+1000, nil, func(f *ScheduleFire) { f.Name = s.Name }))
	if m.IsAbandoned(m.Webhook("pager")) || m.Schedule("level 3").Origin != nil {
		t.Errorf("before the revocation: %v, %v", m.Webhook("pager"), m.Schedule("level 3"))
	}

	m.ok(apiKeyRevoke("ann", "1"))
	for _, s := range m.Schedules() {
		if s.Paused != (s.Name == "old") {
			t.Errorf("the schedule %q is paused: %t", s.Name, s.Paused)
		}
	}
	if !m.IsAbandoned(m.Webhook("pager")) {
		t.Error("the webhook of the revoked key still gets events")
	}
	m.ok(from(next, webhookPut(func(p *WebhookPut) { p.Version = m.Webhook("pager").Version })))
	if m.IsAbandoned(m.Webhook("pager")) {
		t.Error("the webhook gets no events after another key has set it")
	}
}

func TestNamesRevokedKey(t *testing.T) {
	m := newMachine(t)
	m.ok(levelRaise(Level3), userPut("ann"), apiKeyAdd("ann", "web", "1"))
	for addr, want := range map[string]bool{"::1": false, "::1 key web": false, "::1 key gone": true, "task a key b": false} {
		if got := m.NamesRevokedKey(&Actor{User: "ann", Addr: addr}); got != want {
			t.Errorf("%s: got %t, want %t", addr, got, want)
		}
	}
}
