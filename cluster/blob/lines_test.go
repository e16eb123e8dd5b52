package blob

import (
	"bufio"
	"bytes"
	"context"
	"crypto/tls"
	"encoding/json"
	"errors"
	"fmt"
	"hash/crc32"
	"io"
	"net"
	"os"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"pytasks/cluster/rpc"
	"pytasks/cluster/secret"
)

// chunkTime is how long a link takes for a chunk in these tests. Their clock is simulated.
const chunkTime = 50 * time.Millisecond

// limitLinks makes each node send one answer at a time. fault may delay or change an answer, and gets how many chunks
// its node has sent before.
func (n *network) limitLinks(fault func(ctx context.Context, id string, sent int, answer []byte) ([]byte, error)) {
	links := map[string]chan int{}
	for id, r := range n.replicators {
		links[id] = make(chan int, 1)
		links[id] <- 0
		call := r.Call
		r.Call = func(ctx context.Context, to, method string, body []byte) ([]byte, error) {
			answer, err := call(ctx, to, method, body)
			if len(answer) < chunk {
				return answer, err
			}
			select {
			case sent := <-links[to]:
				defer func() { links[to] <- sent + 1 }()
				time.Sleep(chunkTime)
				return fault(ctx, to, sent, answer)
			case <-ctx.Done():
				return nil, ctx.Err()
			}
		}
	}
}

// TestLine: five nodes want a blob at once, and c in the middle has a fault after three chunks. All get the blob, and
// the origin sends it once unless the bytes were wrong.
func TestLine(t *testing.T) {
	const size = 24*chunk + 5
	content := randomBytes(size)
	wait := func(d time.Duration) func(context.Context, []byte) ([]byte, error) {
		return func(ctx context.Context, answer []byte) ([]byte, error) {
			select {
			case <-time.After(d):
				return answer, nil
			case <-ctx.Done():
				return nil, ctx.Err()
			}
		}
	}
	for name, c := range map[string]struct {
		fault          func(ctx context.Context, answer []byte) ([]byte, error)
		copies, maxByC int // of the origin; in chunks
	}{
		"healthy": {wait(0), 1, 25},
		"dead":    {func(context.Context, []byte) ([]byte, error) { return nil, rpc.ErrUnreachable }, 1, 3},
		"stalled": {wait(time.Hour), 1, 3},
		"slow":    {wait(20 * chunkTime), 1, 8},
		"short":   {func(_ context.Context, b []byte) ([]byte, error) { return b[1:], nil }, 1, 12},
		"damaged": {func(context.Context, []byte) ([]byte, error) { return make([]byte, chunk), nil }, 3, 2 * 25}, // two read after c
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				readers := []string{"a", "b", "c", "d", "e"}
				n := newNetwork(t, append([]string{"origin"}, readers...)...)
				var byC atomic.Int64
				n.limitLinks(func(ctx context.Context, id string, sent int, answer []byte) (_ []byte, err error) {
					if id == "c" && sent >= 3 {
						answer, err = c.fault(ctx, answer)
					}
					if id == "c" && err == nil {
						byC.Add(1)
					}
					return answer, err
				})
				origin := n.replicators["origin"]
				d, _, _ := origin.Store.Ephemeral("origin").Put(bytes.NewReader(content), size)
				var all sync.WaitGroup
				for _, id := range readers {
					all.Go(func() {
						err := n.replicators[id].Fetch(t.Context(), d, size)
						if err != nil || !bytes.Equal(n.read(id, d), content) {
							t.Errorf("%s: got %v, or other content", id, err)
						}
					})
					synctest.Wait()
				}
				all.Wait()
				if got := int(origin.Sent() / size); got != c.copies || int(byC.Load()) > c.maxByC {
					t.Errorf("the origin has sent %d copies, and c %d chunks; want %d, and at most %d",
						got, byC.Load(), c.copies, c.maxByC)
				}
			})
		})
	}
}

// TestStalledHeadOfEarlyCopy: the first voter stops near the end of a blob whose size the second does not know. The second
// does not wait until the first counts as silent.
func TestStalledHeadOfEarlyCopy(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n, ids, content := newNetwork(t, "origin", "a", "b"), []string{"a", "b"}, randomBytes(6*chunk)
		n.limitLinks(func(ctx context.Context, id string, _ int, answer []byte) ([]byte, error) {
			if id != "origin" {
				<-ctx.Done()
				return nil, ctx.Err()
			}
			return answer, nil
		})
		origin, began := n.replicators["origin"], time.Now()
		d, size, err := origin.Spreading(ids, true).Put(bytes.NewReader(content), 1<<30)
		if synctest.Wait(); err == nil {
			err = origin.Replicate(t.Context(), d, size, ids, atLeast(2))
		}
		if took := time.Since(began); err != nil || took > maxStall/4 {
			t.Errorf("got %v after %v of simulated time, want both copies within %v", err, took, maxStall/4)
		}
	})
}

