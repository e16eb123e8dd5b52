package security

import (
	"bytes"
	"context"
	"log/slog"
	"strings"
	"testing"

	"pytasks/cluster"
	"pytasks/httpapi/auth"
	"pytasks/node/config"
)

// testCluster answers calls with the token key ids of other nodes. "old release" and "down" are
// errors.
type testCluster map[string]string

func (testCluster) ID() string                    { return "c" }
func (testCluster) CatchUp(context.Context) error { return nil }

func (c testCluster) Members() (all []cluster.Member) {
	for id := range c {
		all = append(all, cluster.Member{
			ID: id, Name: "node-" + id, Status: cluster.Alive, Role: cluster.Voter, Leader: id == "b",
		})
	}
	return all
}

func (c testCluster) Call(_ context.Context, id, _ string, _ []byte) ([]byte, error) {
	switch c[id] {
	case "old release":
		return nil, cluster.ErrNoMethod
	case "down":
		return nil, cluster.ErrUnreachable
	}
	return []byte(c[id]), nil
}

func TestNodeWithoutLogAsksOnlyTheLeader(t *testing.T) {
	nodes := testCluster{"b": "another key", "c": "another key", "d": "down"}
	k := &Keys{cfg: KeysConfig{NodeID: "a", Cluster: nodes}, log: slog.New(slog.DiscardHandler)}
	if all := k.compare(t.Context()); !all || !strings.Contains(k.Problem(), "this node and node-b have") {
		t.Errorf("got %v and the problem %q, want true and only node-b named", all, k.Problem())
	}
}

// TestCompareKeys: a node names the nodes that were given another key, until all have the same one.
func TestCompareKeys(t *testing.T) {
	key, err := auth.NewKey()
	if err != nil {
		t.Fatal(err)
	}
	nodes := testCluster{"a": key.ID, "b": "", "c": key.ID, "d": "old release", "e": "down"}
	var log bytes.Buffer
	k := &Keys{cfg: KeysConfig{NodeID: "a", Cluster: nodes}, givenID: key.ID, log: slog.New(slog.NewTextHandler(&log, nil))}
	for range 2 {
		if k.compare(t.Context()) {
			t.Error("compare returned true although a node did not answer")
		}
	}
	if got := k.Problem(); !strings.Contains(got, "this node and node-b have") ||
		!strings.Contains(got, "JWT_PRIVATE_PEM") ||
		strings.Count(log.String(), "different keys") != 1 {
		t.Errorf("got problem %q and log %s, want node-b named, and one log line", got, log.String())
	}
	nodes["b"] = "down"
	if k.compare(t.Context()); k.Problem() == "" {
		t.Error("the problem disappeared when the node stopped answering")
	}
	delete(nodes, "e")
	nodes["b"] = key.ID
	if !k.compare(t.Context()) || k.Problem() != "" {
		t.Errorf("same keys: got problem %q, want none", k.Problem())
	}
	k.givenID = ""
	if k.compare(t.Context()); !strings.Contains(k.Problem(), "node-") {
		t.Errorf("node without a given key: got problem %q, want one about the others", k.Problem())
	}
}

// TestCompareIssuers: nodes with other issuers or grants are named, but the layout of the YAML does not matter.
func TestCompareIssuers(t *testing.T) {
	nodes := testCluster{}
	open := func(issuers string) *Keys {
		k, err := NewKeys(KeysConfig{
			Issuers: config.Issuers(issuers), NodeID: "a", Cluster: nodes, Logger: slog.New(slog.DiscardHandler),
		})
		if err != nil {
			t.Fatal(err)
		}
		return k
	}
	const issuers = "[{name: corp, url: 'http://127.0.0.1:1', audience: a, grants: [{claim: c, value: v, allow: p.*}]}]"
	k := open(issuers)
	nodes["a"], nodes["b"] = k.givenID, open(strings.ReplaceAll(issuers, ", ", ",\n ")).givenID
	for _, other := range []string{"", strings.Replace(issuers, "p.*", "q.*", 1)} {
		nodes["c"] = open(other).givenID
		if k.compare(t.Context()); !strings.Contains(k.Problem(), "this node and node-c have") {
			t.Errorf("%q: got the problem %q, want only node-c named", other, k.Problem())
		}
	}
}
