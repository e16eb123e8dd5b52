package scheduler

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"pytasks/fsm"
)

// mapDesk is a desk with a node of two CPUs, on which ann's program runs a map in the run "r".
type mapDesk struct {
	*desk
	leader   *term
	registry *prometheus.Registry
}

func newMapDesk(t *testing.T) mapDesk {
	registry := prometheus.NewRegistry()
	d, leader := lead(t, Config{Registry: registry}, 2)
	d.apply(&fsm.Command{Kind: &fsm.Command_LevelRaise{LevelRaise: &fsm.LevelRaise{Level: fsm.Level6}}})
	return mapDesk{d, leader, registry}
}

// send queues the window of four tasks, each with some calls.
func (d mapDesk) send(calls uint32, opts ...func(*fsm.NewTask)) {
	for range 4 {
		task := d.task("p.f", opts...)
		task.Run, task.Calls = "r", calls
		d.queueFor("ann", task)
	}
	d.leader.commit()
}

// announce lets some time pass, and then sends the program's report.
func (d mapDesk) announce(after time.Duration, p *fsm.RunProgram) {
	time.Sleep(after)
	d.apply(sentBy("ann", &fsm.Command{Kind: &fsm.Command_RunReport{RunReport: &fsm.RunReport{Name: "r", Program: p}}}))
}

// wanted returns how many tasks are worth a place on new machines.
func (d mapDesk) wanted(arrival time.Duration) (n int) {
	d.beat(1)
	for _, w := range d.Unplaced() {
		n += w.Wanted(arrival)
	}
	return n
}

func TestUnsentCalls(t *testing.T) {
	const s, h, all = time.Second, time.Hour, 1_000_000_000
	for name, tt := range map[string]struct {
		total, parallel int64
		calls           uint32        // in each task
		took, age       time.Duration // of earlier tasks, if any; of the running ones
		option          func(*fsm.NewTask)
		arrival         time.Duration
		want            int
	}{
		"long calls":                   {total: 1000, parallel: all, took: h, want: 998},
		"calls that have not ended":    {total: 1000, parallel: all, age: 40 * s, want: 998},
		"calls that were short before": {total: 1000, parallel: all, took: s, age: 40 * s, want: 998},
		"a worker that starts":         {total: 1_000_000, parallel: all, age: 5 * s},
		"chunks":                       {total: 1000, parallel: all, calls: 10, took: h, want: 98},
		"a million of a millisecond":   {total: 1_000_000, parallel: all, calls: 250, took: s / 4, want: 31},
		"over before a machine comes":  {total: 1000, parallel: all, took: s, arrival: 10 * time.Minute},
		"a few short calls":            {total: 4, took: s},
		"a fixed window":               {total: 1000, took: s, want: 2},
		"a pool of ten":                {total: 1000, parallel: 10, took: h, want: 8},
		"a limit of five":              {total: 1000, parallel: all, took: h, option: limited("k", 5), want: 3},
		"no node can run them":         {total: 1000, parallel: all, took: s / 1000, option: where("gpu=yes"), want: 1000},
	} {
		runWithFakeTime(t, name, func(t *testing.T) {
			d := newMapDesk(t)
			if tt.option == nil {
				tt.option = func(*fsm.NewTask) {}
			}
			if tt.took > 0 {
				d.teach(d.leader, "p.f", tt.took)
			}
			d.send(max(1, tt.calls), tt.option)
			d.announce(tt.age, &fsm.RunProgram{Total: tt.total, Parallel: tt.parallel})
			if got := d.wanted(max(tt.arrival, FirstArrival)); got != tt.want {
				t.Errorf("%d tasks want a new machine, want %d; waiting: %+v", got, tt.want, d.Unplaced())
			}
		})
	}
}

// TestUnsentCallsNeedTheirProgram: the demand is in the log for a new leader, and ends with the program or the run.
func TestUnsentCallsNeedTheirProgram(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		d, report := newMapDesk(t), &fsm.RunProgram{Total: 1000, Parallel: 1000}
		check := func(when string, want int) {
			t.Helper()
			got, metric := d.wanted(FirstArrival), series(t, d.registry)["pytasks_resource_demand memory_bytes room"]
			if got != want || metric != float64(want<<20) {
				t.Errorf("%s: %d tasks want a machine, and the metric has %v bytes; want %d of 1 MiB", when, got, metric, want)
			}
		}
		d.send(1, needing(fsm.Amounts{CPU: 1000, Memory: 1 << 20}))
		d.announce(time.Minute, report)
		check("at first", 998)
		d.term()
		check("with a new leader", 998)
		time.Sleep(20 * time.Second)
		check("without reports", 2)
		d.announce(0, report)
		check("after the same report", 998)
		d.apply(&fsm.Command{Kind: &fsm.Command_RunCancel{RunCancel: &fsm.RunCancel{Owner: "ann", Name: "r"}}})
		check("once the run is cancelled", 2)
	})
}

// TestUnqueuedParts: four parts of a second each are over before a machine comes, unless their step has many more.
func TestUnqueuedParts(t *testing.T) {
	for total, want := range map[uint32]int{4: 0, 100_000: 2} {
		synctest.Test(t, func(t *testing.T) {
			d, start := newMapDesk(t), startWorkflow(1)
			d.teach(d.leader, "p.f", time.Second)
			start.GetWorkflowStart().Steps[0].Step.Each = []byte("[]")
			step, parts := workflowKey.At(1), fsm.Key{0: 2}
			d.leader.commit(asked(start, &fsm.Command{Kind: &fsm.Command_StepRun{StepRun: &fsm.StepRun{
				Key: step[:], FirstKey: parts[:], Total: total, Until: 4,
				NewParts: []*fsm.NewPart{{Part: 0}, {Part: 1}, {Part: 2}, {Part: 3}},
			}}}))
			d.leader.commit()
			if got := d.wanted(FirstArrival); got != want {
				t.Errorf("of %d parts, %d want a new machine, want %d; waiting: %+v", total, got, want, d.Unplaced())
			}
		})
	}
}

// TestDemandWithinLimitKey: a task with a timeout that no fleet offers does not hide the others with its limit key.
func TestDemandWithinLimitKey(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		d := newMapDesk(t)
		for _, timeout := range []time.Duration{time.Hour, time.Minute, time.Minute} {
			d.queue(d.task("p.f", limited("a", 64), needing(amounts(4, 0, 0)), timeoutAfter(timeout)))
		}
		got := map[int64]int{}
		for _, w := range d.Unplaced() {
			got[w.TimeoutMs] += w.Count
		}
		if len(got) != 2 || got[3_600_000] != 1 || got[60_000] != 2 {
			t.Errorf("got these numbers of tasks by timeout: %v; want 1 of an hour, and 2 of a minute", got)
		}
	})
}
