package raftlog

import (
	"context"
	"errors"
	"net"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/raft"

	"pytasks/cluster/internal/loops"
	"pytasks/cluster/internal/membership"
	"pytasks/cluster/internal/settings"
	"pytasks/cluster/internal/wire"
	"pytasks/cluster/simnet"
)

// TestProposalGate: a paused gate lets running proposals finish and refuses new ones until it
// resumes. A closed gate stays closed.
func TestProposalGate(t *testing.T) {
	var g proposalGate
	if err := g.enter(); err != nil {
		t.Fatal(err)
	}
	idle := g.pause()
	select {
	case <-idle:
		t.Error("idle although a proposal is in flight")
	default:
	}
	if err := g.enter(); !errors.Is(err, wire.ErrNotLeader) {
		t.Errorf("got %v, want %v", err, wire.ErrNotLeader)
	}
	g.leave()
	<-idle
	<-g.pause()
	g.resume()
	if err := g.enter(); err != nil {
		t.Error(err)
	}
	g.leave()
	<-g.close()
	g.resume()
	if err := g.enter(); !errors.Is(err, wire.ErrClosed) {
		t.Errorf("got %v, want %v", err, wire.ErrClosed)
	}
}

// TestRoundsAreShared: readers that arrive during a round share the next one.
func TestRoundsAreShared(t *testing.T) {
	asked, answers := make(chan bool), make(chan uint64)
	rs := rounds{life: loops.NewGroup(), ask: func(context.Context) (uint64, error) {
		asked <- true
		return <-answers, nil
	}}
	running := rs.join()
	<-asked
	first, second := rs.join(), rs.join()
	if first != second || first == running {
		t.Error("two readers that arrived during one round do not share the next")
	}
	answers <- 1
	<-asked
	answers <- 2
	if <-first.done; running.index != 1 || first.index != 2 {
		t.Errorf("got the indexes %d and %d, want 1 and 2", running.index, first.index)
	}
	rs.life.Stop()
	rs.life.Wait()
	if rs.join() != nil {
		t.Error("a reader joined a round after the end")
	}
}

func TestLargeStatesGetFewerSnapshots(t *testing.T) {
	for size, factor := range map[int64]int64{0: 1, 4000: 1, 40_000: 10} {
		cfg := settings.Config{SnapshotBytes: 1000, SnapshotEntries: 20, StateSize: func() int64 { return size }}
		if bytes, entries := snapshotAfter(&cfg); bytes != 1000*factor || entries != 20*factor {
			t.Errorf("a state of %d bytes: after %d bytes or %d entries, want %d or %d",
				size, bytes, entries, 1000*factor, 20*factor)
		}
	}
}

func TestTrailing(t *testing.T) {
	for _, test := range []struct {
		name           string
		bytes, entries int64
		want           uint64
	}{
		{"nothing appended", 0, 0, 10_240},
		{"small entries", 64 << 20, 200_000, 10_240},
		{"large entries", 72 << 20, 3, 2},
		{"one entry above the limit", 80 << 20, 1, 1},
	} {
		if got := trailingLogs(10_240, 64<<20, test.bytes, test.entries); got != test.want {
			t.Errorf("%s: %d entries stay, want %d", test.name, got, test.want)
		}
	}
}

// plainStream is a raft.StreamLayer without hellos.
type plainStream struct {
	net.Listener
	host *simnet.Host
}

func (s plainStream) Dial(addr raft.ServerAddress, timeout time.Duration) (net.Conn, error) {
	ctx, cancel := context.WithTimeout(context.Background(), timeout)
	defer cancel()
	return s.host.Dial(ctx, string(addr))
}

// openPipeline opens a pipeline to a follower. success decides how the follower answers.
func openPipeline(t *testing.T, success func(*raft.AppendEntriesRequest) bool) raft.AppendPipeline {
	t.Helper()
	n := simnet.New(1)
	transport := func(ip string) *raft.NetworkTransport {
		host := n.Host(ip)
		l, err := host.Listen(ip + ":1")
		if err != nil {
			t.Fatal(err)
		}
		trans := raft.NewNetworkTransportWithConfig(&raft.NetworkTransportConfig{
			Stream: plainStream{l, host}, MaxPool: 1, Timeout: raftTimeout, Logger: hclog.NewNullLogger(),
		})
		t.Cleanup(func() {
			trans.Close()
			host.Crash()
		})
		return trans
	}
	leader, follower := transport("10.0.0.1"), transport("10.0.0.2")
	done := make(chan struct{})
	go func() {
		for {
			select {
			case rpc := <-follower.Consumer():
				req := rpc.Command.(*raft.AppendEntriesRequest)
				rpc.Respond(&raft.AppendEntriesResponse{LastLog: req.PrevLogEntry, Success: success(req)}, nil)
			case <-done:
				return
			}
		}
	}()
	t.Cleanup(func() { close(done) })
	p, err := raftTransport{NetworkTransport: leader}.AppendEntriesPipeline("follower", "10.0.0.2:1")
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		p.Close()
		p.Close()
	})
	return p
}

