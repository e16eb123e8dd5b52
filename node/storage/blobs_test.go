package storage

import (
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"maps"
	"os"
	"runtime"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"pytasks/cluster/blob"
	"pytasks/fsm"
)

// testCluster is the nodes a, b and c with a state that the test writes.
type testCluster struct {
	t     *testing.T
	nodes map[string]*Blobs
	calls sync.WaitGroup // the calls between nodes that are running
	rate  int            // of answers, in bytes per second; 0 means no limit
	level uint32

	mu         sync.Mutex
	down       map[string]bool       // by node; guarded by mu
	referenced map[blob.Digest]int64 // sizes of the blobs that the state refers to; guarded by mu
	packs      []*fsm.Pack           // guarded by mu
	voters     []string              // guarded by mu
	catchUp    func() error          // guarded by mu
}

// testNode is the cluster as one node sees it.
type testNode struct {
	*testCluster
	id string
}

func newTestCluster(t *testing.T) *testCluster {
	c := &testCluster{
		t: t, nodes: map[string]*Blobs{}, down: map[string]bool{}, referenced: map[blob.Digest]int64{},
		voters: []string{"a", "b", "c"}, catchUp: func() error { return nil },
	}
	for _, id := range c.voters {
		store, err := blob.Open(t.TempDir())
		if err != nil {
			t.Fatal(err)
		}
		disk := &Disk{minimum: 2 << 20, short: make(chan struct{}, 1)}
		disk.free = func(string) (int64, error) { return disk.last.Load(), nil }
		disk.last.Store(1 << 40)
		c.nodes[id] = NewBlobs(BlobsConfig{
			Store: store, NodeID: id, Disk: disk, State: c, Cluster: testNode{c, id},
			Logger: slog.New(slog.DiscardHandler),
		})
	}
	t.Cleanup(c.stop)
	return c
}

// stop takes all nodes down and waits for their calls. Replicate returns as soon as a majority has
// a blob, so the last node may still be writing to its folder when a test ends.
func (c *testCluster) stop() {
	c.change(func() {
		for id := range c.nodes {
			c.down[id] = true
		}
	})
	c.calls.Wait()
}

func (n testNode) Peers() []string {
	return slices.DeleteFunc([]string{"a", "b", "c"}, func(id string) bool { return id == n.id })
}

func (n testNode) Call(ctx context.Context, to, method string, body []byte) ([]byte, error) {
	n.mu.Lock()
	if n.down[to] {
		n.mu.Unlock()
		return nil, fmt.Errorf("%s is down", to)
	}
	n.calls.Add(1)
	n.mu.Unlock()
	defer n.calls.Done()
	answer, err := n.nodes[to].Handlers()[method](ctx, n.id, body)
	if n.rate == 0 {
		return answer, err
	}
	select {
	case <-time.After(time.Duration(len(answer)/n.rate) * time.Second):
		return answer, err
	case <-ctx.Done():
		return nil, ctx.Err()
	}
}

func (c *testCluster) Voters() []string {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.voters
}

func (c *testCluster) CatchUp(context.Context) error {
	c.mu.Lock()
	catchUp := c.catchUp
	c.mu.Unlock()
	return catchUp()
}

func (c *testCluster) EachBlob(f func([]byte, int64)) error {
	c.mu.Lock()
	defer c.mu.Unlock()
	for d, size := range c.referenced {
		f(d[:], size)
	}
	return nil
}

func (c *testCluster) Level() uint32 { return c.level }

func (c *testCluster) Packs() []*fsm.Pack {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.packs
}

// change runs f while nothing reads the cluster.
func (c *testCluster) change(f func()) {
	c.mu.Lock()
	defer c.mu.Unlock()
	f()
}

// put stores text on a node.
func (c *testCluster) put(id, text string) blob.Digest {
	c.t.Helper()
	d, _, err := c.nodes[id].Put(strings.NewReader(text), 1<<20)
	if err != nil {
		c.t.Fatal(err)
	}
	return d
}

// wantOn checks which nodes have a blob.
func (c *testCluster) wantOn(d blob.Digest, want ...string) {
	c.t.Helper()
	var got []string
	for _, id := range slices.Sorted(maps.Keys(c.nodes)) {
		if c.nodes[id].Has(d) {
			got = append(got, id)
		}
	}
	if !slices.Equal(got, want) {
		c.t.Errorf("the blob is on %v, want %v", got, want)
	}
}

// failureCount returns how many failures a node has counted.
func failureCount(t *testing.T, b *Blobs) (n float64) {
	t.Helper()
	registry := prometheus.NewRegistry()
	registry.MustRegister(b.failures)
	families, err := registry.Gather()
	if err != nil {
		t.Fatal(err)
	}
	for _, f := range families {
		for _, m := range f.Metric {
			n += m.GetCounter().GetValue()
		}
	}
	return n
}

