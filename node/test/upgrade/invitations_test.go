package upgrade

import (
	"bytes"
	"encoding/binary"
	"fmt"
	"hash/crc32"
	"math/big"
	"net/http"
	"strings"
	"time"

	"pytasks/node/internal/invitetext"
	"pytasks/node/test/harness"
)

// invitations is what useInvitations has left in a cluster. It is saved with the data directories of each release, so
// its fields can only be added to.
type invitations struct {
	Authority string `json:"authority"` // the response to GET /authority
	Open      string `json:"open"`      // a temporary invitation
	Revoked   string `json:"revoked"`   // likewise
	Views     views  `json:"views"`
}

// useInvitations creates invitations that last as long as possible, and revokes one. It needs level 4.
func useInvitations(s session) *invitations {
	s.T.Helper()
	create := func(options string) []byte {
		return s.do(http.MethodPost, "/invitations", `{"expires":"366d",`+options+`}`)
	}
	create(`"max_uses":0`)
	open := create(`"temporary":true,"max_uses":2,"users":["admin"],"packs":["test"]`)
	revoked := create(`"temporary":true`)
	s.do(http.MethodDelete, "/invitations/"+harness.StringField(revoked, "id"), "")
	v := &invitations{
		Authority: string(s.do(http.MethodGet, "/authority", "")), Views: views{},
		Open: harness.StringField(open, "invitation"), Revoked: harness.StringField(revoked, "invitation"),
	}
	v.Views.keep(s, "/invitations")
	return v
}

// restored says that the cluster was restored from a snapshot, which revokes all invitations.
func (v *invitations) restored() { v.Revoked, v.Open = v.Open, "" }

// finish checks that the cluster has its authority, and that a machine can join only with the open invitation.
func (v *invitations) finish(s session) {
	t := s.T
	t.Helper()
	if got := string(s.do(http.MethodGet, "/authority", "")); got != v.Authority {
		t.Errorf("got the authority %s, want %s", got, v.Authority)
	}
	revoked, err := invitetext.Parse(v.Revoked)
	must(t, err)
	if time.Until(revoked.Expires) < time.Hour {
		t.Log("the saved invitations have expired; TestUpgrade makes new ones")
		return
	}
	ps := harness.Cluster{s.Process}
	refused := ps.NewInvited("refused", readdress(s, v.Revoked))
	refused.Start()
	if code := refused.WaitExit(time.Minute); code == 0 || !strings.Contains(refused.Log(), "revoked") {
		t.Errorf("with a revoked invitation, a node ended with %d, want an error that says so", code)
	}
	if v.Open != "" {
		v.Views.check(s)
		guest := ps.NewInvited("guest", readdress(s, v.Open), "--label", "guest=yes")
		guest.Start()
		checkGuestWorks(s)
		guest.Stop()
	}
}

// checkGuestWorks runs a task on the node with the label guest=yes.
func checkGuestWorks(s session) {
	s.T.Helper()
	s.run("3", `{"type":"test.main.add","args":{"x":1,"y":2},"where":{"guest":"yes"}}`)
}

// readdress replaces the addresses in an invitation with that of the session's node, because a cluster that starts on
// saved data has other ports.
func readdress(s session, invitation string) string {
	s.T.Helper()
	parsed, err := invitetext.Parse(invitation)
	must(s.T, err)
	prefix, digits, _ := strings.Cut(invitation, "_")
	number, _ := new(big.Int).SetString(digits, 62) // Parse has checked it
	header, _, _ := bytes.Cut(number.Bytes(), []byte(strings.Join(parsed.Addrs, ",")))
	b := append(header, s.ClusterAddr...)
	return fmt.Sprintf("%s_%s", prefix, number.SetBytes(binary.BigEndian.AppendUint32(b, crc32.ChecksumIEEE(b))).Text(62))
}
