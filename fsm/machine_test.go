package fsm

import (
	"bytes"
	"cmp"
	"crypto/sha256"
	"log/slog"
	"os"
	"slices"
	"testing"

	"github.com/hashicorp/raft"
	"go.uber.org/goleak"

	"pytasks/fsm/internal/ready"
	"pytasks/fsm/internal/record"
)

func TestMain(m *testing.M) { goleak.VerifyTestMain(m) }

// failer is the common part of *testing.T, *testing.B and *rapid.T that the helpers use.
type failer interface {
	Helper()
	Errorf(format string, args ...any)
	Fatalf(format string, args ...any)
}

// machine is a state that receives encoded log entries, as from raft.
type machine struct {
	t failer
	*State
	index   uint64 // of the last entry
	clock   int64  // time of the next entry, ms
	changes []Changes
}

// startClock is the time of a machine's first entry.
const startClock = 1_000_000

// newMachine opens a state in a new directory and closes it when the test ends.
func newMachine(t testing.TB) *machine {
	t.Helper()
	m := openMachine(t, t.TempDir())
	t.Cleanup(func() {
		if err := m.Close(); err != nil {
			t.Errorf("Close: %v", err)
		}
	})
	return m
}

// openMachine opens the state in a directory. The caller closes it.
func openMachine(t failer, dir string) *machine {
	t.Helper()
	m := &machine{t: t, clock: startClock}
	m.State = mustOpen(t, Config{Dir: dir, Observe: func(c Changes) { m.changes = append(m.changes, c) }})
	m.index = m.Applied()
	return m
}

func mustOpen(t failer, cfg Config) *State {
	t.Helper()
	if cfg.Logger == nil {
		cfg.Logger = slog.New(slog.DiscardHandler)
	}
	s, err := Open(cfg)
	if err != nil {
		t.Fatalf("Open(%s): %v", cfg.Dir, err)
	}
	return s
}

// encoded returns a log entry as raft passes it to Apply.
func encoded(t failer, index uint64, now int64, cmds ...*Command) *raft.Log {
	t.Helper()
	data, err := EncodeEntry(&Entry{NowMs: now, Commands: cmds})
	if err != nil {
		t.Fatalf("EncodeEntry: %v", err)
	}
	return &raft.Log{Index: index, Type: raft.LogCommand, Data: data}
}

// do applies commands as one entry, at the machine's time.
func (m *machine) do(cmds ...*Command) []*Outcome {
	m.t.Helper()
	m.index++
	outs := m.FSM().Apply(encoded(m.t, m.index, m.clock, cmds...)).([]*Outcome)
	if len(outs) != len(cmds) {
		m.t.Fatalf("entry %d: %d outcomes of %d commands", m.index, len(outs), len(cmds))
	}
	return outs
}

// gives applies one command and checks the code of its outcome.
func (m *machine) gives(want Code, cmd *Command) *Outcome {
	m.t.Helper()
	out := m.do(cmd)[0]
	if out.Code != want {
		m.t.Fatalf("entry %d, %T: code %v, want %v", m.index, cmd.Kind, out.Code, want)
	}
	return out
}

// ok applies each command in an entry of its own. None may be refused.
func (m *machine) ok(cmds ...*Command) {
	m.t.Helper()
	for _, c := range cmds {
		m.gives(Code_OK, c)
	}
}

// get returns the record of a task, which must exist.
func (m *machine) get(id string) *Task {
	m.t.Helper()
	t, err := m.Task(id)
	if err != nil {
		m.t.Fatalf("Task(%s): %v", id, err)
	}
	return t
}

// is checks the status and attempt of tasks.
func (m *machine) is(want Status, attempt uint32, keys ...Key) {
	m.t.Helper()
	for _, k := range keys {
		t, err := m.TaskByKey(k)
		if err != nil || t == nil {
			m.t.Fatalf("TaskByKey(%s) = %v, %v", k, t, err)
		}
		if t.Status != want || t.Attempt != attempt {
			m.t.Fatalf("task %s is %v in attempt %d, want %v in attempt %d", k, t.Status, t.Attempt, want, attempt)
		}
	}
}

// plain returns the queue of tasks that need only a pack and one CPU.
func plain(pack string) QueueKey { return QueueKey{Pack: pack, Needs: ready.OneCPU} }

// pending returns the keys of the pending tasks of pack "p", in the order of the queue.
func (m *machine) pending() []Key {
	return keysOf(m.pendingIn(plain("p")))
}

