package packs

import (
	"cmp"
	"encoding/json"
	"errors"
	"log/slog"
	"slices"

	"pytasks/fsm"
	"pytasks/httpapi"
	"pytasks/taskpacks"
)

// maxStatusError limits the error message of a pack in the record of a node, in bytes.
const maxStatusError = 2 << 10

// nodePack is a pack in the record of a node: either a compiled pack with its task types, or the
// status of an installed release.
type nodePack struct {
	taskpacks.PackInfo
	Release string `json:"release,omitempty"` // empty if the pack is compiled in
	Status  string `json:"status,omitempty"`  // of a release: ready, preparing, failed or ineligible
	Error   string `json:"error,omitempty"`
	Warning string `json:"warning,omitempty"`

	// Level3Specs has the specs that older nodes must not see; see taskpacks.Spec.NeedsLevel3. packsOf moves
	// them to Specs.
	Level3Specs []*taskpacks.Spec `json:"level3_specs,omitempty"`
}

// NodePacks returns the packs of this node and their status, as JSON for the record of the node.
func (l *Loader) NodePacks() ([]byte, error) {
	var list []nodePack
	for _, info := range l.cfg.Compiled.PackInfos() {
		p := nodePack{PackInfo: info}
		p.Specs = []*taskpacks.Spec{}
		for _, s := range info.Specs {
			if s.NeedsLevel3() {
				p.Level3Specs = append(p.Level3Specs, s)
			} else {
				p.Specs = append(p.Specs, s)
			}
		}
		list = append(list, p)
	}
	for _, pack := range l.cfg.State.Packs() {
		for _, r := range pack.Releases {
			if l.isWanted(pack.Name, r) {
				list = append(list, l.status(pack.Name, r))
			}
		}
	}
	return json.Marshal(list)
}

// NodePacksChanged returns a channel that receives a value after the result of NodePacks may have
// changed.
func (l *Loader) NodePacksChanged() <-chan struct{} { return l.nodePacksChanged }

// status returns the status of a release on this node.
func (l *Loader) status(pack string, listed *fsm.PackRelease) nodePack {
	n := nodePack{
		PackInfo: taskpacks.PackInfo{Name: pack, Version: listed.Version},
		Release:  listed.Release, Status: httpapi.PackPreparing,
	}
	l.mu.RLock()
	defer l.mu.RUnlock()
	r := l.releases[pack+"@"+listed.Release]
	if r == nil {
		return n
	}
	switch {
	case r.opened != nil:
		n.Status, n.Warning = httpapi.PackReady, environmentWarning(r.opened)
	case errors.Is(r.err, taskpacks.ErrNotEligible):
		n.Status = httpapi.PackIneligible
	case r.err != nil:
		n.Status = httpapi.PackFailed
	}
	if r.err != nil {
		n.Error = r.err.Error()
		if len(n.Error) > maxStatusError {
			n.Error = n.Error[:maxStatusError] + "..."
		}
	}
	return n
}

// packsOf returns the packs in the record of a node.
func packsOf(n *fsm.Node, log *slog.Logger) []nodePack {
	var packs []nodePack
	if err := json.Unmarshal(n.Packs, &packs); err != nil {
		log.Warn("could not read the packs of a node", "node", n.Name, "err", err)
	}
	for i := range packs {
		packs[i].Specs = validSpecs(append(packs[i].Specs, packs[i].Level3Specs...), log)
	}
	return packs
}

// parsedPacks has results of packsOf by their JSON, which is the same for most nodes. They are shared, and
// must not be changed.
type parsedPacks map[string][]nodePack

// of returns the packs of a node. It parses them if they are not in p.
func (p parsedPacks) of(n *fsm.Node, log *slog.Logger) []nodePack {
	if packs, ok := p[string(n.Packs)]; ok || len(n.Packs) == 0 {
		return packs
	}
	return packsOf(n, log)
}

// next returns the packs of the given nodes. It parses only those that are not in p.
func (p parsedPacks) next(nodes []*fsm.Node, log *slog.Logger) parsedPacks {
	next := parsedPacks{}
	for _, n := range nodes {
		if _, ok := next[string(n.Packs)]; !ok {
			next[string(n.Packs)] = p.of(n, log)
		}
	}
	return next
}

// runnable returns the packs that a node can run now: those compiled in, and the installed releases
// that are ready.
func runnable(packs []nodePack) []nodePack {
	return slices.DeleteFunc(slices.Clone(packs), func(p nodePack) bool {
		return p.Release != "" && p.Status != httpapi.PackReady
	})
}

// Keys returns the fsm.PackKey of everything that a node can run now: "name" for a compiled pack,
// "name@release" for an installed one.
func Keys(n *fsm.Node, log *slog.Logger) []string { return keysOf(packsOf(n, log)) }

// Keys is like the function Keys, but uses what Update has already parsed.
func (c *Catalog) Keys(n *fsm.Node) []string { return keysOf(c.parsed.Load().of(n, c.log)) }

// RefusedKeys returns the fsm.PackKey of the releases that a node has failed to prepare, or is not eligible for.
func (c *Catalog) RefusedKeys(n *fsm.Node) (keys []string) {
	for _, p := range c.parsed.Load().of(n, c.log) {
		if p.Status == httpapi.PackFailed || p.Status == httpapi.PackIneligible {
			keys = append(keys, p.Name+"@"+p.Release)
		}
	}
	return keys
}

func keysOf(packs []nodePack) []string {
	var keys []string
	for _, p := range runnable(packs) {
		if p.Release == "" {
			keys = append(keys, p.Name)
		} else {
			keys = append(keys, p.Name+"@"+p.Release)
		}
	}
	return keys
}

// DisplayNames returns the packs that a node can run now, as "name version" or "name release".
func DisplayNames(n *fsm.Node, log *slog.Logger) []string { return displayNames(packsOf(n, log)) }

// DisplayNames is like the function DisplayNames, but uses what Update has already parsed.
func (c *Catalog) DisplayNames(n *fsm.Node) []string {
	return displayNames(c.parsed.Load().of(n, c.log))
}

func displayNames(packs []nodePack) []string {
	names := []string{}
	for _, p := range runnable(packs) {
		names = append(names, p.Name+" "+cmp.Or(p.Release, p.Version))
	}
	return names
}
