package rest

import (
	"cmp"
	"context"
	"fmt"
	"net"
	"net/http"
	"net/url"

	"pytasks/fsm"
	"pytasks/httpapi/internal/access"
)

// An invited node has no users and no keys, so it passes requests on without checking their callers. It may be
// anybody's machine, so the node that answers them believes nothing in their Entrance. This file has both sides.

// prepareAsInvited is prepare on an invited node. It knows only the tokens of its own tasks.
func (c *Call) prepareAsInvited(rt *Route) error {
	c.Caller, c.passes = access.Nobody, rt.Pattern != "" && !isProbe(rt.Pattern)
	c.Task, _ = c.Server.TaskOf(Bearer(c.Request))
	return cmp.Or(c.readQuery(rt), c.readCommon())
}

// metricsPath is the route whose answer an invited node makes itself, although another node checks the caller.
const metricsPath = "/metrics"

// scrapeAsInvited answers with this node's metrics if the caller may read those of another node.
func (c *Call) scrapeAsInvited() (any, error) {
	p := &passing{
		Call: c, method: http.MethodGet, url: url.URL{Path: metricsPath, RawQuery: "name[]=none"}, reads: true,
	}
	answer, err := p.send(c.Request.Context())
	if err != nil {
		return nil, err
	}
	defer answer.Body.Close()
	if answer.StatusCode != http.StatusOK {
		return nil, p.relay(answer)
	}
	return c.route.Handle(c)
}

// Attempts says what runs where. *fsm.State implements it.
type Attempts interface {
	NodeByID(id string) *fsm.Node
	CurrentAttempt(k fsm.Key) (a fsm.Assignment, status fsm.Status, ok bool)
	TaskByKey(k fsm.Key) (*fsm.Task, error)
}

// invitedNode is the other end of a tunnel.
type invitedNode struct {
	id    string
	state Attempts
}

type invitedKey struct{}

// FromInvitedNode returns the context for the requests that the invited node with this id passes on.
func FromInvitedNode(ctx context.Context, id string, state Attempts) context.Context {
	return context.WithValue(ctx, invitedKey{}, &invitedNode{id, state})
}

// runs reports whether the state shows an attempt on the node. It reads only memory.
func (n *invitedNode) runs(t *fsm.Task) bool {
	if len(t.GetKey()) != len(fsm.Key{}) {
		return false
	}
	node := n.state.NodeByID(n.id)
	a, status, _ := n.state.CurrentAttempt(fsm.Key(t.Key))
	return node != nil && status == fsm.Status_STARTED && a.Attempt == t.Attempt &&
		a.NodeBoot.Is(&fsm.NodeBoot{Node: node.Number, Boot: node.Boot})
}

// checkEntrance returns an Entrance with what this node knows itself, and with those parts of the claimed one
// that can only allow less. An error means that another node should answer.
func (a *Server) checkEntrance(ctx context.Context, from *invitedNode, claimed *Entrance) (*Entrance, error) {
	if from.state.NodeByID(from.id) == nil || claimed.task != nil && !from.runs(claimed.task) {
		ctx, cancel := context.WithTimeout(ctx, a.WriteTimeout)
		defer cancel()
		if err := a.CatchUp(ctx); err != nil { // the leader tells the node about a task before it tells this one
			return nil, err
		}
	}
	e := &Entrance{
		Node: from.state.NodeByID(from.id).GetName(), Anonymous: a.Anonymous.AtMost(claimed.Anonymous),
		MaxBody: max(claimed.MaxBody, 0), MaxArgs: max(claimed.MaxArgs, 0),
		TaskEnded: claimed.TaskEnded || claimed.task != nil, Warnings: claimed.Warnings, Shown: claimed.Shown,
		invited: from,
	}
	// The node has chosen its name, which must not look like any other part of a line in the audit log.
	e.Addr = net.JoinHostPort(fmt.Sprintf("invited node %.64s", url.QueryEscape(e.Node)), "0")
	if !from.runs(claimed.task) {
		return e, nil
	}
	t, err := from.state.TaskByKey(fsm.Key(claimed.task.Key))
	if from.runs(t) {
		e.task = t
	}
	return e, err
}

// isInvited reports whether an invited node has passed the request on. e may be nil.
func (e *Entrance) isInvited() bool { return e != nil && e.invited != nil }

// loginAddr returns the address under which attempts to log in count. All invited nodes share one, because
// one invitation can make any number of them.
func (c *Call) loginAddr() string {
	if c.Entrance.isInvited() {
		return "invited nodes"
	}
	return clientIP(c.Request)
}
