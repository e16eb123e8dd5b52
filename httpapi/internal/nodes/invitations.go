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
	// Invite commits an invitation with the kind and the limits of wanted. text is the value for --join.
	Invite(ctx context.Context, wanted *fsm.Invitation, lifetime time.Duration) (text string, _ *fsm.Invitation, _ error)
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
	maxInvitationID                      = 16 // in bytes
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
			Method: "POST", Pattern: "/invitations", Needs: auth.Admin, Handle: rest.WithBody(a.invite),
			ID: "addInvitation", Summary: "Create an invitation, with which machines join the cluster",
			Doc: "The answer has the invitation. The cluster stores only the hash of its secret. " +
				"It ends with the API key of this request, if there is one.",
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

func viewInvitation(i *fsm.Invitation, text string, now time.Time) wire.Invitation {
	return wire.Invitation{
		ID: i.Id, Status: statusOf(i, now), Temporary: i.Temporary, Uses: int(i.Uses), MaxUses: int(i.MaxUses),
		Text: text, Users: rest.NotNil(i.Users), Packs: rest.NotNil(i.Packs), Pool: i.Pool, CreatedBy: i.CreatedBy,
		ExpiresAt: time.UnixMilli(i.ExpiresMs).UTC().Format(time.RFC3339Nano),
	}
}

// statusOf returns wire.Invitation.Status.
func statusOf(i *fsm.Invitation, now time.Time) string {
	switch {
	case i.Closed || i.Failure != "":
		return "failed"
	case i.IsUsedUp():
		return "used"
	case i.ExpiresMs <= now.UnixMilli():
		return "expired"
	}
	return "open"
}

// invitations is GET /invitations.
func (a *API) invitations(c *rest.Call) (any, error) {
	list := []wire.Invitation{}
	if inviter, ok := a.Cluster.(Inviter); ok {
		for _, i := range inviter.Invitations() {
			list = append(list, viewInvitation(i, "", c.Server.Now()))
		}
	}
	return wire.InvitationList{Invitations: list}, nil
}

// newInvitation has a name of its own, because errors about the body mention it.
type newInvitation wire.NewInvitation

// invite is POST /invitations.
func (a *API) invite(c *rest.Call, request *newInvitation) (any, error) {
	inviter, ok := a.Cluster.(Inviter)
	if !ok {
		return nil, problem.New(wire.CodeConflict, "This cluster makes no invitations.")
	}
	lifetime, p := request.check(inviter.HasUser)
	if p != nil {
		return nil, p
	}
	if ends := c.APIKey.GetExpiresMs(); ends != 0 { // the invitation must not outlast the key
		lifetime = min(lifetime, time.UnixMilli(ends).Sub(c.Server.Now()))
	}
	text, record, err := inviter.Invite(c.WriteContext(), &fsm.Invitation{
		Temporary: request.Temporary, MaxUses: uint32(*request.MaxUses), Users: request.Users, Packs: request.Packs,
	}, lifetime)
	if err != nil {
		return nil, problem.OfChange(err, "Try again. Nobody can use an invitation whose answer was lost.")
	}
	c.Header()["Cache-Control"] = []string{"no-store"}
	return viewInvitation(record, text, c.Server.Now()), nil
}

// check sets the default of MaxUses, and returns the lifetime of the invitation.
func (n *newInvitation) check(hasUser func(string) bool) (time.Duration, *problem.Problem) {
	n.MaxUses = cmp.Or(n.MaxUses, new(1))
	lifetime, isDuration := permanentLifetime, true
	if jsonbuf.IsSet(n.Expires) {
		lifetime, isDuration = rest.ParseDuration(strings.Trim(string(n.Expires), `"`))
	} else if n.Temporary {
		lifetime = temporaryLifetime
	}
	invalid := func(format string, args ...any) *problem.Problem {
		return problem.Newf(wire.CodeInvalid, format, args...)
	}
	badUser := slices.IndexFunc(n.Users, func(name string) bool { return !hasUser(name) })
	badPack := slices.IndexFunc(n.Packs, func(name string) bool { return taskpacks.CheckName("pack", name) != nil })
	switch {
	case !isDuration || lifetime < time.Second || lifetime > maxLifetime:
		return 0, invalid("expires must be a length of time from 1s to 366d, such as 7d.")
	case *n.MaxUses < 0 || *n.MaxUses > maxUses:
		return 0, invalid("The number of uses must be from 1 to %d, or 0 for any number.", maxUses)
	case !n.Temporary && len(n.Users)+len(n.Packs) > 0:
		return 0, invalid("Limits to users or packs need --temporary, because a permanent node has a copy of everything.")
	case max(len(n.Users), len(n.Packs)) > fsm.MaxInvitedNames:
		return 0, invalid("An invitation can name at most %d users, and as many packs.", fsm.MaxInvitedNames)
	case badUser >= 0:
		return 0, invalid("There is no user %.64q. `pytasks user ls` lists the users.", n.Users[badUser])
	case badPack >= 0:
		return 0, invalid("%.64q is not the name of a pack. `pytasks pack ls` lists the packs.", n.Packs[badPack])
	}
	return lifetime, nil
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
