package fsm

import (
	"bytes"
	"fmt"
	"maps"
	"slices"

	"google.golang.org/protobuf/proto"
	"pgregory.net/rapid"
)

// The model's tables are never full, and its nodes are never away for a day: see invitations_test.go for that.

func (m *model) authorityPut(c *AuthorityPut) Code {
	switch {
	case len(c.Certificate) == 0 || len(c.Sealed) == 0:
		return Code_INVALID
	case string(c.Certificate) == string(m.authority.GetCertificate()) && string(c.Sealed) == string(m.authority.GetSealed()):
		return Code_OK
	case c.Version != m.authority.GetVersion():
		return Code_CONFLICT
	}
	m.authority = &Authority{Certificate: c.Certificate, Sealed: c.Sealed, SealedBy: c.SealedBy, Version: m.index}
	return Code_OK
}

func (m *model) invitationPut(given *Invitation) Code {
	old := m.invitations[given.Id]
	switch {
	case given.Id == "" || given.ExpiresMs <= 0 || !given.Temporary && (len(given.Users) > 0 || given.Pool != ""):
		return Code_INVALID
	case old == nil && given.CreatedMs != 0:
		return Code_NOT_FOUND
	case old == nil:
		m.dropInvitations(func(i *Invitation) bool { return m.clock()-i.ExpiresMs >= dayMs })
		i := proto.CloneOf(given)
		i.CreatedMs, i.CreatedBy = max(m.clock(), 1), m.sub
		if m.level >= Level5 {
			i.Origin = m.origin(nil)
		}
		m.invitations[i.Id] = i
	case !bytes.Equal(old.Hash, given.Hash):
		return Code_CONFLICT
	case given.CreatedMs != 0:
		old.Closed = given.Closed
	}
	return Code_OK
}

func (m *model) dropInvitations(matches func(*Invitation) bool) {
	maps.DeleteFunc(m.invitations, func(_ string, i *Invitation) bool { return i.Pool == "" && matches(i) })
}

func (m *model) invitationRemove(id string) Code {
	if m.invitations[id] == nil {
		return Code_NOT_FOUND
	}
	delete(m.invitations, id)
	return Code_OK
}

func (m *model) invitationRedeem(c *InvitationRedeem) Code {
	i, old := m.invitations[c.Id], m.credentials[c.NodeId]
	same := func(hash []byte) bool { return bytes.Equal(hash, c.CredentialHash) }
	isKnown := slices.ContainsFunc(slices.Collect(maps.Values(m.nodes)), func(n *Node) bool { return n.Id == c.NodeId })
	switch {
	case old.GetInvitation() == c.Id && same(old.GetHash()):
		return Code_OK
	case i == nil || i.Closed || !bytes.Equal(i.Hash, c.Hash):
		return Code_NOT_FOUND
	case m.clock() >= i.ExpiresMs:
		return Code_STALE
	case slices.ContainsFunc(i.Receipts, same):
		return Code_OK
	case i.MaxUses != 0 && i.Uses == i.MaxUses:
		return Code_FINISHED
	case isKnown && i.Temporary || old != nil:
		return Code_ID_TAKEN
	case i.Temporary:
		m.credentials[c.NodeId] = &NodeCredential{
			NodeId: c.NodeId, Name: c.NodeName, Hash: c.CredentialHash, Invitation: i.Id, Users: i.Users, Pool: i.Pool,
			CreatedMs: m.clock(), SeenMs: m.now,
		}
	default:
		i.Receipts = append(i.Receipts, c.CredentialHash)
	}
	i.Uses++
	return Code_OK
}

func (m *model) credentialRemove(c *CredentialRemove) Code {
	old := m.credentials[c.NodeId]
	if old == nil {
		return Code_NOT_FOUND
	}
	delete(m.credentials, c.NodeId)
	if m.what = old.Name; c.RevokeInvitation && old.Pool == "" {
		delete(m.invitations, old.Invitation)
	}
	return Code_OK
}

// putNode replaces the record of a node, and notes in its credential when it comes, goes or gets another name.
func (m *model) putNode(n *Node) {
	old, c := m.nodes[n.Number], m.credentials[n.Id]
	if c != nil && (old == nil || old.Gone != n.Gone || old.Name != n.Name) {
		c.Name, c.SeenMs, c.Left = n.Name, m.now, n.Gone && n.Draining
	}
	m.nodes[n.Number] = n
}

// invitations compares the authority, the invitations and the credentials.
func (c *comparison) invitations(s *State, want *model) {
	c.t.Helper()
	if got := s.Authority(); !proto.Equal(got, want.authority) {
		c.t.Fatalf("the authority is %v, want %v", got, want.authority)
	}
	if got := s.Invitations(); !sameRecords(got, want.invitations) {
		c.t.Fatalf("invitations are\n%v\nwant\n%v", got, want.invitations)
	}
	if got := s.NodeCredentials(); !sameRecords(got, want.credentials) {
		c.t.Fatalf("credentials are\n%v\nwant\n%v", got, want.credentials)
	}
}

func sameRecords[R proto.Message](got []R, want map[string]R) bool {
	return slices.EqualFunc(got, slices.Sorted(maps.Keys(want)), func(r R, id string) bool { return proto.Equal(r, want[id]) })
}

// drawInvitation draws a command about the authority, an invitation or a credential.
func drawInvitation(rt *rapid.T, m *model) *Command {
	id := rapid.SampledFrom([]string{"i1", "i1", "i1", "i2"}).Draw(rt, "invitation")
	secret := rapid.SampledFrom([]string{id, id, id, id, "other"}).Draw(rt, "secret")
	node := fmt.Sprint("id", rapid.IntRange(1, drawnNodes+2).Draw(rt, "invited node"))
	switch kind := rapid.SampledFrom([]int{49, 49, 49, 47, 47, 50, 48, 46}).Draw(rt, "invitation command"); {
	case kind == 46:
		version := rapid.SampledFrom([]uint64{m.authority.GetVersion(), 0, m.index + 9}).Draw(rt, "version")
		return authorityPut(rapid.SampledFrom([]string{"a", "b", ""}).Draw(rt, "certificate"), version)
	case kind == 48:
		return invitationRemove(id)
	case kind == 50:
		return credentialRemove(node, rapid.Bool().Draw(rt, "revoke"))
	case kind == 49 && len(m.invitations) > 0:
		return redeem(id, node, func(c *InvitationRedeem) {
			c.Hash = digestOf(secret)
			c.CredentialHash = digestOf(node + rapid.SampledFrom([]string{"", "", "other"}).Draw(rt, "credential"))
		})
	}
	return invitationPut(id, m.clock()+rapid.SampledFrom([]int64{60_000, 60_000, 300}).Draw(rt, "lifetime"), func(i *Invitation) {
		i.Hash, i.MaxUses = digestOf(secret), rapid.Uint32Range(0, 2).Draw(rt, "uses")
		i.Temporary = rapid.IntRange(0, 3).Draw(rt, "permanent") < 3
		i.Users = rapid.SampledFrom([][]string{nil, nil, {"ann"}}).Draw(rt, "users")
		i.Pool = rapid.SampledFrom([]string{"", "", "gpu"}).Draw(rt, "pool")
		if rapid.IntRange(0, 3).Draw(rt, "update") == 3 {
			i.CreatedMs, i.Closed = 1, rapid.Bool().Draw(rt, "closed")
		}
	})
}
