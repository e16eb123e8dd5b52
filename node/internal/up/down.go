package up

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"

	"pytasks/node/internal/remembered"
	"pytasks/node/internal/up/protocol"
)

// Down stops all nodes of a cluster, or only those of the named hosts, which Up then leaves out.
func Down(ctx context.Context, cfg Config) error {
	r, err := newRun(cfg, true)
	if err != nil {
		return err
	}
	defer r.close()
	s := &r.state
	leaving := s.Where(func(h *host) bool { return h.Named })
	if len(leaving) == 0 {
		r.connectAll(ctx, true)
		leaving = s.Hosts
	} else {
		try(leaving, func(h *host) error { return r.connect(ctx, h, true) })
	}
	for _, attached := range []bool{true, false} { // those need their gateways to hand their tasks back
		some := slices.DeleteFunc(slices.Clone(leaving), func(h *host) bool { return h.IsAttached() != attached })
		err = errors.Join(err, each(some, func(h *host) error { return r.stop(ctx, h) }))
	}
	if ctx.Err() != nil {
		return context.Cause(ctx)
	}
	if len(leaving) < len(s.Hosts) {
		return errors.Join(err, r.leaveOut(ctx, leaving))
	}
	command := "down"
	if r.DeleteData {
		command += " --delete-data"
	}
	for _, line := range r.describeOthers(command) {
		r.Say(line)
	}
	if err == nil && r.DeleteData && r.known.Up != nil {
		return r.Store.Forget(r.Name)
	}
	if err != nil {
		err = fmt.Errorf("%w\nRun this command again when that is solved; until then, those nodes may run, and start at boot", err)
	}
	return err
}

func (r *run) stop(ctx context.Context, h *host) error {
	if h.Trouble != "" {
		return fmt.Errorf("nothing was stopped there: %s", h.Trouble)
	}
	if err := r.call(ctx, h, "lock", nil, nil); err != nil {
		return err
	}
	if err := r.call(ctx, h, "stop", r.DeleteData, nil); err != nil {
		return err
	}
	done := "stopped node " + h.Name
	if !h.Running {
		done = "node " + h.Name + " was not running on " + h.Hostname
	}
	switch {
	case h.Name == "" && h.Cluster == "":
		r.note(h, "there is no node in %s", h.Dir)
	case r.DeleteData:
		r.note(h, "%s; deleted %s", done, h.Dir)
	default:
		r.note(h, "%s; its data stays in %s", done, h.Dir)
	}
	for _, node := range h.Keys {
		r.note(h, "removed the SSH key of node %s", node)
	}
	return nil
}

// leaveOut takes hosts off the list, even if they are gone. It tells a host that stays, for other laptops, and removes
// their keys from their gateways.
func (r *run) leaveOut(ctx context.Context, hosts []*host) (err error) {
	settings, staying := &r.places.Settings, r.state.Where(func(h *host) bool { return !h.Named })
	isReached := func(h *host) bool {
		if h.Machine == "" && h.Trouble == "" {
			try([]*host{h}, func(h *host) error { return r.connect(ctx, h, true) })
		}
		return h.Trouble == ""
	}
	i := slices.IndexFunc(staying[:min(len(staying), 2)], func(h *host) bool { return isReached(h) && h.Name != "" })
	canTell := i >= 0 && !staying[i].IsOld()
	if canTell && staying[i].Settings.Revision > settings.Revision {
		*settings = *staying[i].Settings
	}
	for _, h := range hosts {
		name := r.unlist(h)
		if gateway := r.state.HostOf(settings.Hosts[name].Gateway); gateway == nil || gateway.Named {
			continue
		} else if !isReached(gateway) {
			err = errors.Join(err, fmt.Errorf("%s: %s; the next `pytasks up` removes the SSH key of node %s there",
				gateway.SSH, gateway.Trouble, name))
		} else if slices.Contains(gateway.Keys, name) {
			err = errors.Join(err, r.revoke(ctx, gateway, name))
		}
	}
	if settings.Revision++; canTell {
		err = errors.Join(err, r.call(ctx, staying[i], "store", settings, nil))
	}
	r.known.Up = protocol.JSON(r.places)
	return errors.Join(err, r.Store.Save(r.known))
}

// unlist marks a host as left out. It returns the name of its node, or "" if that belongs to a host that stays.
func (r *run) unlist(h *host) string {
	p := &r.places
	short, _, _ := strings.Cut(h.SSH[strings.LastIndex(h.SSH, "@")+1:], ".")
	name, wasListed := cmp.Or(h.NodeName, short), p.Dirs[h.SSH] != "" // the `up` of 0.4.0 has not remembered the names
	delete(p.Dirs, h.SSH)
	delete(p.Names, h.SSH)
	if len(r.known.Nodes) > 1 {
		r.known.Nodes = slices.DeleteFunc(r.known.Nodes, func(n remembered.Node) bool { return n.SSH == h.SSH })
	}
	if slices.Contains(slices.Collect(maps.Values(p.Names)), name) {
		return ""
	}
	p.LeftOut[h.SSH] = name
	e, ok := p.Settings.Hosts[name]
	if e.LeftOut = true; r.DeleteData && h.Trouble == "" {
		e.Dir, e.HasLog = "", false
	}
	if ok {
		p.Settings.Hosts[name] = e
	}
	text := fmt.Sprintf("`pytasks up` now leaves out %s, until you run `pytasks up %[1]s`.", h.SSH)
	isKept := func(e protocol.Entry) bool { return e.HasLog && !e.LeftOut }
	if ok && !slices.ContainsFunc(slices.Collect(maps.Values(p.Settings.Hosts)), isKept) {
		text += " No other machine has the cluster's data, so the cluster has stopped."
	} else if e.Gateway == "" {
		text += " Remove its node for good with `pytasks node rm " + name + "`."
	}
	if wasListed {
		r.Say(text)
	}
	return name
}
