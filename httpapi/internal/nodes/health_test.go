package nodes

import (
	"encoding/json"
	"strings"
	"testing"
	"time"

	"pytasks/httpapi/wire"
)

// TestCheckHealth checks what users read about clusters in many states. wrong has one entry for each
// expected problem.
func TestCheckHealth(t *testing.T) {
	fine := []wire.Check{{Name: CheckLeader, OK: true}}
	node := func(name, role, status, version string) wire.NodeStatus {
		return wire.NodeStatus{Name: name, Role: role, Status: status, Version: version, Checks: fine}
	}
	voter := func(name string, checks ...wire.Check) wire.NodeStatus {
		n := node(name, "voter", "alive", "v1")
		n.Checks = append(checks, fine...)
		return n
	}
	lost := func(name string) wire.NodeStatus { return node(name, "voter", "failed", "v1") }
	isolated := func(name string, i *wire.Isolation) wire.NodeStatus {
		n := voter(name)
		n.Isolation = i
		return n
	}
	draining := func(name string, running int, untilResumed bool) wire.NodeStatus {
		n := voter(name)
		n.Draining, n.UntilResumed, n.Drained, n.Running = true, untilResumed, untilResumed && running == 0, running
		return n
	}
	clock := func(name string, offset time.Duration) wire.NodeStatus {
		n := voter(name)
		n.StartedAt, n.ClockOffset = &time.Time{}, offset
		return n
	}
	withGPUs := func(name string, taken int, why ...string) wire.NodeStatus {
		n := voter(name)
		n.Resources.GPU, n.Taken.GPU, n.WhyTaken = 4, taken, why
		return n
	}
	warning := wire.Check{Name: "disk", OK: true, Detail: "new tasks are refused"}
	for name, c := range map[string]struct {
		leader  string
		nodes   []wire.NodeStatus
		canFail int
		notes   []string
		wrong   []string
	}{
		"one":   {"a", []wire.NodeStatus{voter("a")}, 0, []string{"its disk has the only copy"}, nil},
		"two":   {"a", []wire.NodeStatus{voter("a"), voter("b")}, 0, []string{"Both disks have all data, but if one node fails"}, nil},
		"three": {"b", []wire.NodeStatus{voter("a"), voter("b"), voter("c")}, 1, []string{"Any one node can fail."}, nil},
		"five, and one that does not vote": {"b", []wire.NodeStatus{voter("a"), voter("b"), voter("c"), voter("d"), voter("e"), node("f", "nonvoter", "alive", "v1")}, 2,
			[]string{"There are 5 voting nodes. Any 2 of them can fail."}, nil},
		"one of three down": {"a", []wire.NodeStatus{voter("a"), voter("b"), lost("c")}, 0, nil, []string{
			"No more nodes can fail: 2 of 3 voting nodes are up, and 2 are needed.",
			"c: Node c is down. Other nodes run its tasks again. Start it again, or remove it if it will not come back: pytasks node rm c"}},
		"one of four down": {"a", []wire.NodeStatus{voter("a"), voter("b"), voter("d"), lost("c")}, 0, nil, []string{"3 of 4 voting nodes are up, and 3 are needed", "Node c is down"}},
		"two of three down": {"", []wire.NodeStatus{voter("a", wire.Check{Name: CheckLeader, Detail: "no leader is known"}), lost("b"), lost("c")}, 0, nil, []string{
			"There is no leader: node n reaches 1 of 3 voting nodes, but 2 are needed. No acknowledged data is lost, but the cluster accepts nothing new. " +
				"Start nodes b and c. If you have lost them for good, see: pytasks cluster recover --help"}},
		"one of two down":      {"", []wire.NodeStatus{voter("a"), lost("b")}, 0, nil, []string{"Start node b. If you have lost it for good"}},
		"the leader just died": {"", []wire.NodeStatus{voter("a"), voter("b"), lost("c")}, 0, nil, []string{"There is no leader at the moment. The nodes elect one within seconds if 2 of 3"}},
		"an older disk, and a node down": {"", []wire.NodeStatus{voter("a", wire.Check{Name: CheckLog, Detail: "older"}), voter("b", wire.Check{Name: CheckVote, Detail: "no vote"}), lost("c")}, 0, nil, []string{
			"There is no leader: the disk of node a went back to an older copy. The nodes can only elect a leader when all voting nodes are running. " +
				"Start node c. If you have lost it for good, see: pytasks cluster recover --help"}},
		"joining": {"", []wire.NodeStatus{node("n", "none", "alive", "v1")}, 0, nil, []string{"n: Node n is joining the cluster."}},
		"stopped": {"a", []wire.NodeStatus{voter("a"), voter("b"), node("c", "voter", "left", "v1")}, 0,
			[]string{"Node c is stopped. Start it again", "pytasks node rm c"}, []string{"warning: No more nodes can fail until you start node c."}},
		"stopped, but others can fail": {"a", []wire.NodeStatus{voter("a"), voter("b"), voter("d"), voter("e"), node("c", "voter", "left", "v1")}, 1,
			[]string{"4 of 5 voting nodes are up. 1 more can fail."}, nil},
		"drained while another is stopped": {"b", []wire.NodeStatus{draining("a", 0, true), voter("b"), node("c", "voter", "left", "v1")}, 0,
			[]string{"Node a is drained, but do not stop it: the cluster would stop. Start node c first. To use it again: pytasks node resume a"},
			[]string{"warning: No more nodes can fail"}},
		"two of three drained": {"a", []wire.NodeStatus{voter("a"), draining("b", 0, true), draining("c", 0, true)}, 1,
			[]string{"Node c is drained: it runs no tasks, and you can stop it, but not all drained nodes at once."}, nil},
		"errors before warnings": {"a", []wire.NodeStatus{voter("a", warning), voter("b"), node("c", "voter", "left", "v1")}, 0, nil,
			[]string{"new tasks are refused.\nwarning: No more nodes", "a: Node a"}},
		"drained of two": {"a", []wire.NodeStatus{draining("a", 0, true), voter("b")}, 0, []string{"If you stop it, the cluster stops until it is back."}, nil},
		"isolation": {"a", []wire.NodeStatus{
			isolated("a", &wire.Isolation{Layers: []string{"landlock", "seccomp"}, Gaps: []string{"tasks can x"}}),
			isolated("b", &wire.Isolation{}),
			isolated("c", &wire.Isolation{Layers: []string{"landlock", "seccomp"}}),
			isolated("d", &wire.Isolation{Layers: []string{"landlock", "own users"}}),
			isolated("e", &wire.Isolation{Gaps: []string{"tasks can y"}}),
		}, 2, []string{
			"Tasks on nodes a and c run in a sandbox.\n", "Tasks on node d run in a sandbox, each as its own user.", "On node a, tasks can x.",
			"Tasks on node b can read the files and secrets of pytasks there, because --isolation is off.", "On node e, tasks can y.",
		}, nil},
		"versions": {"a", []wire.NodeStatus{voter("a"), voter("b"), node("c", "voter", "alive", "v2")}, 1, nil, []string{
			"The nodes run different versions: v1 on a, b; v2 on c. Upgrade the remaining nodes."}},
		"taken GPUs": {"a", []wire.NodeStatus{
			voter("a"), withGPUs("b", 2, "GPU 0: process 7 holds 900 MiB", "GPU 3: over half"), withGPUs("c", 1),
		}, 1, []string{
			"Node b leaves 2 of 4 GPUs to other people. GPU 0: process 7 holds 900 MiB. GPU 3: over half.\n",
			"Node c leaves 1 of 4 GPUs to other people.\n",
		}, nil},
		"new node": {"a", []wire.NodeStatus{voter("a"), node("b", "none", "alive", "")}, 0, nil, nil},
		"draining": {"a", []wire.NodeStatus{voter("a"), draining("b", 2, true), draining("c", 0, true), draining("d", 1, false), draining("e", 1, true)}, 2, []string{
			"Node b is draining: 2 tasks are left.", "Node c is drained: it runs no tasks, and you can stop it", "pytasks node resume c",
			"Node d is stopping and takes no new tasks.", "Node e is draining: one task is left."}, nil},
		"all drained": {"a", []wire.NodeStatus{draining("a", 0, true)}, 0, nil, []string{"All nodes are drained, so no task can run. To use one again: pytasks node resume a"}},
		"reports": {"a", []wire.NodeStatus{voter("a", warning), voter("b", wire.Check{Name: "sync", Detail: "the state is behind"}), voter("c")}, 1, nil, []string{
			"a: Node a: new tasks are refused.", "b: Node b is not ready: the state is behind."}},
		"the same reports": {"a", []wire.NodeStatus{voter("a", warning), voter("b", warning), voter("c", warning)}, 1, nil, []string{"\n: Nodes a, b and c: new tasks are refused."}},
		"cut off":          {"a", []wire.NodeStatus{voter("a"), voter("b"), voter("c", wire.Check{Name: CheckLeader, Detail: "no leader is known"})}, 1, nil, []string{"Node c is not ready: no leader is known."}},
		"clocks":           {"a", []wire.NodeStatus{clock("a", 0), clock("b", 40*time.Second), clock("c", 42*time.Second)}, 1, nil, []string{"a: The clock of node a is 40s behind that of node b."}},
		"unreachable": {"a", []wire.NodeStatus{voter("a"), {Name: "b", Role: "none", Status: "alive", Unreachable: true}}, 0, nil,
			[]string{"b: No tasks go to node b, which other nodes cannot connect to. Open the ports"}},
		"silent": {"a", []wire.NodeStatus{voter("a"), voter("b"), {Name: "c", Role: "voter", Status: "alive"}}, 0, []string{"Node c did not answer within a second"},
			[]string{"warning: Only 2 of 3 voting nodes answer"}},
	} {
		t.Run(name, func(t *testing.T) {
			h := checkHealth(&wire.ClusterStatus{Node: "n", Leader: c.leader, Nodes: c.nodes})
			notes, problems, failed := strings.Join(h.Notes, "\n")+"\n", "\n", false
			for _, p := range h.Problems {
				if p.IsWarning() {
					problems += "warning"
				} else {
					failed = true
				}
				problems += p.Node + ": " + p.String() + "\n"
			}
			for _, want := range c.notes {
				if !strings.Contains(notes, want) {
					t.Errorf("got the notes\n%s\nwant %q in them", notes, want)
				}
			}
			for _, want := range c.wrong {
				if !strings.Contains(problems, want) {
					t.Errorf("got the problems%s\nwant %q in them", problems, want)
				}
			}
			if len(h.Problems) != len(c.wrong) || h.OK == failed || h.CanFail != c.canFail {
				t.Errorf("got ok %v, can_fail %d, problems%s\nwant can_fail %d and %d problems", h.OK, h.CanFail, problems, c.canFail, len(c.wrong))
			}
		})
	}
}