// TestOriginWithoutLines: a node before level 6 refuses the mark, and still sends the blob.
func TestOriginWithoutLines(t *testing.T) {
	n, text := newNetwork(t, "old", "a"), string(randomBytes(minRelayed+1))
	a, d := n.replicators["a"], n.put("old", text)
	call := a.Call
	a.Call = func(ctx context.Context, to, method string, body []byte) ([]byte, error) {
		if _, _, err := decodeRequest(body); err != nil {
			return nil, rpc.NewError(rpc.CodeOf(err), err.Error())
		}
		return call(ctx, to, method, body)
	}
	if err := a.Fetch(t.Context(), d, int64(len(text))); err != nil {
		t.Error(err)
	}
	n.holds("a", text, true)
}

func sourcesIn(referral error) (sources []string) {
	if referral != nil {
		_ = json.Unmarshal([]byte(referral.Error()), &sources)
	}
	return sources
}

// TestPlaces: a long line stays shallow, each node has at most two followers, and invited callers stay apart.
func TestPlaces(t *testing.T) {
	var lines Lines
	join := func(ctx context.Context, id, contact string) []string {
		return sourcesIn(lines.Join(ctx, []byte("x"), id, Mark{Joins: true, contact: contact}))
	}
	depths, followers := map[string]int{}, map[string]int{}
	for i := range 1000 {
		id := fmt.Sprint(i)
		join(FromInvited(t.Context()), "invited", "")
		join(FromInvited(t.Context()), "invited", "contact "+id)
		sources := join(t.Context(), id, "")
		if again := join(t.Context(), id, ""); len(sources) != min(i, maxSources) || !slices.Equal(again, sources) {
			t.Fatalf("node %d got the sources %v, and then %v", i, sources, again)
		}
		if depths[id] = 1; i > 0 {
			depths[id] += depths[sources[0]]
			followers[sources[0]]++
			if depths[sources[0]] == 0 || depths[id] > maxChain+10 || followers[sources[0]] > 2 {
				t.Fatalf("node %d has depth %d, and is follower %d of %s", i, depths[id], followers[sources[0]], sources[0])
			}
		}
	}
	if got := join(FromInvited(t.Context()), "invited", ""); got != nil {
		t.Errorf("an invited node without a contact was referred to %v", got)
	}
}

// invitedNetwork returns an origin with an ephemeral blob, and invited nodes that listen on loopback.
func invitedNetwork(t *testing.T, content []byte, ids ...string) (*network, Digest) {
	n := newNetwork(t, append([]string{"origin"}, ids...)...)
	for _, id := range ids {
		r := n.replicators[id]
		r.Peers = func() []string { return []string{"origin"} }
		r.Direct = &Direct{
			Listen: func() (net.Listener, error) { return net.Listen("tcp", "127.0.0.1:0") },
			Dial: func(ctx context.Context, addr string) (net.Conn, error) {
				return new(net.Dialer).DialContext(ctx, "tcp", addr)
			},
		}
		t.Cleanup(func() { r.Direct.Close() })
	}
	d, _, _ := n.replicators["origin"].Store.Ephemeral("origin").Put(bytes.NewReader(content), 1<<30)
	return n, d
}

// TestInvitedLine: b gets the right bytes, whatever a does.
func TestInvitedLine(t *testing.T) {
	content := randomBytes(minRelayed + 9)
	forged := slices.Clone(content)
	for i, b := range []byte{0x41, 0x06, 0x71, 0xdb, 0x01} { // the polynomial
		forged[100+i] ^= b
	}
	if crc32.ChecksumIEEE(forged) != crc32.ChecksumIEEE(content) {
		t.Fatal("the forged content has another CRC")
	}
	for _, isEphemeral := range []bool{true, false} {
		for fault, want := range map[string][2]int64{ // the copies that the origin and a send
			"none": {1, 1}, "forged": {2, 1}, "closed": {2, 0}, "firewall": {2, 0}, "no port": {2, 0},
		} {
			n, d := invitedNetwork(t, content, "a", "b")
			if !isEphemeral {
				d = n.put("origin", string(content))
			}
			a, b, size := n.replicators["a"], n.replicators["b"], int64(len(content))
			err := a.Fetch(t.Context(), d, size)
			switch fault {
			case "forged":
				err = errors.Join(err, os.WriteFile(a.Store.path(d), forged, 0o600))
			case "closed":
				a.Direct.Close()
			case "firewall":
				b.Direct.Dial = func(context.Context, string) (net.Conn, error) { return nil, context.DeadlineExceeded }
			case "no port":
				b.Direct.Listen = func() (net.Listener, error) { return nil, io.ErrClosedPipe }
			}
			err = errors.Join(err, b.Fetch(t.Context(), d, size))
			got := [2]int64{n.replicators["origin"].Sent() / size, a.Sent() / size}
			if isRight := bytes.Equal(n.read("b", d), content); err != nil || !isRight || got != want {
				t.Errorf("%s, ephemeral: %v: got %v, the right content: %v, and %v copies; want %v",
					fault, isEphemeral, err, isRight, got, want)
			}
		}
	}
}

