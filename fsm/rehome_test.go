package fsm

import (
	"bytes"
	"fmt"
	"math"
	"os"
	"path/filepath"
	"slices"
	"testing"

	"google.golang.org/protobuf/proto"
	"pgregory.net/rapid"

	"pytasks/fsm/internal/record"
)

// rehome is StartNewCluster for the model.
func (m *model) rehome() (requeued int) {
	m.begin(m.index+newClusterGap, m.now)
	for _, t := range m.inOrder(func(t *Task) bool { return t.Status == Status_STARTED && t.NodeBoot != nil }) {
		if m.requeue(t, "restored") == Status_PENDING {
			requeued++
		}
	}
	m.settle()
	for i, n := range m.nodes {
		m.changeNode(place(i, n.Boot), func(n *Node) { n.Down, n.Gone = true, true })
	}
	m.signing, m.rotation = nil, nil
	m.dropInvitations(func(*Invitation) bool { return true })
	if m.level >= Level2 {
		m.eventsGone = EventID{Index: m.index, Position: math.MaxUint32}
		for name, w := range m.webhooks {
			m.webhooks[name] = proto.CloneOf(w)
			p := m.webhooks[name].Progress
			p.Index, p.Position, p.Retries = m.index+1, 0, nil
		}
		m.events = slices.DeleteFunc(m.events, func(e Event) bool { return e.ID.Index == m.index })
	}
	return requeued
}

// TestStartNewClusterModel restores snapshots of random states, starts new clusters with them, and continues
// with random commands. The state must always match the model.
func TestStartNewClusterModel(t *testing.T) {
	dir, n, requeued := fastDir(t), 0, 0
	rapid.Check(t, func(rt *rapid.T) {
		n++
		r := &replay{t: rt, dir: filepath.Join(dir, fmt.Sprint(n)), model: newModel(), reached: new(coverage)}
		defer func() { _ = os.RemoveAll(r.dir) }()
		old := openMachine(rt, r.folder())
		still(old.State)
		r.draw(old, &comparison{t: rt, same: map[Key][2]*Task{}}, 40)
		snap := snapshotBytes(rt, old.State)
		r.close(old.State)

		m := openMachine(rt, r.folder())
		still(m.State)
		defer r.close(m.State)
		if err := m.Restore(bytes.NewReader(snap)); err != nil {
			rt.Fatalf("Restore: %v", err)
		}
		m.changes = nil
		out, err := m.StartNewCluster()
		if err != nil {
			rt.Fatalf("Rehome: %v", err)
		}
		if want := r.model.rehome(); out.Requeued != want || out.Index != old.index+newClusterGap || m.Applied() != out.Index {
			rt.Fatalf("Rehome = %+v at index %d, want %d tasks requeued at index %d", out, m.Applied(), want, old.index+newClusterGap)
		}
		requeued += out.Requeued
		c := &comparison{t: rt, same: map[Key][2]*Task{}}
		c.steps(m.changes)
		c.check(m.State, r.model)
		c.auditLog(m.State, r.model)
		checkStore(rt, m.State, r.model)
		m.index, m.clock = out.Index, old.clock
		r.draw(m, c, 20)
	})
	if requeued == 0 && n >= 100 { // a few short sequences may all have no running tasks
		t.Errorf("in %d sequences nothing was running", n)
	}
}

// TestStartNewCluster starts a new cluster from a snapshot. Tasks that were running must run again
// without counting as failed or lost, other tasks, users and packs must stay, and new nodes must not get
// the numbers of old ones.
func TestStartNewCluster(t *testing.T) {
	from := newCluster(t) // nodes alpha and beta
	from.ok(packPut("p", "1"), by("root", userPut("ann", scopes(ScopeAdmin))), keysPut(0, "k1"), secretPut(0, &SecretRotation{To: "s2", Phase: 1}),
		submit(task(1, at(place(1, 1))), task(2, at(place(2, 1)), attempts(2)), task(3), task(4, at(place(1, 1)))),
		finish(k(4), 1, `"done"`), keyed("once", "h", 1e6, task(5)))
	m := newMachine(t)
	if err := m.Restore(bytes.NewReader(snapshotBytes(t, from.State))); err != nil {
		t.Fatal(err)
	}
	before := m.get(k(1).String())
	out, err := m.StartNewCluster()
	if err != nil || *out != (NewClusterChanges{Index: from.index + newClusterGap, Requeued: 2, Nodes: 2}) {
		t.Fatalf("Rehome = %+v, %v; want two tasks requeued, two nodes gone, at index %d", out, err, from.index+newClusterGap)
	}
	m.is(Status_PENDING, 1, k(1), k(2))
	m.is(Status_SUCCESS, 1, k(4))
	if got := m.get(k(1).String()); got.Lost != 0 || got.Failures != 0 || got.Order != before.Order || len(got.PastAttempts) != 1 || got.PastAttempts[0].Reason != ReasonRestored {
		t.Errorf("a task that ran is now %v, want it in its place, with a note of its attempt and nothing counted", got)
	}
	if got, want := m.pending(), []Key{k(1), k(2), k(3), k(5)}; !slices.Equal(got, want) {
		t.Errorf("pending are %v, want %v", got, want)
	}
	if m.SigningKeys() != nil || m.SecretRotation() != nil || m.User("ann") == nil || m.Pack("p") == nil || m.Now() != from.Now() {
		t.Errorf("keys %v, rotation %v, user %v, pack %v, time %d", m.SigningKeys(), m.SecretRotation(), m.User("ann"), m.Pack("p"), m.Now())
	}
	if len(m.Nodes()) != 0 || m.Node(1).GetName() != "alpha" || !m.Node(1).Gone {
		t.Errorf("nodes are %v, the first %v; want none, and the first kept by its number", m.Nodes(), m.Node(1))
	}

	m.index, m.clock = m.Applied(), from.clock
	if got := m.do(up("new", "alpha", 1))[0]; got.Code != Code_OK || got.Node != 3 {
		t.Errorf("a new node of an old name got %v, want the number 3", got)
	}
	m.gives(Code_STALE, finish(k(1), 1, `"late"`))
	m.gives(Code_KEY_REUSED, keyed("once", "other", 1e6, task(6)))
	m.ok(assign(k(2), 2, place(3, 1)), fail(k(2), 2), keysPut(0, "k2"))
	m.is(Status_RETRY, 2, k(2)) // one of two attempts has failed
}

