// Package timeline arranges the tasks of a run by worker and time, and finds out what has held the run up. It does
// no I/O. All times are in seconds after the start of the run.
package timeline

import (
	"cmp"
	"maps"
	"math"
	"slices"
	"strings"

	"pytasks/fsm"
	"pytasks/httpapi/wire"
)

const (
	// maxRows limits the rows of an answer. It leaves out the highest numbers of each node.
	maxRows = 256
	// maxSpans is about the limit for the spans of an answer, which has at most twice as many. With many rows, more
	// are joined.
	maxSpans = 8000
)

// bar is the time in which one task had a worker.
type bar struct {
	created, start, end float64
	phases              wire.Phases // without Waiting; its Environment was before start
	key                 fsm.Key
	customID, taskType  string
	calls               int
	failed, running     bool
}

func (b *bar) length() float64 { return b.end - b.start }

func (b *bar) id() string { return cmp.Or(b.customID, b.key.String()) }

type worker struct{ node, number uint32 }

// Builder collects the tasks of a run.
type Builder struct {
	run     *fsm.RunState
	seconds float64
	nodes   []*fsm.Node

	rows     map[worker][]bar
	running  map[uint32][]bar // by node; only a finished task says which worker it had
	types    map[string]string
	finished int64
	reserved reserved
}

// New returns a Builder for a run that has taken so many seconds so far. nodes are those of the cluster.
func New(run *fsm.RunState, seconds float64, nodes []*fsm.Node) *Builder {
	return &Builder{
		run: run, seconds: seconds, nodes: nodes,
		rows: map[worker][]bar{}, running: map[uint32][]bar{}, types: map[string]string{},
	}
}

// Add adds a task of the run. It keeps no part of t.
func (b *Builder) Add(t *fsm.Task) {
	u, isRunning := t.Usage, t.Status == fsm.Status_STARTED
	if !isRunning && (u == nil || t.FinishedMs < b.run.StartedMs) {
		return
	}
	if b.types[t.Type] == "" {
		name := strings.Clone(t.Type)
		b.types[name] = name
	}
	since := func(ms int64) float64 { return max(0, float64(ms-b.run.StartedMs)/1e3) }
	seconds := func(us int64) float64 { return float64(us) / 1e6 }
	x := bar{
		created: since(max(t.CreatedMs, t.DueMs)), start: since(t.AssignedMs), key: fsm.Key(t.Key),
		customID: strings.Clone(t.CustomId), taskType: b.types[t.Type], calls: int(t.Calls),
		failed: t.Status == fsm.Status_FAILURE, running: isRunning,
	}
	node := t.NodeBoot.GetNode()
	if isRunning {
		x.end = max(x.start, b.seconds)
		b.running[node] = append(b.running[node], x)
		return
	}
	if u.Succeeded+u.Failed > 0 {
		x.calls = min(x.calls, int(u.Succeeded+u.Failed))
	}
	x.phases = wire.Phases{
		Environment: seconds(u.EnvironmentUs), Importing: seconds(u.ImportUs), Transfer: seconds(u.TransferUs),
		Computing: seconds(u.ComputeUs),
	}
	x.start = float64(t.AssignedMs-b.run.StartedMs)/1e3 + seconds(u.QueuedUs)
	x.end = max(0, x.start+seconds(u.BusyUs()))
	// A task of an earlier start counts only with what it has done since this one.
	for _, phase := range []*float64{&x.phases.Importing, &x.phases.Transfer, &x.phases.Computing} {
		before := min(*phase, max(0, -x.start))
		*phase, x.start = *phase-before, x.start+before
	}
	x.start = max(0, x.start)
	at := worker{node, u.Worker}
	b.rows[at] = append(b.rows[at], x)
	b.finished++
	b.reserved.add(t)
}

// arrange sorts the rows, and puts each running task into the first row of its node that was free at its start.
func (b *Builder) arrange() {
	byStart := func(x, y bar) int { return cmp.Compare(x.start, y.start) }
	for _, row := range b.rows {
		slices.SortFunc(row, byStart)
	}
	slots := map[uint32]uint32{}
	for _, n := range b.nodes {
		slots[n.Number] = n.Slots
	}
	for node, bars := range b.running {
		slices.SortFunc(bars, byStart)
		taken := uint32(0) // the rows up to this one have a running task
		for _, x := range bars {
			// A short task may have waited on the node until an earlier one had ended.
			at, free := worker{node, taken + 1}, math.Inf(1)
			for w := at; w.number <= max(slots[node], taken+1) && w.number <= maxRows && free > x.start; w.number++ {
				if end := lastEnd(b.rows[w]); end < free {
					at, free = w, end
				}
			}
			x.start = min(max(x.start, lastEnd(b.rows[at])), x.end)
			b.rows[at] = append(b.rows[at], x)
			for math.IsInf(lastEnd(b.rows[worker{node, taken + 1}]), 1) {
				taken++
			}
		}
	}
}

