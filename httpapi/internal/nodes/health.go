package nodes

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"pytasks/fsm"
	"pytasks/httpapi/internal/feed"
	"pytasks/httpapi/wire"
)

// healthReport is the health of a cluster while it is checked.
type healthReport wire.Health

// checkHealth finds out what is wrong with a cluster, as one node sees it.
func checkHealth(s *wire.ClusterStatus) healthReport {
	h := healthReport{Problems: []wire.HealthProblem{}, Notes: []string{}}
	switch {
	case s.Waiting != "":
		h.problem(s.Node, "", "Node %s has not joined a cluster yet: %s.", s.Node, s.Waiting)
		return h
	case s.Leader == "":
		h.explainNoLeader(s)
	default:
		h.checkVoters(s.Nodes)
	}
	h.checkReachable(s.Nodes)
	settled := *s
	settled.Nodes = slices.DeleteFunc(slices.Clone(s.Nodes), comesOrGoes)
	settled.Nodes = slices.DeleteFunc(settled.Nodes, isCutOff) // their other problems follow from that
	h.checkStopped(&settled)
	h.checkVersions(&settled)
	h.checkDraining(s.Nodes)
	h.checkSilent(settled.Nodes)
	h.checkReports(&settled)
	h.checkSick(s.Nodes)
	h.checkClocks(settled.Nodes)
	h.describeIsolation(settled.Nodes)
	h.describeTakenGPUs(s.Nodes)
	slices.SortStableFunc(h.Problems, func(a, b wire.HealthProblem) int {
		return cmp.Compare(a.Severity, b.Severity) // "error" comes before "warning"
	})
	h.OK = len(h.Problems) == 0 || h.Problems[0].IsWarning()
	return h
}

func (h *healthReport) note(format string, args ...any) {
	h.Notes = append(h.Notes, fmt.Sprintf(format, args...))
}

func (h *healthReport) problem(node, fix, format string, args ...any) {
	h.Problems = append(h.Problems, wire.HealthProblem{
		Severity: "error", Message: fmt.Sprintf(format, args...), Fix: fix, Node: node,
	})
}

func (h *healthReport) warn(node, fix, format string, args ...any) {
	h.problem(node, fix, format, args...)
	h.Problems[len(h.Problems)-1].Severity = "warning"
}

// explainNoLeader says why the cluster accepts no changes.
func (h *healthReport) explainNoLeader(s *wire.ClusterStatus) {
	all, down := votersOf(s.Nodes)
	up, needed := len(all)-len(down), len(all)/2+1
	start := ""
	if len(down) > 0 {
		them := "them"
		if len(down) == 1 {
			them = "it"
		}
		start = fmt.Sprintf("Start %s. If you have lost %s for good, see: pytasks cluster recover --help", listNodes(
			down), them)
	}
	restored := namesOf(s.Nodes, hasOlderDisk)
	switch {
	case len(all) == 0:
		h.problem(s.Node, "If this takes longer than a few seconds, check its log.",
			"Node %s is joining the cluster.", s.Node)
	case up < needed:
		h.problem("", start,
			"There is no leader: node %s reaches %d of %d voting nodes, but %d are needed. "+
				"No acknowledged data is lost, but the cluster accepts nothing new.", s.Node, up, len(all), needed)
	case len(down) > 0 && len(restored) > 0:
		h.problem("", start, "There is no leader: the disk of %s went back to an older copy. "+
			"The nodes can only elect a leader when all voting nodes are running.", listNodes(restored))
	default:
		h.problem("", "If this does not change, check their logs and the network.",
			"There is no leader at the moment. The nodes elect one within seconds if %d of %d voting nodes reach each other.",
			needed, len(all))
	}
}

// hasOlderDisk reports whether the disk of a node went back to an older copy.
func hasOlderDisk(n wire.NodeStatus) bool {
	return slices.ContainsFunc(n.Checks, func(c wire.Check) bool { return c.Name == CheckLog && !c.OK })
}

// votersOf returns the names of the voters, and of those that are not up.
func votersOf(nodes []wire.NodeStatus) (all, down []string) {
	all = namesOf(nodes, func(n wire.NodeStatus) bool { return n.Role == "voter" })
	down = namesOf(nodes, func(n wire.NodeStatus) bool { return n.Role == "voter" && n.Status != "alive" })
	return all, down
}

