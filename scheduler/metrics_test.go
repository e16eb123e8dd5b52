package scheduler

import (
	"fmt"
	"maps"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"pytasks/fsm"
)

// series returns the values of gauges and counters, and the counts of histograms, by name and
// labels.
func series(t *testing.T, r *prometheus.Registry) map[string]float64 {
	t.Helper()
	all, err := r.Gather()
	if err != nil {
		t.Fatal(err)
	}
	out := map[string]float64{}
	for _, f := range all {
		for _, m := range f.Metric {
			name := f.GetName()
			for _, l := range m.Label {
				name += " " + l.GetValue()
			}
			switch {
			case m.Histogram != nil:
				out[name] = float64(m.Histogram.GetSampleCount())
			case m.Counter != nil:
				out[name] = m.Counter.GetValue()
			default:
				out[name] = m.Gauge.GetValue()
			}
		}
	}
	return out
}

func packRemove(name string) *fsm.Command {
	return &fsm.Command{Kind: &fsm.Command_PackRemove{PackRemove: &fsm.PackRemove{Name: name, Force: true, Limit: fsm.RemoveLimit}}}
}

// TestQueueGauges checks that only the leader reports the queue, and how long the oldest task has
// waited.
func TestQueueGauges(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		registry := prometheus.NewRegistry()
		d := newDesk(t, Config{Registry: registry}, 1)
		defer d.close()
		for name := range series(t, registry) {
			if strings.HasPrefix(name, "pytasks_tasks ") || strings.HasPrefix(name, "pytasks_tasks_oldest") || strings.HasPrefix(name, "pytasks_tasks_unfinished") {
				t.Errorf("a follower shows %s", name)
			}
		}
		term := d.term()
		want := func(what string, pending, waiting float64) {
			t.Helper()
			got := series(t, registry)
			if got["pytasks_tasks PENDING"] != pending || got["pytasks_tasks_oldest_waiting_seconds"] != waiting {
				t.Errorf("%s: %v pending, the oldest for %v s, want %v for %v s", what,
					got["pytasks_tasks PENDING"], got["pytasks_tasks_oldest_waiting_seconds"], pending, waiting)
			}
		}
		want("nothing queued", 0, 0)
		d.queue(d.task("p.f", delayed(20*time.Second)))
		first := d.queue(d.task("p.f"))
		time.Sleep(10 * time.Second)
		d.queue(d.task("q.f", prio(9)))
		time.Sleep(5 * time.Second)
		want("two", 2, 15)
		d.beat(1)
		term.commit() // the task with the higher priority gets the only slot
		want("one given out", 1, 15)
		d.apply(&fsm.Command{Kind: &fsm.Command_Cancel{Cancel: &fsm.Cancel{Id: first[0].String()}}})
		want("the other cancelled", 0, 0)
		time.Sleep(8 * time.Second) // the delayed task was due 3 s ago
		term.commit()
		want("one due", 1, 3)
		if got := series(t, registry)["pytasks_tasks_unfinished_bytes"]; got != 4 {
			t.Errorf("two tasks with {} as arguments take %v bytes, want 4", got)
		}
	})
}

// TestUsageMetrics checks the sums of each user, and that the number of their series is limited.
func TestUsageMetrics(t *testing.T) {
	registry := prometheus.NewRegistry()
	m := newMetrics(registry)
	for i := range maxUsers + 2 {
		m.observe(fsm.Change{New: &fsm.Task{
			Type: "p.f", Owner: fmt.Sprint("user", i), Status: fsm.Status_SUCCESS, FinishedMs: 15_000,
			Usage: &fsm.Measured{EnvironmentUs: 1e6, ImportUs: 2e6, TransferUs: 3e6, ComputeUs: 4e6, CpuUs: 6e6, Memory: 1 << 20},
		}})
	}
	got := series(t, registry)
	for user, tasks := range map[string]float64{"user0": 1, otherUsers: 2, fmt.Sprint("user", maxUsers): 0} {
		for name, each := range map[string]float64{
			"phase_seconds_total environment": 1, "phase_seconds_total importing": 2, "phase_seconds_total transfer": 3,
			"phase_seconds_total computing": 4, "phase_seconds_total waiting": 5, "cpu_seconds_total": 6, "peak_memory_bytes": 1,
		} {
			if name = "pytasks_task_" + name + " " + user; got[name] != tasks*each {
				t.Errorf("%s is %v, want %v", name, got[name], tasks*each)
			}
		}
	}
}