// lastEnd returns when the last task of a row has ended. That is infinite if it still runs.
func lastEnd(row []bar) float64 {
	switch {
	case len(row) == 0:
		return 0
	case row[len(row)-1].running:
		return math.Inf(1)
	}
	return row[len(row)-1].end
}

// lead returns for how long a task has waited although its worker was free since a time, and how much of that the
// node spent on the environment.
func (x *bar) lead(free float64) (waiting, environment float64) {
	waited := max(0, x.start-max(free, x.created))
	environment = min(waited, x.phases.Environment)
	return waited - environment, environment
}

// Window is the part of a timeline that somebody wants to see.
type Window struct {
	From, To float64 // To is 0 for the end of the run
	Width    int     // in pixels; 0 means no spans
}

// Build returns the timeline. Call it once.
func (b *Builder) Build(w Window, nodeName func(number uint32) string) wire.Timeline {
	b.arrange()
	w.To = max(w.From, cmp.Or(w.To, b.seconds))
	v := wire.Timeline{
		Bottleneck: b.bottleneck(), Notes: b.reserved.notes(), Seconds: b.seconds, From: w.From, To: w.To,
		Workers: []wire.WorkerRow{}, More: b.finished < b.run.Used.Tasks,
	}
	if w.Width == 0 {
		return v
	}
	workers := slices.SortedFunc(maps.Keys(b.rows), func(x, y worker) int {
		return cmp.Or(cmp.Compare(x.number, y.number), cmp.Compare(x.node, y.node))
	})
	workers = workers[:min(len(workers), maxRows)]
	perRow := max(1, min(w.Width/2, maxSpans/max(1, len(workers))))
	for _, at := range workers {
		v.Workers = append(v.Workers, wire.WorkerRow{
			Node: nodeName(at.node), Worker: int(at.number), Spans: spansOf(b.rows[at], w, (w.To-w.From)/float64(perRow)),
		})
	}
	slices.SortStableFunc(v.Workers, func(x, y wire.WorkerRow) int { return cmp.Compare(x.Node, y.Node) })
	return v
}

// spansOf returns the spans of a row that reach into a window. It joins those that begin within grain of each other.
func spansOf(row []bar, w Window, grain float64) []wire.Span {
	spans, free := []wire.Span{}, 0.0
	var longest *bar // of the last span
	finish := func() {
		if longest != nil {
			s := &spans[len(spans)-1]
			s.Task, s.Type = longest.id(), longest.taskType
			p := &s.Phases
			for _, n := range []*float64{&s.Start, &s.End, &p.Waiting, &p.Environment, &p.Importing, &p.Transfer, &p.Computing} {
				*n = math.Round(*n*1e6) / 1e6 // for shorter JSON
			}
		}
	}
	for i := range row {
		x := &row[i]
		// Starts are only exact to a few milliseconds, so bars may overlap a little.
		start, phases := max(x.start, free), x.phases
		end := start + x.length()
		if phases.Waiting, phases.Environment = x.lead(free); !x.running {
			start -= phases.Waiting + phases.Environment
		} else {
			phases = wire.Phases{}
		}
		if free = end; end < w.From || start > w.To {
			continue
		}
		if n := len(spans); n == 0 || x.running || end-spans[n-1].Start > grain {
			finish()
			spans, longest = append(spans, wire.Span{Start: start, End: start, Running: x.running}), x
		} else if x.length() > longest.length() {
			longest = x
		}
		s := &spans[len(spans)-1]
		phases.Waiting += start - s.End
		s.End, s.Tasks, s.Calls, s.Phases = end, s.Tasks+1, s.Calls+x.calls, plus(s.Phases, phases)
		if x.failed {
			s.Failed++
		}
	}
	finish()
	return spans
}

func plus(a, b wire.Phases) wire.Phases {
	return wire.Phases{
		Waiting: a.Waiting + b.Waiting, Environment: a.Environment + b.Environment, Importing: a.Importing + b.Importing,
		Transfer: a.Transfer + b.Transfer, Computing: a.Computing + b.Computing,
	}
}
