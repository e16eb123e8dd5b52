package blob

import (
	"bytes"
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
)

// network connects the replicators of some nodes. If between is set, it can change the answers of
// calls.
type network struct {
	t           *testing.T
	replicators map[string]*Replicator
	between     func(from, to, method string, answer []byte) ([]byte, error)
}

func newNetwork(t *testing.T, ids ...string) *network {
	n := &network{t: t, replicators: map[string]*Replicator{}}
	for _, id := range ids {
		store, err := Open(t.TempDir())
		if err != nil {
			t.Fatal(err)
		}
		n.replicators[id] = &Replicator{
			Store: store,
			Call: func(ctx context.Context, to, method string, body []byte) ([]byte, error) {
				answer, err := n.replicators[to].Handlers()[method](ctx, id, body)
				if err == nil && n.between != nil {
					answer, err = n.between(id, to, method, answer)
				}
				return answer, err
			},
			Peers: func() []string {
				others := slices.DeleteFunc(slices.Clone(ids), func(other string) bool { return other == id })
				return others
			},
		}
	}
	return n
}

// put stores text on a node.
func (n *network) put(id, text string) Digest {
	n.t.Helper()
	d, size, err := n.replicators[id].Store.Put(strings.NewReader(text), 1<<30)
	if err != nil || size != int64(len(text)) || d != sha256.Sum256([]byte(text)) {
		n.t.Fatalf("Put = %s, %d, %v", d, size, err)
	}
	return d
}

// holds checks whether a node has text, undamaged.
func (n *network) holds(id, text string, want bool) {
	n.t.Helper()
	err := n.replicators[id].Store.verify(sha256.Sum256([]byte(text)))
	if (err == nil) != want {
		n.t.Errorf("node %s: verify: %v, want it to have the blob: %v", id, err, want)
	}
}

// TestLargeCopies: direct writes need whole blocks at aligned addresses, which chunks do not always have.
func TestLargeCopies(t *testing.T) {
	for _, size := range []int{chunk, chunk + 1, 2*chunk + 512, 3*chunk - 1} {
		for offset := range 2 {
			n := newNetwork(t, "a", "b")
			n.between = func(_, _, _ string, answer []byte) ([]byte, error) {
				return append(make([]byte, offset, chunk+8192), answer...)[offset:], nil
			}
			text := strings.Repeat("0123456", size/7+1)[:size]
			err := n.replicators["a"].Replicate(t.Context(), n.put("a", text), int64(size), []string{"b"}, atLeast(1))
			if err != nil {
				t.Fatalf("%d bytes: %v", size, err)
			}
			n.holds("b", text, true)
		}
	}
}

// TestOpenRepairs: Open fetches a blob that is missing or damaged on disk.
func TestOpenRepairs(t *testing.T) {
	n := newNetwork(t, "a", "b")
	d := n.put("b", "hello")
	for _, damage := range []func(path string) error{
		func(string) error { return nil }, // the blob is missing from the start
		os.Remove,
		func(path string) error { return os.WriteFile(path, []byte("hallo"), 0o600) },
		func(path string) error { return os.WriteFile(path, []byte("hell"), 0o600) },
	} {
		if err := damage(n.replicators["a"].Store.path(d)); err != nil {
			t.Fatal(err)
		}
		f, err := n.replicators["a"].Open(t.Context(), d, 5)
		if err != nil {
			t.Fatal(err)
		}
		if text, err := io.ReadAll(f); err != nil || string(text) != "hello" {
			t.Errorf("it reads %q, %v", text, err)
		}
		f.Close()
	}
	if err := n.replicators["b"].Store.remove(d); err != nil {
		t.Fatal(err)
	}
	if err := os.WriteFile(n.replicators["a"].Store.path(d), []byte("hallo"), 0o600); err != nil {
		t.Fatal(err)
	}
	if _, err := n.replicators["a"].Open(t.Context(), d, 5); err == nil {
		t.Error("Open succeeds although the only copy is damaged")
	}
}

// TestKeepRepairs: a node that confirms that it keeps a blob has an undamaged copy.
func TestKeepRepairs(t *testing.T) {
	n := newNetwork(t, "a", "b")
	d := n.put("a", "hello")
	if err := os.WriteFile(n.replicators["b"].Store.path(d), []byte("hallo"), 0o600); err != nil {
		t.Fatal(err)
	}
	if err := n.replicators["a"].Replicate(t.Context(), d, 5, []string{"b"}, atLeast(1)); err != nil {
		t.Fatal(err)
	}
	n.holds("b", "hello", true)
}

