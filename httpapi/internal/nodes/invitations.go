package nodes

import (
	"cmp"
	"context"
	"slices"
	"strings"
	"time"

	"pytasks/fsm"
	"pytasks/httpapi/auth"
	"pytasks/httpapi/internal/jsonbuf"
	"pytasks/httpapi/internal/problem"
	"pytasks/httpapi/internal/rest"
	"pytasks/httpapi/wire"
	"pytasks/taskpacks"
)

// Inviter is a Cluster that machines can join with invitations.
type Inviter interface {
	// Invite commits an invitation with the kind and the limits of wanted. It returns the record, the text for
	// --join, and the addresses in that text.
	Invite(
		ctx context.Context, wanted *fsm.Invitation, lifetime time.Duration,
	) (record *fsm.Invitation, text string, addrs []string, err error)
	// Invitations returns all invitations.
	Invitations() []*fsm.Invitation
	// HasUser reports whether a user exists.
	HasUser(name string) bool
	// RemoveWithReport is Cluster.Remove. For an invited node, it also says what has ended with it.
	RemoveWithReport(ctx context.Context, nameOrID string, force bool) (report string, err error)
}

const (
	// A permanent invitation is worth as much as the cluster's secret, so it is short-lived by default.
	permanentLifetime, temporaryLifetime = time.Hour, 24 * time.Hour
	maxLifetime                          = 366 * 24 * time.Hour
	maxUses                              = 1_000_000
)

// invitationRoutes need the scope admin, like replacing the secret: a permanent invitation gives the secret, and
// a temporary one the code and the variables of tasks.
func (a *API) invitationRoutes() []rest.Route {
	return []rest.Route{
		{
			Method: "GET", Pattern: "/invitations", Needs: auth.Admin, Handle: a.invitations, CatchUp: true,
			ID: "listInvitations", Summary: "List the invitations", Answer: wire.InvitationList{},
		},
		{
			Method: "POST", Pattern: "/invitations", Needs: auth.Admin, Handle: a.invite,
			ID: "addInvitation", Summary: "Create an invitation, with which machines join the cluster",
			Doc:  "The answer has the invitation. The cluster stores only the hash of its secret.",
			Body: newInvitation{}, Answer: wire.Invitation{},
			Errors: rest.Codes(rest.WriteErrors, rest.BodyErrors, wire.CodeInvalid, wire.CodeConflict, wire.CodeUpgradeNeeded),
		},
		{
			Method: "DELETE", Pattern: "/invitations/:id", Needs: auth.Admin, Handle: a.revokeInvitation,
			ID: "revokeInvitation", Summary: "Revoke an invitation", Doc: "Nodes that have joined with it stay.",
			Answer: wire.Done{}, Errors: rest.Codes(rest.WriteErrors, wire.CodeNotFound, wire.CodeUpgradeNeeded),
		},
	}
}

func viewInvitation(i *fsm.Invitation, now time.Time) wire.Invitation {
	text := func(ms int64) string { return time.UnixMilli(ms).UTC().Format(time.RFC3339Nano) }
	v := wire.Invitation{
		ID: i.Id, Temporary: i.Temporary, Status: "open", Uses: int(i.Uses), MaxUses: int(i.MaxUses),
		Users: rest.NotNil(i.Users), Packs: rest.NotNil(i.Packs), Pool: i.Pool, CreatedBy: i.CreatedBy,
		CreatedAt: text(cmp.Or(i.CreatedMs, now.UnixMilli())), ExpiresAt: text(i.ExpiresMs),
	}
	if i.IsUsedUp() {
		v.Status = "used"
	} else if i.Closed || i.ExpiresMs <= now.UnixMilli() {
		v.Status = "expired"
	}
	return v
}

// invitations is GET /invitations.
func (a *API) invitations(c *rest.Call) (any, error) {
	list := []wire.Invitation{}
	if inviter, ok := a.Cluster.(Inviter); ok {
		all := inviter.Invitations()
		slices.SortStableFunc(all, func(a, b *fsm.Invitation) int { return cmp.Compare(a.CreatedMs, b.CreatedMs) })
		for _, i := range all {
			list = append(list, viewInvitation(i, c.Server.Now()))
		}
	}
	return wire.InvitationList{Invitations: list}, nil
}