// TestTypesBounded checks that the series of a task type are deleted with its pack, and that their
// number is limited.
func TestTypesBounded(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		registry := prometheus.NewRegistry()
		d := newDesk(t, Config{Registry: registry}, 1)
		defer d.close()
		empty := slices.Collect(maps.Keys(series(t, registry)))
		term := d.term()
		run := func(opts ...func(*fsm.NewTask)) {
			t.Helper()
			keys := d.queue(d.task("p.f", opts...))
			term.commit()
			d.apply(finish(keys[0], 1, time.Second))
		}
		d.apply(packPut("p", "1"), nodePacks(1, "p,p@1"))
		run(released("1"))
		for _, name := range []string{"pytasks_tasks_enqueued_total p.f", "pytasks_tasks_finished_total SUCCESS p.f", "pytasks_task_wait_seconds p.f",
			"pytasks_task_run_seconds p.f", "pytasks_task_total_seconds p.f"} {
			if got := series(t, registry)[name]; got != 1 {
				t.Errorf("%s is %v, want 1", name, got)
			}
		}
		d.apply(packPut("q", "1"))
		if got := series(t, registry)["pytasks_tasks_enqueued_total p.f"]; got != 1 {
			t.Errorf("another pack was installed, and the count of p.f is %v, want 1", got)
		}
		d.Scheduler.term.Store(nil) // followers delete series too
		d.apply(packRemove("p"))
		term = d.term()
		for name := range series(t, registry) {
			if strings.HasSuffix(name, " p.f") {
				t.Errorf("its pack is removed, and %s is left", name)
			}
		}
		run() // this pack is compiled in, so its series stay
		d.apply(packRemove("q"))
		if got := series(t, registry)["pytasks_tasks_enqueued_total p.f"]; got != 1 {
			t.Errorf("of a type that is compiled in %v are counted after a removal, want 1", got)
		}

		for i := range 3 * maxTypes {
			d.metrics.observe(fsm.Change{New: &fsm.Task{Type: fmt.Sprintf("many.%d", i), Release: "1"}})
		}
		got := series(t, registry)
		if of := (len(got) - len(empty)) / (maxTypes + 1); of > 20 {
			t.Errorf("%d series for %d types", len(got), maxTypes)
		}
		if got, want := got["pytasks_tasks_enqueued_total "+otherType], float64(2*maxTypes+1); got != want { // p.f is one of those with their own
			t.Errorf("%v of the types beyond the bound are counted, want %v", got, want)
		}
		d.metrics.forget(nil)
		d.Scheduler.term.Store(nil) // empty was read without a leader, too
		if got, want := series(t, registry), len(empty)+20; len(got) > want {
			t.Errorf("after all packs were removed there are %d series, want at most %d", len(got), want)
		}
	})
}

