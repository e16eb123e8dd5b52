package fsm

import (
	"bufio"
	"bytes"
	"crypto/sha256"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"testing/iotest"
	"time"

	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/raft"
	"github.com/klauspost/compress/s2"

	"pytasks/fsm/internal/tables"
	"pytasks/fsm/store"
)

// TestRestore checks that a snapshot replaces everything, also after a restart.
func TestRestore(t *testing.T) {
	from := finishedTasks(t, 3)
	from.ok(keyed("once", "h", 1e6, task(10)))
	snap := snapshotBytes(t, from.State)

	dir := t.TempDir()
	m := openMachine(t, dir)
	m.ok(up("other", "omega", 9), submit(task(20, named("mine")), task(21)), keyed("mine", "h", 1e6, task(22)))
	m.mustFlush()
	m.ok(submit(task(23))) // in memory only
	m.changes = nil
	if err := m.FSM().Restore(readCloser{bytes.NewReader(snap)}); err != nil {
		t.Fatal(err)
	}
	if len(m.changes) != 1 || !m.changes[0].Reset || m.changes[0].Index != from.index {
		t.Errorf("the observer was told %+v", m.changes)
	}
	check := func() {
		t.Helper()
		if got, want := m.Counts(), from.Counts(); got != want {
			t.Errorf("counts are %+v, want %+v", got, want)
		}
		if got := m.Applied(); got != from.index {
			t.Errorf("Applied = %d, want %d", got, from.index)
		}
		for _, i := range []int{20, 21, 22, 23} {
			if rec, err := m.TaskByKey(k(i)); rec != nil || err != nil {
				t.Errorf("task %d is still there: %v, %v", i, rec, err)
			}
		}
		if _, err := m.Task("mine"); !errors.Is(err, ErrNotFound) {
			t.Errorf("the old name is still there: %v", err)
		}
		if n := m.Nodes(); len(n) != 2 || n[0].Name != "alpha" {
			t.Errorf("nodes are %v", n)
		}
		if got := snapshotBytes(t, m.State); !bytes.Equal(got, snap) {
			t.Error("a snapshot of what was restored is another one")
		}
	}
	check()
	if err := m.Close(); err != nil {
		t.Fatal(err)
	}
	m = openMachine(t, dir)
	defer m.Close()
	check()
	m.clock = from.clock
	m.ok(submit(task(30)), keyed("mine", "other", 1, task(31)))
	m.gives(Code_KEY_REUSED, keyed("once", "other", 1, task(32)))
	if _, err := os.Stat(m.path() + ".new"); !errors.Is(err, os.ErrNotExist) {
		t.Errorf("the file beside the state is still there: %v", err)
	}
}

// TestSnapshotStandsStill checks that a snapshot shows the state at one moment, while entries are
// applied and written.
func TestSnapshotStandsStill(t *testing.T) {
	m := finishedTasks(t, 20)
	want := snapshotBytes(t, m.State)
	snap, err := m.FSM().Snapshot()
	if err != nil {
		t.Fatal(err)
	}
	defer snap.Release()
	started, goOn := make(chan struct{}), make(chan struct{})
	sink := &slowSink{started: started, goOn: goOn}
	persisted := make(chan error, 1)
	go func() { persisted <- snap.Persist(sink) }()
	<-started
	p := forgetNothing()
	p.MaxCount = 5
	for i := 100; i < 200; i++ {
		m.ok(submit(task(i, at(place(1, 1)))), finish(k(i), 1, strings.Repeat("x", 1000)), purge(p))
	}
	m.mustFlush()
	close(goOn)
	if err := <-persisted; err != nil {
		t.Fatal(err)
	}
	if !bytes.Equal(sink.Bytes(), want) || !sink.closed || sink.cancelled {
		t.Errorf("the snapshot is not that of its moment; closed %v, cancelled %v", sink.closed, sink.cancelled)
	}
}

