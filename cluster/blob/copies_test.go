package blob

import (
	"bytes"
	"context"
	"crypto/sha256"
	"encoding/binary"
	"errors"
	"io"
	"math/rand/v2"
	"os"
	"path/filepath"
	"slices"
	"testing"
	"testing/synctest"

	"pytasks/cluster/rpc"
)

func randomBytes(size int) []byte {
	content := make([]byte, size)
	_, _ = rand.NewChaCha8([32]byte{}).Read(content)
	return content
}

func (n *network) read(id string, d Digest) []byte {
	n.t.Helper()
	f, err := n.replicators[id].Store.Open(d)
	if err != nil {
		return nil
	}
	defer f.Close()
	content, _ := io.ReadAll(f)
	return content
}

// asReleased makes a node answer as those before level 5 do.
func (n *network) asReleased(id string) {
	n.replicators[id].PutsCRC = nil
	for _, r := range n.replicators {
		call := r.Call
		r.Call = func(ctx context.Context, to, method string, body []byte) ([]byte, error) {
			if to == id && method == methodFollow {
				return nil, rpc.NewError("no_method", "unknown")
			}
			if to == id && method == methodRead && binary.BigEndian.Uint64(body[len(Digest{}):]) == trailerOffset {
				return nil, nil
			}
			return call(ctx, to, method, body)
		}
	}
}

// TestCopiesAreChecked: no node confirms a damaged copy, and only a trusted node's CRC replaces the hash.
func TestCopiesAreChecked(t *testing.T) {
	for name, c := range map[string]struct {
		prepare func(n *network)
		hashes  bool
	}{
		"a peer":          {func(*network) {}, false},
		"a released node": {func(n *network) { n.asReleased("a") }, true},
		"an invited node": {func(n *network) { n.replicators["b"].Peers = func() []string { return nil } }, true},
	} {
		for _, size := range []int{minTrusted - 1, minTrusted, MaxPut, MaxPut + 1, chunk + 5} {
			for _, damaged := range []bool{false, true} {
				n, content := newNetwork(t, "a", "b"), randomBytes(size)
				a, b, d := n.replicators["a"], n.replicators["b"], n.put("a", string(content))
				a.PutsCRC = func() bool { return true }
				c.prepare(n)
				if damaged {
					if err := os.WriteFile(a.Store.path(d), append([]byte{^content[0]}, content[1:]...), 0o600); err != nil {
						t.Fatal(err)
					}
				}
				err := a.Replicate(t.Context(), d, int64(size), []string{"b"}, atLeast(1))
				hashed, want := b.Store.Work().Hashed.Load() > 0, c.hashes || size < minTrusted
				if (err == nil) == damaged || hashed != want {
					t.Errorf("%d bytes from %s, damaged: %v: got %v, hashed: %v; want hashed: %v",
						size, name, damaged, err, hashed, want)
				}
				n.holds("b", string(content), !damaged)
			}
		}
	}
}

func TestEphemeral(t *testing.T) {
	for _, size := range []int{10, 2*chunk + 7} {
		n, content := newNetwork(t, "a", "b", "c", "guest"), randomBytes(size)
		a, b := n.replicators["a"], n.replicators["b"]
		d, _, err := a.Store.Ephemeral("a").Put(bytes.NewReader(content), 1<<30)
		again, _, _ := a.Store.Ephemeral("a").Put(bytes.NewReader(content), 1<<30)
		if err != nil || !d.IsEphemeral() || !d.IsHeldBy("a") || d.IsHeldBy("b") || d == again {
			t.Fatalf("got the names %s and %s, %v; want two ephemeral ones of a", d, again, err)
		}
		if err := b.Fetch(t.Context(), d, int64(size)); err != nil || !bytes.Equal(n.read("b", d), content) {
			t.Errorf("Fetch: %v, or other content", err)
		}
		for id, r := range n.replicators {
			if w := r.Store.Work(); w.Hashed.Load()+w.Synced.Load() != 0 {
				t.Errorf("%s has hashed %d bytes and synced %d, want none", id, w.Hashed.Load(), w.Synced.Load())
			}
		}
		if err := a.Replicate(t.Context(), d, int64(size), []string{"b", "c"}, atLeast(2)); err != nil {
			t.Fatal(err)
		}
		for _, id := range []string{"a", "b", "c"} {
			if got := n.replicators[id].Store.Work().Synced.Load(); got != int64(size) {
				t.Errorf("after Replicate, %s has synced %d bytes, want %d", id, got, size)
			}
		}
		if err := os.WriteFile(b.Store.path(d), make([]byte, size), 0o600); err != nil || n.read("b", d) != nil {
			t.Errorf("a damaged copy opens: %v", err)
		}

		guest := n.replicators["guest"]
		b.Peers = func() []string { return []string{"a", "c"} }
		if err := guest.Fetch(t.Context(), d, int64(size)); err != nil {
			t.Fatal(err)
		}
		if err := guest.Replicate(t.Context(), d, int64(size), []string{"b"}, atLeast(1)); err == nil || b.Store.Has(d) {
			t.Errorf("a node that is not trusted has stored an ephemeral blob: %v", err)
		}
	}
}

