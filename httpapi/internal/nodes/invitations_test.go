package nodes_test

import (
	"context"
	"testing"
	"time"

	"pytasks/fsm"
	"pytasks/httpapi"
	"pytasks/httpapi/auth"
	"pytasks/httpapi/internal/test/apitest"
	"pytasks/httpapi/wire"
)

// inviter is a cluster with invitations.
type inviter struct {
	*apitest.FakeCluster
	list []*fsm.Invitation
}

func (i *inviter) Invite(_ context.Context, wanted *fsm.Invitation, ttl time.Duration) (string, *fsm.Invitation, error) {
	wanted.ExpiresMs = time.Now().Add(ttl).UnixMilli()
	return "text", wanted, nil
}

func (i *inviter) Invitations() []*fsm.Invitation                                 { return i.list }
func (i *inviter) HasUser(string) bool                                            { return true }
func (i *inviter) RemoveWithReport(context.Context, string, bool) (string, error) { return "", nil }

func withInvitations(list ...*fsm.Invitation) *apitest.Setup {
	return apitest.New(func(o *httpapi.Options) { o.Cluster = &inviter{o.Cluster.(*apitest.FakeCluster), list} })
}

func TestStatusOfInvitation(t *testing.T) {
	later := time.Now().Add(time.Hour).UnixMilli()
	for _, tt := range []struct {
		invitation *fsm.Invitation
		want       string
	}{
		{&fsm.Invitation{ExpiresMs: later, MaxUses: 2, Uses: 1}, "open"},
		{&fsm.Invitation{ExpiresMs: later, Uses: 9}, "open"},
		{&fsm.Invitation{ExpiresMs: later, MaxUses: 1, Uses: 1}, "used"},
		{&fsm.Invitation{ExpiresMs: 1, MaxUses: 1}, "expired"},
		{&fsm.Invitation{ExpiresMs: later, MaxUses: 1, Pool: "gpu", Failure: "exit status 3"}, "failed"},
		{&fsm.Invitation{ExpiresMs: later, MaxUses: 1, Pool: "gpu", Closed: true}, "failed"},
	} {
		s := withInvitations(tt.invitation)
		w := s.Do("GET", "/invitations", "", "Authorization", s.Accounts.Add(t, "root", []string{auth.Admin}, nil))
		if got := apitest.DecodeAs[wire.InvitationList](t, w).Invitations[0].Status; got != tt.want {
			t.Errorf("%v: got the status %q, want %q", tt.invitation, got, tt.want)
		}
	}
}