// slowSink blocks at its first write until the test continues.
type slowSink struct {
	memorySink
	started, goOn chan struct{}
}

func (s *slowSink) Write(b []byte) (int, error) {
	if s.started != nil {
		close(s.started)
		s.started = nil
		<-s.goOn
	}
	return s.memorySink.Write(b)
}

// TestPersistFails checks that a sink is cancelled, whenever it fails.
func TestPersistFails(t *testing.T) {
	m := finishedTasks(t, 20)
	size := len(snapshotBytes(t, m.State))
	for _, room := range []int{0, len(snapshotFormat3), len(snapshotFormat3) + 5, size - 1} {
		snap, err := m.FSM().Snapshot()
		if err != nil {
			t.Fatal(err)
		}
		sink := &fullSink{room: room}
		if err := snap.Persist(sink); !errors.Is(err, errFull) {
			t.Errorf("with room for %d of %d bytes: Persist = %v, want %v", room, size, err, errFull)
		}
		if !sink.cancelled || sink.closed {
			t.Errorf("with room for %d of %d bytes: cancelled %v, closed %v", room, size, sink.cancelled, sink.closed)
		}
		snap.Release()
	}
}

var errFull = errors.New("disk full")

// fullSink accepts a limited number of bytes.
type fullSink struct {
	memorySink
	room int
}

func (s *fullSink) Write(b []byte) (int, error) {
	if s.Len()+len(b) > s.room {
		return 0, errFull
	}
	return s.memorySink.Write(b)
}

// TestRestoreRefuses checks that a damaged snapshot is refused and does not change the state.
func TestRestoreRefuses(t *testing.T) {
	from := finishedTasks(t, 30)
	good := snapshotBytes(t, from.State)
	cut := func(n int) io.Reader { return bytes.NewReader(good[:n]) }
	flip := func(i int) io.Reader {
		bad := bytes.Clone(good)
		bad[i] ^= 0x10
		return bytes.NewReader(bad)
	}
	packed := func(fill func(w *bufio.Writer)) io.Reader {
		var b bytes.Buffer
		b.WriteString(snapshotFormat3)
		p := s2.NewWriter(&b)
		w := bufio.NewWriter(p)
		fill(w)
		if err := errors.Join(w.Flush(), p.Close()); err != nil {
			t.Fatal(err)
		}
		return &b
	}
	tests := map[string]io.Reader{
		"empty":         cut(0),
		"half a head":   cut(len(snapshotFormat3) / 2),
		"only the head": cut(len(snapshotFormat3)),
		"half":          cut(len(good) / 2),
		"one byte less": cut(len(good) - 1),
		"another head":  strings.NewReader("pytasks snapshot 9\n" + string(good[len(snapshotFormat3):])),
		"reading fails": io.MultiReader(cut(len(good)/2), iotest.ErrReader(errors.New("connection reset"))),
		"other bucket":  packed(func(w *bufio.Writer) { writeBytes(w, []byte("else")) }),
		"too large a record": packed(func(w *bufio.Writer) {
			writeBytes(w, tables.BucketMeta)
			_, _ = w.Write([]byte{0xff, 0xff, 0xff, 0xff, 0x7f})
		}),
		"wrong sum": packed(func(w *bufio.Writer) {
			for _, name := range tables.Buckets {
				writeBytes(w, name)
				writeBytes(w, nil)
			}
			_, _ = w.Write(make([]byte, sha256.Size))
		}),
	}
	for i := 0; i < len(good); i += len(good)/40 + 1 {
		tests[fmt.Sprint("flipped byte ", i)] = flip(i)
	}
	m := newMachine(t)
	m.ok(submit(task(50, named("mine"))))
	before := snapshotBytes(t, m.State)
	m.changes = nil
	for name, r := range tests {
		if err := m.FSM().Restore(readCloser{r}); err == nil {
			t.Errorf("%s: the snapshot was taken for good", name)
		}
	}
	if len(m.changes) != 0 {
		t.Errorf("the observer was told %+v", m.changes)
	}
	if after := snapshotBytes(t, m.State); !bytes.Equal(after, before) {
		t.Error("the state changed")
	}
	if _, err := os.Stat(m.path() + ".new"); !errors.Is(err, os.ErrNotExist) {
		t.Errorf("the file beside the state is still there: %v", err)
	}
	m.ok(cancel("mine"), submit(task(51)))
	if err := m.FSM().Restore(readCloser{bytes.NewReader(good)}); err != nil {
		t.Fatalf("a good snapshot after the bad ones: %v", err)
	}
	if got, want := m.Counts(), from.Counts(); got != want {
		t.Errorf("counts are %+v, want %+v", got, want)
	}
}