// pendingIn returns the pending tasks of a queue by priority, then by place.
func (m *machine) pendingIn(queue QueueKey) []PendingTask {
	var tasks []PendingTask
	for _, line := range m.PendingLines(queue) {
		m.VisitPending(line, 0, func(p PendingTask) bool {
			tasks = append(tasks, p)
			return true
		})
	}
	slices.SortFunc(tasks, func(a, b PendingTask) int {
		return cmp.Or(cmp.Compare(b.Priority, a.Priority), cmp.Compare(a.Place, b.Place))
	})
	return tasks
}

func keysOf(tasks []PendingTask) []Key {
	keys := make([]Key, len(tasks))
	for i, p := range tasks {
		keys[i] = p.Key
	}
	return keys
}

// mustFlush writes the memtable to the store.
func (m *machine) mustFlush() {
	m.t.Helper()
	if err := m.flush(); err != nil {
		m.t.Fatalf("flush: %v", err)
	}
}

// still stops the flusher of a state: from now on, the test decides when to flush.
func still(s *State) {
	close(s.stop)
	s.wg.Wait()
	s.stop = make(chan struct{}) // for Close
}

// snapshotBytes returns a snapshot of a state.
func snapshotBytes(t failer, s *State) []byte {
	t.Helper()
	snap, err := s.FSM().Snapshot()
	if err != nil {
		t.Fatalf("Snapshot: %v", err)
	}
	defer snap.Release()
	sink := new(memorySink)
	if err := snap.Persist(sink); err != nil {
		t.Fatalf("Persist: %v", err)
	}
	return sink.Bytes()
}

// memorySink stores a snapshot in memory.
type memorySink struct {
	bytes.Buffer
	closed, cancelled bool
}

func (*memorySink) ID() string      { return "memory" }
func (s *memorySink) Close() error  { s.closed = true; return nil }
func (s *memorySink) Cancel() error { s.cancelled = true; return nil }

// killed copies the files of a state into a directory, as if its process had been killed now. The state
// itself stays open.
func killed(t failer, s *State, into string) string {
	t.Helper()
	s.mu.Lock()
	defer s.mu.Unlock()
	s.awaitFlush() // a copy during a write would be incomplete, unlike after a kill
	if err := os.CopyFS(into, os.DirFS(s.cfg.Dir)); err != nil {
		t.Fatalf("copy of %s: %v", s.cfg.Dir, err)
	}
	return into
}

// k returns the i-th key of a test. Later keys sort later.
func k(i int) Key { return Key{13: byte(i >> 16), 14: byte(i >> 8), 15: byte(i)} }

func place(node uint32, boot uint64) *NodeBoot { return &NodeBoot{Node: node, Boot: boot} }

// task returns the i-th task of a test, changed by opts.
func task(i int, opts ...func(*NewTask)) *NewTask {
	key := k(i)
	n := &NewTask{Key: key[:], Type: "p.f", Args: []byte(`{"x":1}`), Priority: DefaultPriority}
	for _, opt := range opts {
		opt(n)
	}
	return n
}

func named(name string) func(*NewTask) { return func(n *NewTask) { n.CustomId = name } }
func at(p *NodeBoot) func(*NewTask)    { return func(n *NewTask) { n.NodeBoot = p } }
func delayed(ms int64) func(*NewTask)  { return func(n *NewTask) { n.DelayMs = ms } }
func eta(ms int64) func(*NewTask)      { return func(n *NewTask) { n.EtaMs = ms } }
func priority(p uint32) func(*NewTask) { return func(n *NewTask) { n.Priority = p } }
func attempts(max uint32) func(*NewTask) {
	return func(n *NewTask) { n.Retry = &Retry{MaxAttempts: max} }
}
func args(s string) func(*NewTask)         { return func(n *NewTask) { n.Args = []byte(s) } }
func typed(s string) func(*NewTask)        { return func(n *NewTask) { n.Type = s } }
func released(s string) func(*NewTask)     { return func(n *NewTask) { n.Release = s } }
func tagged(tags ...string) func(*NewTask) { return func(n *NewTask) { n.Tags = tags } }

func submit(tasks ...*NewTask) *Command {
	return &Command{Kind: &Command_Submit{Submit: &Submit{Tasks: tasks}}}
}