// TestCheckSpace: a node without enough space does not fetch a blob and reports why.
func TestCheckSpace(t *testing.T) {
	n := newNetwork(t, "a", "b")
	d := n.put("a", "hello")
	full := errors.New("the disk is nearly full")
	n.replicators["b"].CheckSpace = func(size int64) error {
		if size != 5 {
			t.Errorf("checked the space for %d bytes, want 5", size)
		}
		return full
	}
	err := n.replicators["a"].Replicate(t.Context(), d, 5, []string{"b"}, atLeast(1))
	if !errors.Is(err, full) {
		t.Errorf("Replicate = %v, want the reason of the other node", err)
	}
	n.holds("b", "hello", false)
}

// TestOpenRemovesDamaged: Store.Open removes a damaged blob, so that it can be fetched again.
func TestOpenRemovesDamaged(t *testing.T) {
	n := newNetwork(t, "a", "b")
	d := n.put("a", "hello")
	n.put("b", "hello")
	if err := os.WriteFile(n.replicators["a"].Store.path(d), []byte("hallo"), 0o600); err != nil {
		t.Fatal(err)
	}
	if _, err := n.replicators["a"].Store.Open(d); !errors.Is(err, ErrDigest) {
		t.Errorf("Open = %v, want ErrDigest", err)
	}
	if err := n.replicators["a"].Fetch(t.Context(), d, 5); err != nil {
		t.Error(err)
	}
	n.holds("a", "hello", true)
}

func TestFetch(t *testing.T) {
	n := newNetwork(t, "a", "b", "c")
	large := strings.Repeat("0123456789", chunk/4) // two and a half chunks
	d := n.put("c", large)
	if err := n.replicators["a"].Fetch(t.Context(), d, int64(len(large))); err != nil {
		t.Fatal(err)
	}
	n.holds("a", large, true)
	err := n.replicators["b"].Fetch(t.Context(), sha256.Sum256(nil), 1)
	if !errors.Is(err, ErrMissing) {
		t.Errorf("Fetch of a blob that no node has = %v", err)
	}
	if err := n.replicators["b"].Fetch(t.Context(), d, 10); !errors.Is(err, ErrTooLarge) {
		t.Errorf("Fetch of more than announced = %v, want ErrTooLarge", err)
	}
}

// TestFetchOnlyDamaged: a blob is lost if the only copy is damaged. Waiting for it would not help.
func TestFetchOnlyDamaged(t *testing.T) {
	n := newNetwork(t, "a", "b", "c")
	d := n.put("b", "hello")
	for _, damaged := range []string{"hallo", "hel", ""} {
		if err := os.WriteFile(n.replicators["b"].Store.path(d), []byte(damaged), 0o600); err != nil {
			t.Fatal(err)
		}
		if err := n.replicators["a"].Fetch(t.Context(), d, 5); !errors.Is(err, ErrMissing) {
			t.Errorf("Fetch of %q = %v, want ErrMissing", damaged, err)
		}
	}
}

// TestFetchRefusesFlippedByte: a byte that is flipped during the transfer is detected, and the next
// node is asked.
func TestFetchRefusesFlippedByte(t *testing.T) {
	n := newNetwork(t, "a", "b", "c")
	d := n.put("b", "hello")
	n.between = func(_, to, method string, answer []byte) ([]byte, error) {
		if method == methodRead && to == "b" {
			answer[1] ^= 4
		}
		return answer, nil
	}
	if err := n.replicators["a"].Fetch(t.Context(), d, 5); !errors.Is(err, ErrDigest) {
		t.Errorf("Fetch = %v, want ErrDigest", err)
	}
	n.holds("a", "hello", false)
	n.put("c", "hello")
	if err := n.replicators["a"].Fetch(t.Context(), d, 5); err != nil {
		t.Errorf("Fetch when another node has a valid copy = %v", err)
	}
	n.holds("a", "hello", true)
}

// TestFetchTogether: several callers that need the same blob share one transfer.
func TestFetchTogether(t *testing.T) {
	n := newNetwork(t, "a", "b")
	d := n.put("b", "hello")
	var reads atomic.Int32
	first, gate := make(chan struct{}), make(chan struct{})
	n.between = func(_, _, _ string, answer []byte) ([]byte, error) {
		if reads.Add(1) == 1 {
			close(first)
		}
		<-gate
		return answer, nil
	}
	var wg sync.WaitGroup
	for range 8 {
		wg.Go(func() {
			if err := n.replicators["a"].Fetch(t.Context(), d, 5); err != nil {
				t.Error(err)
			}
		})
	}
	<-first
	close(gate)
	wg.Wait()
	if got := reads.Load(); got != 1 {
		t.Errorf("%d calls for one chunk, want 1", got)
	}
	n.holds("a", "hello", true)
}

