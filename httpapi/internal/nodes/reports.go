package nodes

import (
	"cmp"
	"fmt"
	"slices"
	"time"

	"pytasks/httpapi/wire"
)

// This file has the part of the health that comes from the reports of the nodes.

// needLeader are the checks that fail because there is no leader.
var needLeader = []string{CheckLeader, CheckRegistered, CheckLogin, CheckVote, CheckLog}

// checkSync is the check that a node's state is up to date.
const checkSync = "sync"

// checkSilent notes which nodes have sent no report.
func (h *healthReport) checkSilent(nodes []wire.NodeStatus) {
	silent := namesOf(nodes, func(n wire.NodeStatus) bool { return n.Status == "alive" && n.Checks == nil })
	if areMany(silent, nodes) {
		h.note("%s did not answer within a second, so their own checks are missing here.", subjectOf(silent))
		return
	}
	for _, name := range silent {
		h.note("Node %s did not answer within a second, so its own checks are missing here.", name)
	}
}

// checkReports adds the problems that the nodes report. If several nodes report the same one, it
// appears once. In a large cluster, so do light nodes whose reports differ only in their details.
func (h *healthReport) checkReports(s *wire.ClusterStatus) {
	var findings []wire.Check
	reportedBy := map[wire.Check][]string{}
	details := map[string]int{} // how many different ones each check has
	for _, n := range s.Nodes {
		for _, check := range n.Checks {
			explained := !check.OK && (check.Name == CheckNode || s.Leader == "" && slices.Contains(needLeader, check.Name))
			if n.Status != "alive" || check.Detail == "" || explained { // checkDraining and explainNoLeader say it better
				continue
			}
			if reportedBy[check] == nil && n.Role == "light" && len(s.Nodes) > wire.FewNodes {
				if details[check.Name]++; details[check.Name] > mostAlike {
					check.Detail = fmt.Sprintf("the check %q finds a problem there, too", check.Name)
				}
			}
			if reportedBy[check] == nil {
				findings = append(findings, check)
			}
			reportedBy[check] = append(reportedBy[check], n.Name)
		}
	}
	for _, check := range findings {
		names, state := reportedBy[check], ""
		switch {
		case check.OK:
		case len(names) == 1:
			state = " is not ready"
		default:
			state = " are not ready"
		}
		h.problemOf(names, s.Nodes, "", subjectOf(names)+state+": "+check.Detail+".")
	}
}

// maxClockDifference is less than the 30 seconds that tokens tolerate, so that operators can act in
// time.
const maxClockDifference = 10 * time.Second

// checkClocks reports the nodes whose clocks differ from the median. Temporary nodes do not count for the
// median: there may be many, all with the same wrong time server.
func (h *healthReport) checkClocks(nodes []wire.NodeStatus) {
	const fix = "Set the clock, and use NTP to keep it correct. Nodes refuse tokens from a clock that is 30 seconds ahead."
	known := slices.DeleteFunc(slices.Clone(nodes), func(n wire.NodeStatus) bool {
		return n.Status != "alive" || n.StartedAt == nil // it did not answer, so its clock is unknown
	})
	slices.SortStableFunc(known, func(a, b wire.NodeStatus) int { return cmp.Compare(a.ClockOffset, b.ClockOffset) })
	permanent := slices.DeleteFunc(slices.Clone(known), func(n wire.NodeStatus) bool { return n.Temporary })
	if len(permanent) == 0 {
		return
	}
	median := permanent[len(permanent)/2]
	isWrong := func(n wire.NodeStatus) bool { return (n.ClockOffset - median.ClockOffset).Abs() > maxClockDifference }
	if wrong := namesOf(known, isWrong); areMany(wrong, nodes) {
		h.problemOf(wrong, nodes, fix, fmt.Sprintf("The clocks of %s differ from that of node %s by more than %s.",
			listNodes(wrong), median.Name, maxClockDifference))
		return
	}
	for _, n := range known {
		ahead, direction := n.ClockOffset-median.ClockOffset, "ahead of"
		if ahead < 0 {
			ahead, direction = -ahead, "behind"
		}
		if isWrong(n) {
			h.problemOf([]string{n.Name}, nodes, fix, fmt.Sprintf("The clock of node %s is %s %s that of node %s.",
				n.Name, ahead.Round(time.Second), direction, median.Name))
		}
	}
}
