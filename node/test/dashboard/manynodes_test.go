package dashboard

import (
	"encoding/json"
	"fmt"
	"net/http"
	"net/http/httptest"
	"net/http/httputil"
	"net/url"
	"testing"
	"time"

	"pytasks/httpapi/wire"
	"pytasks/node/config"
)

// hundredNodes returns the answers of a large cluster, by their paths.
func hundredNodes(version string) map[string]any {
	cluster := wire.Cluster{
		Leader: new("main-2"), Tasks: map[string]int{"PENDING": 4200, "STARTED": 780, "RETRY": 0, "SCHEDULED": 0},
		Health: wire.Health{
			CanFail: 2, Notes: []string{"There are 5 voting nodes. Any 2 of them can fail."},
			Problems: []wire.HealthProblem{{Severity: "error", Message: "Node rack-9 is down.", Node: "rack-9"}},
		},
	}
	cluster.Node = "main-0"
	pack := wire.Pack{Name: "sim", Kind: "python", Version: "1.0", Tasks: []wire.PackTask{{Type: "sim.main.run"}}}
	for i := range 100 {
		n := wire.NodeStatus{
			Name: fmt.Sprint("job-", i), ID: fmt.Sprint(i), Status: "alive", Role: "light", Leader: i == 2, Running: i % 17,
			Version: version, Labels: map[string]string{"zone": fmt.Sprint("z", i%10)},
			Resources: wire.Resources{CPU: 16, Memory: 64e9, GPU: i % 2}, Used: wire.Resources{CPU: float64(i % 17), Memory: 8e9},
		}
		state := wire.PackNode{Status: "ready"}
		switch {
		case i < 5:
			n.Name, n.Role = fmt.Sprint("main-", i), "voter"
		case i < 7:
			n.Name, n.Role = fmt.Sprint("main-", i), "nonvoter"
		case i < 15:
			n.Name = fmt.Sprint("rack-", i)
		default:
			n.Temporary, state = true, wire.PackNode{Status: "failed", Error: "Python 3.12 is missing"}
		}
		if i == 9 || i == 16 {
			n.Status = "failed"
		}
		state.Name = n.Name
		cluster.Nodes, pack.Nodes = append(cluster.Nodes, n), append(pack.Nodes, state)
	}
	now := time.Now().Format(time.RFC3339)
	return map[string]any{
		"/cluster": cluster, "/packs/sim": pack, "/packs": map[string]any{"packs": []any{pack}},
		"/task/long": map[string]any{
			"id": "long", "type": "test.main.sleep", "status": "STARTED", "args": struct{}{}, "result": struct{}{}, "tags": []string{},
			"attempt": 1, "node": "job-16", "created_at": now, "assigned_at": now, "lost_after": 300,
			"pending_reason": "node job-16 does not answer",
			"checkpoint":     wire.Checkpoint{Number: 41, Attempt: 1, SavedAt: now, Size: 3_400_000},
		},
	}
}

// TestManyNodes uses the pages of one real node, behind a proxy that makes it look like a hundred.
func TestManyNodes(t *testing.T) {
	u := newUser(t)
	ps := startCluster(t, nil, nil)
	ps[0].Submit(`{"type":"test.main.sleep","args":{"seconds":600},"id":"long"}`)
	target, err := url.Parse(ps[0].URL)
	if err != nil {
		t.Fatal(err)
	}
	var own wire.Cluster
	if err := json.Unmarshal([]byte(ps[0].CLI("node", "ls", "--json")), &own); err != nil {
		t.Fatal(err)
	}
	answers, node := hundredNodes(own.Nodes[0].Version), httputil.NewSingleHostReverseProxy(target)
	proxy := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if answer := answers[r.URL.Path]; answer != nil {
			w.Header().Set("Content-Type", "application/json")
			_ = json.NewEncoder(w).Encode(answer)
			return
		}
		node.ServeHTTP(w, r)
	}))
	defer proxy.Close()
	defer u.Goto("about:blank") // ends the requests that Close waits for
	lists := func(count int, first string) {
		const links = `[...document.querySelectorAll(".node-list td a")].map((a) => a.textContent)`
		u.Until(fmt.Sprintf(`%s.length === %d && %[1]s.join(" ").startsWith(%[3]q)`, links, count, first))
	}

	u.Viewport(1280, 800, false)
	u.Goto(proxy.URL)
	u.signIn(config.FirstUser, ps.AdminPassword())
	u.sees("100 nodes", "Need attention: 1", "of 1,568")
	u.Screenshot("many-overview")
	u.ClickNamed("link", "Temporary: 85")
	lists(20, "job-15")
	u.FillNamed("searchbox", "Find nodes", "zone=z6 gone")
	lists(1, "job-16")
	u.ClickNamed("link", "All: 100")
	lists(20, "rack-9 main-2 main-0")
	u.Screenshot("many-nodes")
	u.Viewport(390, 844, true)
	u.Screenshot("many-nodes-phone")
	u.CheckAccessibility()
	u.Viewport(1280, 800, false)
	u.ClickNamed("button", "Show all 100")
	lists(100, "rack-9")
	u.ClickNamed("link", "rack-9")
	u.sees("All nodes", "Node rack-9 is down.", "Remove")
	for _, page := range []page{
		{"many-packs", "packs", "and 82 more: Python"}, {"many-pack", "packs/sim", "on 15 of 100 nodes"},
		{"task-checkpoint", "task/long", "number 41, 3.4 MB"},
	} {
		u.Goto(proxy.URL + "/#" + page.address)
		u.sees(page.text)
		u.Screenshot(page.name)
	}
	u.sees("Node job-16 does not answer.", "5 min without contact")
}
