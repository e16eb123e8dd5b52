package timeline

import (
	"cmp"
	"encoding/json"
	"fmt"
	"math"
	"math/rand/v2"
	"slices"
	"testing"
	"time"

	"pytasks/fsm"
	"pytasks/httpapi/wire"
)

// startedMs is when the runs of these tests begin.
const startedMs = 1_700_000_000_000

// trace is a run on one node, whose workers each take one task after the other.
type trace struct {
	run   fsm.RunState
	node  fsm.Node
	tasks []*fsm.Task
	free  []float64 // when each worker has ended its last task
}

// newTrace returns a run with some workers, on a node with some CPUs.
func newTrace(workers int, cpus uint32) *trace {
	return &trace{
		run:  fsm.RunState{Run: &fsm.Run{StartedMs: startedMs, Used: &fsm.Used{}, Program: &fsm.RunProgram{}}},
		node: fsm.Node{Number: 1, Slots: cpus}, free: make([]float64, workers),
	}
}

// job is a task of a trace. Its Waiting and Environment pass when it exists and its worker is free.
type job struct {
	wire.Phases
	created float64
	needs   *fsm.Resources
	cpu     float64 // the share of its time that it uses a CPU; 0 means all
	memory  int64
	crowded bool
	copying float64   // after it has left its worker
	after   *fsm.Task // its input
}

func computes(seconds float64) job { return job{Phases: wire.Phases{Computing: seconds}} }

// add runs n equal tasks, each on the worker that is free first. It returns the last one.
func (r *trace) add(n int, j job) (t *fsm.Task) {
	ms := func(seconds float64) int64 { return startedMs + int64(math.Floor(seconds*1e3)) }
	us := func(seconds float64) int64 { return int64(seconds * 1e6) }
	for range n {
		w := 0
		for i, free := range r.free {
			if free < r.free[w] {
				w = i
			}
		}
		ready := j.created
		if j.after != nil {
			ready = max(ready, float64(j.after.FinishedMs-startedMs)/1e3)
		}
		start, busy := max(r.free[w], ready)+j.Waiting+j.Environment, j.Importing+j.Transfer+j.Computing
		r.free[w] = start + busy
		key := fsm.NewKey(time.UnixMilli(ms(j.created)))
		t = &fsm.Task{
			Key: key[:], Type: "p.f", Status: fsm.Status_SUCCESS, Calls: 2, NodeBoot: &fsm.NodeBoot{Node: 1}, Resources: j.needs,
			CreatedMs: ms(j.created), AssignedMs: ms(start), FinishedMs: ms(r.free[w] + j.copying),
			Usage: &fsm.Measured{
				Worker: uint32(w + 1), EnvironmentUs: us(j.Environment), ImportUs: us(j.Importing), TransferUs: us(j.Transfer),
				ComputeUs: us(j.Computing), CpuUs: us(busy * cmp.Or(j.cpu, 1)), Memory: j.memory, Crowded: j.crowded,
			},
		}
		if j.copying > 0 {
			t.ResultBlob = &fsm.Blob{}
		}
		if j.after != nil {
			t.After, t.DueMs = []string{j.after.ID()}, ms(ready)
		}
		r.tasks = append(r.tasks, t)
		r.run.Used.Tasks++
	}
	return t
}

// chain runs n tasks of which each takes the result of the one before it.
func (r *trace) chain(n int, j job) {
	for range n {
		j.after = r.add(1, j)
	}
}

// retry runs a task whose first attempt ends for a reason after some seconds. The second one is j, after a pause.
func (r *trace) retry(reason string, seconds, pause float64, j job) *fsm.Task {
	first := r.add(1, computes(seconds))
	r.tasks, r.run.Used.Tasks = r.tasks[:len(r.tasks)-1], r.run.Used.Tasks-1
	j.created = float64(first.FinishedMs-startedMs)/1e3 + pause
	t := r.add(1, j)
	t.CreatedMs, t.DueMs = startedMs, t.CreatedMs
	t.PastAttempts = []*fsm.PastAttempt{{Node: 1, StartMs: first.AssignedMs, EndMs: first.FinishedMs, Reason: reason}}
	return t
}

func (r *trace) seconds() float64 {
	end := max(0, slices.Max(r.free))
	for _, t := range r.tasks {
		end = max(end, float64(t.FinishedMs-startedMs)/1e3)
	}
	return end
}