func keyed(key, hash string, keep int64, tasks ...*NewTask) *Command {
	return &Command{Kind: &Command_Submit{Submit: &Submit{Tasks: tasks, IdempotencyKey: key, BodyHash: []byte(hash), KeepKeyMs: keep}}}
}

func assign(key Key, attempt uint32, p *NodeBoot) *Command {
	return &Command{Kind: &Command_Assign{Assign: &Assign{Key: key[:], Attempt: attempt, NodeBoot: p}}}
}

// large replaces the arguments of a task with a blob.
func large(text string, size int64) func(*NewTask) {
	return func(n *NewTask) { n.Args, n.ArgsBlob = nil, blobOf(text, size) }
}

// blobOf returns a blob whose digest begins with a letter.
func blobOf(text string, size int64) *Blob {
	return &Blob{Digest: append([]byte(text), make([]byte, record.DigestLen-len(text))...), Size: size}
}

func finish(key Key, attempt uint32, result string, opts ...func(*Finish)) *Command {
	f := &Finish{Key: key[:], Attempt: attempt, Result: []byte(result), RunUs: 1000}
	for _, opt := range opts {
		opt(f)
	}
	return &Command{Kind: &Command_Finish{Finish: f}}
}

func fail(key Key, attempt uint32, opts ...func(*Finish)) *Command {
	f := &Finish{Key: key[:], Attempt: attempt, Error: &Failure{Type: "ValueError", Message: "no"}, Reason: ReasonError}
	for _, opt := range opts {
		opt(f)
	}
	return &Command{Kind: &Command_Finish{Finish: f}}
}

// finishLarge finishes a task with a blob as the result.
func finishLarge(key Key, attempt uint32, b *Blob) *Command {
	return finish(key, attempt, "", func(f *Finish) { f.Result, f.ResultBlob = nil, b })
}

func permanent(f *Finish)              { f.Permanent = true }
func retryIn(ms int64) func(f *Finish) { return func(f *Finish) { f.RetryInMs = ms } }
func logged(log []byte) func(*Finish)  { return func(f *Finish) { f.Log = log } }

func release(key Key, attempt uint32, reason string) *Command {
	return &Command{Kind: &Command_Requeue{Requeue: &Requeue{Key: key[:], Attempt: attempt, Reason: reason}}}
}

func cancel(id string) *Command { return &Command{Kind: &Command_Cancel{Cancel: &Cancel{Id: id}}} }

func taskDelete(id string) *Command {
	return &Command{Kind: &Command_TaskDelete{TaskDelete: &TaskDelete{Id: id}}}
}

func tick(limit uint32) *Command { return &Command{Kind: &Command_Tick{Tick: &Tick{Limit: limit}}} }

func purge(p *Purge) *Command { return &Command{Kind: &Command_Purge{Purge: p}} }

func up(id, name string, boot uint64) *Command {
	return &Command{Kind: &Command_NodeUp{NodeUp: &NodeUp{Id: id, Name: name, Boot: boot, Slots: 4, Http: "http://" + name}}}
}

func down(p *NodeBoot, reason string, forget bool) *Command {
	return &Command{Kind: &Command_NodeDown{NodeDown: &NodeDown{NodeBoot: p, Reason: reason, Forget: forget}}}
}

func drain(p *NodeBoot, draining bool) *Command {
	return &Command{Kind: &Command_NodeDrain{NodeDrain: &NodeDrain{NodeBoot: p, Draining: draining}}}
}

// drainLasting drains a node until it is resumed.
func drainLasting(node uint32, opts ...func(*NodeDrain)) *Command {
	d := &NodeDrain{NodeBoot: &NodeBoot{Node: node}, Draining: true, UntilResumed: true}
	for _, o := range opts {
		o(d)
	}
	return &Command{Kind: &Command_NodeDrain{NodeDrain: d}}
}

func resume(node uint32) *Command {
	return drainLasting(node, func(d *NodeDrain) { d.Draining = false })
}

func nodePacks(p *NodeBoot, packs string) *Command {
	return &Command{Kind: &Command_NodePacks{NodePacks: &NodePacks{NodeBoot: p, Packs: []byte(packs)}}}
}

// packPut installs a release, changed by opts.
func packPut(name, release string, opts ...func(*PackPut)) *Command {
	p := &PackPut{
		Name: name, Release: release, Version: release, Digest: digestOf(release), Size: 100, Kind: "python", Info: []byte(`{}`),
	}
	for _, opt := range opts {
		opt(p)
	}
	return &Command{Kind: &Command_PackPut{PackPut: p}}
}