func appendAt(p raft.AppendPipeline, index uint64) error {
	_, err := p.AppendEntries(&raft.AppendEntriesRequest{PrevLogEntry: index}, &raft.AppendEntriesResponse{})
	return err
}

func TestPipelineForwardsAnswers(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p := openPipeline(t, func(*raft.AppendEntriesRequest) bool { return true })
		go func() {
			for i := range uint64(1000) {
				if err := appendAt(p, i); err != nil {
					t.Errorf("send %d: %v", i, err)
				}
			}
		}()
		for i := range uint64(1000) {
			answer := <-p.Consumer()
			if got := answer.Response(); !got.Success || got.LastLog != i {
				t.Fatalf("answer %d: got %+v", i, got)
			}
		}
	})
}

// TestPipelineEndsWithRefusal: raft stops reading answers after a refusal but may continue to send.
// Such a send must fail instead of blocking forever.
func TestPipelineEndsWithRefusal(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p := openPipeline(t, func(*raft.AppendEntriesRequest) bool { return false })
		if err := appendAt(p, 0); err != nil {
			t.Fatal(err)
		}
		if answer := <-p.Consumer(); answer.Response().Success {
			t.Fatal("got a success, want a refusal")
		}
		for i := range uint64(10) {
			if appendAt(p, i+1) != nil {
				return
			}
		}
		t.Error("the pipeline accepts entries after a refusal")
	})
}

// TestPipelineCloseWakesSender: closing a pipeline whose answers are not read ends a blocked send.
func TestPipelineCloseWakesSender(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p := openPipeline(t, func(*raft.AppendEntriesRequest) bool { return true })
		ended := make(chan error)
		go func() {
			for i := uint64(0); ; i++ {
				if err := appendAt(p, i); err != nil {
					ended <- err
					return
				}
			}
		}()
		synctest.Wait()
		p.Close()
		<-ended
	})
}

// testLocal returns a node without a cluster, and ends its goroutines with the test.
func testLocal(t *testing.T, cfg settings.Config) membership.Local {
	t.Helper()
	cfg.Dir, cfg.Name, cfg.Boot = t.TempDir(), cfg.ID, 1
	settings.SetDefaults(&cfg)
	local, err := membership.Open(&cfg)
	if err != nil {
		t.Fatal(err)
	}
	local.Self.Refresh()
	t.Cleanup(func() {
		local.Life.Stop()
		local.Life.Wait()
	})
	return local
}

// nobody is a transport on which no other node answers.
type nobody struct {
	Transport
	net.Listener
}

func (nobody) CallShort(context.Context, string, string, []byte) ([]byte, error) {
	return nil, wire.ErrUnreachable
}

func (n nobody) RaftConns() net.Listener { return n.Listener }

// leading returns the log of a cluster of one node, once that leads.
func leading(t *testing.T) *Log {
	t.Helper()
	store, err := OpenStore(testLocal(t, settings.Config{ID: "a", FSM: &raft.MockFSM{}, Applied: func() uint64 { return 0 }}))
	if err != nil {
		t.Fatal(err)
	}
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	l := New(store, nobody{Listener: listener})
	l.Self.Addr = listener.Addr().String()
	if err := l.Start(); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		l.Drain()
		l.Life.Stop()
		l.Stop(func() {})
		l.Life.Wait()
		store.Close()
	})
	l.Campaign()
	for changed := l.LeaderChanged(); !l.IsLeader(); changed = l.LeaderChanged() {
		<-changed
	}
	return l
}

// TestCandidateDies: a candidate that dies after it was chosen ends the transfer, and the leader goes on.
func TestCandidateDies(t *testing.T) {
	l := leading(t)
	if err := l.transferTo(t.Context(), l.leadership.ready.Load(), "dead"); !errors.Is(err, wire.ErrUnreachable) {
		t.Errorf("got %v, want %v", err, wire.ErrUnreachable)
	}
	if _, index, err := l.Propose(t.Context(), []byte("x")); err != nil || index != l.LastIndex() {
		t.Errorf("Propose = %d, %v, want entry %d", index, err, l.LastIndex())
	}
}

func TestLeadsAlone(t *testing.T) {
	l := leading(t)
	for _, ahead := range []uint64{0, 1} {
		l.Peers.Update("b", "", wire.Meta{Committed: l.LastIndex() + ahead}, true)
		if got, want := l.LeadsAlone(), ahead == 0; got != want {
			t.Errorf("another log is %d entries longer: got %v, want %v", ahead, got, want)
		}
	}
}
