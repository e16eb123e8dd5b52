package blob

import (
	"context"
	"encoding/binary"
	"errors"
	"io"
	"os"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"
)

// TestWindow: a fast line is filled, and a slow one gets no queue. The clock is simulated.
func TestWindow(t *testing.T) {
	const chunks, trip = 64, 50 * time.Millisecond
	data := make([]byte, chunk)
	for _, c := range []struct {
		perChunk       time.Duration
		trips, maxOpen int
	}{{time.Millisecond, 5, maxWindow}, {20 * time.Millisecond, 2, maxWindow}, {time.Second, chunks, 1}} {
		synctest.Test(t, func(t *testing.T) {
			var window Window
			var mu sync.Mutex
			var free time.Time // when the line has sent all that it was asked for
			open, most, began := 0, 0, time.Now()
			r := window.Reader(t.Context(), 0, chunks*chunk, func(context.Context, int64) ([]byte, error) {
				mu.Lock()
				open++
				most, free = max(most, open), time.Now().Add(max(0, time.Until(free))+c.perChunk)
				wait := time.Until(free) + trip
				mu.Unlock()
				time.Sleep(wait)
				mu.Lock()
				defer mu.Unlock()
				open--
				return data, nil
			})
			n, err := io.Copy(io.Discard, r)
			r.Close()
			trips := int((time.Since(began) - chunks*c.perChunk) / trip)
			if n != chunks*chunk || err != nil || trips > c.trips || most > c.maxOpen || window.ahead != 0 {
				t.Errorf("%+v: got %d bytes, %v, %d idle round trips, %d calls at once, %d still counted",
					c, n, err, trips, most, window.ahead)
			}
		})
	}
}

// TestFetchContinues: the rest of a blob comes from the same node later, or from another one. A damaged beginning
// is fetched again.
func TestFetchContinues(t *testing.T) {
	text := strings.Repeat("0123456", 3*chunk/7+9)
	for name, c := range map[string]struct {
		rest    string
		damaged bool
		want    []int64 // the chunks that arrive after the break
	}{
		"later": {"b", false, []int64{2, 3}}, "elsewhere": {"c", false, []int64{2, 3}},
		"damaged": {"c", true, []int64{0, 1, 2, 2, 3, 3}},
	} {
		n := newNetwork(t, "a", "b", "c")
		d, a := n.put("b", text), n.replicators["a"]
		n.put("c", text)
		if c.damaged {
			if err := os.WriteFile(n.replicators["b"].Store.path(d), []byte("x"+text[1:]), 0o600); err != nil {
				t.Fatal(err)
			}
		}
		var mu sync.Mutex
		var got []int64
		call, broken := a.Call, errors.New("the link broke")
		a.Call = func(ctx context.Context, to, method string, body []byte) ([]byte, error) {
			mu.Lock()
			defer mu.Unlock()
			number := int64(binary.BigEndian.Uint64(body[len(d):])) / chunk
			if number == trailerOffset/chunk {
				return call(ctx, to, method, body)
			}
			if broken != nil && number >= 2 {
				return nil, broken
			}
			got = append(got, number)
			return call(ctx, to, method, body)
		}
		from := func(id string) error {
			return a.FetchFrom(t.Context(), d, int64(len(text)), func() []string { return []string{id} })
		}
		if err := from("b"); !errors.Is(err, broken) {
			t.Fatalf("%s: got %v, want %v", name, err, broken)
		}
		broken, got = nil, nil
		err := from(c.rest)
		if slices.Sort(got); err != nil || !slices.Equal(got, c.want) {
			t.Errorf("%s: got %v and the chunks %v, want %v", name, err, got, c.want)
		}
		n.holds("a", text, true)
	}
}

// TestBeginningExpires: an abandoned transfer leaves nothing on the disk.
func TestBeginningExpires(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := newNetwork(t, "a", "b")
		d, a := n.put("b", strings.Repeat("x", chunk+1)), n.replicators["a"]
		n.between = func(_, _, _ string, answer []byte) ([]byte, error) {
			if len(answer) < chunk {
				return nil, io.ErrClosedPipe
			}
			return answer, nil
		}
		err := a.Fetch(t.Context(), d, chunk+1)
		before, _ := os.ReadDir(a.Store.dir)
		time.Sleep(keepPartial + time.Second)
		if after, _ := os.ReadDir(a.Store.dir); err == nil || len(before) != 1 || len(after) != 0 {
			t.Errorf("got %v, the files %v and then %v; want an error, one file and then none", err, before, after)
		}
	})
}

// TestSmallBlobTakesOneCall: an older node still gets the blob, and no node takes damaged bytes.
func TestSmallBlobTakesOneCall(t *testing.T) {
	for name, want := range map[string][]string{
		"new": {methodPut}, "old": {methodPut, methodKeep, methodRead}, "damaged": {methodPut},
	} {
		n := newNetwork(t, "a", "b")
		var got []string
		for _, r := range n.replicators {
			call := r.Call
			r.Call = func(ctx context.Context, to, method string, body []byte) ([]byte, error) {
				if got = append(got, method); name == "old" && method == methodPut {
					return nil, errNoMethod
				}
				if name == "damaged" {
					body[len(body)-1]++
				}
				return call(ctx, to, method, body)
			}
		}
		err := n.replicators["a"].Replicate(t.Context(), n.put("a", "hello"), 5, []string{"b"}, atLeast(1))
		if (err != nil) != (name == "damaged") || !slices.Equal(got, want) {
			t.Errorf("%s: got %v and the calls %v, want %v", name, err, got, want)
		}
		n.holds("b", "hello", name != "damaged")
	}
}