// TestRestoreWhileRead checks that a restore does not wait for readers of the old store: a backup
// takes minutes, and raft's own snapshot ends only after the restore.
func TestRestoreWhileRead(t *testing.T) {
	from := finishedTasks(t, 3)
	m := finishedTasks(t, 20)
	want := snapshotBytes(t, m.State)
	var open []raft.FSMSnapshot
	for range 2 {
		snap, err := m.FSM().Snapshot()
		if err != nil {
			t.Fatal(err)
		}
		open = append(open, snap)
	}
	restored := make(chan error, 1)
	go func() { restored <- m.FSM().Restore(readCloser{bytes.NewReader(snapshotBytes(t, from.State))}) }()
	select {
	case err := <-restored:
		if err != nil {
			t.Fatal(err)
		}
	case <-time.After(10 * time.Second):
		for _, snap := range open {
			snap.Release()
		}
		t.Fatal("the restore waits for readers of the old store")
	}
	if got, want := m.Counts(), from.Counts(); got != want {
		t.Errorf("counts are %+v, want %+v", got, want)
	}
	m.index, m.clock = from.index, from.clock
	m.ok(submit(task(30)))

	var old bytes.Buffer
	if err := open[0].(*snapshot).writeTo(&old); err != nil || !bytes.Equal(old.Bytes(), want) {
		t.Errorf("the view of the old store has changed: %v", err)
	}
	open[0].Release() // while another reader is open
	sink := new(memorySink)
	if err := open[1].Persist(sink); !errors.Is(err, errReplaced) || !sink.cancelled {
		t.Errorf("Persist of a state that was replaced = %v, cancelled %v; want %v", err, sink.cancelled, errReplaced)
	}
	open[1].Release()
	m.mustFlush()
	m.is(Status_PENDING, 0, k(30))
}

