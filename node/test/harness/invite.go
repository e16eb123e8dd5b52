package harness

import (
	"encoding/json"
	"strings"
)

// Invite runs "pytasks invite" with flags at this node, and returns the value for --join.
func (p *Process) Invite(flags ...string) string {
	p.T.Helper()
	var answer struct{ Invitation string }
	Eventually(p.T, ReadyTimeout, "an invitation", func() error { // a busy cluster may have no leader for a moment
		out, err := p.TryCLI(append([]string{"invite", "--json", "--addr", p.URL}, flags...)...)
		if err != nil {
			return err
		}
		return json.NewDecoder(strings.NewReader(out[max(0, strings.IndexByte(out, '{')):])).Decode(&answer)
	})
	return answer.Invitation
}

// NewInvited returns a node without the secret, which joins with an invitation. Start starts it.
func (ps Cluster) NewInvited(name, invitation string, flags ...string) *Process {
	ps[0].T.Helper()
	p := NewProcess(ps[0].T, name, append([]string{"--join", invitation}, flags...)...)
	p.Env = nil
	return p
}

// StartInvited starts a node with a new temporary invitation, and returns at once. flags are those of the node.
// For an invitation with limits, use Invite and NewInvited.
func (ps Cluster) StartInvited(name string, flags ...string) *Process {
	ps[0].T.Helper()
	p := ps.NewInvited(name, ps.withHidden().Running()[0].Invite("--temporary"), flags...)
	p.Start()
	return p
}
