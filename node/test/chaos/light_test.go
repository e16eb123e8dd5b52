//go:build linux

package chaos

import (
	"fmt"
	"slices"
	"time"
)

// holders is how many nodes hold the log. The clusters in this file also have a light and a temporary node.
const holders = 7

// lightRows returns the faults of clusters in which some nodes do not hold the log. Clients use all nodes.
func lightRows() []row {
	rows := []row{
		{name: "light nodes: killed", fault: func(r *run) {
			for _, n := range r.all[holders:] {
				r.killAndMeasure(n)
				r.restart(n)
			}
		}},
		{name: "light nodes: a temporary one cut off", fault: func(r *run) { r.cutOffLongTasks(r.all[holders+1]) }},
		{name: "light nodes: one frozen", lease: true, fault: func(r *run) { r.freezeLongTasks(r.all[holders]) }},
		{name: "light nodes: the leader killed, 3 times", fault: (*run).killLeadersOfLightNodes},
		{name: "light nodes: one promoted after the loss of a voter", fault: (*run).promoteLightNode},
	}
	for i := range rows {
		rows[i].sizes, rows[i].writers, rows[i].rate = []int{holders + 2}, 16, 5
		rows[i].start = (*run).startWithLightNodes
	}
	return rows
}

func (r *run) startWithLightNodes() {
	r.Helper()
	for i, n := range r.all {
		n.flags = dropFlag("--bootstrap-expect", dropFlag("--join", n.flags))
		n.flags = append(n.flags, "--join", r.all[:holders].joinAddrs())
		if i < holders {
			n.flags = append(n.flags, "--bootstrap-expect", fmt.Sprint(holders))
		} else if i > holders {
			n.flags = append(n.flags, "--temporary")
		}
	}
	r.all[:holders].start()
	r.all[holders:].start()
	r.all.waitHealthy(healTimeout)
	for _, n := range r.all[holders:] {
		n.waitRole(healTimeout, "light")
	}
}

// role returns the role that a node reports for itself, "" if it does not answer.
func (n *node) role() string {
	v, _ := n.view()
	for _, m := range v.Nodes {
		if m.Name == n.name && m.Status == "alive" {
			return m.Role
		}
	}
	return ""
}

// waitRole waits until a node has one of some roles, and returns how long that took.
func (n *node) waitRole(within time.Duration, roles ...string) time.Duration {
	n.t.Helper()
	return poll(n.t, 200*time.Millisecond, within, fmt.Sprint(n.name, " is ", roles), func() error {
		if role := n.role(); !slices.Contains(roles, role) {
			return fmt.Errorf("it is %q", role)
		}
		return nil
	})
}

// withLog returns the nodes that hold the log.
func (ns nodes) withLog() nodes {
	return slices.DeleteFunc(slices.Clone(ns), func(n *node) bool { return n.role() == "light" })
}

// killLeadersOfLightNodes measures how soon light nodes find each new leader. Their tasks must continue.
func (r *run) killLeadersOfLightNodes() {
	r.Helper()
	tasks := r.runningOn(r.all[holders], longTask("work", 20*time.Second, ""))
	for range 3 {
		n, start := r.all.leader(), time.Now()
		r.kill(n)
		r.measure("next write at a light node", r.all[holders:].nextWrite(start), nextWriteLimit)
		r.restart(n)
	}
	r.checkUndisturbed(tasks)
}

// promoteLightNode kills a voter. The light node must get the log while its tasks continue.
func (r *run) promoteLightNode() {
	r.Helper()
	light, lost := r.all[holders], r.all.leader()
	tasks := r.runningOn(light, longTask("work", votersLimit, ""))
	r.kill(lost)
	r.measure("a light node holds the log", light.waitRole(2*votersLimit, "nonvoter", "voter"), votersLimit)
	r.all[holders+1].waitRole(time.Second, "light")
	r.restart(lost)
	r.checkUndisturbed(tasks)
}