// TestPurgeAfterStartNewCluster checks that StartNewCluster files the tasks that it fails in the format of
// the cluster level, and that the first Purge gets within its limits, with or without another restore.
func TestPurgeAfterStartNewCluster(t *testing.T) {
	restore := func(t *testing.T, from *machine) *machine {
		m := newMachine(t)
		if err := m.Restore(bytes.NewReader(snapshotBytes(t, from.State))); err != nil {
			t.Fatal(err)
		}
		m.index, m.clock = m.Applied(), from.clock
		return m
	}
	for _, tt := range []struct {
		level uint32
		mixed int // records without a holder
		want  []int
	}{
		{Level2, 4, []int{2, 3}},
		{Level3, 0, []int{0, 3}},
	} {
		t.Run(fmt.Sprint("level ", tt.level), func(t *testing.T) {
			old := sharedMachine(t, tt.level)
			old.results("ann", 0, 1)
			old.results("bob", 1, 3)
			old.ok(by("bob", submit(task(3, at(place(1, 1)), retryOn()))))

			first := restore(t, old)
			if _, err := first.StartNewCluster(); err != nil {
				t.Fatal(err)
			}
			first.index = first.Applied()
			first.is(Status_FAILURE, 1, k(3))
			if got := first.finished.mixed; got != tt.mixed {
				t.Errorf("got %d records without a holder, want %d", got, tt.mixed)
			}

			second := restore(t, first)
			for _, m := range []*machine{first, second} {
				m.ok(purge(&Purge{MaxCount: 2, MaxBytes: 1 << 30, Limit: 100}))
				m.hasTasks(tt.want...)
			}
			if got, want := snapshotBytes(t, second.State), snapshotBytes(t, first.State); !bytes.Equal(got, want) {
				t.Errorf("the states differ:\n%s", diffSnapshots(t, t.TempDir(), want, got))
			}
		})
	}
}

// TestExport checks that an export is the state's snapshot, with its index and all blobs that it
// refers to, and that Summarize describes it.
func TestExport(t *testing.T) {
	m := newCluster(t)
	m.ok(packPut("p", "1"), by("root", userPut("ann", scopes(ScopeAdmin))), submit(task(1, large("a", 70_000)), task(2, at(place(1, 1)))),
		finish(k(2), 1, "", func(f *Finish) { f.Result, f.ResultBlob = nil, blobOf("b", 80_000) }), keyed("once", "h", 1e6, task(5)), drain(place(2, 1), true))
	var out bytes.Buffer
	e, err := m.Export(&out)
	if err != nil {
		t.Fatal(err)
	}
	want := map[[record.DigestLen]byte]int64{
		[record.DigestLen]byte(blobOf("a", 0).Digest): 70_000, [record.DigestLen]byte(blobOf("b", 0).Digest): 80_000, [record.DigestLen]byte(digestOf("1")): 100,
	}
	if e.Index != m.index || e.TimeMs != m.Now() || fmt.Sprint(e.Blobs) != fmt.Sprint(want) {
		t.Errorf("Export = %+v, want index %d, time %d, blobs %v", e, m.index, m.Now(), want)
	}
	if !bytes.Equal(out.Bytes(), snapshotBytes(t, m.State)) {
		t.Error("the exported state is not its snapshot")
	}
	sum, err := Summarize(bytes.NewReader(out.Bytes()))
	if err != nil {
		t.Fatal(err)
	}
	if sum.Index != m.index || sum.TimeMs != m.Now() || sum.Tasks[Status_PENDING] != 2 || sum.Tasks[Status_SUCCESS] != 1 ||
		len(sum.Packs) != 1 || !slices.Equal(sum.Users, []string{"ann"}) || sum.Nodes != 2 || sum.Keys != 1 {
		t.Errorf("Summarize = %+v", sum)
	}
	step := 1
	if testing.Short() {
		step = 10
	}
	for i := 0; i < out.Len(); i += step {
		bad := bytes.Clone(out.Bytes())
		bad[i] ^= 0x20
		if got, err := Summarize(bytes.NewReader(bad)); err == nil && fmt.Sprint(got) != fmt.Sprint(sum) { // it may decompress to the same data
			t.Fatalf("byte %d is flipped, and Summarize reads %+v", i, got)
		}
		if _, err := Summarize(bytes.NewReader(out.Bytes()[:i])); err == nil {
			t.Fatalf("cut after %d bytes, and Summarize does not say so", i)
		}
	}
}