// checkVoters says how many more voters can fail.
func (h *healthReport) checkVoters(nodes []wire.NodeStatus) {
	voters, down := votersOf(nodes)
	all, up := len(voters), len(voters)-len(down)
	needed := all/2 + 1
	// Gossip can work while calls do not, for example with a wrong clock.
	doubtful := namesOf(nodes, func(n wire.NodeStatus) bool {
		return n.Role == "voter" && n.Status == "alive" && (n.Checks == nil || n.Unreachable)
	})
	h.CanFail = max(0, up-len(doubtful)-needed)
	failed := slices.ContainsFunc(nodes, func(n wire.NodeStatus) bool { return isDown(n) && n.Role == "voter" })
	switch {
	case all == 0: // this node does not know them yet
	case all == 1:
		h.note("There is one voting node. If it fails, the cluster stops, and its disk has the only copy of the data. " +
			"With three, one can fail.")
	case len(doubtful) > 0 && len(down) == 0:
		h.warn("", "If that lasts, check the clock and the ports of "+listNodes(doubtful)+".",
			"Only %d of %d voting nodes answer, and %d are needed.", up-len(doubtful), all, needed)
	case all == 2:
		h.note("There are two voting nodes. Both disks have all data, but if one node fails, the other accepts nothing new " +
			"until it is back. With three, one can fail.")
	case h.CanFail == 0 && failed:
		h.problem("", "", "No more nodes can fail: %d of %d voting nodes are up, and %d are needed.", up, all, needed)
	case h.CanFail == 0:
		h.warn("", "", "No more nodes can fail until you start %s.", listNodes(down))
	case up < all:
		h.note("%d of %d voting nodes are up. %d more can fail.", up, all, h.CanFail)
	case h.CanFail == 1:
		h.note("Any one node can fail.")
	default:
		h.note("There are %d voting nodes. Any %d of them can fail.", all, h.CanFail)
	}
}

// isDown reports whether a member of the cluster has failed. Nodes that were stopped are not down.
func isDown(n wire.NodeStatus) bool { return n.Status == "failed" && n.Role != "none" }

// isCutOff reports whether a node runs, but the others cannot connect to it.
func isCutOff(n wire.NodeStatus) bool { return n.Unreachable && n.Status == "alive" }

// checkReachable names the nodes that get no tasks because the others cannot connect to them.
func (h *healthReport) checkReachable(nodes []wire.NodeStatus) {
	const fix = "Open the ports of --gossip (TCP and UDP) and --cluster (TCP) there, or correct --advertise. " +
		"A machine that can only connect out needs --temporary."
	if names := namesOf(nodes, isCutOff); len(names) > 0 {
		h.problemOf(names, nodes, fix, "No tasks go to "+listNodes(names)+", which other nodes cannot connect to.")
	}
}

// checkSick names the nodes that fail tasks which others finish. That is only a warning, because any user's code can
// cause it.
func (h *healthReport) checkSick(nodes []wire.NodeStatus) {
	for _, n := range nodes {
		if len(n.Sick) == 0 {
			continue
		}
		s, more := n.Sick[0], ""
		if len(n.Sick) > 1 {
			more = fmt.Sprintf(" The dashboard's page of the node shows %d more.", len(n.Sick)-1)
		}
		h.warn(n.Name, "Repair its machine. It gets only probes of these tasks until one succeeds.",
			"Node %s has failed %d tasks of %s in a row, which other nodes finish: %s: %s.%s",
			n.Name, s.Failures, s.Type, s.Error.Type, strings.TrimRight(s.Error.Message, ". "), more)
	}
}

// describeTakenGPUs says which GPUs get no tasks, and why.
func (h *healthReport) describeTakenGPUs(nodes []wire.NodeStatus) {
	nodes = slices.DeleteFunc(slices.Clone(nodes), func(n wire.NodeStatus) bool { return n.Taken.GPU == 0 })
	for _, n := range nodes[:min(len(nodes), wire.FewNodes)] { // node ls has all
		first := fmt.Sprintf("Node %s leaves %d of %d GPUs to other people", n.Name, n.Taken.GPU, n.Resources.GPU)
		h.note("%s.", strings.Join(append([]string{first}, n.WhyTaken...), ". "))
	}
}

