package fsm

import (
	"bytes"
	"fmt"
	"slices"
	"strings"
	"testing"
)

const dayMs = 24 * 60 * 60_000

func authorityPut(certificate string, version uint64) *Command {
	put := &AuthorityPut{Certificate: []byte(certificate), Sealed: []byte("key"), SealedBy: "s1", Version: version}
	return &Command{Kind: &Command_AuthorityPut{AuthorityPut: put}}
}

// invitationPut creates a temporary invitation for any number of nodes. Its secret is its id.
func invitationPut(id string, expiresMs int64, opts ...func(*Invitation)) *Command {
	i := &Invitation{Id: id, Hash: digestOf(id), Temporary: true, ExpiresMs: expiresMs}
	for _, o := range opts {
		o(i)
	}
	return &Command{Kind: &Command_InvitationPut{InvitationPut: &InvitationPut{Invitation: i}}}
}

func invitationRemove(id string) *Command {
	return &Command{Kind: &Command_InvitationRemove{InvitationRemove: &InvitationRemove{Id: id}}}
}

func redeem(id, node string, opts ...func(*InvitationRedeem)) *Command {
	c := &InvitationRedeem{Id: id, Hash: digestOf(id), NodeId: node, NodeName: node, CredentialHash: digestOf(node)}
	for _, o := range opts {
		o(c)
	}
	return &Command{Kind: &Command_InvitationRedeem{InvitationRedeem: c}}
}

func credentialRemove(node string, revoke bool) *Command {
	return &Command{Kind: &Command_CredentialRemove{CredentialRemove: &CredentialRemove{NodeId: node, RevokeInvitation: revoke}}}
}

func once(i *Invitation)   { i.MaxUses = 1 }
func ofPool(i *Invitation) { i.Pool = "gpu" }

// invitingCluster returns a cluster with the nodes alpha and beta, and the invitation "open", which lasts.
func invitingCluster(t *testing.T) *machine {
	m := newCluster(t)
	m.ok(levelRaise(Level4), invitationPut("open", m.clock+365*dayMs))
	return m
}

func (m *machine) hasCredentials(want ...string) {
	m.t.Helper()
	var got []string
	for _, c := range m.NodeCredentials() {
		got = append(got, c.NodeId)
	}
	if !slices.Equal(got, want) {
		m.t.Fatalf("got credentials for %q, want %q", got, want)
	}
}

func TestRedeemCountsOnce(t *testing.T) {
	for _, temporary := range []bool{true, false} {
		m := invitingCluster(t)
		m.ok(invitationPut("one", m.clock+1000, once, func(i *Invitation) { i.Temporary = temporary }))
		m.gives(Code_NOT_FOUND, redeem("one", "x", func(c *InvitationRedeem) { c.Hash = digestOf("guess") }))
		m.gives(Code_ID_TAKEN, redeem("open", m.Node(1).Id))
		m.ok(redeem("one", "x"), redeem("one", "x"))
		m.gives(Code_FINISHED, redeem("one", "y"))
		m.gives(Code_FINISHED, redeem("one", "x", func(c *InvitationRedeem) { c.CredentialHash = digestOf("y") }))
		if uses, credential := m.Invitation("one").Uses, m.NodeCredential("x"); uses != 1 || (credential != nil) != temporary {
			t.Errorf("temporary %t: got %d uses and the credential %v", temporary, uses, credential)
		}
		// After its end, an invitation gives the cluster's secret to nobody. A credential stays valid.
		m.clock += 1000
		m.gives(map[bool]Code{true: Code_OK, false: Code_STALE}[temporary], redeem("one", "x"))
	}
}

func TestInvitedNodeKeepsItsLimits(t *testing.T) {
	m := invitingCluster(t)
	m.ok(invitationPut("ann", m.clock+1000, func(i *Invitation) { i.Users = []string{"ann"} }), redeem("ann", "x"))
	m.ok(down(place(2, 1), ReasonWorkerLost, false))
	m.gives(Code_NAME_TAKEN, up("x", "beta", 1))

	register := up("x", "laptop", 1)
	register.GetNodeUp().Http = "http://192.0.2.1"
	m.ok(register)
	if n := m.NodeByID("x"); !n.Temporary || n.Http != "" || !slices.Equal(n.Invited.GetUsers(), []string{"ann"}) {
		t.Errorf("got %v, want a temporary node for ann, without a URL", n)
	}

	m.ok(down(place(3, 1), ReasonWorkerLost, false), redeem("ann", "y"), credentialRemove("x", true))
	m.gives(Code_NOT_FOUND, up("x", "laptop", 2))
	m.gives(Code_NOT_FOUND, redeem("ann", "z"))
	m.gives(Code_ID_TAKEN, redeem("open", "x"))
	m.hasCredentials("y")

	late := up("y", "late", 1) // it has never registered
	late.GetNodeUp().Invited = true
	m.ok(credentialRemove("y", false))
	m.gives(Code_NOT_FOUND, late)
}

