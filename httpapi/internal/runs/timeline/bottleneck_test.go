package timeline

import (
	"cmp"
	"strings"
	"testing"

	"pytasks/fsm"
	"pytasks/httpapi/wire"
)

// TestBottleneck has at least one run for each cause, and runs that prove none. All have four workers.
func TestBottleneck(t *testing.T) {
	each := func(n int, p wire.Phases) func(*trace) { return func(r *trace) { r.add(n, job{Phases: p}) } }
	after := func(seconds float64, program *fsm.RunProgram) func(*trace) {
		return func(r *trace) {
			r.run.Program = program
			r.add(8, job{created: seconds, Phases: wire.Phases{Computing: 1}})
		}
	}
	for _, tt := range []struct {
		name, cause string
		cpus        uint32
		tasks       func(*trace)
	}{
		{"the node installs packages", "environment", 4, each(4, wire.Phases{Environment: 20, Importing: 0.1, Computing: 1})},
		{"the program waits for its pack", "environment", 4, after(10, &fsm.RunProgram{PreparingMs: 9900})},
		{"a heavy import", "importing", 4, each(4, wire.Phases{Importing: 3, Computing: 1})},
		{"a heavy import, also to prepare the pack", "importing", 4, each(4, wire.Phases{Environment: 4, Importing: 3, Computing: 1})},
		{"large values", "transfer", 4, each(20, wire.Phases{Transfer: 2, Computing: 1})},
		{"a slow upload", "transfer", 4, after(10, &fsm.RunProgram{UploadingMs: 9900})},
		{"one long call", "straggler", 4, func(r *trace) { r.add(20, computes(0.5)); r.add(1, computes(10)) }},
		{"a long call that the others outlast", "cpus", 4, func(r *trace) { r.add(1, computes(10)); r.add(200, computes(0.5)) }},
		{"more calls than CPUs", "cpus", 4, each(40, wire.Phases{Computing: 1})},
		{"other runs have the CPUs", "cpus", 4, each(8, wire.Phases{Waiting: 5, Computing: 1})},
		{"calls that sleep", "cpus", 4, func(r *trace) { r.add(40, job{Phases: wire.Phases{Computing: 1}, cpu: 0.01}) }},
		{"max_workers", "limited", 16, each(40, wire.Phases{Computing: 1})},
		{"one call at a time, on any worker", "limited", 4, func(r *trace) {
			for i := range 40 {
				r.add(1, job{created: float64(i), Phases: wire.Phases{Computing: 1}})
			}
		}},
		{"half of the workers are lost", "cpus", 2, func(r *trace) { r.add(8, computes(1)); r.free = r.free[:2]; r.add(40, computes(1)) }},
		{"calls that fill the node", "cpus", 16, func(r *trace) {
			r.add(40, job{Phases: wire.Phases{Computing: 1}, needs: &fsm.Resources{CpuMilli: 4000}, cpu: 4})
		}},
		{"tiny calls", "short_calls", 4, each(1000, wire.Phases{Waiting: 0.002, Computing: 0.0001})},
		{"a slow program", "program", 4, after(10, nil)},
		{"all calls at once", "computing", 4, each(4, wire.Phases{Importing: 0.1, Computing: 10})},
		{"results that are copied", "transfer", 4, func(r *trace) { r.add(12, job{Phases: wire.Phases{Computing: 1}, copying: 4}) }},
		{"some nodes are ready later", "transfer", 4, func(r *trace) {
			r.add(3, job{Phases: wire.Phases{Environment: 3, Transfer: 2}})
			r.add(8, job{Phases: wire.Phases{Transfer: 1.5, Computing: 0.1}})
		}},
		{"a failed attempt", "retries", 4, func(r *trace) { r.add(3, computes(1)); r.retry(fsm.ReasonError, 5, 0, computes(1)) }},
		{"a lost attempt", "retries", 4, func(r *trace) { r.add(9, computes(1)); r.retry(fsm.ReasonWorkerLost, 20, 0, computes(1)) }},
		{"the pause before a retry", "retries", 4, func(r *trace) { r.retry(fsm.ReasonError, 0.1, 5, computes(1)) }},
		{"one failure among many calls", "cpus", 4, func(r *trace) { r.retry(fsm.ReasonError, 1, 0, computes(1)); r.add(40, computes(1)) }},
		{"failures after a wait on the node", "cpus", 4, func(r *trace) {
			r.add(40, computes(1))
			for _, t := range r.tasks[36:] {
				t.PastAttempts = []*fsm.PastAttempt{{Node: 1, StartMs: startedMs, EndMs: t.AssignedMs, Reason: fsm.ReasonError}}
			}
		}},
		{"a call that asks to run again later", "", 4, func(r *trace) { r.retry(fsm.ReasonAgain, 1, 10, computes(1)) }},
		{"a delay", "", 4, func(r *trace) {
			t := r.add(1, job{created: 10, Phases: wire.Phases{Computing: 1}})
			t.CreatedMs, t.DueMs = startedMs, t.CreatedMs
		}},
		{"a call that was cancelled", "", 4, func(r *trace) {
			r.add(1, computes(1))
			r.tasks = append(r.tasks, &fsm.Task{Key: r.tasks[0].Key, Status: fsm.Status_REVOKED, FinishedMs: startedMs + 10_000})
		}},
		{"a loop on one CPU", "", 1, func(r *trace) {
			for i := range 40 {
				r.add(1, job{created: float64(i), Phases: wire.Phases{Computing: 1}})
			}
		}},
		{"a chain", "inputs", 4, func(r *trace) { r.chain(20, computes(1)) }},
		{"a chain on one CPU", "inputs", 1, func(r *trace) { r.chain(20, computes(1)) }},
		{"a chain of fast calls", "inputs", 4, func(r *trace) { r.chain(20, job{Phases: wire.Phases{Waiting: 0.01, Computing: 0.02}}) }},
		{"a chain that is assigned without a tick", "inputs", 4, func(r *trace) {
			r.chain(20, computes(1))
			for _, t := range r.tasks {
				t.DueMs = 0
			}
		}},
		{"a chain behind other runs", "cpus", 4, func(r *trace) { r.chain(20, job{Phases: wire.Phases{Waiting: 5, Computing: 1}}) }},
		{"a map and its sum", "cpus", 4, func(r *trace) { r.add(1, job{after: r.add(40, computes(1)), Phases: wire.Phases{Computing: 1}}) }},
		{"max_workers and a sum", "limited", 16, func(r *trace) { r.add(1, job{after: r.add(40, computes(1)), Phases: wire.Phases{Computing: 1}}) }},
	} {
		r := newTrace(4, tt.cpus)
		tt.tasks(r)
		got, task := cmp.Or(r.build(Window{}).Bottleneck, &wire.Bottleneck{Text: "none"}), ""
		if tt.cause == "straggler" || tt.cause == "retries" {
			task = r.tasks[len(r.tasks)-1].ID()
		}
		if got.Cause != tt.cause || got.Task != task || got.Text == "" || strings.Contains(got.Text, "%!") {
			t.Errorf("%s: got %+v, want the cause %q", tt.name, got, tt.cause)
		}
	}
}

