//go:build linux

package harness

import (
	"strings"
	"testing"

	"pytasks/node/test/lan"
)

// NewProcessOn returns a node that runs on a host of a test network, and finds its own address there. The test
// reaches its API as that of any other node.
func NewProcessOn(t *testing.T, host *lan.Host, flags ...string) *Process {
	t.Helper()
	p := NewProcess(t, host.Name, flags...)
	p.GossipAddr, p.ClusterAddr, p.Prepare = "", "", host.Enter
	host.Expose(strings.TrimPrefix(p.URL, "http://"))
	return p
}

// StartClusterOn is StartCluster with one node on each host.
func StartClusterOn(t *testing.T, hosts []*lan.Host, flags ...string) Cluster {
	t.Helper()
	var ps Cluster
	for i, host := range hosts {
		own := []string{"--join", hosts[0].IP}
		if i == 0 {
			own = []string{"--gossip", ":7946"}
		}
		ps = append(ps, NewProcessOn(t, host, append(own, flags...)...))
		if ps[i].Start(); i == 0 {
			ps.WaitReady()
		}
	}
	ps.WaitReady()
	return ps
}