// TestDeclaredTypes checks that a follower has series at 0 for declared types, and that these types
// and those that only have tasks do not take each other's room.
func TestDeclaredTypes(t *testing.T) {
	registry := prometheus.NewRegistry()
	s := &Scheduler{metrics: newMetrics(registry)}
	fail := func(taskType string) {
		s.metrics.observe(fsm.Change{New: &fsm.Task{Type: taskType, Release: "1", Status: fsm.Status_FAILURE}})
	}
	const none = -1
	check := func(when string, want map[string]float64) {
		t.Helper()
		all := series(t, registry)
		for taskType, want := range want {
			got, ok := all["pytasks_tasks_finished_total FAILURE "+taskType]
			if !ok {
				got = none
			}
			if got != want {
				t.Errorf("%s: got %v failures of %s, want %v (%v means no series)", when, got, taskType, want, none)
			}
		}
	}
	s.DeclareTypes([]string{"p.kept", "p.old"})
	check("installed", map[string]float64{"p.kept": 0, "p.old": 0})
	fail("p.kept")
	s.DeclareTypes([]string{"p.kept", "p.new"})
	check("upgraded", map[string]float64{"p.kept": 1, "p.new": 0, "p.old": none})
	s.metrics.forget(nil) // a compiled pack with the same types takes the place of a removed one
	check("replaced", map[string]float64{"p.kept": 1, "p.new": 0})

	var many []string
	for i := range maxTypes + 1 {
		many = append(many, fmt.Sprint("many.", i))
	}
	s.DeclareTypes(many)
	check("too many", map[string]float64{"p.kept": none, many[maxTypes-1]: 0, many[maxTypes]: none})
	for i := range maxTypes + 1 {
		fail(fmt.Sprint("script.", i))
	}
	check("scripts", map[string]float64{fmt.Sprint("script.", maxTypes-1): 1, otherType: 1})
	s.DeclareTypes([]string{"q.f"})
	check("installed after the scripts", map[string]float64{"q.f": 0, many[0]: none, "script.0": 1})
}

func TestCachedTasks(t *testing.T) {
	registry := prometheus.NewRegistry()
	m := newMetrics(registry)
	for _, source := range [][]byte{nil, []byte("another task")} {
		m.observe(fsm.Change{New: &fsm.Task{Type: "p.f", Status: fsm.Status_SUCCESS, Attempt: 1, Cache: &fsm.TaskCache{Source: source}}})
	}
	if got := series(t, registry); got["pytasks_tasks_finished_total SUCCESS p.f"] != 2 || got["pytasks_tasks_cached_total p.f"] != 1 {
		t.Errorf("of two finished tasks, one cached, the metrics count %v and %v", got["pytasks_tasks_finished_total SUCCESS p.f"], got["pytasks_tasks_cached_total p.f"])
	}
}

// TestRequeueReasons checks that an unknown reason from a node does not become a label.
func TestRequeueReasons(t *testing.T) {
	registry := prometheus.NewRegistry()
	m := newMetrics(registry)
	for _, reason := range []string{fsm.ReasonDrain, "made up 1", "made up 2"} {
		old := &fsm.Task{Type: "p.f", Status: fsm.Status_STARTED, Attempt: 1}
		m.observe(fsm.Change{Old: old, New: &fsm.Task{Type: "p.f", Status: fsm.Status_PENDING, Attempt: 1, PastAttempts: []*fsm.PastAttempt{{Attempt: 1, Reason: reason}}}})
	}
	got := series(t, registry)
	if got["pytasks_task_requeues_total drain"] != 1 || got["pytasks_task_requeues_total other"] != 2 {
		t.Errorf("got %v", got)
	}
}

// TestResourceGauges checks what the leader reports about resources, and what pending tasks wait for.
func TestResourceGauges(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		registry := prometheus.NewRegistry()
		d, term := lead(t, Config{Registry: registry})
		d.apply(&fsm.Command{Kind: &fsm.Command_LevelRaise{LevelRaise: &fsm.LevelRaise{Level: fsm.Level2}}},
			bigNode(1, amounts(4, 8, 1)), bigNode(2, amounts(2, 8, 0)))
		d.beat(1)
		d.beat(2)
		large := needing(amounts(4, 6, 0))
		term.commit(asked(submit(d.task("p.f", large), d.task("p.f", large), d.task("p.f", needing(amounts(8, 0, 0))))))
		got := series(t, registry)
		for name, want := range map[string]float64{
			"pytasks_tasks_pending room": 1, "pytasks_tasks_pending node": 1, "pytasks_tasks_pending limit": 0,
			"pytasks_resource_capacity cpus": 6, "pytasks_resource_capacity memory_bytes": 16e9, "pytasks_resource_capacity gpus": 1,
			"pytasks_resource_used cpus": 4, "pytasks_resource_used memory_bytes": 6e9, "pytasks_resource_used gpus": 0,
		} {
			if got[name] != want {
				t.Errorf("%s is %v, want %v", name, got[name], want)
			}
		}
	})
}