// TestRunningStraggler checks that a straggler is named while it runs, but that no cause is until a task has finished.
func TestRunningStraggler(t *testing.T) {
	r := newTrace(4, 4)
	long := r.add(1, computes(30))
	long.Status, long.Usage, r.run.Used.Tasks = fsm.Status_STARTED, nil, 0
	if got := r.build(Window{}).Bottleneck; got != nil {
		t.Errorf("got %+v, want none", got)
	}
	r.add(20, computes(0.5))
	if got := r.build(Window{}).Bottleneck; got.Cause != "straggler" || got.Task != long.ID() {
		t.Errorf("got %+v, want the straggler %s", got, long.ID())
	}
}

// TestNotes checks which unused reservations are worth a note.
func TestNotes(t *testing.T) {
	const gib = 1 << 30
	for name, tt := range map[string]struct {
		job  job
		want []string // the options that the notes name
	}{
		"uses what it reserves": {job{needs: &fsm.Resources{CpuMilli: 4000, Memory: 8 * gib}, cpu: 3, memory: 3 * gib}, nil},
		"one of eight CPUs":     {job{needs: &fsm.Resources{CpuMilli: 8000}}, []string{"cpu"}},
		"little memory":         {job{needs: &fsm.Resources{Memory: 8 * gib}, memory: gib}, []string{"memory"}},
		"both":                  {job{needs: &fsm.Resources{CpuMilli: 8000, Memory: 8 * gib}, memory: gib}, []string{"cpu", "memory"}},
		"a small reservation":   {job{needs: &fsm.Resources{CpuMilli: 100, Memory: gib / 4}, cpu: 0.001, memory: 1 << 20}, nil},
		"a GPU":                 {job{needs: &fsm.Resources{CpuMilli: 8000, Gpus: 1}}, nil},
		"a shared worker":       {job{needs: &fsm.Resources{CpuMilli: 8000, Memory: 8 * gib, Concurrency: 9}, memory: gib}, nil},
		"a crowded machine":     {job{cpu: 0.2, crowded: true}, nil},
		"nothing measured":      {job{needs: &fsm.Resources{CpuMilli: 8000, Memory: 8 * gib}, cpu: 1e-12}, nil},
	} {
		r := newTrace(4, 32)
		tt.job.Computing = 10
		r.add(8, tt.job)
		got := r.build(Window{}).Notes
		ok := got != nil && len(got) == len(tt.want)
		for i := 0; ok && i < len(got); i++ {
			ok = strings.Contains(got[i], tt.want[i]) && !strings.Contains(got[i], "%!")
		}
		if !ok {
			t.Errorf("%s: got %q, want notes about %v", name, got, tt.want)
		}
	}
}