// TestContact: a contact allows reading one blob, and only from the node that made it.
func TestContact(t *testing.T) {
	n, _ := invitedNetwork(t, nil, "a", "b")
	a, b := n.replicators["a"], n.replicators["b"]
	offered, other := n.put("a", "offered"), n.put("a", "other")
	contact, _ := a.Direct.offer(offered[:], a.handleRead)
	own, _ := b.Direct.offer(offered[:], b.handleRead)
	ofA, ofB := strings.Fields(contact), strings.Fields(own)
	dial := b.Direct.Dial
	b.Direct.Dial = func(ctx context.Context, addr string) (net.Conn, error) {
		if addr != ofA[0] {
			t.Errorf("it dials %s", addr)
			return nil, io.ErrClosedPipe
		}
		return dial(ctx, addr)
	}
	for name, c := range map[string]struct {
		contact []string
		blob    Digest
		want    string
	}{
		"the offer":     {ofA, offered, "offered"},
		"another blob":  {ofA, other, ""},
		"another token": {[]string{ofA[0], ofB[1]}, offered, ""},
		"no token":      {ofA[:1], offered, ""},
		"a host name":   {[]string{"host.invalid:1", ofA[1]}, offered, ""},
		"link-local":    {[]string{"[fe80::1]:1", ofA[1]}, offered, ""},
		"no contact":    {nil, offered, ""},
	} {
		ctx, cancel := context.WithCancel(t.Context())
		var work sync.WaitGroup
		got, err := b.Direct.caller(ctx, strings.Join(c.contact, " "), &work)(ctx, readRequest(c.blob, 0))
		if string(got) != c.want || (err == nil) != (c.want != "") {
			t.Errorf("%s: got %q, %v; want %q", name, got, err, c.want)
		}
		cancel()
		work.Wait()
	}
}

// TestTokenIsProved: the id of a token travels in the clear, so neither side may accept a node that knows only that.
func TestTokenIsProved(t *testing.T) {
	n, _ := invitedNetwork(t, nil, "a")
	a, d := n.replicators["a"], n.put("a", "offered")
	contact, _ := a.Direct.offer(d[:], a.handleRead)
	addr, text, _ := strings.Cut(contact, " ")
	token, _ := secret.Parse(text)
	read := func(conn net.Conn, err error) error {
		if err != nil {
			t.Fatal(err)
		}
		client := rpc.NewClient(conn, bufio.NewReader(conn), "a", directKeepalive)
		var work sync.WaitGroup
		defer work.Wait()
		defer client.Close(io.EOF)
		work.Go(func() { _ = client.Run() })
		_, err = client.Call(t.Context(), "read", readRequest(d, 0))
		return err
	}
	for name, own := range map[string]secret.Secret{"the token": token, "another token": secret.New()} {
		caller := identityOf(own).Client()
		caller.ServerName, caller.VerifyConnection = token.ID(), nil
		if err := read(tls.Dial("tcp", addr, caller)); (err == nil) != (own == token) {
			t.Errorf("a caller with %s: got %v", name, err)
		}
	}
	value, _ := a.Direct.offers.Load(token.ID())
	for name, own := range map[string]secret.Secret{"the token": token, "another token": secret.New()} {
		server := identityOf(own).Server()
		server.VerifyConnection = nil
		a.Direct.offers.Store(token.ID(), offer{server, value.(offer).handle})
		if err := read(a.Direct.connect(t.Context(), contact)); (err == nil) != (own == token) {
			t.Errorf("a server with %s: got %v", name, err)
		}
	}
}

// TestLinesEnd: a line lasts while nodes ask to join it, and lines that have ended make room for new ones.
func TestLinesEnd(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var lines Lines
		check := func(content, id string, want ...string) {
			t.Helper()
			got := sourcesIn(lines.Join(t.Context(), []byte(content), id, Mark{Joins: true}))
			if !slices.Equal(got, want) {
				t.Errorf("%s in the line %s: got the sources %v, want %v", id, content, got, want)
			}
		}
		for i := range maxLines {
			check(fmt.Sprint(i), "a")
		}
		check("new", "a")
		check("new", "b")
		time.Sleep(keepLine / 2)
		check("0", "b", "a")
		time.Sleep(keepLine / 2)
		check("0", "c", "b", "a")
		check("1", "b")
		check("new", "a")
		check("new", "b", "a")
	})
}
