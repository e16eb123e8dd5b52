package packs

import (
	"cmp"
	"encoding/hex"
	"log/slog"
	"slices"
	"time"

	"pytasks/fsm"
	"pytasks/httpapi"
	"pytasks/taskpacks"
)

// kindGo is the kind of compiled packs.
const kindGo = "go"

// views returns all packs of the cluster, sorted by name: installed packs, and compiled packs that
// no installed pack replaces. It also returns packs that are compiled only into nodes that are
// down, because their tasks wait for these nodes. But it does not list these nodes as able to run
// the pack.
func views(state State, log *slog.Logger) []httpapi.PackView {
	var out []httpapi.PackView
	installed, nodes := map[string]bool{}, packsOfNodes(state, log)
	for _, p := range state.Packs() {
		// A script may have the name of a compiled pack. It does not replace that pack.
		installed[p.Name] = !taskpacks.IsScript(p.Current)
		out = append(out, installedView(state, p, p.Current, nodes, log))
	}
	out = append(compiledViews(nodes, installed), out...)
	slices.SortStableFunc(out, func(a, b httpapi.PackView) int { return cmp.Compare(a.Name, b.Name) })
	return out
}

func packsOfNodes(state State, log *slog.Logger) map[*fsm.Node][]nodePack {
	nodes, records := map[*fsm.Node][]nodePack{}, state.Nodes()
	parsed := parsedPacks{}.next(records, log)
	for _, n := range records {
		if !n.Gone {
			nodes[n] = parsed.of(n, log)
		}
	}
	return nodes
}

// installedView returns a pack as one of its releases defines it.
func installedView(
	state State, p *fsm.Pack, release string, nodes map[*fsm.Node][]nodePack, log *slog.Logger,
) httpapi.PackView {
	v := httpapi.PackView{
		Name: p.Name, Release: release, Script: taskpacks.IsScript(release), Nodes: []httpapi.PackNode{},
	}
	for _, r := range p.Releases {
		v.Releases = append(v.Releases, httpapi.PackRelease{
			Release: r.Release, Version: r.Version, SHA256: hex.EncodeToString(r.Digest), Size: r.Size,
			Current: r.Release == p.Current, Script: r.Script, InstalledAt: time.UnixMilli(r.InstalledMs).UTC(),
			Unfinished: state.PackTasks(p.Name + "@" + r.Release),
		})
		if r.Release == release {
			info := infoOf(r, p.Name, log)
			v.Version, v.Kind = r.Version, r.Kind
			v.Description, v.Tasks, v.Packages = info.Description, taskViews(validSpecs(info.Specs, log)), info.Packages
			v.Application = slices.ContainsFunc(info.Specs, func(s *taskpacks.Spec) bool { return s != nil && s.AllSecrets })
		}
	}
	for n, packs := range nodes {
		if n.Down {
			continue
		}
		status := httpapi.PackNode{Name: n.Name, Status: httpapi.PackPreparing}
		for _, e := range packs {
			if e.Name == p.Name && e.Release == release {
				status.Status, status.Error = e.Status, e.Error
			}
		}
		v.Nodes = append(v.Nodes, status)
	}
	sortNodes(v.Nodes)
	return v
}

func sortNodes(nodes []httpapi.PackNode) {
	slices.SortFunc(nodes, func(a, b httpapi.PackNode) int { return cmp.Compare(a.Name, b.Name) })
}

func compiledViews(nodes map[*fsm.Node][]nodePack, installed map[string]bool) []httpapi.PackView {
	views := map[string]*httpapi.PackView{}
	for _, down := range []bool{false, true} { // first the nodes that are up, so that their description is used
		for n, packs := range nodes {
			if n.Down != down {
				continue
			}
			for _, e := range packs {
				if e.Release != "" || installed[e.Name] {
					continue
				}
				v := views[e.Name]
				if v == nil {
					v = &httpapi.PackView{
						Name: e.Name, Version: e.Version, Kind: kindGo, Description: e.Description,
						Tasks: taskViews(e.Specs), Nodes: []httpapi.PackNode{},
					}
					views[e.Name] = v
				}
				if !down {
					v.Nodes = append(v.Nodes, httpapi.PackNode{Name: n.Name, Status: httpapi.PackReady})
				}
			}
		}
	}
	var out []httpapi.PackView
	for _, v := range views {
		sortNodes(v.Nodes)
		out = append(out, *v)
	}
	return out
}

// cacheView returns true for results of any age, a number of seconds, or nil.
func cacheView(age time.Duration) any {
	switch age {
	case 0:
		return nil
	case taskpacks.AnyAge:
		return true
	}
	return age.Seconds()
}

func taskViews(specs []*taskpacks.Spec) []httpapi.PackTask {
	out := []httpapi.PackTask{}
	for _, s := range specs {
		task := httpapi.PackTask{
			Type: s.Name, Doc: s.Doc, Protected: s.Protected, RunsCode: s.RunsCode,
			Timeout: s.Timeout.Seconds(), Expires: s.Expires.Seconds(), Deadline: s.Deadline.Seconds(),
			Cache: cacheView(s.Cache), Version: s.Version, MaxAttempts: s.MaxAttempts, RetryOn: s.RetryOn,
			Secrets: s.Secrets, Schema: s.Schema(), Code: s.Code,
		}
		task.Exact, task.Concurrency, task.Release, task.OnAbort = s.Exact, s.Concurrency, s.Release, s.OnAbort
		task.LostAfter = s.LostAfter.Seconds()
		task.Priority = s.Priority
		for i := range s.Params {
			if task.Annotations == nil {
				task.Annotations = map[string]string{}
			}
			if p := &s.Params[i]; p.Variadic == taskpacks.VariadicKwargs {
				task.Annotations["**"] = s.Kwargs().String()
			} else {
				task.Annotations[p.Name] = p.Type.String()
			}
		}
		if s.Schedule != nil {
			task.Schedule = s.Schedule
		}
		if s.Returns != nil {
			task.Returns = s.Returns.Schema()
		}
		out = append(out, task)
	}
	return out
}