// checkStopped names the members that do not run.
func (h *healthReport) checkStopped(s *wire.ClusterStatus) {
	if s.Leader == "" { // explainNoLeader names them, and no node can be removed now
		return
	}
	down := namesOf(s.Nodes, func(n wire.NodeStatus) bool { return n.Role == "light" && isDown(n) })
	stopped := namesOf(s.Nodes, func(n wire.NodeStatus) bool { return n.Role == "light" && n.Status == "left" })
	summarized := map[string]bool{"failed": areMany(down, s.Nodes), "left": areMany(stopped, s.Nodes)}
	for _, n := range s.Nodes {
		fix := "Start it again, or remove it if it will not come back: pytasks node rm " + n.Name
		switch {
		case n.Role == "light" && summarized[n.Status]:
		case isDown(n) && n.Running > 0:
			h.problem(n.Name, fix, "Node %s is down. Other nodes run its tasks again when their lost_after has passed.", n.Name)
		case isDown(n):
			h.problem(n.Name, fix, "Node %s is down. Other nodes run its tasks again.", n.Name)
		case n.Status == "left" && n.Role != "none":
			h.note("Node %s is stopped. %s", n.Name, fix)
		}
	}
	const fixAll = "Start them again, or remove those that will not come back. " +
		"Machines that come and go should use --temporary. To list them: pytasks node ls --status "
	if summarized["failed"] {
		h.problem("", fixAll+"failed", "%s are down. They do not vote, and other nodes run their tasks again.", subjectOf(down))
	}
	if summarized["left"] {
		h.note("%s are stopped. %s", subjectOf(stopped), fixAll+"left")
	}
}

// checkVersions compares the versions of the nodes, and describes the progress of an upgrade.
func (h *healthReport) checkVersions(s *wire.ClusterStatus) {
	versions, ofPermanent := map[string][]string{}, map[string]bool{}
	for _, n := range s.Nodes {
		if n.Status == "alive" && n.Version != "" { // it is empty until the cluster has registered the node
			versions[n.Version] = append(versions[n.Version], n.Name)
			if !n.Temporary {
				ofPermanent[n.Version] = true
			}
		}
	}
	if len(versions) > 1 {
		var parts []string
		for _, version := range slices.Sorted(maps.Keys(versions)) {
			parts = append(parts, version+" on "+strings.Join(shortList(versions[version]), ", "))
		}
		h.problem("", "Upgrade the remaining nodes.", "The nodes run different versions: %s.", strings.Join(parts, "; "))
		if len(ofPermanent) <= 1 {
			h.Problems[len(h.Problems)-1].Severity = "warning"
		}
	}
	switch u := s.Upgrade; {
	case u == nil:
	case len(u.WaitingFor) > 0:
		h.note("The cluster is at level %d. The new features of level %d become available when %s can use them, too.",
			s.Level, u.Level, listNodes(u.WaitingFor))
	default:
		h.note("All nodes are upgraded. New features become available on %s. "+
			"Until then, you can go back to the previous release.", u.At.UTC().Format("2006-01-02 15:04 UTC"))
	}
}

// checkDraining notes which nodes take no new tasks. It is a problem if all nodes are drained.
func (h *healthReport) checkDraining(nodes []wire.NodeStatus) {
	drained, takesTasks := "", false
	light := namesOf(nodes, func(n wire.NodeStatus) bool {
		return n.Role == "light" && !comesOrGoes(n) && (n.UntilResumed || n.Draining && n.Status == "alive")
	})
	if areMany(light, nodes) {
		h.note("%s take no new tasks. To list them: pytasks node ls --status draining,drained", subjectOf(light))
	}
	for _, n := range nodes {
		alive := n.Status == "alive"
		takesTasks = takesTasks || alive && !n.Draining
		if n.UntilResumed && !comesOrGoes(n) {
			drained = n.Name
		}
		switch {
		case comesOrGoes(n), n.Role == "light" && areMany(light, nodes):
		case n.Drained && alive:
			h.note("Node %s is drained%s To use it again: pytasks node resume %[1]s", n.Name, adviseStopping(n, nodes))
		case n.Drained:
			h.note("Node %s is drained and will run no tasks when it is back. "+
				"To use it again: pytasks node resume %[1]s", n.Name)
		case n.UntilResumed && n.Running == 1:
			h.note("Node %s is draining: one task is left.", n.Name)
		case n.UntilResumed:
			h.note("Node %s is draining: %d tasks are left.", n.Name, n.Running)
		case n.Draining && alive:
			h.note("Node %s is stopping and takes no new tasks.", n.Name)
		}
	}
	if drained != "" && !takesTasks {
		h.problem("", "To use one again: pytasks node resume "+drained, "All nodes are drained, so no task can run.")
	}
}

