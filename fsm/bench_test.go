package fsm

import (
	"fmt"
	"testing"
	"time"

	"github.com/hashicorp/raft"

	"pytasks/fsm/internal/tables"
	"pytasks/fsm/store"
)

// benchCluster returns a machine with two nodes, at the level of a new cluster.
func benchCluster(b *testing.B) *machine {
	m := newCluster(b)
	m.ok(levelRaise(MaxLevel))
	return m
}

// benchEntries returns n log entries as a busy leader writes them: 100 Submits of one task each,
// assigned at once, and the results of the tasks from the entry before. actor sends the Submits.
func benchEntries(t failer, first uint64, n int, actor *Actor) []*raft.Log {
	log := make([]*raft.Log, n)
	var last []Key
	for i := range log {
		var cmds []*Command
		keys := make([]Key, 100)
		for j := range keys {
			keys[j] = NewKey(time.Now())
			cmds = append(cmds, submit(&NewTask{
				Key: keys[j][:], Type: "test.add", Args: []byte(`{"a":12345,"b":67890}`), Priority: DefaultPriority,
				TimeoutMs: 60000, Retry: &Retry{MaxAttempts: 3, InitialMs: 1000, Factor: 2, MaxMs: 60000, Jitter: 0.1},
				NodeBoot: place(uint32(1+j%2), 1),
			}))
			cmds[len(cmds)-1].Actor = actor
		}
		for _, key := range last {
			cmds = append(cmds, finish(key, 1, `80235`))
		}
		last = keys
		log[i] = encoded(t, first+uint64(i), startClock+int64(i), cmds...)
	}
	return log
}

// BenchmarkApply applies entries with 100 assigned tasks and 100 results.
func BenchmarkApply(b *testing.B) {
	for _, bench := range actors {
		b.Run(bench.name, func(b *testing.B) { benchApply(b, bench.actor) })
	}
}

// actors are the senders of the commands in the benchmarks.
var actors = []struct {
	name  string
	actor *Actor
}{{"nobody", nil}, {"user", &Actor{User: "somebody@example.org", Addr: "2001:db8::1234:5678"}}}

func benchApply(b *testing.B, actor *Actor) {
	m := benchCluster(b)
	log := benchEntries(b, m.index+1, b.N, actor)
	m.cfg.Observe = func(Changes) {} // do not keep the changes
	fsm := m.FSM()
	b.ReportAllocs()
	b.ResetTimer()
	for _, l := range log {
		fsm.Apply(l)
	}
	b.ReportMetric(float64(100*b.N)/b.Elapsed().Seconds(), "tasks/s")
	b.ReportMetric(float64(b.Elapsed().Microseconds())/float64(100*b.N), "us/task")
}

// BenchmarkQueued takes tasks through the ready queue, as if the nodes were busy: each entry queues 100,
// assigns those of the entry before, and has the results of the entry before that.
func BenchmarkQueued(b *testing.B) {
	for _, keys := range []int{0, 100} {
		b.Run(fmt.Sprint("keys=", keys), func(b *testing.B) {
			m := benchCluster(b)
			m.cfg.Observe = func(Changes) {} // do not keep the changes
			log := make([]*raft.Log, b.N)
			for i := range log {
				var cmds []*Command
				for j := 100 * i; j < 100*(i+1); j++ {
					n := task(j)
					if keys > 0 {
						n.Limit = &Limit{Key: fmt.Sprint(j % keys), Running: 2, Rate: &Rate{Tasks: 100, PerMs: 1000}}
					}
					if cmds = append(cmds, submit(n)); i > 1 {
						cmds = append(cmds, finish(k(j-200), 1, `1`))
					}
					if i > 0 {
						cmds = append(cmds, assign(k(j-100), 1, place(1, 1)))
					}
				}
				log[i] = encoded(b, m.index+1+uint64(i), m.clock+20*int64(i), cmds...)
			}
			b.ReportAllocs()
			b.ResetTimer()
			for _, l := range log {
				m.FSM().Apply(l)
				for _, line := range m.PendingLines(plain("p")) {
					m.VisitPending(line, 0, func(PendingTask) bool { return true })
				}
			}
			if got, want := m.Counts().Finished, 100*max(0, b.N-2); got != want {
				b.Fatalf("%d tasks have finished, want %d", got, want)
			}
		})
	}
}

// BenchmarkFlush writes memtables with tables.FlushSize finished tasks.
func BenchmarkFlush(b *testing.B) {
	for _, bench := range actors {
		b.Run(bench.name, func(b *testing.B) { benchFlush(b, bench.actor) })
	}
}

