package failures

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"google.golang.org/protobuf/proto"

	"pytasks/cluster"
	"pytasks/fsm"
	"pytasks/node"
	"pytasks/node/client"
	"pytasks/node/config"
	"pytasks/node/test/harness"
	"pytasks/taskpacks/test"
)

// TestCatchUpBySnapshot stops a node while 200,000 entries are written to the log, or 4,000 with
// -short. After its restart the node catches up from a snapshot while tasks keep running, and ends
// with the same records as the others.
func TestCatchUpBySnapshot(t *testing.T) {
	harness.SkipIfShort(t)
	entries, tune := 200_000, func(*cluster.Config) {}
	if testing.Short() {
		entries, tune = 4000, func(c *cluster.Config) { c.SnapshotEntries, c.TrailingLogs = 1000, 200 }
	}
	var ns []*runningNode
	for i := range 3 {
		ns = append(ns, newRunningNode(t, fmt.Sprintf("n%d", i+1), tune))
		if i > 0 {
			ns[i].cfg.Join = []string{ns[0].gossip()}
		}
		ns[i].start()
	}
	stay, away := ns[:2], ns[2]

	// The nodes that stay run tasks all the time.
	var stop atomic.Bool
	var acknowledged [4][]fsm.Key
	var traffic sync.WaitGroup
	for i := range acknowledged {
		traffic.Go(func() {
			for !stop.Load() {
				key := fsm.NewKey(time.Now())
				_, err := stay[i%2].Parts().Queue.Submit(t.Context(),
					&fsm.Submit{Tasks: []*fsm.NewTask{{Key: key[:], Type: "test.main.echo",
						Args: []byte(`{"value":"` + key.String() + `"}`)}}})
				if err != nil {
					t.Errorf("submit: %v", err)
					return
				}
				acknowledged[i] = append(acknowledged[i], key)
			}
		})
	}
	defer traffic.Wait()
	defer stop.Store(true)

	away.stop()
	left := away.Parts().State.Applied()
	writeEntries(t, stay, entries)
	harness.Eventually(t, 2*time.Minute, "the nodes take a snapshot and compact the log", func() error {
		for _, n := range stay {
			if missed := n.Parts().State.Applied() - left; missed < uint64(entries) {
				return fmt.Errorf("%s has applied %d of %d entries", n.cfg.Name, missed, entries)
			}
			if s := n.Parts().Cluster.Status(); s.SnapshotIndex < left+uint64(entries/2) {
				return fmt.Errorf("%s: the latest snapshot is at index %d of %d", n.cfg.Name, s.SnapshotIndex,
					s.LastIndex)
			}
		}
		return nil
	})

	back := stay[0].Parts().State.Applied()
	start := time.Now()
	away.start()
	t.Logf("it missed %d entries and was ready after %s", back-left, time.Since(start).Round(time.Millisecond))
	if got := away.Parts().Cluster.Status().SnapshotIndex; got < left+uint64(entries/2) {
		t.Errorf("its newest snapshot is at %d, want one from the leader, beyond %d", got, left+uint64(entries/2))
	}
	stop.Store(true)
	traffic.Wait()

	keys := slices.Concat(acknowledged[:]...)
	t.Logf("%d tasks ran during that time", len(keys))
	for _, n := range ns {
		harness.Eventually(t, 2*time.Minute, n.cfg.Name+" sees all tasks finished", func() error {
			if c := n.Parts().State.Counts(); c.Tasks[fsm.Status_SUCCESS] != len(keys) || c.Live > 0 {
				return fmt.Errorf("got %v, want %d SUCCESS", c.Tasks, len(keys))
			}
			return nil
		})
	}
	for _, k := range keys {
		want, err := stay[0].Parts().State.TaskByKey(k)
		if err != nil || want == nil || want.Status != fsm.Status_SUCCESS || string(want.Result) != `"`+k.String()+`"` {
			t.Fatalf("task %s is %v (%v), want SUCCESS with its own id as result", k, want, err)
		}
		got, err := away.Parts().State.TaskByKey(k)
		if err != nil || !proto.Equal(got, want) {
			t.Fatalf("task %s: the restarted node has %v (%v), another node has %v", k, got, err, want)
		}
	}
}

// writeEntries writes log entries that change nothing.
func writeEntries(t *testing.T, ns []*runningNode, count int) {
	t.Helper()
	data, err := fsm.EncodeEntry(&fsm.Entry{NowMs: 1,
		Commands: []*fsm.Command{{Kind: &fsm.Command_Cancel{Cancel: &fsm.Cancel{Id: "unknown"}}}}})
	if err != nil {
		t.Fatal(err)
	}
	var written atomic.Int64
	ctx, cancel := context.WithTimeout(t.Context(), 10*time.Minute)
	defer cancel()
	harness.InParallel(256, func(i int) {
		for ctx.Err() == nil && written.Load() < int64(count) {
			n := ns[i%len(ns)]
			if !n.Parts().Cluster.IsLeader() {
				n = ns[(i+1)%len(ns)]
			}
			if _, _, err := n.Parts().Cluster.Propose(ctx, data); err == nil {
				written.Add(1)
				continue
			}
			select { // there is no leader at the moment
			case <-n.Parts().Cluster.LeaderChanged():
			case <-time.After(100 * time.Millisecond):
			case <-ctx.Done():
			}
		}
	})
	if got := written.Load(); got < int64(count) {
		t.Fatalf("only %d entries were written in time, want %d", got, count)
	}
}

// runningNode is a node in this process, which writes entries faster than a client could.
type runningNode struct {
	*node.Node
	t     *testing.T
	cfg   config.Config
	host  node.Host
	quit  context.CancelFunc
	ended chan error
}

// newRunningNode returns a node with free ports, after tune has changed its settings. start starts
// it.
func newRunningNode(t *testing.T, name string, tune func(*cluster.Config)) *runningNode {
	cfg := config.Default()
	cfg.Name, cfg.DataDir, cfg.LogLevel = name, t.TempDir(), "error"
	cfg.HTTP, cfg.Gossip, cfg.Cluster = "127.0.0.1:0", "127.0.0.1:0", "127.0.0.1:0"
	cfg.Anonymous = "read"
	n := &runningNode{t: t, cfg: cfg, host: node.ThisMachine()}
	n.host.TuneCluster = tune
	t.Cleanup(n.stop)
	return n
}

// start starts the node and waits until it is ready.
func (n *runningNode) start() {
	n.t.Helper()
	var err error
	if n.Node, err = node.New(n.t.Context(), n.host, n.cfg, test.Pack); err != nil {
		n.t.Fatal(err)
	}
	ctx, quit := context.WithCancel(context.Background())
	n.quit, n.ended = quit, make(chan error, 1)
	go func() { n.ended <- n.Run(ctx) }()
	harness.Eventually(n.t, 2*time.Minute, n.cfg.Name+" is ready", func() error {
		if !client.Ready(n.t.Context(), n.URL()) {
			return errors.New("not yet")
		}
		return nil
	})
}

// stop shuts the node down, if it runs.
func (n *runningNode) stop() {
	if n.ended == nil {
		return
	}
	n.quit()
	if err := <-n.ended; err != nil {
		n.t.Errorf("%s stopped: %v", n.cfg.Name, err)
	}
	n.ended = nil
}

func (n *runningNode) gossip() string {
	addr, _ := n.Parts().Cluster.Addrs()
	return addr
}
