package nodes_test

import (
	"context"
	"fmt"
	"strings"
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
	return apitest.New(func(o *httpapi.Options) {
		o.Cluster = &inviter{o.Cluster.(*apitest.FakeCluster), list}
		o.Do = func(context.Context, *fsm.Command) (*fsm.Outcome, error) { return &fsm.Outcome{}, nil }
	})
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

// addAdminKey adds the administrator root with an API key, and returns the Authorization header for that key.
func addAdminKey(t *testing.T, s *apitest.Setup, key *fsm.ApiKey) string {
	s.Accounts.Add(t, "root", []string{auth.Admin}, nil)
	var text string
	text, key.Hash = auth.NewAPIKey("root")
	key.Name, key.Scopes, key.UsedMs = "leaked", []string{auth.Admin}, time.Now().UnixMilli()
	s.Accounts.ByName["root"].ApiKeys = []*fsm.ApiKey{key}
	return "Bearer " + text
}

// TestInvitationsExpireWithKey checks invitations for machines, and those to log in.
func TestInvitationsExpireWithKey(t *testing.T) {
	s, key := withInvitations(), &fsm.ApiKey{ExpiresMs: time.Now().Add(time.Hour).UnixMilli()}
	header := addAdminKey(t, s, key)
	for path, body := range map[string]string{
		"/invitations": `{"expires":"30d"}`, "/apikeys": `{"name":"line","invitation":true,"expires":"30d"}`,
	} {
		w := s.Do("POST", path, body, "Authorization", header)
		apitest.WantStatus(t, w, 200)
		got := apitest.DecodeAs[struct {
			ExpiresAt time.Time `json:"expires_at"`
		}](t, w)
		if want := time.UnixMilli(key.ExpiresMs); got.ExpiresAt.Sub(want).Abs() > time.Minute {
			t.Errorf("%s: it lasts until %v, want %v", path, got.ExpiresAt, want)
		}
	}
}

func TestRevokedKeyNamesInvitations(t *testing.T) {
	later := time.Now().Add(time.Hour).UnixMilli()
	ofKey := &fsm.Invitation{Id: "of-key", CreatedBy: "root", ExpiresMs: later}
	s, key := withInvitations(ofKey,
		&fsm.Invitation{Id: "of-password", CreatedBy: "root", ExpiresMs: later, Origin: &fsm.Origin{}},
		&fsm.Invitation{Id: "of-level-4", CreatedBy: "root", ExpiresMs: later},
		&fsm.Invitation{Id: "expired", CreatedBy: "root", ExpiresMs: 1},
	), &fsm.ApiKey{}
	header := addAdminKey(t, s, key)
	ofKey.Origin = &fsm.Origin{ApiKey: key.ID()}
	s.Accounts.Add(t, "bob", nil, nil)
	s.Accounts.ByName["bob"].ApiKeys = []*fsm.ApiKey{{Name: "line", Inviter: "root", InviterKey: key.ID()}}

	got := apitest.DecodeAs[wire.RevokedAPIKey](t, s.Do("DELETE", "/apikeys/root/leaked", "", "Authorization", header))
	lists := fmt.Sprint(got.RevokedInvitations, got.RevokedLogins, got.OpenInvitations)
	if want := "[of-key] [bob] [of-level-4]"; lists != want {
		t.Errorf("got %s, want %s", lists, want)
	}
	for _, name := range []string{`"of-key"`, `"bob"`, `"of-level-4"`} {
		if !strings.Contains(got.Message, name) {
			t.Errorf("the message %q lacks %s", got.Message, name)
		}
	}
}