// build returns the timeline. The tasks come newest first, as from the state.
func (r *trace) build(w Window) wire.Timeline {
	b := New(&r.run, r.seconds(), []*fsm.Node{&r.node})
	for _, t := range slices.Backward(r.tasks) {
		b.Add(t)
	}
	return b.Build(w, func(number uint32) string { return fmt.Sprint("n", number) })
}

// TestSpans checks one row in full: a failed task, a pause of the program, and a task that still runs.
func TestSpans(t *testing.T) {
	r := newTrace(1, 1)
	first := r.add(1, job{Phases: wire.Phases{Waiting: 1, Environment: 2, Importing: 3, Transfer: 4, Computing: 5}})
	first.Status, first.CustomId, first.Usage.Failed = fsm.Status_FAILURE, "first", 1
	second := r.add(1, job{created: 20, Phases: wire.Phases{Computing: 10}})
	second.Status, second.Usage, r.run.Used.Tasks = fsm.Status_STARTED, nil, 1
	r.tasks = append(r.tasks, &fsm.Task{Key: first.Key, Status: fsm.Status_PENDING},
		&fsm.Task{Key: first.Key, Status: fsm.Status_REVOKED, FinishedMs: startedMs})
	want := []wire.Span{
		{End: 15, Task: "first", Type: "p.f", Tasks: 1, Calls: 1, Failed: 1,
			Phases: wire.Phases{Waiting: 1, Environment: 2, Importing: 3, Transfer: 4, Computing: 5}},
		{Start: 20, End: 30, Task: second.ID(), Type: "p.f", Tasks: 1, Calls: 2, Running: true},
	}
	for w, want := range map[Window][]wire.Span{
		{Width: 100}: want, {To: 16, Width: 100}: want[:1], {From: 16, Width: 100}: want[1:], {From: 40, To: 5, Width: 1}: nil,
	} {
		if got := r.build(w); got.More || len(got.Workers) != 1 || !slices.Equal(got.Workers[0].Spans, want) {
			t.Errorf("%+v: got %+v, want the spans %+v", w, got, want)
		}
	}
	if r.run.Used.Tasks++; !r.build(Window{}).More {
		t.Error("a task was purged, but the timeline does not say so")
	}
}

// TestSpansOfAttempts checks that earlier attempts and the copying of results are drawn, and that nothing overlaps.
func TestSpansOfAttempts(t *testing.T) {
	r := newTrace(1, 1)
	retried := r.retry(fsm.ReasonError, 2, 1, job{Phases: wire.Phases{Computing: 1}, copying: 3})
	next := r.add(1, computes(1))
	want := [][]wire.Span{{
		{End: 2, Task: retried.ID(), Type: "p.f", Tasks: 1, Calls: 2, Failed: 1, Phases: wire.Phases{Computing: 2}},
		{Start: 3, End: 7, Task: retried.ID(), Type: "p.f", Tasks: 1, Calls: 2, Phases: wire.Phases{Transfer: 3, Computing: 1}},
	}, {
		{Start: 4, End: 5, Task: next.ID(), Type: "p.f", Tasks: 1, Calls: 2, Phases: wire.Phases{Computing: 1}},
	}}
	got := r.build(Window{Width: 100}).Workers
	if !slices.EqualFunc(got, want, func(row wire.WorkerRow, spans []wire.Span) bool { return slices.Equal(row.Spans, spans) }) {
		t.Errorf("got %+v, want the spans %+v", got, want)
	}
}

// TestEarlierStart checks a run that was started again while a task ran. Only the rest of that task belongs to it.
func TestEarlierStart(t *testing.T) {
	r := newTrace(1, 1)
	r.free[0] = -70
	r.add(1, job{created: -70, Phases: wire.Phases{Computing: 10}})
	r.add(1, job{created: -70, Phases: wire.Phases{Importing: 40, Transfer: 1, Computing: 21}})
	r.add(1, computes(3))
	r.run.Used.Tasks = 1
	got := r.build(Window{Width: 100})
	if s := got.Workers[0].Spans; len(s) != 2 || s[0].Phases != (wire.Phases{Computing: 2}) || s[1].Start != 2 || s[1].End != 5 {
		t.Errorf("got %+v, want spans from 0 to 2 and from 2 to 5", s)
	}
	if got.Bottleneck.Cause == "importing" {
		t.Errorf("got %+v, but the import was before the start", got.Bottleneck)
	}
}