func TestDemand(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		registry := prometheus.NewRegistry()
		d, term := lead(t, Config{Registry: registry})
		d.apply(&fsm.Command{Kind: &fsm.Command_LevelRaise{LevelRaise: &fsm.LevelRaise{Level: fsm.Level3}}},
			bigNode(1, amounts(4, 8, 0)))
		d.beat(1)
		large := needing(amounts(4, 6, 0))
		tasks := []*fsm.NewTask{
			d.task("p.f", large), d.task("p.f", large), // the first one starts
			d.task("p.f", large, func(n *fsm.NewTask) { n.DelayMs = 3_600_000 }),
		}
		for range 25 { // in three processes
			tasks = append(tasks, d.task("p.f", func(n *fsm.NewTask) {
				n.Resources = &fsm.Resources{CpuMilli: 500, Gpus: 1, Concurrency: 10}
			}))
		}
		term.commit(asked(submit(tasks...)))
		got := series(t, registry)
		for labels, want := range map[string]float64{
			"cpus room": 4, "memory_bytes room": 6e9, "gpus room": 0, "cpus node": 1.5, "memory_bytes node": 0, "gpus node": 3,
		} {
			if value, ok := got["pytasks_resource_demand "+labels]; !ok || value != want {
				t.Errorf("the demand for %s is %v (exported: %v), want %v", labels, value, ok, want)
			}
		}
	})
}

func TestDemandBeyondTimeLimit(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		registry := prometheus.NewRegistry()
		d, term := lead(t, Config{Registry: registry})
		d.apply(&fsm.Command{Kind: &fsm.Command_LevelRaise{LevelRaise: &fsm.LevelRaise{Level: fsm.Level3}}},
			bigNode(1, amounts(4, 8, 0)))
		if err := term.Heartbeat(&fsm.Heartbeat{NodeBoot: &fsm.NodeBoot{Node: 1, Boot: 1}, TimeLeftMs: 60_000}); err != nil {
			t.Fatal(err)
		}
		term.commit(asked(submit(d.task("p.f", func(n *fsm.NewTask) { n.TimeoutMs = 3_600_000 }))))
		got := series(t, registry)
		if room, node := got["pytasks_resource_demand cpus room"], got["pytasks_resource_demand cpus node"]; room != 0 || node != 1 {
			t.Errorf("got %v CPUs that wait for room and %v for a node, want 0 and 1", room, node)
		}
	})
}

// TestWorkflowMetrics checks that steps with parts and skipped steps do not count in the run times of
// tasks, because they do not run themselves.
func TestWorkflowMetrics(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		registry := prometheus.NewRegistry()
		d, term := leadWorkflows(t, Config{Registry: registry}, 2)
		defer d.close()
		start := startWorkflow(2)
		start.GetWorkflowStart().Steps[0].Step.Each = []byte("[1]")
		first, second, parts := workflowKey.At(1), workflowKey.At(2), fsm.Key{0: 2}
		term.commit(asked(start, &fsm.Command{Kind: &fsm.Command_StepRun{StepRun: &fsm.StepRun{
			Key: first[:], FirstKey: parts[:], Total: 1, Until: 1, NewParts: []*fsm.NewPart{{Args: []byte("{}")}},
		}}}))
		if got := series(t, registry)["pytasks_workflows"]; got != 1 {
			t.Errorf("%v workflows are unfinished, want 1", got)
		}
		term.commit() // assigns the part
		term.commit(asked(finish(parts, 1, time.Second)))
		term.commit(asked(&fsm.Command{Kind: &fsm.Command_StepEnd{StepEnd: &fsm.StepEnd{Key: second[:], Skipped: true}}}))
		got := series(t, registry)
		for name, want := range map[string]float64{
			"pytasks_workflows": 0, "pytasks_workflows_started_total": 1, "pytasks_workflows_finished_total SUCCESS": 1,
			"pytasks_tasks_finished_total SUCCESS p.f": 2, "pytasks_task_run_seconds p.f": 1,
		} {
			if got[name] != want {
				t.Errorf("%s is %v, want %v", name, got[name], want)
			}
		}
	})
}