func digestOf(release string) []byte {
	sum := sha256.Sum256([]byte(release))
	return sum[:]
}

func packUse(name, release string) *Command {
	return &Command{Kind: &Command_PackUse{PackUse: &PackUse{Name: name, Release: release}}}
}

func packRemove(p *PackRemove) *Command { return &Command{Kind: &Command_PackRemove{PackRemove: p}} }

// userPut creates or changes a user with a password, changed by opts.
func userPut(name string, opts ...func(*UserPut)) *Command {
	u := &UserPut{Name: name, PasswordHash: "h1"}
	for _, opt := range opts {
		opt(u)
	}
	return &Command{Kind: &Command_UserPut{UserPut: u}}
}

func userRemove(name string) *Command {
	return &Command{Kind: &Command_UserRemove{UserRemove: &UserRemove{Name: name}}}
}

func keysPut(version uint64, ids ...string) *Command {
	c := &SigningKeysPut{Version: version}
	for _, id := range ids {
		c.Keys = append(c.Keys, &SigningKey{Id: id, Algorithm: "EdDSA", Sealed: []byte(id)})
	}
	return &Command{Kind: &Command_SigningKeysPut{SigningKeysPut: c}}
}

func secretPut(version uint64, r *SecretRotation) *Command {
	return &Command{Kind: &Command_SecretRotate{SecretRotate: &SecretRotate{Version: version, Rotation: r}}}
}

func envPut(name, pack, sealed string, version uint64) *Command {
	return &Command{Kind: &Command_EnvPut{EnvPut: &EnvPut{Name: name, Pack: pack, Sealed: []byte(sealed), SealedBy: "s1", Version: version}}}
}

func envRemove(name, pack string) *Command {
	return &Command{Kind: &Command_EnvRemove{EnvRemove: &EnvRemove{Name: name, Pack: pack}}}
}

func filePut(b *Blob, keepMs int64) *Command {
	return &Command{Kind: &Command_FilePut{FilePut: &FilePut{Blob: b, KeepMs: keepMs}}}
}

// schedulePut creates or replaces the schedule "nightly", which first runs at startClock + 1000.
func schedulePut(opts ...func(*SchedulePut)) *Command {
	p := &SchedulePut{
		Name: "nightly", Plan: &SchedulePlan{Cron: "0 3 * * *", Task: []byte(`{"type":"p.f"}`)}, Owner: "ann", NextMs: startClock + 1000,
	}
	for _, opt := range opts {
		opt(p)
	}
	return &Command{Kind: &Command_SchedulePut{SchedulePut: p}}
}

// fire handles a tick of the schedule "nightly": it queues n, or nothing if n is nil.
func fire(version uint64, tick, next int64, n *NewTask, opts ...func(*ScheduleFire)) *Command {
	f := &ScheduleFire{Name: "nightly", Version: version, TickMs: tick, NextMs: next, Task: n}
	for _, opt := range opts {
		opt(f)
	}
	return &Command{Kind: &Command_ScheduleFire{ScheduleFire: f}}
}

func scheduleRemove(name string, version uint64) *Command {
	return &Command{Kind: &Command_ScheduleRemove{ScheduleRemove: &ScheduleRemove{Name: name, Version: version}}}
}

func levelRaise(level uint32) *Command {
	return &Command{Kind: &Command_LevelRaise{LevelRaise: &LevelRaise{Level: level}}}
}

func clockStep(ahead int64) *Command {
	return &Command{Kind: &Command_ClockStep{ClockStep: &ClockStep{OffsetMs: ahead}}}
}

// by sets the actor of a command.
func by(sub string, c *Command) *Command {
	c.Actor = &Actor{User: sub, Addr: "10.0.0.1"}
	return c
}

// webhookPut creates or replaces the webhook "pager".
func webhookPut(opts ...func(*WebhookPut)) *Command {
	p := &WebhookPut{Name: "pager", Url: "https://example.org", Sealed: []byte("key"), SealedBy: "s1"}
	for _, opt := range opts {
		opt(p)
	}
	return &Command{Kind: &Command_WebhookPut{WebhookPut: p}}
}

func webhookRemove(name string) *Command {
	return &Command{Kind: &Command_WebhookRemove{WebhookRemove: &WebhookRemove{Name: name}}}
}

func webhookAck(ack *WebhookAck) *Command {
	return &Command{Kind: &Command_WebhookAck{WebhookAck: ack}}
}
