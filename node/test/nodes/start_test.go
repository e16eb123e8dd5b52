package nodes

import (
	"fmt"
	"net/http"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"pytasks/node/config"
	"pytasks/node/test/harness"
)

// TestStartFails checks that a node with a wrong configuration exits with status 1, and that its
// last line says what to do.
func TestStartFails(t *testing.T) {
	first := harness.NewProcess(t, "first")
	first.Env = nil // no secret
	first.Start()
	first.WaitReady()
	first.Request(http.StatusOK, http.MethodPost, "/token",
		fmt.Sprintf(`{"user":%q,"password":%q}`, config.FirstUser, harness.Cluster{first}.AdminPassword()))
	listen := func(flag, addr string) []string { return []string{flag, addr} }
	for name, c := range map[string]struct {
		flags []string // override the node's own
		want  []string // parts of the last line
	}{
		"name of another node": {[]string{"--name", "first", "--join", first.GossipAddr},
			[]string{`name "first" is already used by a live node at`, "; choose another --name"}},
		"data directory in use": {[]string{"--data-dir", filepath.Join(first.Dir, "data")},
			[]string{"is in use by another process", "--data-dir"}},
		"HTTP port taken": {listen("--http", strings.TrimPrefix(first.URL, "http://")),
			[]string{first.URL[7:] + " is already in use by another process; choose another --http"}},
		"gossip port taken": {listen("--gossip", first.GossipAddr),
			[]string{first.GossipAddr + " is already in use by another process; choose another --gossip"}},
		"cluster port taken": {listen("--cluster", first.ClusterAddr),
			[]string{first.ClusterAddr + " is already in use by another process; choose another --cluster"}},
		"not an address": {listen("--http", "nonsense"),
			[]string{"--http nonsense is not an address", "host:port"}},
		"not a port":              {listen("--gossip", "127.0.0.1:99999"), []string{`"99999" is not a port`}},
		"join with a wrong port":  {[]string{"--join", "127.0.0.1:port"}, []string{`"port" is not a port`}},
		"a pack without an index": {listen("--packs", "test,edge"), []string{"--packs edge needs --index"}},
		"HTTP on all addresses": {listen("--http", "0.0.0.0:8080"),
			[]string{"not a loopback address", "--http 127.0.0.1:8080"}},
		"gossip on all addresses": {listen("--gossip", ":7946"),
			[]string{"not a loopback address", "--gossip 127.0.0.1:7946"}},
		"cluster on another address": {listen("--cluster", "192.0.2.1:7947"), []string{"not a loopback address"}},
		"an even number of voters":   {[]string{"--max-voters", "4"}, []string{"--max-voters 4 is even"}},
	} {
		t.Run(name, func(t *testing.T) {
			p := harness.NewProcess(t, "second", c.flags...)
			p.Env = nil
			p.Start()
			if code := p.WaitExit(time.Minute); code != 1 {
				t.Errorf("exit status %d, want 1", code)
			}
			last := harness.LastLines(p.Log(), 1)
			if !strings.HasPrefix(last, "pytasks: ") {
				t.Errorf("the last line is %q, want one that begins with pytasks:", last)
			}
			for _, part := range c.want {
				if !strings.Contains(last, part) {
					t.Errorf("got %q, want %q in it", last, part)
				}
			}
		})
	}
	first.WaitSucceeded(first.Submit((&harness.Sum{Number: 1}).Body()), 30*time.Second)
}