// adviseStopping says whether the cluster keeps working without a drained node. Its text follows
// "Node a is drained".
func adviseStopping(n wire.NodeStatus, nodes []wire.NodeStatus) string {
	voters, down := votersOf(nodes)
	canStop := len(voters) - len(down) - len(voters)/2 - 1
	drained := namesOf(nodes, func(n wire.NodeStatus) bool { return n.Role == "voter" && n.Status == "alive" && n.Drained })
	switch {
	case n.Role != "voter" || len(drained) <= canStop:
		return ": it runs no tasks, and you can stop it."
	case canStop > 0:
		return ": it runs no tasks, and you can stop it, but not all drained nodes at once."
	case len(down) > 0:
		return ", but do not stop it: the cluster would stop. Start " + listNodes(down) + " first."
	default:
		return ": it runs no tasks. If you stop it, the cluster stops until it is back."
	}
}

// checkSchedules warns of schedules that could not run the last time.
func (h *healthReport) checkSchedules(schedules []*fsm.Schedule) {
	var failing []string
	for _, s := range schedules {
		if problem := s.Problem(); problem != "" && !s.Paused {
			problem = strings.TrimRight(problem, ".")
			failing = append(failing, fmt.Sprintf("The schedule %s could not run: %s.", s.Name, problem))
		}
	}
	const most = 3
	if more := len(failing) - most; more > 1 {
		failing = append(failing[:most],
			fmt.Sprintf("%d more schedules could not run. `pytasks schedule ls` shows which ones.", more))
	}
	for _, message := range failing {
		h.warn("", "", "%s", message)
	}
}

// checkWebhooks warns of webhooks that accept nothing.
func (h *healthReport) checkWebhooks(hooks feed.Webhooks) {
	for _, w := range hooks.Webhooks() {
		since := time.UnixMilli(feed.FailingMs(hooks, w)).UTC().Format("2006-01-02 15:04 UTC")
		switch state := feed.WebhookState(w); {
		case feed.IsAbandoned(hooks, w):
			h.warn("", "If its server may still get events, run: pytasks webhook set "+w.Name+" URL --new-secret",
				"The webhook %s is disabled, because %s.", w.Name, feed.WhyAbandoned(w))
		case state == feed.WebhookFailing:
			h.warn("", "", "The webhook %s has accepted nothing since %s: %s.", w.Name, since, w.Progress.Error)
		case state == feed.WebhookDisabled:
			h.warn("", "Once it works again, run: pytasks webhook test "+w.Name,
				"The webhook %s is disabled, because it has accepted nothing since %s: %s.", w.Name, since, w.Progress.Error)
		}
	}
}

// describeIsolation says which nodes run tasks in a sandbox, and what the sandbox does not prevent.
func (h *healthReport) describeIsolation(nodes []wire.NodeStatus) {
	known := slices.DeleteFunc(slices.Clone(nodes), func(n wire.NodeStatus) bool {
		return n.Isolation == nil || n.Status != "alive"
	})
	var users, sandbox, off []string
	for _, n := range known {
		switch i := n.Isolation; {
		case slices.Contains(i.Layers, "own users"):
			users = append(users, n.Name)
		case slices.Contains(i.Layers, "landlock"):
			sandbox = append(sandbox, n.Name)
		case len(i.Gaps) == 0: // a node that cannot have a sandbox has gaps that say why
			off = append(off, n.Name)
		}
	}
	note := func(format string, names []string) {
		if len(names) > 0 {
			h.note(format, listNodes(names))
		}
	}
	note("Tasks on %s run in a sandbox, each as its own user.", users)
	note("Tasks on %s run in a sandbox.", sandbox)
	note("Tasks on %s can read the files and secrets of pytasks there, because --isolation is off. "+
		"To change that, restart with --isolation default.", off)
	h.describeGaps(known, nodes)
}

// describeGaps says what the sandboxes of the known nodes do not prevent, and what their machines lack for folders.
func (h *healthReport) describeGaps(known, nodes []wire.NodeStatus) {
	having := map[string][]string{}
	for _, n := range known {
		for _, gap := range n.Isolation.Gaps {
			having[gap] = append(having[gap], n.Name)
		}
	}
	for _, n := range known {
		for _, gap := range n.Isolation.Gaps {
			if names := having[gap]; !areMany(names, nodes) {
				h.note("On node %s, %s.", n.Name, gap)
			} else if names[0] == n.Name {
				h.note("On %s, %s.", listNodes(names), gap)
			}
		}
	}
}

// This section has the part of the health that comes from the reports of the nodes.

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

// This section keeps the health of a large cluster short, and quiet about temporary nodes that come and go.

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
