package up

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"pytasks/cluster/secret"
	"pytasks/node/internal/up/plan"
	"pytasks/node/internal/up/protocol"
)

// take takes a step that changes something. After an error, no further step is taken.
func (r *run) take(ctx context.Context, step plan.Step) error {
	first := step.Hosts[0]
	specs := map[*host]protocol.Spec{}
	for _, h := range step.Hosts {
		specs[h] = r.state.Spec(h, step.Layout)
	}
	switch step.Action {
	case plan.Found:
		return r.found(ctx, step.Hosts, specs)
	case plan.Start, plan.Join:
		r.start(ctx, step, specs)
	case plan.Restart:
		if n := first.MemberIn(r.state.Lead().View).Running; n > 0 {
			r.note(first, "its node has unfinished tasks (%d); those that outlast its drain-timeout start again", n)
		}
		if err := r.install(ctx, first, specs[first]); err != nil {
			return fmt.Errorf("%s: %w\nNo further node was changed", first.SSH, err)
		}
	case plan.Attach:
		if !first.Listed { // after an interruption, `down` must find the node and its key
			first.Listed = true
			if err := r.remember(ctx); err != nil {
				return err
			}
		}
		try(step.Hosts, func(h *host) error { return r.attach(ctx, h, step.Layout.Gateway(h), specs[h]) })
	case plan.Evict:
		r.note(first, "removing its lost node from the cluster")
		lead := r.state.Lead()
		try(step.Hosts, func(*host) error { return r.call(ctx, lead, "remove", step.Node, nil) }) // refuses if it runs
	case plan.Demote:
		gateway := step.Layout.Gateway(first)
		if err := r.call(ctx, gateway, "evict", first.ID, nil); err != nil {
			first.Trouble = "cannot take its vote: " + err.Error()
			return nil
		}
		fallthrough
	case plan.Reset:
		try(step.Hosts, func(h *host) error { h.Started = false; return r.call(ctx, h, "reset", nil, nil) })
	case plan.Halt:
		return each(step.Hosts, func(h *host) error { return r.call(ctx, h, "halt", nil, &h.Position) })
	case plan.Recover:
		r.note(first, "recovering the cluster from node %s", first.NodeName)
		for _, h := range r.state.Hosts {
			h.Position, h.Started = nil, false
		}
		return each(step.Hosts, func(h *host) error { return r.call(ctx, h, "recover", nil, nil) })
	case plan.Revoke:
		return r.revoke(ctx, first, step.Node)
	}
	return nil
}

func (r *run) install(ctx context.Context, h *host, spec protocol.Spec) error {
	switch {
	case h.Installed != "" && h.Installed != h.Version:
		r.note(h, "changing node %s from %s to %s", spec.Name, h.Installed, h.Version)
	case spec.Uplink.Gateway != "":
		r.note(h, "starting node %s, attached to node %s", spec.Name, spec.Uplink.Gateway)
	default:
		r.note(h, "starting node %s at %s", spec.Name, cmp.Or(spec.Address, h.Hostname))
	}
	if h.PortsTaken {
		r.note(h, "another program has one of its ports, so it uses %s", spec.Ports)
	}
	h.Started = true
	if err := r.call(ctx, h, "install", spec, nil); err != nil {
		return err
	}
	if !spec.NoWait {
		r.note(h, "ready")
	}
	h.Differs, h.PortsTaken, h.Installed = false, false, h.Version
	h.Name, h.Ports, h.Running = spec.Name, spec.Ports, true // the agent of 0.4.0 reports these only once
	return nil
}

// found starts a new cluster. If one node fails, the agents remove all.
func (r *run) found(ctx context.Context, hosts []*host, specs map[*host]protocol.Spec) error {
	if r.known.Up != nil {
		r.Say(fmt.Sprintf("no host has data of cluster %q any more; starting a new one", r.Name))
	}
	r.state.Cluster = ""
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	limited, stop := context.WithTimeoutCause(ctx, protocol.CatchUpTime, errors.New("the node takes too long to start"))
	defer stop()
	text := secret.New().Text()
	_ = each(hosts, func(h *host) error {
		spec := specs[h]
		// No node is ready before all have started, so a host that waited for that would fail for a slower one.
		spec.Secret, spec.Founders, spec.NoWait = text, len(hosts), true
		if err := r.install(limited, h, spec); err != nil {
			cancel(fmt.Errorf("%s: %w", h.SSH, err))
		}
		return nil
	})
	for began := time.Now(); ctx.Err() == nil; time.Sleep(poll) {
		r.look(ctx)
		waiting := slices.DeleteFunc(slices.Clone(hosts), func(h *host) bool { return h.Trouble+h.Problem == "" })
		if len(waiting) == 0 {
			return each(hosts, func(h *host) error { r.note(h, "ready"); return nil })
		}
		h := plan.Straggler(waiting)
		if h.Trouble != "" || limited.Err() != nil || time.Since(began) > protocol.Patience && !h.CatchesUp {
			cancel(fmt.Errorf("%s: the node is not ready: %s", h.SSH, cmp.Or(h.Trouble, h.Problem)))
		}
	}
	r.state.Hosts = nil // otherwise, Up would keep the cluster for the nodes that work
	return fmt.Errorf("%w\nThe nodes are removed again", context.Cause(ctx))
}

// start starts nodes of a cluster that exists. A new one that fails stays out of it.
func (r *run) start(ctx context.Context, step plan.Step, specs map[*host]protocol.Spec) {
	lead, text := r.state.Lead(), ""
	for _, h := range append([]*host{lead}, r.state.Members()...) {
		if h != nil && text == "" {
			_ = r.call(ctx, h, "secret", nil, &text) // a node that needs it says so
		}
	}
	try(step.Hosts, func(h *host) error {
		spec := specs[h]
		spec.Secret, spec.NoWait = text, step.Action == plan.Start
		err := r.install(ctx, h, spec)
		if err != nil && step.Action == plan.Join {
			_ = r.call(ctx, lead, "remove", h.NodeName, nil) // usually it has never joined
		}
		return err
	})
}

// attach gives a host a new invitation, and a new key if it needs SSH.
func (r *run) attach(ctx context.Context, h, gateway *host, spec protocol.Spec) error {
	if err := r.call(ctx, h, "stop", false, nil); err != nil {
		return err
	}
	_ = r.call(ctx, gateway, "evict", h.NodeName, nil) // usually the cluster has forgotten it
	if spec.Uplink.SSHPort != 0 {
		grant := protocol.Grant{Node: h.NodeName}
		if err := r.call(ctx, h, "key", nil, &grant.Key); err != nil {
			return err
		}
		if err := r.call(ctx, gateway, "grant", grant, &spec.HostKeys); err != nil {
			return fmt.Errorf("cannot add its key on %s: %w", gateway.SSH, err)
		}
	}
	if err := r.call(ctx, gateway, "invite", nil, &spec.Invitation); err != nil {
		return err
	}
	return r.install(ctx, h, spec)
}

func (r *run) revoke(ctx context.Context, gateway *host, node string) error {
	if err := r.call(ctx, gateway, "grant", protocol.Grant{Node: node}, nil); err != nil {
		return fmt.Errorf("%s: cannot remove the SSH key of node %s: %w", gateway.SSH, node, err)
	}
	r.note(gateway, "removed the SSH key of node %s", node)
	return nil
}
