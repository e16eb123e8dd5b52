package commands

import (
	"encoding/json"
	"io"
	"net/http"
	"testing"
	"time"

	"pytasks/httpapi/wire"
	"pytasks/node/cli/internal/console"
	"pytasks/node/client/clienttest"
)

// TestLacksPython: the answer does not depend on how fast the nodes are, and a failed node does not delay it.
func TestLacksPython(t *testing.T) {
	t.Parallel()
	lacking := wire.PackNode{Name: "slow", Status: wire.PackIneligible, Error: "the project requires Python >=3.14"}
	var cluster wire.Cluster
	cluster.Nodes = []wire.NodeStatus{{Name: "failed", Status: "failed"}, {Name: "slow", Status: "alive"}}
	for name, c := range map[string]struct {
		after time.Duration
		says  wire.PackNode
		want  bool
	}{
		"a slow node lacks it": {6 * time.Second, lacking, true},
		"all have it":          {0, wire.PackNode{Name: "slow", Status: wire.PackReady}, false},
	} {
		t.Run(name, func(t *testing.T) {
			failed := wire.PackNode{Name: "failed", Status: wire.PackPreparing}
			before := &wire.Pack{Name: "p", Nodes: []wire.PackNode{failed, {Name: "slow", Status: wire.PackPreparing}}}
			fake, url := clienttest.New(t)
			began := time.Now()
			fake.Override = func(w http.ResponseWriter, r *http.Request) bool {
				pack := before
				if time.Since(began) >= c.after {
					pack = &wire.Pack{Name: "p", Nodes: []wire.PackNode{failed, c.says}}
				}
				answer := map[string]any{"/cluster": cluster, "/packs/p": pack}[r.URL.Path]
				return answer != nil && json.NewEncoder(w).Encode(answer) == nil
			}
			api, err := (&CLI{Console: console.Console{Out: io.Discard, Err: io.Discard, Addr: url, Getenv: func(string) string { return "" }}}).Client()
			if err != nil {
				t.Fatal(err)
			}
			if got := lacksPython(t.Context(), api, before, nil); got != c.want {
				t.Errorf("got %v, want %v", got, c.want)
			}
		})
	}
}