// TestRestoreDuringRaftsSnapshot checks that a snapshot from another node can be restored while
// raft takes a snapshot of the state. raft ends its own snapshot only after the restore.
func TestRestoreDuringRaftsSnapshot(t *testing.T) {
	from := finishedTasks(t, 3)
	data := snapshotBytes(t, from.State)
	m := newMachine(t)
	viewed := make(chan struct{})
	conf := raft.DefaultConfig()
	conf.LocalID, conf.Logger = "a", hclog.NewNullLogger()
	conf.HeartbeatTimeout, conf.ElectionTimeout, conf.LeaderLeaseTimeout = 50*time.Millisecond, 50*time.Millisecond, 50*time.Millisecond
	addr, trans := raft.NewInmemTransport("")
	other, sender := raft.NewInmemTransport("")
	sender.Connect(addr, trans)
	logs, snapshots := raft.NewInmemStore(), raft.NewInmemSnapshotStore()
	members := raft.Configuration{Servers: []raft.Server{{ID: "a", Address: addr}}}
	if err := raft.BootstrapCluster(conf, logs, logs, snapshots, trans, members); err != nil {
		t.Fatal(err)
	}
	r, err := raft.NewRaft(conf, &viewedFSM{m.FSM(), viewed}, logs, logs, snapshots, trans)
	if err != nil {
		t.Fatal(err)
	}
	defer func() { _ = r.Shutdown().Error() }()
	<-r.LeaderCh()
	if err := r.Apply(encoded(t, 0, startClock, submit(task(1))).Data, 0).Error(); err != nil {
		t.Fatal(err)
	}

	var own raft.SnapshotFuture
	arriving := readFunc(func() { // raft's main loop reads this, and answers no calls until it is done
		own = r.Snapshot()
		<-viewed
	})
	answered := make(chan error, 1)
	go func() {
		req := &raft.InstallSnapshotRequest{
			RPCHeader: raft.RPCHeader{ProtocolVersion: raft.ProtocolVersionMax, ID: []byte("b"), Addr: []byte(other)}, SnapshotVersion: 1,
			Term: 100, Leader: []byte(other), LastLogIndex: 1000, LastLogTerm: 99, Configuration: raft.EncodeConfiguration(members),
			ConfigurationIndex: 1, Size: int64(len(data)),
		}
		var resp raft.InstallSnapshotResponse
		err := sender.InstallSnapshot("a", addr, req, &resp, io.MultiReader(arriving, bytes.NewReader(data)))
		if err == nil && !resp.Success {
			err = errors.New("it was refused")
		}
		answered <- err
	}()
	select {
	case err := <-answered:
		if err != nil {
			t.Fatalf("the other node's snapshot: %v", err)
		}
	case <-time.After(20 * time.Second):
		t.Fatal("raft, the restore and raft's own snapshot wait for one another")
	}
	if got, want := m.Counts(), from.Counts(); got != want {
		t.Errorf("counts are %+v, want %+v", got, want)
	}
	if err := own.Error(); err == nil {
		t.Error("raft kept its own snapshot of the replaced state")
	}
}

// viewedFSM signals that raft has begun a snapshot.
type viewedFSM struct {
	*FSM
	viewed chan struct{}
}

func (f *viewedFSM) Snapshot() (raft.FSMSnapshot, error) {
	defer close(f.viewed)
	return f.FSM.Snapshot()
}

// readFunc is an empty reader that calls a function when it is read.
type readFunc func()

func (f readFunc) Read([]byte) (int, error) { f(); return 0, io.EOF }

// TestRestoreAfterACrash checks that files left by a crash during a restore do no harm.
func TestRestoreAfterACrash(t *testing.T) {
	from := finishedTasks(t, 3)
	dir := t.TempDir()
	if err := os.WriteFile(filepath.Join(dir, "state.db.new"), []byte("half a store"), 0o600); err != nil {
		t.Fatal(err)
	}
	m := openMachine(t, dir)
	defer m.Close()
	if err := m.FSM().Restore(readCloser{bytes.NewReader(snapshotBytes(t, from.State))}); err != nil {
		t.Fatal(err)
	}
	m.is(Status_SUCCESS, 1, k(1), k(2), k(3))
}

type readCloser struct{ io.Reader }

func (readCloser) Close() error { return nil }

// unpack returns the records of a snapshot, by bucket and key in hex.
func unpack(t failer, path string, snap []byte) map[string]string {
	t.Helper()
	db, err := store.Open(path, tables.StoreBuckets)
	if err != nil {
		t.Fatalf("%v", err)
	}
	defer db.Close()
	if err := readSnapshot(db, bytes.NewReader(snap)); err != nil {
		t.Fatalf("readSnapshot: %v", err)
	}
	records := map[string]string{}
	err = db.View(func(tx store.Tx) error {
		for _, name := range tables.Buckets {
			err := tx.Bucket(name).Each(func(k, v []byte) error {
				records[fmt.Sprintf("%s/%x", name, k)] = string(v)
				return nil
			})
			if err != nil {
				return err
			}
		}
		return nil
	})
	if err != nil {
		t.Fatalf("%v", err)
	}
	return records
}

// readSnapshot writes the records of a snapshot to an empty store.
func readSnapshot(db *store.DB, r io.Reader) error {
	return readBuckets(r, func(in *checksumReader, name []byte) error { return in.bucket(db, name) })
}