// atLeast is the enough argument of Replicate for n other nodes.
func atLeast(n int) func([]string) bool {
	return func(have []string) bool { return len(have) >= n }
}

func TestReplicate(t *testing.T) {
	n := newNetwork(t, "a", "b", "c", "d")
	d := n.put("a", "hello")
	broken := errors.New("its disk is full")
	n.between = func(_, to, method string, answer []byte) ([]byte, error) {
		if method == methodPut && to == "c" {
			return nil, broken
		}
		return answer, nil
	}
	ids := []string{"b", "c", "d"}
	if err := n.replicators["a"].Replicate(t.Context(), d, 5, ids, atLeast(2)); err != nil {
		t.Fatal(err)
	}
	n.holds("b", "hello", true)
	n.holds("d", "hello", true)
	if err := n.replicators["a"].Replicate(t.Context(), d, 5, ids, atLeast(3)); !errors.Is(err, broken) {
		t.Errorf("Replicate to three = %v, want the error of the third", err)
	}
	lone := newNetwork(t, "a")
	if err := lone.replicators["a"].Replicate(t.Context(), lone.put("a", "x"), 1, nil, atLeast(0)); err != nil {
		t.Errorf("Replicate without other nodes = %v", err)
	}
	if err := lone.replicators["a"].Replicate(t.Context(), d, 5, nil, atLeast(0)); !errors.Is(err, fs.ErrNotExist) {
		t.Errorf("Replicate of a missing blob = %v, want fs.ErrNotExist", err)
	}
}

// TestReplicateContinues: once enough nodes have a blob and the caller has moved on, slower nodes
// still receive it. If the caller gives up before that, the transfers end.
func TestReplicateContinues(t *testing.T) {
	n := newNetwork(t, "a", "b", "c")
	d := n.put("a", "hello")
	gate, kept := make(chan struct{}), make(chan error, 1)
	call := n.replicators["a"].Call
	n.replicators["a"].Call = func(ctx context.Context, to, method string, body []byte) ([]byte, error) {
		if to != "c" {
			return call(ctx, to, method, body)
		}
		select {
		case <-gate:
		case <-ctx.Done():
			kept <- ctx.Err()
			return nil, ctx.Err()
		}
		answer, err := call(ctx, to, method, body)
		kept <- err
		return answer, err
	}
	ctx, cancel := context.WithCancel(t.Context())
	if err := n.replicators["a"].Replicate(ctx, d, 5, []string{"b", "c"}, atLeast(1)); err != nil {
		t.Fatal(err)
	}
	cancel()
	close(gate)
	if err := <-kept; err != nil {
		t.Errorf("the second node answered %v", err)
	}
	n.holds("c", "hello", true)

	gate = make(chan struct{})
	if err := n.replicators["a"].Replicate(ctx, d, 5, []string{"b", "c"}, atLeast(2)); !errors.Is(err, context.Canceled) {
		t.Errorf("Replicate with a cancelled context = %v, want context.Canceled", err)
	}
	if err := <-kept; !errors.Is(err, context.Canceled) {
		t.Errorf("the remaining call ended with %v, want it cancelled", err)
	}
}

// TestHandlersRejectGarbage: handlers reject invalid requests.
func TestHandlersRejectGarbage(t *testing.T) {
	n := newNetwork(t, "a")
	d := n.put("a", "hello")
	m := n.replicators["a"]
	for method, h := range m.Handlers() {
		for _, body := range [][]byte{nil, {1}, bytes.Repeat([]byte{0xff}, 40), d[:]} {
			if _, err := h(t.Context(), "b", body); err == nil {
				t.Errorf("%s accepts %x", method, body)
			}
		}
	}
	past := append(d[:len(d):len(d)], 0, 0, 0, 0, 0, 0, 0, 99)
	if got, err := m.handleRead(t.Context(), "b", past); err != nil || len(got) != 0 {
		t.Errorf("read past the end = %x, %v; want nothing", got, err)
	}
	m.Call = func(context.Context, string, string, []byte) ([]byte, error) { return nil, fmt.Errorf("no such node") }
	if _, err := m.handleKeep(t.Context(), "b", bytes.Repeat([]byte{1}, 40)); err == nil {
		t.Error("keep succeeds although the caller does not provide the blob")
	}
}
