package values

import (
	"context"
	"errors"
	"io"
	"log/slog"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"pytasks/fsm"
)

// network connects some stores. Its leader is the store "leader", which below level 6 wants the values of the tasks in
// wanted.
type network struct {
	stores map[string]*Store
	state  *fsm.State // of all nodes

	mu     sync.Mutex
	wanted map[fsm.Key]bool
	cut    [2]string // the first cannot call the second
	term   uint64
	dead   string         // neither calls nor answers
	calls  map[string]int // by method
	silent bool           // the leader does not say what it wants
}

// endpoint is the Cluster of one store.
type endpoint struct {
	*network
	id string
}

func (e endpoint) Leader() (string, bool)        { return "leader", true }
func (e endpoint) IsLeader() bool                { return e.id == "leader" }
func (e endpoint) CatchUp(context.Context) error { return nil }

func (e endpoint) Term() (term uint64) {
	e.change(func() { term = e.term })
	return term
}

// Peers leaves out the leader, so that tests know where a copy goes.
func (e endpoint) Peers() []string { return map[string][]string{"a": {"b"}, "b": {"a"}}[e.id] }

func (e endpoint) Call(ctx context.Context, id, method string, body []byte) ([]byte, error) {
	e.mu.Lock()
	isCut := e.cut == [2]string{e.id, id} || e.stores[id] == nil || e.silent || e.dead == id || e.dead == e.id
	e.calls[method]++
	unwanted := slices.DeleteFunc(splitKeys(body), func(k fsm.Key) bool { return e.wanted[k] })
	e.mu.Unlock()
	switch {
	case isCut:
		return nil, errors.New("unreachable")
	case method == MethodUnwanted && e.state.Level() < fsm.Level6: // as in release 0.5
		return joinKeys(unwanted), nil
	}
	return e.stores[id].Handlers()[method](ctx, e.id, body)
}

func (e endpoint) CallLeader(ctx context.Context, method string, body []byte) ([]byte, error) {
	return e.Call(ctx, "leader", method, body)
}

func (n *network) change(f func()) {
	n.mu.Lock()
	defer n.mu.Unlock()
	f()
}

// diskSize is how many bytes a store may have before its disk is full.
const diskSize = 10

var task1 = fsm.Key{1}

// testNetwork runs a test in virtual time, with the stores leader, a and b.
func testNetwork(t *testing.T, test func(t *testing.T, n *network, a, b *Store)) {
	synctest.Test(t, func(t *testing.T) {
		n := &network{stores: map[string]*Store{}, wanted: map[fsm.Key]bool{task1: true}, calls: map[string]int{}}
		var err error
		if n.state, err = fsm.Open(fsm.Config{Dir: t.TempDir()}); err != nil {
			t.Fatal(err)
		}
		defer n.state.Close()
		for _, id := range []string{"leader", "a", "b"} {
			s, err := Open(Config{
				Dir: t.TempDir(), NodeID: id, MaxFile: func() int64 { return 100 }, IsInvited: func() bool { return false },
				State: n.state, Cluster: endpoint{n, id}, Logger: slog.New(slog.DiscardHandler),
				CheckSpace: func(int64) error {
					if n.stores[id].Bytes() >= diskSize {
						return fsm.ErrDiskFull
					}
					return nil
				},
			})
			if err != nil {
				t.Fatal(err)
			}
			n.stores[id] = s
		}
		ctx, cancel := context.WithCancel(t.Context())
		var running sync.WaitGroup
		for _, s := range n.stores {
			running.Go(func() { _ = s.Run(ctx) })
		}
		defer running.Wait()
		defer cancel()
		test(t, n, n.stores["a"], n.stores["b"])
	})
}

// hold makes a text the value of task1.
func hold(t *testing.T, s *Store, text string) *fsm.Input {
	t.Helper()
	b, release, err := s.Save(strings.NewReader(text))
	if err != nil {
		t.Fatal(err)
	}
	defer release()
	s.Hold(task1, []*fsm.Blob{b})
	return &fsm.Input{Key: task1[:], ResultBlob: b, Depth: 1, Holder: s.cfg.NodeID}
}

// keeps checks how many bytes a store has after some sweeps.
func keeps(t *testing.T, s *Store, want int64, when string) {
	t.Helper()
	if time.Sleep(10 * sweepEvery); s.Bytes() != want {
		t.Errorf("%s, %s has %d bytes, want %d", when, s.cfg.NodeID, s.Bytes(), want)
	}
}

func TestValueStaysWhileWanted(t *testing.T) {
	testNetwork(t, func(t *testing.T, n *network, a, b *Store) {
		in := hold(t, a, "value")
		keeps(t, a, 5, "while it is wanted")
		release, err := b.Fetch(t.Context(), in)
		if err != nil {
			t.Fatal(err)
		}
		n.change(func() { n.silent, n.wanted = true, nil })
		keeps(t, a, 5, "without a leader")
		n.change(func() { n.silent = false })
		keeps(t, a, 0, "when it is unwanted")
		keeps(t, b, 5, "while an attempt reads it")
		release()
		keeps(t, b, 0, "after that")
	})
}

func TestFetch(t *testing.T) {
	for name, c := range map[string]struct {
		holder  string
		cut     [2]string
		want    error
		relayed int64
	}{
		"from the holder":             {holder: "a"},
		"through the leader":          {holder: "a", cut: [2]string{"b", "a"}, relayed: 5},
		"the holder is known as gone": {holder: "", want: fsm.ErrNoBlob},
		"the holder does not answer":  {holder: "c", want: fsm.ErrNoBlob},
		"the holder lacks it":         {holder: "leader", want: fsm.ErrNoBlob},
		"this node lacks its own":     {holder: "b", want: fsm.ErrNoBlob},
	} {
		t.Run(name, func(t *testing.T) {
			testNetwork(t, func(t *testing.T, n *network, a, b *Store) {
				in := hold(t, a, "value")
				n.change(func() { in.Holder, n.cut = c.holder, c.cut })
				if _, err := b.Fetch(t.Context(), in); !errors.Is(err, c.want) {
					t.Errorf("got %v, want %v", err, c.want)
				}
				keeps(t, n.stores["leader"], c.relayed, "afterwards")
			})
		})
	}
}

// TestFullDisk checks that a new value waits for the space of an old one, but not for ever.
func TestFullDisk(t *testing.T) {
	testNetwork(t, func(t *testing.T, n *network, a, _ *Store) {
		hold(t, a, strings.Repeat("x", diskSize))
		if _, _, err := a.Save(strings.NewReader("new")); !errors.Is(err, fsm.ErrDiskFull) {
			t.Errorf("got %v, want ErrDiskFull", err)
		}
		time.AfterFunc(spaceTimeout/2, func() { n.change(func() { n.wanted = nil }) })
		hold(t, a, "new")
	})
}

// TestSaveOfUnwantedBytes stores bytes again while their last use ends.
func TestSaveOfUnwantedBytes(t *testing.T) {
	testNetwork(t, func(t *testing.T, n *network, a, _ *Store) {
		hold(t, a, "value")
		r, w := io.Pipe()
		go func() {
			io.WriteString(w, "value")
			n.change(func() { n.wanted = nil })
			time.Sleep(10 * sweepEvery)
			w.Close()
		}()
		_, release, err := a.Save(r)
		if err != nil {
			t.Fatal(err)
		}
		keeps(t, a, 5, "while the attempt runs")
		release()
		keeps(t, a, 0, "after that")
	})
}
