package harness

import (
	"fmt"
	"net/http"
	"slices"
	"strings"
	"testing"
	"time"

	"pytasks/node/client"
)

// GetMembers returns the members that this node sees, by name.
func (p *Process) GetMembers() (map[string]client.Member, error) {
	var view client.Cluster
	if err := p.GetJSON("/cluster", &view); err != nil {
		return nil, err
	}
	members := map[string]client.Member{}
	for _, m := range view.Nodes {
		members[m.Name] = m
	}
	if p.voter != nil {
		delete(members, hiddenVoter)
	}
	return members, nil
}

// Cluster is the nodes of a cluster. Its methods expect at least one, and report failures to the
// test of the first.
type Cluster []*Process

// StartCluster starts a new cluster of the nodes n1, n2 and so on, and waits until they are ready.
// The flags are added to each node's command line.
func StartCluster(t *testing.T, size int, flags ...string) Cluster {
	t.Helper()
	return StartClusterWith(t, slices.Repeat([][]string{flags}, size)...)
}

// StartClusterWith is StartCluster with different flags for each node.
func StartClusterWith(t *testing.T, flags ...[]string) Cluster {
	t.Helper()
	var ps Cluster
	var voter *Process
	if LightMode() {
		voter = startHiddenVoter(t, flags[0])
	}
	for i, own := range flags {
		ps = append(ps, NewProcess(t, fmt.Sprintf("n%d", i+1), own...))
		ps[i].voter = voter
	}
	for _, p := range ps {
		p.Flags = append(ps.JoinFlags(), p.Flags...)
		if voter == nil {
			p.Flags = append(p.Flags, "--bootstrap-expect", fmt.Sprint(len(ps)))
		}
		p.Start()
	}
	ps.WaitReady()
	return ps
}

// ReportTo makes the nodes report failures to a subtest until that ends.
func (ps Cluster) ReportTo(t *testing.T) {
	for _, p := range ps {
		outer := p.T
		p.T = t
		t.Cleanup(func() { p.T = outer })
	}
}

// JoinFlags returns the flags with which another node joins this cluster.
func (ps Cluster) JoinFlags() []string {
	if len(ps) > 0 && ps[0].voter != nil {
		return []string{"--join", ps[0].voter.GossipAddr, "--temporary"}
	}
	var addrs []string
	for _, p := range ps {
		addrs = append(addrs, p.GossipAddr)
	}
	return []string{"--join", strings.Join(addrs, ",")}
}

// WaitReady waits until every node is ready.
func (ps Cluster) WaitReady() {
	for _, p := range ps {
		p.T.Helper()
		p.WaitReady()
	}
}

// Running returns the nodes whose processes run.
func (ps Cluster) Running() Cluster {
	return slices.DeleteFunc(slices.Clone(ps), func(p *Process) bool { return !p.Running() })
}

// Without returns all nodes except others.
func (ps Cluster) Without(others ...*Process) Cluster {
	return slices.DeleteFunc(slices.Clone(ps), func(p *Process) bool { return slices.Contains(others, p) })
}

// Leader waits until all running nodes report the same leader, and returns it. In light mode, the first
// running node stands in for it, so a test that kills the leader kills a light node.
func (ps Cluster) Leader() *Process {
	t := ps[0].T
	t.Helper()
	var leader *Process
	Eventually(t, 30*time.Second, "all nodes report the same leader", func() error {
		name := ""
		for i, p := range ps.Running() {
			var view client.Cluster
			if err := p.GetJSON("/cluster", &view); err != nil {
				return err
			}
			if i > 0 && view.Leader != name || view.Leader == "" {
				return fmt.Errorf("%s reports the leader %q, another node %q", p.Name, view.Leader, name)
			}
			name = view.Leader
		}
		for _, p := range ps.Running() {
			if p.Name == name || p.voter != nil {
				leader = p
				return nil
			}
		}
		return fmt.Errorf("the leader %q is down", name)
	})
	return leader
}

// StartAll starts nodes without waiting for them.
func StartAll(ps ...*Process) {
	for _, p := range ps {
		p.Start()
	}
}

// Member returns a member as this node sees it.
func (p *Process) Member(name string) client.Member { return Cluster{p}.Members()[name] }

// WaitStatus waits until every node reports the status want for each of the others.
func (ps Cluster) WaitStatus(want string, others ...*Process) {
	t := ps[0].T
	t.Helper()
	for _, p := range ps {
		for _, other := range others {
			Eventually(t, 30*time.Second, fmt.Sprintf("%s sees %s as %s", p.Name, other.Name, want), func() error {
				members, err := p.GetMembers()
				if got := members[other.Name].Status; err == nil && got != want {
					err = fmt.Errorf("got %q", got)
				}
				return err
			})
		}
	}
}

// WaitVoters waits until every running node sees want voters. In light mode, it counts light nodes.
func (ps Cluster) WaitVoters(want int) {
	t := ps[0].T
	t.Helper()
	for _, p := range ps.Running() {
		Eventually(t, time.Minute, fmt.Sprintf("%s sees %d voters", p.Name, want), func() error {
			members, err := p.GetMembers()
			if err != nil {
				return err
			}
			voters := 0
			for _, m := range members {
				if m.Role == "voter" && !LightMode() || m.Role == "light" && LightMode() {
					voters++
				}
			}
			if voters != want {
				return fmt.Errorf("got %d of %d members", voters, len(members))
			}
			return nil
		})
	}
}

// Members returns the members that the first node sees, by name.
func (ps Cluster) Members() map[string]client.Member {
	ps[0].T.Helper()
	members, err := ps[0].GetMembers()
	if err != nil {
		ps[0].T.Fatal(err)
	}
	return members
}

// WaitAllRunTasks waits until every node has run a task. From then on the leader assigns tasks to
// all of them.
func (ps Cluster) WaitAllRunTasks() {
	t := ps[0].T
	t.Helper()
	missing := map[string]bool{}
	for _, p := range ps {
		missing[p.Name] = true
	}
	Eventually(t, 30*time.Second, "every node has run a task", func() error {
		for _, task := range ps.RunAll(Repeat(SleepTask(10*time.Millisecond), 8*len(ps)), 8*len(ps)) {
			delete(missing, task.Node)
		}
		if len(missing) > 0 {
			return fmt.Errorf("not yet: %v", missing)
		}
		return nil
	})
}

// ID returns the cluster's id.
func (ps Cluster) ID() string {
	ps[0].T.Helper()
	return StringField(ps[0].Request(http.StatusOK, http.MethodGet, "/cluster", "").Body, "id")
}
