package nodes

import (
	"fmt"
	"reflect"
	"strings"
	"testing"
	"time"

	"pytasks/httpapi/wire"
)

// healthWith returns the health of three healthy voters and some light nodes, after change has changed the latter.
func healthWith(light int, temporary bool, change func(*wire.NodeStatus)) healthReport {
	s := &wire.ClusterStatus{Leader: "n0"}
	for i := range 3 + light {
		n := wire.NodeStatus{
			Name: fmt.Sprint("n", i), Role: "voter", Status: "alive", Version: "v1", Checks: []wire.Check{}, StartedAt: &time.Time{},
		}
		if i >= 3 {
			n.Role, n.Temporary = "light", temporary
			change(&n)
		}
		s.Nodes = append(s.Nodes, n)
	}
	return checkHealth(s)
}

func TestTemporaryNodesRaiseNoAlarm(t *testing.T) {
	want := healthWith(0, false, nil)
	for name, change := range map[string]func(*wire.NodeStatus){
		"working": func(*wire.NodeStatus) {},
		"killed":  func(n *wire.NodeStatus) { n.Status, n.Running = "failed", 2 },
		"gone":    func(n *wire.NodeStatus) { n.Status, n.Drained, n.UntilResumed = "left", true, true },
		"silent":  func(n *wire.NodeStatus) { n.Checks = nil },
		"leaving": func(n *wire.NodeStatus) { n.Draining = true },
		"joining": func(n *wire.NodeStatus) {
			n.Role, n.Checks = "none", []wire.Check{{Name: CheckRegistered, Detail: "joining"}}
		},
		"cut off": func(n *wire.NodeStatus) { n.Checks = []wire.Check{{Name: CheckLeader, Detail: "no leader is known"}} },
	} {
		for _, count := range []int{1, 97} {
			if got := healthWith(count, true, change); !reflect.DeepEqual(got, want) {
				t.Errorf("with %d %s: got %+v, want %+v", count, name, got, want)
			}
		}
	}
}

// TestHealthOfManyNodes: whatever is wrong with 97 light nodes, the report stays short, and a voter can still fail.
// If they are temporary, the cluster is healthy.
func TestHealthOfManyNodes(t *testing.T) {
	for want, change := range map[string]func(*wire.NodeStatus){
		"Any one node can fail.":                      func(*wire.NodeStatus) {},
		"error Nodes n3, n4, n5 and 94 more are down": func(n *wire.NodeStatus) { n.Status = "failed" },
		"94 more are stopped":                         func(n *wire.NodeStatus) { n.Status = "left" },
		"94 more did not answer":                      func(n *wire.NodeStatus) { n.Checks = nil },
		"94 more take no new tasks":                   func(n *wire.NodeStatus) { n.Draining, n.UntilResumed = true, true },
		"v2 on n3, n4, n5, 94 more":                   func(n *wire.NodeStatus) { n.Version = "v2" },
		"is 1m0s behind":                              func(n *wire.NodeStatus) { n.ClockOffset = time.Minute },
		"The clocks of nodes n0, n1, n2, n3,":         func(n *wire.NodeStatus) { n.ClockOffset = time.Duration(len(n.Name)) * time.Minute },
		"94 more, tasks can stop it":                  func(n *wire.NodeStatus) { n.Isolation = &wire.Isolation{Gaps: []string{"tasks can stop it"}} },
		`91 more are not ready: the check "disk"`:     func(n *wire.NodeStatus) { n.Checks = []wire.Check{{Name: "disk", Detail: n.Name + " is full"}} },
	} {
		h := healthWith(97, false, change)
		if got := fmt.Sprint(h); !strings.Contains(got, want) || len(got) > 700 || h.CanFail != 1 {
			t.Errorf("got %s, want a short report with %q", got, want)
		}
		if h := healthWith(97, true, change); !h.OK {
			t.Errorf("with temporary nodes, got %+v, want no more than warnings", h)
		}
	}
}
