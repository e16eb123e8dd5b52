package commands

import (
	"fmt"
	"net/http"
	"testing"

	"pytasks/node/cli/internal/console"
	"pytasks/node/client/clienttest"
)

// TestClusterStatus: the command prints what the node says about the cluster. Without a leader, the
// problems come first, because the rest may be out of date. Older nodes report no problems.
func TestClusterStatus(t *testing.T) {
	const nodes = `"node": "a", "tasks": {"PENDING": 1}, "nodes": [
		{"name": "a", "role": "voter", "status": "alive", "running": 2}, {"name": "b", "role": "voter", "status": "alive"}]`
	const down = `"problems": [{"message": "Node c is down.", "fix": "Start it again.", "node": "c"}]`
	for _, tt := range []struct {
		name, answer string
		code         int
		out, errs    string
	}{
		{"healthy", `{"leader": "a", "health": {"ok": true, "problems": [], "notes": ["Any one node can fail."]}, ` + nodes, 0,
			"2 nodes, 2 voting: a, b.\nNode a is the leader.\nTasks: 1 waiting, 2 running.\nAny one node can fail.\n", ""},
		{"a problem", `{"leader": "a", "health": {` + down + `, "notes": ["A note."]}, ` + nodes, console.ExitFailed,
			"2 nodes, 2 voting: a, b.\nNode a is the leader.\nTasks: 1 waiting, 2 running.\nA note.\n! Node c is down. Start it again.\n",
			"pytasks: the cluster has 1 problem\n"},
		{"a warning", `{"leader": "a", "health": {"ok": true, "problems": [{"severity": "warning", "message": "Start node c."}]}, ` + nodes, 0,
			"2 nodes, 2 voting: a, b.\nNode a is the leader.\nTasks: 1 waiting, 2 running.\n! Start node c.\n", ""},
		{"no leader", `{"leader": null, "health": {` + down + `, "notes": ["A note."]}, ` + nodes, console.ExitFailed,
			"! Node c is down. Start it again.\n2 nodes, 2 voting: a, b.\nTasks: 1 waiting, 2 running.\nA note.\n",
			"pytasks: the cluster has 1 problem\n"},
		{"not joined", `{"leader": null, "health": {` + down + `, "notes": []}, "nodes": [{"name": "a", "role": "none"}]`, console.ExitFailed,
			"! Node c is down. Start it again.\n", "pytasks: the cluster has 1 problem\n"},
		{"older release", `{"leader": "a", ` + nodes, console.ExitFailed,
			"2 nodes, 2 voting: a, b.\nNode a is the leader.\nTasks: 1 waiting, 2 running.\n",
			"pytasks: node a runs an older release, which does not report problems; use --addr to ask an upgraded node\n"},
	} {
		api, url := clienttest.New(t)
		api.Override = func(w http.ResponseWriter, _ *http.Request) bool { fmt.Fprintln(w, tt.answer+"}"); return true }
		code, out, errs := runCLI(t, nil, "cluster", "status", "--addr", url)
		if code != tt.code || out != tt.out || errs != tt.errs {
			t.Errorf("%s: got %d\n%s%s\nwant %d\n%s%s", tt.name, code, out, errs, tt.code, tt.out, tt.errs)
		}
	}
}

// TestNodeListWithoutLeader: `node ls` first says that there is no leader, and why. Nodes of older
// releases do not report the reason.
func TestNodeListWithoutLeader(t *testing.T) {
	for answer, want := range map[string]string{
		`{"leader": null, "nodes": [], "health": {"problems": [{"message": "There is no leader: x.", "fix": "Do y."}]}}`: "! There is no leader: x. Do y.\n",
		`{"leader": null, "nodes": []}`: "! There is no leader.\n",
	} {
		api, url := clienttest.New(t)
		api.Override = func(w http.ResponseWriter, _ *http.Request) bool { fmt.Fprintln(w, answer); return true }
		if _, out, _ := runCLI(t, nil, "node", "ls", "--addr", url); out[:min(len(want), len(out))] != want {
			t.Errorf("got %q, want it to start with %q", out, want)
		}
	}
}