// newInvitation has a name of its own, because errors about the body mention it.
type newInvitation wire.NewInvitation

// invite is POST /invitations.
func (a *API) invite(c *rest.Call) (any, error) {
	var request newInvitation
	if err := c.ReadStruct(&request); err != nil {
		return nil, err
	}
	inviter, ok := a.Cluster.(Inviter)
	if !ok {
		return nil, problem.New(wire.CodeConflict, "This cluster makes no invitations.")
	}
	wanted, lifetime, err := request.record(inviter.HasUser)
	if err != nil {
		return nil, err
	}
	record, text, addrs, err := inviter.Invite(c.WriteContext(), wanted, lifetime)
	if err != nil {
		return nil, problem.OfChange(err, "Try again. Nobody can use an invitation whose answer was lost.")
	}
	view := viewInvitation(record, c.Server.Now())
	view.Text, view.Addresses = text, addrs
	c.Header()["Cache-Control"] = []string{"no-store"}
	return view, nil
}

// record checks the request, and returns the invitation that it describes.
func (n *newInvitation) record(hasUser func(string) bool) (*fsm.Invitation, time.Duration, error) {
	invalid := func(format string, args ...any) (*fsm.Invitation, time.Duration, error) {
		return nil, 0, problem.Newf(wire.CodeInvalid, format, args...)
	}
	lifetime, isDuration, uses := permanentLifetime, true, *cmp.Or(n.MaxUses, new(1))
	if jsonbuf.IsSet(n.Expires) {
		lifetime, isDuration = rest.ParseDuration(strings.Trim(string(n.Expires), `"`))
	} else if n.Temporary {
		lifetime = temporaryLifetime
	}
	switch {
	case !isDuration || lifetime < time.Second || lifetime > maxLifetime:
		return invalid("expires must be a length of time from 1s to 366d, such as 7d.")
	case uses < 0 || uses > maxUses:
		return invalid("max_uses must be from 1 to %d, or 0 for any number.", maxUses)
	case !n.Temporary && len(n.Users)+len(n.Packs) > 0:
		return invalid("Only a temporary invitation can be limited to users or packs, because a permanent node has everything.")
	case max(len(n.Users), len(n.Packs)) > fsm.MaxInvitedNames:
		return invalid("An invitation can name at most %d users, and as many packs.", fsm.MaxInvitedNames)
	}
	for _, name := range n.Users {
		if !hasUser(name) {
			return invalid("There is no user %.64q. `pytasks user ls` lists the users.", name)
		}
	}
	for _, name := range n.Packs {
		if taskpacks.CheckName("pack", name) != nil {
			return invalid("%.64q is not the name of a pack. `pytasks pack ls` lists the packs.", name)
		}
	}
	unique := func(names []string) []string { return slices.Compact(slices.Sorted(slices.Values(names))) }
	return &fsm.Invitation{
		Temporary: n.Temporary, MaxUses: uint32(uses), Users: unique(n.Users), Packs: unique(n.Packs),
	}, lifetime, nil
}

// revokeInvitation is DELETE /invitations/:id.
func (a *API) revokeInvitation(c *rest.Call) (any, error) {
	id := c.Param("id")
	remove := &fsm.Command_InvitationRemove{InvitationRemove: &fsm.InvitationRemove{Id: id}}
	var err error = fsm.ErrNotFound
	if len(id) <= maxInvitationID && c.Server.Do != nil { // the audit log must not get a whole invitation
		_, err = c.Server.Do(c.WriteContext(), &fsm.Command{Kind: remove})
	}
	if problem.CodeOf(err) == wire.CodeNotFound {
		return nil, problem.New(wire.CodeNotFound, "No invitation has this id. `pytasks invite ls` lists them.")
	} else if err != nil {
		return nil, problem.OfChange(err, "Ask GET /invitations, or try again.")
	}
	return wire.Done{Name: id, Status: "removed"}, nil
}

const maxInvitationID = 16
