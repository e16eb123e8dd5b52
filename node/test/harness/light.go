package harness

import (
	"os"
	"testing"
)

// hiddenVoter is the name of the node that holds the log in light mode.
const hiddenVoter = "voter"

// LightMode reports whether LIGHT_NODES is set. StartCluster then returns temporary nodes, which do not hold the
// log. They answer the test's requests and run all its tasks, in front of a voter that the test does not see.
func LightMode() bool { return os.Getenv("LIGHT_NODES") != "" }

// startHiddenVoter starts a cluster of one node that takes no tasks. It needs the flags of the visible nodes,
// because the limits of the leader apply to the whole cluster.
func startHiddenVoter(t *testing.T, flags []string) *Process {
	t.Helper()
	p := NewProcess(t, hiddenVoter, flags...)
	p.Start()
	p.WaitReady()
	p.CLI("node", "drain", hiddenVoter, "--force", "--addr", p.URL)
	return p
}

// withHidden returns the nodes, and in light mode also their voter.
func (ps Cluster) withHidden() Cluster {
	if len(ps) == 0 || ps[0].voter == nil {
		return ps
	}
	return append(Cluster{ps[0].voter}, ps...)
}

// StartTemporary starts a temporary node that joins this cluster, and returns at once.
func (ps Cluster) StartTemporary(name string, flags ...string) *Process {
	ps[0].T.Helper()
	p := NewProcess(ps[0].T, name, append(append(ps.JoinFlags(), "--temporary"), flags...)...)
	p.Start()
	return p
}
