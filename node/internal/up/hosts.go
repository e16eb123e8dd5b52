package up

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"path"
	"slices"
	"sync"
	"time"

	"pytasks/node/internal/local"
	"pytasks/node/internal/remembered"
	"pytasks/node/internal/up/plan"
	"pytasks/node/internal/up/protocol"
	"pytasks/taskpacks/typo"
)

// maxLogins is how many logins run at once without a terminal. By default, sshd drops some from the tenth on, and a
// jump host has other users.
const maxLogins = 6

// places is what the remembered cluster has for Up and Down. The maps are by SSH destination.
type places struct {
	Base     string            // --dir
	Dirs     map[string]string // the folder of each node; host names can change
	Names    map[string]string // of the nodes
	LeftOut  map[string]string // the names of the nodes that Down has taken out
	Cluster  string            // its id
	Settings protocol.Settings
}

type host = plan.Host

// run is one run of Up or Down.
type run struct {
	Config
	state    plan.State
	known    *remembered.Cluster // without a key if this machine does not know the cluster
	places   places
	binaries *binaries
	sessions sync.Map      // *session by *host
	logins   chan struct{} // has an element for each login in progress
}

// newRun lists the named hosts and the remembered ones. With byName, the name of a node stands for its host.
func newRun(cfg Config, byName bool) (r *run, err error) {
	r = &run{Config: cfg, logins: make(chan struct{}, maxLogins)}
	if r.Terminal != nil { // ssh may ask questions
		r.logins = make(chan struct{}, 1)
	}
	if current, _ := r.Store.Load(r.Store.CurrentName()); r.Name == "" && current != nil && current.Up != nil {
		r.Name = current.Name
	}
	r.Name = cmp.Or(r.Name, "default")
	r.places = places{Dirs: map[string]string{}, Names: map[string]string{}, LeftOut: map[string]string{}}
	switch r.known, err = r.Store.Load(r.Name); {
	case errors.Is(err, remembered.ErrUnknown):
		r.known, r.places.Base = &remembered.Cluster{Name: r.Name, User: local.FirstUser}, r.Dir
	case err != nil:
		return nil, err
	case json.Unmarshal(r.known.Up, &r.places) != nil:
		return nil, fmt.Errorf("the cluster %q is not from `pytasks up` on this machine; for one of your own, add --name", r.Name)
	}
	if r.SSHOptions != nil {
		r.known.SSHOptions = r.SSHOptions
	}
	r.AnyVersion = r.Binaries != nil
	r.state = plan.State{
		Wishes: r.Wishes, Cluster: r.places.Cluster, LeftOut: r.places.LeftOut, Settings: r.places.Settings,
		Agreed: map[plan.Risk]bool{},
	}
	r.Hosts = slices.Clone(r.Hosts)
	for ssh, name := range r.places.Names {
		if i := slices.Index(r.Hosts, name); i >= 0 && byName && r.places.Dirs[name] == "" {
			r.Hosts[i] = ssh
		}
	}
	all := slices.AppendSeq(slices.Clone(r.Hosts), maps.Keys(r.places.Dirs))
	slices.Sort(all)
	for _, ssh := range slices.Compact(all) {
		r.state.Hosts = append(r.state.Hosts, &host{
			SSH: ssh, Named: slices.Contains(r.Hosts, ssh), Listed: r.places.Dirs[ssh] != "",
			NodeName: cmp.Or(r.places.Names[ssh], r.places.LeftOut[ssh]),
			Facts:    protocol.Facts{Dir: cmp.Or(r.places.Dirs[ssh], r.places.Settings.Hosts[r.places.LeftOut[ssh]].Dir)},
		})
	}
	if len(all) == 0 {
		return nil, fmt.Errorf("the machines of cluster %q are not known here; name them, such as ann@a ann@b ann@c%s",
			r.Name, typo.Hint(r.Name, r.Store.Names()))
	}
	r.binaries, err = newBinaries(r.Binaries, r.Version)
	return r, err
}

// connectAll logs in at the listed hosts, and then at the members that only those know.
func (r *run) connectAll(ctx context.Context, useInstalled bool) {
	s := &r.state
	try(s.Hosts, func(h *host) error { return r.connect(ctx, h, useInstalled) })
	r.followOtherLaptops(ctx, useInstalled)
	// A node that answers under a new destination no longer needs the old one.
	answered := s.Where(func(h *host) bool { return h.Name != "" })
	s.Hosts = slices.DeleteFunc(s.Hosts, func(h *host) bool {
		return !h.Named && slices.ContainsFunc(answered, func(o *host) bool {
			return o != h && o.Name == h.NodeName && (h.Trouble != "" || o.Named && (o.Machine == h.Machine || h.Owner != ""))
		})
	})
	var found []*host
	for _, name := range slices.Sorted(maps.Keys(s.Settings.Hosts)) {
		e := s.Settings.Hosts[name]
		if r.state.HostOf(name) != nil || remembered.CheckSSH(e.SSH) != nil {
			continue
		}
		if i := slices.IndexFunc(s.Hosts, func(h *host) bool { return h.SSH == e.SSH }); i >= 0 {
			s.Hosts[i].Listed, s.Hosts[i].NodeName = true, cmp.Or(s.Hosts[i].NodeName, name)
		} else if !slices.Contains(slices.Collect(maps.Values(s.LeftOut)), name) {
			r.Say(fmt.Sprintf("the cluster also has node %s, at %s", name, e.SSH))
			found = append(found, &host{SSH: e.SSH, Listed: true, NodeName: name, Facts: protocol.Facts{Dir: e.Dir}})
		}
	}
	try(found, func(h *host) error {
		name := h.NodeName
		err := r.connect(ctx, h, useInstalled)
		if err == nil && h.Name != name && h.Hostname != s.Settings.Hosts[name].Hostname {
			err = errors.New("from here, that is the machine " + h.Hostname)
			h.NodeName, h.Facts = name, protocol.Facts{Dir: s.Settings.Hosts[name].Dir}
		}
		if err != nil {
			return fmt.Errorf("%w; if you reach node %s under another name, add that to the command", err, name)
		}
		return nil
	})
	s.Hosts = append(s.Hosts, found...)
	r.followOtherLaptops(ctx, useInstalled) // those may know more
}

