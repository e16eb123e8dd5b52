package nodes

import (
	"fmt"
	"slices"
	"strings"

	"pytasks/httpapi/wire"
)

// This file keeps the health of a large cluster short, and quiet about temporary nodes that come and go.

// mostAlike is how many nodes of a large cluster get a sentence each for the same matter.
const mostAlike = 3

// areMany reports whether some of all nodes should share one sentence.
func areMany(some []string, all []wire.NodeStatus) bool {
	return len(all) > wire.FewNodes && len(some) > mostAlike
}

// namesOf returns the names of the nodes that match.
func namesOf(nodes []wire.NodeStatus, matches func(wire.NodeStatus) bool) (names []string) {
	for _, n := range nodes {
		if matches(n) {
			names = append(names, n.Name)
		}
	}
	return names
}

// shortList returns names, or the first few and a text such as "95 more".
func shortList(names []string) []string {
	if len(names) <= wire.FewNodes {
		return names
	}
	return append(names[:mostAlike:mostAlike], fmt.Sprintf("%d more", len(names)-mostAlike))
}

// listNodes returns names as part of a sentence: "node a", or "nodes a, b and c".
func listNodes(names []string) string {
	names = shortList(names)
	last := len(names) - 1
	if last == 0 {
		return "node " + names[0]
	}
	return "nodes " + strings.Join(names[:last], ", ") + " and " + names[last]
}

// subjectOf is listNodes for the beginning of a sentence.
func subjectOf(names []string) string { return "N" + listNodes(names)[1:] }

// comesOrGoes reports whether a node is temporary, and is joining, silent, leaving or gone.
func comesOrGoes(n wire.NodeStatus) bool {
	isJoiningOrLeaving := func(c wire.Check) bool {
		return !c.OK && (c.Name == CheckNode || c.Name == checkSync || slices.Contains(needLeader, c.Name))
	}
	return n.Temporary && (n.Status != "alive" || n.Checks == nil || n.Draining && !n.UntilResumed ||
		slices.ContainsFunc(n.Checks, isJoiningOrLeaving))
}

// problemOf adds a problem of some nodes. It is only a warning if all of them are temporary.
func (h *healthReport) problemOf(names []string, all []wire.NodeStatus, fix, message string) {
	p := wire.HealthProblem{Severity: "warning", Message: message, Fix: fix}
	if slices.ContainsFunc(all, func(n wire.NodeStatus) bool { return !n.Temporary && slices.Contains(names, n.Name) }) {
		p.Severity = "error"
	}
	if len(names) == 1 {
		p.Node = names[0]
	}
	h.Problems = append(h.Problems, p)
}
