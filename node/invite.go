package node

import (
	"cmp"
	"context"
	"errors"
	"net"

	"pytasks/cluster"
	"pytasks/node/internal/invite"
)

// redeemInvitation gets the cluster's secret or a credential for the invitation in --join, if there is one.
func (n *Node) redeemInvitation(ctx context.Context) error {
	if n.cfg.Invitation == nil {
		return nil
	}
	return invite.Join(ctx, &n.cfg, n.dir, n.host.Network, n.log.With("component", "invite"))
}

// openInvitations creates the issuer of invitations.
func (n *Node) openInvitations() error {
	n.invitations = invite.NewIssuer(invite.Config{
		State: n.state, Queue: n.queue, Cluster: n.link, Ready: n.link.ready, Authority: n.authority,
		Secrets: n.secrets.Ring(), RequireTLS: n.cfg.RequireTLS, Now: n.host.Now, Logger: n.log,
	})
	return nil
}

// setVisitors lets machines with an invitation in, or makes this node one of them.
func (n *Node) setVisitors(cfg *cluster.Config) {
	if n.cfg.Invited != nil {
		cfg.Invitation = (*cluster.Invitation)(n.cfg.Invited)
		n.openDirect(cfg.Invitation.Addrs)
	} else if n.secrets.Ring() != nil {
		cfg.Visitors = n.invitations
	}
}

// openDirect lets this invited node exchange large content with others. gateways are addresses of the cluster.
func (n *Node) openDirect(gateways []string) {
	network := cluster.WithDefaults(n.host.Network)
	n.link.direct.Dial = network.Dial
	n.link.direct.Listen = func() (net.Listener, error) {
		route := cluster.FindRoute(gateways)
		if ip := cmp.Or(route.Source, route.Local); ip != "" {
			return network.Listen(net.JoinHostPort(ip, "0"))
		}
		return nil, errors.New("no route to the cluster")
	}
	n.onClose(n.link.direct.Close)
}