// TestSpanProperties checks random runs in random windows.
func TestSpanProperties(t *testing.T) {
	for seed := range uint64(150) {
		random := rand.New(rand.NewPCG(seed, 0))
		r, scale := newTrace(1+random.IntN(4), 4), math.Pow(10, -4*random.Float64())
		if seed%50 == 0 {
			r = newTrace(maxRows+10, maxRows+10)
		}
		draw := func() float64 { return float64(random.IntN(2)) * scale * random.ExpFloat64() }
		created := 0.0
		for range 1 + random.IntN(600) {
			created += draw() / float64(len(r.free))
			j := job{created: created, Phases: wire.Phases{
				Waiting: draw(), Environment: draw(), Importing: draw(), Transfer: draw(), Computing: draw(),
			}}
			if seed%3 == 1 {
				j.copying = draw()
			}
			if seed%5 == 1 && random.IntN(4) == 0 {
				r.retry(fsm.ReasonError, 0.001+draw(), draw(), j)
			} else {
				r.add(1, j)
			}
		}
		for _, task := range r.tasks[max(0, len(r.tasks)-random.IntN(3)):] {
			task.Status, task.Usage = fsm.Status_STARTED, nil
		}
		w := Window{Width: []int{1, 7, 100, 4000}[random.IntN(4)]}
		if seed%2 == 1 {
			w.From, w.To = r.seconds()*random.Float64()/2, r.seconds()*(1+random.Float64())/2
		}
		if err := checkSpans(r, w); err != nil {
			t.Errorf("seed %d, %+v: %v", seed, w, err)
		}
	}
}

func checkSpans(r *trace, w Window) error {
	const rounding, drift = 1e-5, 0.002 // the starts of tasks are in whole milliseconds
	got, tasks := r.build(w), 0
	if _, err := json.Marshal(got); err != nil || len(got.Workers) > maxRows {
		return fmt.Errorf("got %d rows, %v", len(got.Workers), err)
	}
	for i, row := range got.Workers {
		// Any two neighbours cover more than two pixels. Two more reach out of the window, and one still runs.
		if most := 2*max(1, min(w.Width/2, maxSpans/len(got.Workers))) + 3; len(row.Spans) > most {
			return fmt.Errorf("worker %d has %d spans, want at most %d", row.Worker, len(row.Spans), most)
		}
		if i > 0 && row.Worker <= got.Workers[i-1].Worker {
			return fmt.Errorf("worker %d follows worker %d", row.Worker, got.Workers[i-1].Worker)
		}
		end := 0.0
		for _, s := range row.Spans {
			p := s.Phases
			sum, least := p.Waiting+p.Environment+p.Importing+p.Transfer+p.Computing, min(p.Waiting, p.Environment, p.Importing, p.Transfer, p.Computing)
			switch {
			case s.Start < end-rounding || s.End < s.Start:
				return fmt.Errorf("%+v follows a span that ends at %v", s, end)
			case s.End < got.From-rounding || s.Start > got.To+rounding || s.End > got.Seconds+drift:
				return fmt.Errorf("%+v is outside %v to %v, of %v s", s, got.From, got.To, got.Seconds)
			case s.Running && (p != wire.Phases{} || s.Tasks != 1), !s.Running && math.Abs(sum-(s.End-s.Start)) > rounding, least < 0:
				return fmt.Errorf("the phases of %+v add up to %v", s, sum)
			case s.Task == "" || s.Calls != 2*s.Tasks:
				return fmt.Errorf("%+v has no task, or not two calls for each", s)
			}
			end, tasks = s.End, tasks+s.Tasks
		}
	}
	attempts := len(r.tasks)
	for _, t := range r.tasks {
		attempts += len(t.PastAttempts)
	}
	if w.To == 0 && len(r.free) < maxRows && tasks != attempts {
		return fmt.Errorf("the spans have %d attempts, want %d", tasks, attempts)
	}
	return nil
}

func BenchmarkTimeline(b *testing.B) {
	r, random := newTrace(32, 32), rand.New(rand.NewPCG(1, 0))
	for range 100_000 {
		r.add(1, job{Phases: wire.Phases{Transfer: 0.001, Computing: random.ExpFloat64() / 10}})
	}
	b.ReportAllocs()
	var got wire.Timeline
	for b.Loop() {
		got = r.build(Window{Width: 1000})
	}
	text, _ := json.Marshal(got)
	b.ReportMetric(float64(len(text)), "JSON-bytes")
}
