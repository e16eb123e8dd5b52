package commands

import (
	"cmp"
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"strings"
	"testing"
	"time"

	"pytasks/httpapi/wire"
	"pytasks/node/cli/internal/console"
	"pytasks/node/client"
	"pytasks/node/client/clienttest"
)

// hundredNodes returns the address of an API with 90 temporary nodes, 5 light ones and 5 voters. n92 has failed.
func hundredNodes(t *testing.T) (url string) {
	cluster, pack := wire.Cluster{Leader: new("n97")}, wire.Pack{Name: "p"}
	for i := range 100 {
		n := wire.NodeStatus{
			Name: fmt.Sprintf("n%02d", i), Status: "alive", Role: "light", Temporary: i < 90,
			Resources: wire.Resources{CPU: 8}, Used: wire.Resources{CPU: 2}, Labels: map[string]string{"rack": fmt.Sprint(i % 10)},
		}
		status := ""
		if i >= 95 {
			n.Role = "voter"
		} else if i == 92 {
			n.Status, status = "failed", "preparing"
		}
		cluster.Nodes = append(cluster.Nodes, n)
		pack.Nodes = append(pack.Nodes, wire.PackNode{Name: n.Name, Status: cmp.Or(status, "ready")})
	}
	api, url := clienttest.New(t)
	api.Override = func(w http.ResponseWriter, r *http.Request) bool {
		answer := map[string]any{"/cluster": cluster, "/packs/p": pack}[r.URL.Path]
		return answer != nil && json.NewEncoder(w).Encode(answer) == nil
	}
	return url
}

func TestNodeListFilters(t *testing.T) {
	url := hundredNodes(t)
	for flags, want := range map[string]int{
		"": 100, "--status failed,left": 1, "--role voter": 5, "--role leader": 1, "--role light": 95,
		"--role temporary --label rack=3": 9, "--status drained": 0,
	} {
		args := append([]string{"node", "ls", "--addr", url}, strings.Fields(flags)...)
		if _, out, errs := runCLI(t, nil, args...); strings.Count(out, "\n") != want+1 || !strings.HasPrefix(out, "NAME") {
			t.Errorf("%q: got\n%s%s\nwant a heading and %d nodes", flags, out, errs, want)
		}
		var got client.Cluster
		_, out, _ := runCLI(t, nil, append(args, "--json")...)
		if err := json.Unmarshal([]byte(out), &got); err != nil || len(got.Nodes) != want || got.Leader != "n97" {
			t.Errorf("%q --json: got %d nodes and the leader %q, %v; want %d and n97", flags, len(got.Nodes), got.Leader, err, want)
		}
	}
	for _, flag := range []string{"--status", "--role", "--label"} {
		if code, _, errs := runCLI(t, nil, "node", "ls", "--addr", url, flag, "x"); code != console.ExitUsage || !strings.Contains(errs, flag) {
			t.Errorf("%s x: got %d, %q; want an error about the flag", flag, code, errs)
		}
	}
}

func TestHundredNodesFitAScreen(t *testing.T) {
	url := hundredNodes(t)
	check := func(what, got string, want ...string) {
		t.Helper()
		for _, text := range want {
			if !strings.Contains(got, text) || strings.Count(got, "\n") > 24 {
				t.Errorf("%s: got\n%s\nwant at most 24 lines, with %q", what, got, text)
			}
		}
	}
	const summary = "Nodes: 99 alive, 1 failed; 5 voting, 5 light, 90 temporary.\nIn use: 198 of 792 CPUs.\n"
	_, out, _ := runCLI(t, nil, "cluster", "status", "--addr", url)
	check("cluster status", out, summary)
	_, out, _ = runCLI(t, nil, "pack", "show", "p", "--addr", url)
	check("pack show", out, "n92", "n00, n01, n02 and 96 more")

	c := &CLI{Console: console.Console{Out: io.Discard, Err: io.Discard, Addr: url, Refresh: time.Millisecond, Getenv: func(string) string { return "" }}}
	api, err := c.Client()
	if err != nil {
		t.Fatal(err)
	}
	var install, top strings.Builder
	if err := c.awaitNodes(t.Context(), api, &wire.Pack{Name: "p"}, &install); err != nil {
		t.Fatal(err)
	}
	check("pack install", install.String(), "n92 not reachable", "96 more ready")

	view := &client.TopView{LastHour: &wire.StatsTotals{}}
	for i := range 50 {
		view.Running = append(view.Running, &client.Task{ID: fmt.Sprint("task-", i)})
	}
	if view.Cluster, err = api.Cluster(t.Context()); err == nil {
		err = c.showTop(&top, view, 24)
	}
	if err != nil {
		t.Fatal(err)
	}
	check("top", top.String(), summary, "n92", "and 95 more", "task-4")
}