func TestStream(t *testing.T) {
	n, content := newNetwork(t, "a", "b", "c"), randomBytes(3*chunk+9)
	d, size := n.put("c", string(content)), int64(len(content))
	if _, err := n.replicators["a"].Stream(t.Context(), d, size, []string{"b"}); err == nil {
		t.Error("got a stream from a node that lacks the blob")
	}
	s, err := n.replicators["a"].Stream(t.Context(), d, size, []string{"b", "c"})
	if err != nil || s.From != "c" {
		t.Fatalf("got %v, %v; want a stream from c", s, err)
	}
	defer s.Close()
	for _, offset := range []int64{0, 2*chunk + 1, 5, size} {
		_, _ = s.Seek(offset-size, io.SeekEnd)
		if got, err := io.ReadAll(s); err != nil || !bytes.Equal(got, content[offset:]) {
			t.Errorf("from %d: got %d bytes, %v; want the last %d", offset, len(got), err, size-offset)
		}
	}
	if n.replicators["a"].Store.Has(d) {
		t.Error("the stream was stored")
	}
}

// TestSpreading: the copies begin before the last byte has arrived, and each byte travels to each node once.
func TestSpreading(t *testing.T) {
	for name, c := range map[string]struct {
		size     int
		released bool
		sentByA  int
	}{
		"through the first":    {size: 6*chunk + 3, sentByA: 1},
		"whole chunks":         {size: 7 * chunk, sentByA: 1},
		"the first is too old": {size: 6*chunk + 3, released: true, sentByA: 2},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				n, content, ids := newNetwork(t, "a", "b", "c"), randomBytes(c.size), []string{"b", "c"}
				if c.released {
					n.asReleased("b")
				}
				a := n.replicators["a"]
				from, to := io.Pipe()
				go func() {
					_, _ = to.Write(content[:5*chunk])
					synctest.Wait()
					if got := n.replicators["c"].Store.Work().Written.Load(); got != 5*chunk && !c.released {
						t.Errorf("c has %d bytes while a waits for the rest, want %d", got, 5*chunk)
					}
					_, _ = to.Write(content[5*chunk:])
					to.Close()
				}()
				d, size, err := a.Spreading(ids, true).Put(from, 1<<30)
				synctest.Wait() // or c may be asked to keep the blob before it has learned its name, and fetch it twice
				if err == nil {
					err = a.Replicate(t.Context(), d, size, ids, atLeast(2))
				}
				if err != nil || d != sha256.Sum256(content) || a.Sent() != int64(c.sentByA*c.size) {
					t.Errorf("got %s, %v, and a has sent %d bytes; want %d copies", d, err, a.Sent(), c.sentByA)
				}
				for _, id := range ids {
					if !bytes.Equal(n.read(id, d), content) || n.replicators[id].Store.Work().Hashed.Load() != 0 {
						t.Errorf("%s has other content, or has hashed it", id)
					}
				}
			})
		})
	}
}

// TestFetchYieldsToEarlyCopy: the log tells c the name of a blob before its early copy learns it. The fetch stops, and
// goes on only if the early copy fails.
func TestFetchYieldsToEarlyCopy(t *testing.T) {
	for _, fails := range []bool{false, true} {
		synctest.Test(t, func(t *testing.T) {
			n, content := newNetwork(t, "a", "c"), randomBytes(6*chunk+3)
			a, c, d := n.replicators["a"], n.replicators["c"], Digest(sha256.Sum256(content))
			early, fetch, call := make(chan struct{}), make(chan struct{}), c.Call
			c.Call = func(ctx context.Context, to, method string, body []byte) ([]byte, error) {
				request, _ := SplitMark(body)
				name, offset, _ := decodeRequest(request)
				line := map[bool]chan struct{}{false: early, true: fetch}[name == d]
				select {
				case <-line:
				case <-ctx.Done():
					return nil, ctx.Err()
				}
				if fails && name != d && offset != trailerOffset {
					<-fetch // by then, the trailer has arrived
					return nil, errors.New("broken")
				}
				return call(ctx, to, method, body)
			}
			if _, _, err := a.Spreading([]string{"c"}, false).Put(bytes.NewReader(content), 1<<30); err != nil {
				t.Fatal(err)
			}
			fetched := make(chan error)
			go func() { fetched <- c.Fetch(t.Context(), d, int64(len(content))) }()
			for _, line := range []chan struct{}{early, fetch} {
				synctest.Wait()
				close(line)
			}
			if err := <-fetched; err != nil || !bytes.Equal(n.read("c", d), content) || a.Sent() != int64(len(content)) {
				t.Errorf("early copy fails: %v: got %v after %d bytes, want one copy of %d", fails, err, a.Sent(), len(content))
			}
		})
	}
}

// TestSpreadingFails: a copy that is abandoned, damaged or refused leaves no file.
func TestSpreadingFails(t *testing.T) {
	content, broken := randomBytes(6*chunk), errors.New("broken")
	for _, fault := range []string{"abandoned", "damaged", "full"} {
		t.Run(fault, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				n := newNetwork(t, "a", "b", "c")
				from, to := io.Pipe()
				go func() {
					_, _ = to.Write(content)
					synctest.Wait()
					to.CloseWithError(map[string]error{"abandoned": broken}[fault])
				}()
				n.between = func(_, _, _ string, answer []byte) ([]byte, error) {
					if fault == "damaged" && len(answer) == chunk {
						answer = slices.Clone(answer)
						answer[0]++
					}
					return answer, nil
				}
				if fault == "full" {
					n.replicators["b"].CheckSpace = func(int64) error { return broken }
					n.replicators["c"].CheckSpace = n.replicators["b"].CheckSpace
				}
				if _, _, err := n.replicators["a"].Spreading([]string{"b", "c"}, true).Put(from, 1<<30); errors.Is(
					err, broken) != (fault == "abandoned") {
					t.Errorf("Put: %v", err)
				}
				synctest.Wait()
				for _, id := range []string{"b", "c"} {
					if left, _ := filepath.Glob(n.replicators[id].Store.dir + "/*"); left != nil {
						t.Errorf("%s has %v, want no files", id, left)
					}
				}
			})
		})
	}
}