// TestSlowLine: a transfer that timed out would start from zero, and never end.
func TestSlowLine(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newTestCluster(t)
		c.rate = 1_000_000 / 8
		d, size, err := c.nodes["a"].Put(strings.NewReader(strings.Repeat("x", 20<<20)), 20<<20)
		if err == nil {
			err = c.nodes["b"].Fetch(t.Context(), d, size)
		}
		if c.change(func() { c.down["b"] = true }); err == nil {
			err = c.nodes["a"].Replicate(t.Context(), d, size)
		}
		if err != nil {
			t.Fatal(err)
		}
		c.wantOn(d, "a", "b", "c")
	})
}

func TestReplicate(t *testing.T) {
	c := newTestCluster(t)
	a := c.nodes["a"]
	first := c.put("a", "first")
	c.change(func() { c.down["c"] = true })
	if err := a.Replicate(t.Context(), first, 5); err != nil {
		t.Fatal(err)
	}
	c.wantOn(first, "a", "b")

	c.change(func() { c.down["b"] = true })
	second := c.put("a", "second")
	if err := a.Replicate(t.Context(), second, 6); !errors.Is(err, fsm.ErrNoLeader) {
		t.Errorf("without a majority: got %v, want %v", err, fsm.ErrNoLeader)
	}
	if got := failureCount(t, a); got != 1 {
		t.Errorf("got %v failures counted, want 1", got)
	}
	c.change(func() { c.down["b"] = false })
	c.nodes["b"].cfg.Disk.last.Store(1 << 20)
	if err := a.Replicate(t.Context(), second, 6); !errors.Is(err, fsm.ErrDiskFull) {
		t.Errorf("with a full disk on the other node: got %v, want %v", err, fsm.ErrDiskFull)
	}
	c.wantOn(second, "a")

	c.change(func() { c.voters = []string{"b", "c"} }) // now the copy on a does not count
	c.nodes["b"].cfg.Disk.last.Store(1 << 30)
	if err := a.Replicate(t.Context(), second, 6); !errors.Is(err, fsm.ErrNoLeader) {
		t.Errorf("with one of two voters up: got %v, want %v", err, fsm.ErrNoLeader)
	}
	c.change(func() { c.down["c"] = false })
	if err := a.Replicate(t.Context(), second, 6); err != nil {
		t.Error(err)
	}
	c.wantOn(second, "a", "b", "c")
	c.change(func() { c.voters = nil })
	if a.Replicate(t.Context(), second, 6) == nil {
		t.Error("Replicate succeeded in a cluster without voters")
	}
}

// TestCRCNeedsLevel5: a released node refuses a request with a CRC after the bytes. Without one, it hashes them.
func TestCRCNeedsLevel5(t *testing.T) {
	for level, want := range map[uint32]int64{fsm.Level4: blob.MaxPut, fsm.Level5: 0} {
		c := newTestCluster(t)
		c.level, c.down["c"] = level, true
		if err := c.nodes["a"].Replicate(t.Context(), c.put("a", strings.Repeat("x", blob.MaxPut)), blob.MaxPut); err != nil {
			t.Fatal(err)
		}
		if got := c.nodes["b"].store.Work().Hashed.Load(); got != want {
			t.Errorf("at level %d, the receiver has hashed %d bytes, want %d", level, got, want)
		}
	}
}

// TestRemoveUnused: a node removes blobs that no task, pack or Pin has needed for a while. It keeps
// them if it cannot catch up, or if it finds a reference after it has caught up.
func TestRemoveUnused(t *testing.T) {
	c := newTestCluster(t)
	a := c.nodes["a"]
	task, archive, pinned := c.put("a", "task"), c.put("a", "archive"), c.put("a", "pinned")
	late, unused := c.put("a", "late"), c.put("a", "unused")
	unpin := a.Pin(map[[32]byte]int64{pinned: 6})
	c.referenced[task] = 4
	c.packs = []*fsm.Pack{{Name: "p", Releases: []*fsm.PackRelease{{Release: "1", Digest: archive[:]}}}}
	c.catchUp = func() error { return fsm.ErrNoLeader }
	for range unusedChecks + 2 {
		a.RemoveUnused(t.Context())
	}
	c.wantOn(unused, "a")
	if a.count.Load() != 5 || a.Bytes() != int64(len("taskarchivepinnedlateunused")) {
		t.Errorf("got %d blobs with %d bytes, want 5 with all bytes", a.count.Load(), a.Bytes())
	}

	c.catchUp = func() error {
		c.change(func() { c.referenced[late] = 4 })
		return nil
	}
	a.RemoveUnused(t.Context())
	c.wantOn(unused)
	for _, d := range []blob.Digest{task, archive, pinned, late} {
		c.wantOn(d, "a")
	}

	c.change(func() { clear(c.referenced); c.packs = nil })
	c.catchUp = func() error { return nil }
	unpin()
	for range unusedChecks - 1 {
		a.RemoveUnused(t.Context())
	}
	c.wantOn(task, "a")
	c.change(func() { c.down["c"] = true })                   // so that only b gets a copy
	if err := a.Replicate(t.Context(), task, 4); err != nil { // the log is about to refer to it again
		t.Fatal(err)
	}
	a.RemoveUnused(t.Context())
	c.wantOn(late)
	c.wantOn(pinned)
	c.wantOn(task, "a", "b")
}