// TestHealthBeforeJoining: for a node that has not joined a cluster, health says only what the node
// is waiting for.
func TestHealthBeforeJoining(t *testing.T) {
	h := checkHealth(&wire.ClusterStatus{
		Node: "n", Waiting: "waiting for 2 more nodes", Nodes: []wire.NodeStatus{{
			Name: "n", Role: "none", Status: "alive", Checks: []wire.Check{{Name: CheckLeader, Detail: "waiting for 2 more nodes"}},
		}},
	})
	got, _ := json.Marshal(h)
	const want = `{"ok":false,"can_fail":0,"problems":[{"severity":"error","message":"Node n has not joined a cluster yet: waiting for 2 more nodes.","node":"n"}],"notes":[]}`
	if string(got) != want {
		t.Errorf("got\n%s\nwant\n%s", got, want)
	}
}

// TestHealthWithoutLeader: health does not advise to remove stopped nodes while that is impossible.
func TestHealthWithoutLeader(t *testing.T) {
	h := checkHealth(&wire.ClusterStatus{Node: "a", Nodes: []wire.NodeStatus{
		{Name: "a", Role: "voter", Status: "alive", Checks: []wire.Check{}},
		{Name: "b", Role: "voter", Status: "left"},
	}})
	if len(h.Problems) != 1 || len(h.Notes) > 0 {
		t.Errorf("got the problems %v and the notes %q, want one problem and no notes", h.Problems, h.Notes)
	}
}

// TestHealthDuringUpgrade: health names the nodes that must be upgraded before new features can be
// used. Once all are upgraded, it says until when you can go back to the previous release.
func TestHealthDuringUpgrade(t *testing.T) {
	for want, u := range map[string]*wire.Upgrade{
		"is at level 1. The new features of level 2 become available when nodes b and c can": {Level: 2, WaitingFor: []string{"b", "c"}},
		"become available on 2026-03-04 05:06 UTC. Until then, you can go back":              {Level: 2, At: time.Date(2026, 3, 4, 5, 6, 0, 0, time.UTC)},
	} {
		h := checkHealth(&wire.ClusterStatus{Leader: "a", Level: 1, Upgrade: u})
		if notes := strings.Join(h.Notes, "\n"); !strings.Contains(notes, want) {
			t.Errorf("got the notes\n%s\nwant %q in them", notes, want)
		}
	}
}
