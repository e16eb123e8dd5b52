package confine

import (
	"cmp"
	"context"
	"maps"
	"slices"
	"strings"

	"pytasks/fsm"
	"pytasks/taskpacks"
)

// follow sends a node its tasks, with only the packs and variables that it needs.
func (g *Guard) follow(ctx context.Context, c call) ([]byte, error) {
	return g.cfg.Source.Follow(ctx, c.from, c.body, func() fsm.Selection { return g.choose(g.guest(c.from)) })
}

// workOf returns the lines of the tasks that are assigned to a node, and of the pending ones that it could get.
func (g *Guard) workOf(id string) (assigned, waiting []*fsm.Line) {
	n := g.state.NodeByID(id)
	if n.GetInvited() == nil {
		return nil, nil
	}
	allows := func(list []string, name string) bool { return len(list) == 0 || slices.Contains(list, name) }
	labels := n.AllLabels()
	for queue := range g.state.PendingCounts() {
		where, _ := fsm.ParseWhere(queue.Where)
		fits := n.AcceptsTasks() && queue.Needs.FitsIn(n.Capacity())
		for key, value := range where {
			fits = fits && labels[key] == value
		}
		if !fits {
			continue
		}
		for _, line := range g.state.PendingLines(queue) {
			if allows(n.Invited.Users, line.Owner) && allows(n.Invited.Packs, fsm.PackOf(line.Type)) {
				waiting = append(waiting, line)
			}
		}
	}
	return g.state.AssignedLines(n.Number), waiting
}

// offerPacks sends a node an update if tasks wait for a release that it lacks. Doing that with each heartbeat costs a
// second at most, and spares every new task a look at all invited nodes.
func (g *Guard) offerPacks(id string) {
	sub, n := g.cfg.Source.Subscription(id), g.guest(id)
	_, waiting := g.workOf(id)
	n.choosing.Lock()
	defer n.choosing.Unlock()
	isNew := func(line *fsm.Line) bool { return line.Release() != "" && !n.releases[line.Queue.Pack] }
	if sub != nil && slices.ContainsFunc(waiting, isNew) {
		sub.Hurry()
	}
}

// releasesFor returns the releases that a node may have, by fsm.PackKey: those in which it has work, and those that
// it has got before. Taking one away would protect nothing, and its next task would wait. n.choosing is held.
func (g *Guard) releasesFor(n *guest, work []*fsm.Line) map[string]*fsm.PackRelease {
	releases := map[string]*fsm.PackRelease{}
	add := func(key string) {
		pack, release, _ := strings.Cut(key, "@")
		if r := g.state.Pack(pack).FindRelease(release); r != nil {
			releases[key] = r
		}
	}
	for key := range n.releases {
		add(key)
	}
	for _, line := range work {
		add(line.Queue.Pack)
	}
	return releases
}

// choose returns the packs and variables for a node's next update.
func (g *Guard) choose(n *guest) (chosen fsm.Selection) {
	n.choosing.Lock()
	defer n.choosing.Unlock()
	assigned, waiting := g.workOf(n.id)
	releases := g.releasesFor(n, append(waiting, assigned...))
	n.releases = map[string]bool{}
	packs := map[string]*fsm.Pack{}
	for _, key := range slices.Sorted(maps.Keys(releases)) {
		name, _, _ := strings.Cut(key, "@")
		if packs[name] == nil {
			packs[name] = &fsm.Pack{Name: name}
			chosen.Packs = append(chosen.Packs, packs[name])
		}
		r := releases[key] // a copy has neither its users nor when they ran it
		packs[name].Releases = append(packs[name].Releases, &fsm.PackRelease{
			Release: r.Release, Version: r.Version, Digest: r.Digest, Size: r.Size, Kind: r.Kind, Info: r.Info,
			InstalledIndex: r.InstalledIndex, Script: r.Script, Parts: r.Parts,
		})
		n.releases[key] = true
	}
	n.variables = g.variablesFor(n, assigned)
	chosen.Variables = slices.Collect(maps.Values(n.variables))
	return chosen
}

// variablesFor returns the variables that a node's tasks declare, and all variables of its applications. It keeps
// those of earlier tasks until they change, so a node without work never learns a new value. n.choosing is held.
func (g *Guard) variablesFor(n *guest, assigned []*fsm.Line) map[*fsm.EnvVariable]*fsm.EnvVariable {
	variables := map[*fsm.EnvVariable]*fsm.EnvVariable{}
	for v, opened := range n.variables {
		if g.state.EnvVariable(v.Pack, v.Name) == v && opened.SealedBy == "" {
			variables[v] = opened
		}
	}
	add := func(pack, name string) {
		if v := g.state.EnvVariable(pack, name); v != nil && variables[v] == nil {
			variables[v] = g.cfg.OpenVariable(v)
		}
	}
	for _, line := range assigned {
		for _, name := range g.specOf(line).Secrets {
			add(fsm.PackOf(line.Type), name)
		}
	}
	for key := range n.releases {
		if pack, _, _ := strings.Cut(key, "@"); g.cfg.Catalog.IsApplication(key) {
			for _, v := range g.state.EnvVariables() {
				add(pack, v.Name)
			}
		}
	}
	return variables
}

// specOf returns the signature of a line's tasks, an empty one if it is unknown.
func (g *Guard) specOf(line *fsm.Line) (spec *taskpacks.Spec) {
	if line.Release() == "" {
		spec, _, _ = g.cfg.Catalog.Spec(line.Type)
	} else {
		spec, _ = g.cfg.Catalog.SpecIn(line.Type, line.Release())
	}
	return cmp.Or(spec, &taskpacks.Spec{})
}