// TestFetchAll: a node fetches all blobs that the state refers to, except those that no node has. If another node
// does not answer, FetchAll fails, because that node may have the blob.
func TestFetchAll(t *testing.T) {
	c := newTestCluster(t)
	task, archive := c.put("a", "task"), c.put("b", "archive")
	c.referenced[task] = 4
	c.referenced[blob.Digest{1}] = 1 // lost
	c.packs = []*fsm.Pack{{Name: "p", Releases: []*fsm.PackRelease{{Release: "1", Digest: archive[:], Size: 7}, {}}}}
	if err := c.nodes["c"].FetchAll(t.Context()); err != nil {
		t.Errorf("FetchAll: %v", err)
	}
	c.wantOn(task, "a", "c")
	c.wantOn(archive, "b", "c")
	c.change(func() { c.down["a"] = true })
	if err := c.nodes["c"].FetchAll(t.Context()); err == nil {
		t.Error("FetchAll succeeded although a node that may have the blob is down")
	}
}

// TestVoterFetches: a voter fetches the blobs that new log entries or a new state refer to. A node
// that becomes a voter fetches all blobs. Failed fetches are tried again.
func TestVoterFetches(t *testing.T) { synctest.Test(t, testVoterFetches) }

func testVoterFetches(t *testing.T) {
	cl := newTestCluster(t)
	c := cl.nodes["c"]
	cl.voters = []string{"a", "b"}
	ctx, cancel := context.WithCancel(t.Context())
	var done sync.WaitGroup
	done.Go(func() { _ = c.Run(ctx) })
	defer done.Wait()
	defer cancel()
	create := func(text string) (blob.Digest, *fsm.Blob) {
		d := cl.put("a", text)
		cl.change(func() { cl.referenced[d] = int64(len(text)) })
		return d, &fsm.Blob{Digest: d[:], Size: int64(len(text))}
	}
	wantFetched := func(what string, d blob.Digest) {
		t.Helper()
		time.Sleep(2 * retryFetch)
		synctest.Wait()
		if !c.Has(d) {
			t.Fatalf("%s: the blob was not fetched", what)
		}
	}
	old, _ := create("old")
	time.Sleep(2 * retryFetch)
	cl.wantOn(old, "a")
	cl.change(func() { cl.voters = []string{"a", "b", "c"} })
	wantFetched("new voter", old)
	args, ref := create("args")
	c.Observe(fsm.Changes{Tasks: []fsm.Change{{New: &fsm.Task{ArgsBlob: ref}}}})
	wantFetched("new task", args)
	result, ref := create("result")
	c.Observe(fsm.Changes{Tasks: []fsm.Change{{Old: &fsm.Task{}, New: &fsm.Task{ResultBlob: ref}}}})
	wantFetched("finished task", result)
	restored, _ := create("restored")
	c.Observe(fsm.Changes{Reset: true})
	wantFetched("new state", restored)

	cl.change(func() { cl.down["a"] = true })
	late, ref := create("late")
	c.Observe(fsm.Changes{Tasks: []fsm.Change{{New: &fsm.Task{ArgsBlob: ref}}}})
	synctest.Wait()
	if got := failureCount(t, c); got != 1 || c.Has(late) {
		t.Errorf("got %v failures counted while the other node is down, want 1", got)
	}
	cl.change(func() { cl.down["a"] = false })
	wantFetched("node is up again", late)
	f, err := c.Open(t.Context(), late, 4)
	if err != nil {
		t.Fatal(err)
	}
	defer f.Close()
	if got, err := io.ReadAll(f); err != nil || string(got) != "late" {
		t.Errorf("got content %q, error %v, want %q", got, err, "late")
	}
}

func TestOnlyVotersKeepTheTarFilesOfEnvironments(t *testing.T) {
	c := newTestCluster(t)
	release := &fsm.PackRelease{}
	for _, n := range c.nodes {
		tar, _ := n.Save([]byte("tar file"))
		large, _ := n.Save([]byte("large file"))
		release.Parts = []*fsm.Blob{tar, large}
		file, err := n.openRef(t.Context(), large)
		if err == nil {
			err = errors.Join(os.Link(file.Name(), t.TempDir()+"/unpacked"), file.Close())
		}
		if err != nil {
			t.Fatal(err)
		}
	}
	c.change(func() { c.voters, c.packs = []string{"a"}, []*fsm.Pack{{Releases: []*fsm.PackRelease{release}}} })
	if err := c.nodes["b"].FetchAll(t.Context()); err != nil { // it is about to vote
		t.Fatal(err)
	}
	for id, n := range c.nodes {
		for range unusedChecks {
			n.RemoveUnused(t.Context())
		}
		for i, want := range []bool{id != "c", runtime.GOOS == "linux" || id != "c"} {
			if got := n.Has(blob.Digest(release.Parts[i].Digest)); got != want {
				t.Errorf("node %s has part %d: got %v, want %v", id, i, got, want)
			}
		}
	}
}