func TestOldInvitationsAndCredentialsGo(t *testing.T) {
	m := invitingCluster(t)
	m.ok(invitationPut("short", m.clock+1000), invitationPut("order", m.clock+1000, once, ofPool))
	m.ok(redeem("open", "left"), redeem("open", "runs"), up("left", "left", 1), up("runs", "runs", 1))
	m.clock += 10 * dayMs
	m.ok(down(place(3, 1), ReasonDrain, false), invitationPut("new", m.clock+1000))
	if m.Invitation("short") != nil || m.Invitation("order") == nil {
		t.Errorf("got %v, want the pool's order, and no other expired invitation", m.Invitations())
	}
	m.clock += 29 * dayMs
	m.ok(redeem("open", "a"))
	m.hasCredentials("a", "left", "runs")
	m.clock += dayMs
	m.ok(redeem("open", "b"))
	m.hasCredentials("a", "b", "runs")
}

func TestInvitationsHaveALimit(t *testing.T) {
	m := invitingCluster(t)
	var puts []*Command
	for i := range MaxInvitations - 1 {
		puts = append(puts, invitationPut(fmt.Sprint(i), m.clock+1000, once))
	}
	m.ok(puts...)
	m.gives(Code_QUEUE_FULL, invitationPut("more", m.clock+1000))
	m.ok(redeem("7", "x"), invitationPut("more", m.clock+1000)) // takes the place of the used one
	m.gives(Code_QUEUE_FULL, invitationPut("even more", m.clock+1000))
}

func TestCredentialsHaveALimit(t *testing.T) {
	m := invitingCluster(t)
	m.ok(redeem("open", "runs"), up("runs", "runs", 1))
	for i := range MaxNodeCredentials - 1 { // through commands, this would take seconds
		id := fmt.Sprint(i)
		m.mem.Credentials.Set(id, &NodeCredential{NodeId: id, SeenMs: m.clock})
	}
	m.gives(Code_QUEUE_FULL, redeem("open", "more"))
	m.clock += dayMs
	m.ok(redeem("open", "more"))
	m.hasCredentials("more", "runs")
}

func TestNewClusterKeepsInvitedNodes(t *testing.T) {
	old := invitingCluster(t)
	old.ok(authorityPut("a", 0), redeem("open", "x"), up("x", "laptop", 1))
	m := newMachine(t)
	if err := m.Restore(bytes.NewReader(snapshotBytes(t, old.State))); err != nil {
		t.Fatal(err)
	}
	if _, err := m.StartNewCluster(); err != nil {
		t.Fatal(err)
	}
	m.index, m.clock = m.Applied(), old.clock
	m.ok(up("x", "laptop", 2))
	m.gives(Code_NOT_FOUND, redeem("open", "y"))
	if m.Authority() == nil || m.NodeByID("x").Invited == nil {
		t.Errorf("got the authority %v and the node %v, want both as before", m.Authority(), m.NodeByID("x"))
	}
}

// TestInvitationsEndWithTheirSource checks which changes of ann end what she has made with a key, and with her password.
func TestInvitationsEndWithTheirSource(t *testing.T) {
	for name, c := range map[string]struct {
		level  uint32
		change *Command
		left   string
	}{
		"revoked key":         {Level5, apiKeyRevoke("ann", "1"), "machine-password login-password"},
		"another revoked key": {Level5, apiKeyRevoke("ann", "2"), "machine-key machine-password login-key login-password"},
		"new password":        {Level5, userPut("ann", hashed("h2"), keepRights), "machine-key machine-password login-key login-password"},
		"no administrator":    {Level5, userPut("ann", scopes("users:write")), ""},
		"removed user":        {Level5, userRemove("ann"), ""},
		"revoked at level 4":  {Level4, apiKeyRevoke("ann", "1"), "machine-key machine-password"},
		"demoted at level 4":  {Level4, userPut("ann"), "machine-key machine-password"},
	} {
		m := newCluster(t)
		m.ok(levelRaise(c.level), userPut("root", scopes(ScopeAdmin)), userPut("ann", scopes(ScopeAdmin)), userPut("bob"),
			apiKeyAdd("ann", "web", "1"), apiKeyAdd("ann", "ci", "2"))
		for source, actor := range map[string]*Actor{"key": withKey(m, "1"), "password": {User: "ann"}} {
			m.ok(from(actor, invitationPut("machine-"+source, m.clock+dayMs)))
			if login := apiKeyAdd("bob", "login-"+source, source); c.level >= Level5 {
				login.GetApiKeyAdd().Key.Inviter, login.GetApiKeyAdd().Key.InviterKey = "ann", actor.ApiKey
				m.ok(login)
			}
		}
		m.ok(c.change)
		var left []string
		for _, i := range m.Invitations() {
			left = append(left, i.Id)
		}
		for _, login := range []string{"login-key", "login-password"} {
			if m.User("bob").KeyNamed(login) != nil {
				left = append(left, login)
			}
		}
		if got := strings.Join(left, " "); got != c.left {
			t.Errorf("%s: %q are left, want %q", name, got, c.left)
		}
	}
}