func benchFlush(b *testing.B, actor *Actor) {
	m := benchCluster(b)
	m.cfg.Observe = func(Changes) {} // do not keep the changes
	still(m.State)
	b.ReportAllocs()
	for b.Loop() {
		b.StopTimer()
		for _, l := range benchEntries(b, m.Applied()+1, tables.FlushSize/100, actor) {
			m.FSM().Apply(l)
		}
		b.StartTimer()
		if err := m.flush(); err != nil {
			b.Fatal(err)
		}
	}
	b.ReportMetric(float64(tables.FlushSize/100*100*b.N)/b.Elapsed().Seconds(), "tasks/s")
}

// BenchmarkTaskFinished reads finished tasks from the store.
func BenchmarkTaskFinished(b *testing.B) {
	m := benchCluster(b)
	m.changes = nil
	for _, l := range benchEntries(b, m.index+1, 1000, nil) {
		m.FSM().Apply(l)
	}
	m.mustFlush()
	var ids []string
	for _, c := range m.changes {
		for _, t := range c.Tasks {
			if t.New.Status.Final() {
				ids = append(ids, t.New.ID())
			}
		}
	}
	b.ReportAllocs()
	b.ResetTimer()
	for i := range b.N {
		if _, err := m.Task(ids[i*7919%len(ids)]); err != nil {
			b.Fatal(err)
		}
	}
}

// BenchmarkCount counts the tasks of one type among 100,000 finished ones.
func BenchmarkCount(b *testing.B) {
	m := benchCluster(b)
	m.cfg.Observe = func(Changes) {} // do not keep the changes
	for _, l := range benchEntries(b, m.index+1, 1001, nil) {
		m.FSM().Apply(l)
	}
	m.mustFlush()
	b.ReportAllocs()
	for b.Loop() {
		counts, err := m.Count(Filter{Type: "test.*"})
		if err != nil || counts.Tasks[Status_SUCCESS] != 100_000 {
			b.Fatal(counts, err)
		}
	}
}

// BenchmarkLoad opens a store with a million finished tasks. It measures verifying the pages
// separately from the rest.
func BenchmarkLoad(b *testing.B) {
	if testing.Short() {
		b.Skip("it takes a while to fill")
	}
	const tasks = 1_000_000
	m := benchCluster(b)
	m.cfg.Observe = func(Changes) {} // do not keep the changes
	for m.Counts().Finished < tasks {
		for _, l := range benchEntries(b, m.Applied()+1, 500, nil) {
			m.FSM().Apply(l)
		}
	}
	m.mustFlush()
	path := killed(b, m.State, b.TempDir()+"/copy") + "/state.db"
	b.Run("verify", func(b *testing.B) {
		for b.Loop() {
			if err := store.Verify(path, tables.StoreBuckets); err != nil {
				b.Fatal(err)
			}
		}
	})
	b.Run("load", func(b *testing.B) { benchLoad(b, path, tasks) })
	b.ReportMetric(float64(m.Size())/float64(m.Counts().Finished), "stored-B/task")
}

func benchLoad(b *testing.B, path string, tasks int) {
	for b.Loop() {
		db, err := store.Open(path, tables.StoreBuckets)
		if err != nil {
			b.Fatal(err)
		}
		s := new(State)
		use, err := s.load(db)
		if err != nil {
			b.Fatal(err)
		}
		use()
		if s.finished.counts[Status_SUCCESS] < tasks {
			b.Fatal(fmt.Errorf("loaded %d tasks", s.finished.counts[Status_SUCCESS]))
		}
		if err := db.Close(); err != nil {
			b.Fatal(err)
		}
	}
}

// BenchmarkPurge purges finished tasks while the same number of tasks finishes. It measures how
// long a purge delays other entries.
func BenchmarkPurge(b *testing.B) {
	for _, limit := range []int{500, 1000, 5000} {
		b.Run(fmt.Sprint(limit), func(b *testing.B) {
			m := benchCluster(b)
			m.cfg.Observe = func(Changes) {} // do not keep the changes
			work := func(tasks int) {
				for _, l := range benchEntries(b, m.Applied()+1, tasks/100+1, nil) {
					m.FSM().Apply(l)
				}
			}
			work(50_000)
			forget := &Purge{MaxCount: 50_000, MaxBytes: 1 << 40, Limit: uint32(limit)}
			for b.Loop() {
				b.StopTimer()
				work(limit)
				l := encoded(b, m.Applied()+1, startClock, purge(forget))
				b.StartTimer()
				m.FSM().Apply(l)
			}
			b.ReportMetric(float64(b.Elapsed().Microseconds())/float64(limit*b.N), "us/task")
		})
	}
}
