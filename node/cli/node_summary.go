package cli

import (
	"cmp"
	"fmt"
	"math"
	"slices"
	"strings"

	"pytasks/fsm"
	"pytasks/httpapi/wire"
	"pytasks/node/client"
)

// This file keeps the output of several commands short if a cluster has many nodes.

// isLarge reports whether a list with an item for each node needs a summary.
func isLarge[N any](nodes []N) bool { return len(nodes) > wire.FewNodes }

// roleOf returns the role of a node as tables show it.
func roleOf(view *client.Cluster, n *client.Member) string {
	switch {
	case n.Name == view.Leader:
		return "leader"
	case n.Temporary:
		return "temporary"
	}
	return n.Role
}

// importantFirst returns the nodes with problems, then those that hold the log, then the others.
func importantFirst(view *client.Cluster) []client.Member {
	named := map[string]bool{}
	if view.Health != nil {
		for _, p := range view.Health.Problems {
			named[p.Node] = true
		}
	}
	rank := func(n *client.Member) int {
		roles := []string{"leader", "voter", "nonvoter", "none", "light", "temporary"}
		rank := slices.Index(roles, roleOf(view, n))
		if named[n.Name] || !n.Temporary && (n.Status != "alive" || n.Draining) {
			return rank - len(roles)
		}
		return rank
	}
	return slices.SortedStableFunc(slices.Values(view.Nodes), func(a, b client.Member) int {
		return cmp.Compare(rank(&a), rank(&b))
	})
}

// describeNodes returns two lines: how many nodes of each kind there are, and how busy the running ones are.
func describeNodes(nodes []client.Member) string {
	counts := map[string]int{}
	var used, all wire.Resources
	for _, n := range nodes {
		if n.Temporary {
			counts["temporary"]++
		} else {
			counts[n.Role]++
		}
		if n.Temporary && n.Status != "alive" {
			counts["gone"]++
			continue
		}
		if counts[n.Status]++; n.Status == "alive" {
			used.CPU, all.CPU = used.CPU+min(n.Used.CPU, n.Resources.CPU), all.CPU+n.Resources.CPU
			used.Memory, all.Memory = used.Memory+n.Used.Memory, all.Memory+n.Resources.Memory
			used.GPU, all.GPU = used.GPU+n.Used.GPU, all.GPU+n.Resources.GPU
		}
	}
	list := func(kinds ...string) string {
		words := map[string]string{"voter": "voting", "nonvoter": "standby", "none": "joining"}
		var parts []string
		for _, kind := range kinds {
			if counts[kind] > 0 {
				parts = append(parts, fmt.Sprint(counts[kind], " ", cmp.Or(words[kind], kind)))
			}
		}
		return strings.Join(parts, ", ")
	}
	text := fmt.Sprintf("Nodes: %s; %s.\nIn use: %.0f of %.0f CPUs",
		list("alive", "failed", "left", "gone"), list("voter", "nonvoter", "light", "temporary", "none"),
		math.Ceil(used.CPU), math.Ceil(all.CPU))
	if used.Memory > 0 && all.Memory > 0 {
		text += fmt.Sprintf(", %s of %s of memory", fsm.FormatMemory(used.Memory), fsm.FormatMemory(all.Memory))
	}
	if all.GPU > 0 {
		text += fmt.Sprintf(", %d of %d GPUs", used.GPU, all.GPU)
	}
	return text + ".\n"
}

// someNames returns all names, or the first few of a long list.
func someNames(names []string) string {
	const first = 3
	if !isLarge(names) {
		return strings.Join(names, ", ")
	}
	return fmt.Sprintf("%s and %d more", strings.Join(names[:first], ", "), len(names)-first)
}

// mergeAlike returns one item for the nodes whose items differ only in their name, if they are many. name
// returns that field of an item.
func mergeAlike[N comparable](nodes []N, name func(*N) *string) []N {
	withoutName := func(n N) N {
		*name(&n) = ""
		return n
	}
	names := map[N][]string{}
	for _, n := range nodes {
		names[withoutName(n)] = append(names[withoutName(n)], *name(&n))
	}
	var single, merged []N
	for _, n := range nodes {
		if alike := names[withoutName(n)]; !isLarge(alike) {
			single = append(single, n)
		} else if alike[0] == *name(&n) {
			*name(&n) = someNames(alike)
			merged = append(merged, n)
		}
	}
	return append(single, merged...)
}

func mergePackNodes(nodes []wire.PackNode) []wire.PackNode {
	return mergeAlike(nodes, func(n *wire.PackNode) *string { return &n.Name })
}
