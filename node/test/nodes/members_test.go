package nodes

import (
	"errors"
	"fmt"
	"net/http"
	"os"
	"strings"
	"testing"
	"time"

	"pytasks/node/client"
	"pytasks/node/test/harness"
)

// TestMembersComeAndGo lets five nodes join one at a time. Two of them die and are removed, the
// rest restart with different addresses. In the end there is one leader, and no data is lost.
func TestMembersComeAndGo(t *testing.T) {
	harness.SkipIfShort(t)
	ps := harness.Cluster{harness.NewProcess(t, "n1")}
	ps[0].Start()
	ps[0].WaitReady()
	for i := 2; i <= 5; i++ {
		p := harness.NewProcess(t, fmt.Sprintf("n%d", i), ps.JoinFlags()...)
		ps = append(ps, p)
		p.Start()
		p.WaitReady()
		ps.WaitVoters([]int{2, 3, 3, 5}[i-2])
	}
	all := ps.SubmitSums(300, 10, nil)
	ps.CheckSums(all, 0)

	leader := ps.Leader()
	gone := harness.Cluster{leader, ps.Without(leader)[1]}
	rest := ps.Without(gone...)
	for _, p := range gone {
		p.Kill()
	}
	for i, p := range gone {
		removeNode(t, p, rest[i], i == 0)
	}
	for _, p := range rest {
		harness.Eventually(t, 30*time.Second, p.Name+" no longer lists the removed nodes", func() error {
			members, err := p.GetMembers()
			if err == nil && len(members) != len(rest) {
				err = fmt.Errorf("got %d members, want %d", len(members), len(rest))
			}
			return err
		})
	}
	rest.WaitVoters(3)

	ids := map[string]string{}
	for name, m := range rest.Members() {
		ids[name] = m.ID
	}
	for _, p := range rest {
		p.Stop()
		p.ChangePorts()
	}
	for _, p := range rest {
		p.Flags = rest.JoinFlags()
		p.Start()
	}
	rest.WaitReady()
	rest.Leader()
	rest.WaitVoters(3)
	for name, m := range rest.Members() {
		if m.ID != ids[name] {
			t.Errorf("%s came back as node %s, want %s", name, m.ID, ids[name])
		}
	}
	rest.CheckSums(all, 0)
	rest[0].WaitSucceeded(rest[0].Submit((&harness.Sum{Number: 7}).Body()), 30*time.Second)
}

// TestShrinkToOne starts three nodes one after the other and kills the first as soon as all are
// ready. After it is removed, acknowledged tasks are still on two disks, and one of the two
// remaining nodes can be stopped.
func TestShrinkToOne(t *testing.T) {
	first := harness.NewProcess(t, "n1")
	first.Start()
	first.WaitReady()
	ps := harness.Cluster{first}
	for _, name := range []string{"n2", "n3"} {
		p := harness.NewProcess(t, name, ps[:1].JoinFlags()...)
		p.Start()
		ps = append(ps, p)
	}
	ps.WaitReady()
	first.Kill()

	rest := ps.Without(first)
	rest.Leader()
	add := func(p *harness.Process) {
		p.WaitSucceeded(p.Submit(`{"type":"test.main.add","args":{"x":1,"y":2}}`), time.Minute)
	}
	add(rest[0])
	removeNode(t, first, rest[0], false)
	rest.WaitVoters(2)
	add(rest[1])
	for _, p := range rest { // the second time the request goes to the node itself
		if out := harness.Pytasks(t, 1, "node", "rm", "--addr", p.URL, rest[0].Name); !strings.Contains(out,
			"node n2 is running. Without it there would be one voting node, n3") {
			t.Errorf("removing a running node: %s", out)
		}
	}
	rest[0].Stop()
	add(rest[1])
	rest[1:].WaitVoters(1)
}

// removeNode removes a node permanently by a request to another one, either over the API or with
// the command line.
func removeNode(t *testing.T, p, through *harness.Process, api bool) {
	t.Helper()
	harness.Eventually(t, time.Minute, p.Name+" is removed", func() error {
		if api {
			a, err := through.Send(http.MethodDelete, "/nodes/"+p.Name, "",
				harness.Bearer(client.ReadLocalToken(client.LocalTokenDir(os.Getenv), through.URL))...)
			if err == nil && a.Status != http.StatusOK {
				err = fmt.Errorf("%v", a)
			}
			return err
		}
		code, out := harness.RunProgram(t, "node", "rm", "--addr", through.URL, p.Name)
		if code != 0 {
			return errors.New(out)
		}
		return nil
	})
}

// TestClusterStatus checks what "cluster status" prints when all nodes are up, when one is down,
// and when the majority is lost.
func TestClusterStatus(t *testing.T) {
	ps := harness.StartCluster(t, 3)
	var leader *harness.Process
	harness.Eventually(t, 30*time.Second, "all nodes are up", func() error {
		leader = ps.Leader()
		out, err := leader.TryCLI("cluster", "status")
		if err != nil || !strings.Contains(out, leader.Name+" is the leader.") ||
			!strings.Contains(out, "Any one node can fail") {
			return fmt.Errorf("%v: %s", err, out)
		}
		return nil
	})
	rest := ps.Without(leader)
	rest[0].Kill()
	harness.Eventually(t, 30*time.Second, "one is down", func() error {
		if out, err := leader.TryCLI("cluster", "status"); err == nil ||
			!strings.Contains(out, "No more nodes can fail: 2 of 3") ||
			!strings.Contains(out, "pytasks node rm "+rest[0].Name) {
			return fmt.Errorf("%v: %s", err, out)
		}
		return nil
	})
	rest[1].Kill()
	harness.Eventually(t, 30*time.Second, "the majority is lost", func() error {
		lost := fmt.Sprintf("! There is no leader: node %s reaches 1 of 3 voting nodes, but 2 are needed.", leader.Name)
		if out, err := leader.TryCLI("cluster", "status"); err == nil || !strings.Contains(out, lost) ||
			strings.Contains(out, "can fail") {
			return fmt.Errorf("%v: %s", err, out)
		}
		if out, err := leader.TryCLI("node", "ls"); err != nil || !strings.Contains(out, lost) ||
			strings.Count(out, "failed") != 2 {
			return fmt.Errorf("%v: %s", err, out)
		}
		return nil
	})
}