// followOtherLaptops takes the newest settings, in which hosts may be left out, back, or in another folder.
func (r *run) followOtherLaptops(ctx context.Context, useInstalled bool) {
	s := &r.state
	for _, h := range append(s.Members(), s.Where((*host).IsAttached)...) {
		if !h.IsOld() && h.Settings.Revision > s.Settings.Revision {
			s.Settings = *h.Settings
		}
	}
	entries := s.Settings.Hosts
	r.places.Settings = s.Settings
	maps.DeleteFunc(s.LeftOut, func(_, name string) bool { return entries[name].SSH != "" && !entries[name].LeftOut })
	for name, e := range entries {
		if h := cmp.Or(r.state.HostOf(name), &host{SSH: e.SSH}); e.LeftOut && !h.Named {
			s.LeftOut[h.SSH], s.Hosts = name, slices.DeleteFunc(s.Hosts, func(o *host) bool { return o == h })
		}
	}
	isMoved := func(h *host) bool {
		dir := entries[h.NodeName].Dir
		return dir != "" && dir != h.Dir && dir != r.places.Dirs[h.SSH]
	}
	moved := s.Where(func(h *host) bool { return h.Name == "" && isMoved(h) })
	for _, h := range moved {
		r.places.Dirs[h.SSH] = entries[h.NodeName].Dir
	}
	try(moved, func(h *host) error {
		old, _ := r.sessions.LoadAndDelete(h)
		old.(*session).close()
		h.Facts = protocol.Facts{Dir: entries[h.NodeName].Dir}
		return r.connect(ctx, h, useInstalled)
	})
}

// connect logs in, and starts the agent. With useInstalled, it copies no program to a host that has one.
func (r *run) connect(ctx context.Context, h *host, useInstalled bool) error {
	r.logins <- struct{}{}
	s, err := login(ctx, r.known.SSHOptions, h.SSH, r.Terminal, func(text string) { r.note(h, "%s", text) })
	<-r.logins
	if err != nil {
		return err
	}
	r.sessions.Store(h, s)
	base := r.places.Base
	if h.Dir != "" {
		base = path.Dir(h.Dir)
	}
	if h.Named || len(r.Hosts) == 0 {
		base = cmp.Or(r.Dir, base)
	}
	line, err := s.run(ctx, lookScript, "base", base, "name", r.Name, "dir", h.Dir)
	if err != nil {
		return err
	}
	var system, machine string
	var isInstalled bool
	_, _ = fmt.Sscan(line, &system, &machine, &isInstalled, &h.InDir)
	var program *binary
	if !isInstalled || !useInstalled {
		if program, err = r.binaries.get(platformOf(system, machine)); err != nil {
			return err
		}
	}
	if err := s.startAgent(ctx, program, &h.Facts); err != nil {
		return err
	}
	h.Clock = time.Until(h.Now)
	if was := r.places.Settings.Hosts[h.NodeName].Hostname; h.Name == "" && was != h.Hostname {
		h.Owner = was
	}
	if h.RunsElsewhere || h.Owner != "" && useInstalled {
		return fmt.Errorf("this is the machine %s, but the node in %s belongs to %s. Name that machine instead; "+
			"two machines that share a folder need different --dir", h.Hostname, h.Dir, cmp.Or(h.Owner, "another one"))
	}
	h.NodeName = cmp.Or(h.Name, h.NodeName)
	return nil
}

// call sends a request to the agent of a host. answer can be nil.
func (r *run) call(ctx context.Context, h *host, op string, body, answer any) error {
	s, _ := r.sessions.Load(h)
	return s.(*session).call(ctx, op, body, answer)
}

func (r *run) note(h *host, format string, args ...any) {
	r.Say(h.SSH + ": " + fmt.Sprintf(format, args...))
}

func (r *run) close() {
	var all sync.WaitGroup
	for _, s := range r.sessions.Range {
		all.Go(s.(*session).close)
	}
	all.Wait()
}

// each calls f for all hosts at once, and returns the errors with their hosts' names.
func each(hosts []*host, f func(*host) error) error {
	errs := make([]error, len(hosts))
	var all sync.WaitGroup
	for i, h := range hosts {
		all.Go(func() {
			if err := f(h); err != nil {
				errs[i] = fmt.Errorf("%s: %w", h.SSH, err)
			}
		})
	}
	all.Wait()
	return errors.Join(errs...)
}

// try is each, but an error becomes the host's trouble, and the run goes on.
func try(hosts []*host, f func(*host) error) {
	_ = each(hosts, func(h *host) error {
		if err := f(h); err != nil {
			h.Trouble = err.Error()
		}
		return nil
	})
}
