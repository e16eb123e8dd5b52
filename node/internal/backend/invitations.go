package backend

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"pytasks/cluster"
	"pytasks/fsm"
	"pytasks/node/internal/invite"
)

// Invite commits an invitation with the kind and the limits of wanted, and returns its text and its record.
func (a *Nodes) Invite(ctx context.Context, wanted *fsm.Invitation, ttl time.Duration) (string, *fsm.Invitation, error) {
	return a.Issuer.Issue(ctx, invite.Options{
		Temporary: wanted.Temporary, TTL: ttl, MaxUses: int(wanted.MaxUses), Users: wanted.Users, Packs: wanted.Packs,
	})
}

// Invitations returns all invitations.
func (a *Nodes) Invitations() []*fsm.Invitation { return a.State.Invitations() }

// HasUser reports whether a user exists.
func (a *Nodes) HasUser(name string) bool { return a.State.User(name) != nil }

// RemoveWithReport is Remove. An invited node is removed even if it runs, or if the cluster has forgotten all but its
// credential. The report then says what has ended with it.
func (a *Nodes) RemoveWithReport(ctx context.Context, nameOrID string, force bool) (report string, err error) {
	id := a.idOf(nameOrID)
	if id != "" && a.State.NodeCredential(id) == nil && a.State.NodeByID(id).GetInvited() == nil {
		return "", a.Remove(ctx, nameOrID, force)
	}
	// A machine has several credentials with its name if it has come with several invitations.
	credentials := slices.DeleteFunc(a.State.NodeCredentials(), func(c *fsm.NodeCredential) bool {
		return c.NodeId != id && c.NodeId != nameOrID && c.Name != nameOrID
	})
	if id == "" && len(credentials) == 0 {
		return "", fsm.ErrNotFound
	}
	report = "It was an invited node, and its access has ended."
	for _, c := range credentials {
		if i := a.State.Invitation(c.Invitation); i != nil && i.Pool == "" {
			report += fmt.Sprintf(" Its invitation %s is revoked; other nodes that have joined with it stay.", i.Id)
		}
		remove := &fsm.CredentialRemove{NodeId: c.NodeId, RevokeInvitation: true}
		_, err := a.Queue.Do(ctx, &fsm.Command{Kind: &fsm.Command_CredentialRemove{CredentialRemove: remove}})
		if err != nil && !errors.Is(err, fsm.ErrNotFound) {
			return "", err
		}
	}
	if id == "" {
		return report, nil
	}
	if err = a.remove(ctx, id, force); errors.Is(err, cluster.ErrUnknownMember) { // it has noticed, and is gone
		err = nil
	}
	return report, err
}
