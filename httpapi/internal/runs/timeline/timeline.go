// Package timeline arranges the attempts of a run by worker and time, and finds out what has held the run up. It does
// no I/O. All times are in seconds after the start of the run.
package timeline

import (
	"cmp"
	"maps"
	"math"
	"slices"
	"strings"
	"unique"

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

type interval struct{ start, end float64 }

func (i interval) length() float64 { return i.end - i.start }

// bar is the time in which one attempt had a worker, or its result was copied to other nodes.
type bar struct {
	interval
	life    interval    // of its task, from the submission
	ready   float64     // when it had its inputs, and any delay was over
	free    float64     // when its worker had ended the attempt before it
	copying float64     // the part of Transfer at its end, in which the worker was free again
	phases  wire.Phases // without Waiting; its Environment was before start

	node               uint32
	key                fsm.Key
	customID, taskType string
	after              []string // the ids of the tasks that it has waited for
	calls              int
	failed, running    bool
	wasted             bool // it has failed or was lost, and is not the outcome of its task's code
}

func (b *bar) id() string { return cmp.Or(b.customID, b.key.String()) }

type worker struct{ node, number uint32 }

// Builder collects the tasks of a run.
type Builder struct {
	run     *fsm.RunState
	seconds float64
	nodes   []*fsm.Node

	rows     map[worker][]bar
	unplaced []bar      // only the attempt that has finished a task says which worker it had
	lives    []interval // of all tasks
	pauses   []interval // between a wasted attempt and the next one
	finished int64
	reserved reserved
}

// New returns a Builder for a run that has taken so many seconds so far. nodes are those of the cluster.
func New(run *fsm.RunState, seconds float64, nodes []*fsm.Node) *Builder {
	return &Builder{run: run, seconds: seconds, nodes: nodes, rows: map[worker][]bar{}}
}

func (b *Builder) since(ms int64) float64 { return max(0, float64(ms-b.run.StartedMs)/1e3) }

// Add adds all attempts of a task of the run. It keeps no part of t.
func (b *Builder) Add(t *fsm.Task) {
	life := interval{b.since(t.CreatedMs), b.seconds}
	if t.Status.Final() {
		if life.end = b.since(t.FinishedMs); t.FinishedMs < b.run.StartedMs {
			return
		}
	}
	b.lives = append(b.lives, life)
	x := bar{
		life: life, key: fsm.Key(t.Key), customID: strings.Clone(t.CustomId), taskType: unique.Make(t.Type).Value(),
		calls: int(t.Calls), ready: b.since(max(t.CreatedMs, t.DueMs)),
	}
	if len(t.After) > 0 && t.DueMs <= t.CreatedMs { // it was assigned as soon as it had its inputs
		x.ready = b.since(t.AssignedMs)
	}
	for i, p := range t.PastAttempts {
		past := x
		past.interval, past.node = interval{b.since(p.StartMs), b.since(p.EndMs)}, p.Node
		past.ready, past.failed, past.wasted = past.start, p.Reason != fsm.ReasonAgain, p.Reason != fsm.ReasonAgain
		x.ready = max(x.ready, past.end)
		if pause := (interval{past.end, x.ready}); past.wasted {
			if i+1 < len(t.PastAttempts) {
				pause.end = b.since(t.PastAttempts[i+1].StartMs)
			}
			b.pauses = append(b.pauses, interval{pause.start, min(pause.end, life.end)})
		}
		if past.end > 0 {
			b.unplaced = append(b.unplaced, past)
		}
	}
	for _, id := range t.After {
		x.after = append(x.after, strings.Clone(id))
	}
	x.start, x.node = b.since(t.AssignedMs), t.NodeBoot.GetNode()
	x.end, x.failed, x.running = max(x.start, life.end), t.Status == fsm.Status_FAILURE, t.Status == fsm.Status_STARTED
	if t.Usage != nil {
		b.addMeasured(x, t)
	} else if x.wasted = x.failed && t.Reason == fsm.ReasonWorkerLost; x.wasted || x.running {
		b.unplaced = append(b.unplaced, x)
	}
}

// addMeasured adds the attempt that has finished a task, with the phases that the sums of the run have.
func (b *Builder) addMeasured(x bar, t *fsm.Task) {
	var used fsm.Used
	t.SetUsed(&used)
	u, seconds := t.Usage, func(us int64) float64 { return float64(us) / 1e6 }
	if t.Open {
		x.calls = int(u.Succeeded + u.Failed)
	} else if u.Succeeded+u.Failed > 0 {
		x.calls = min(x.calls, int(u.Succeeded+u.Failed))
	}
	x.phases = wire.Phases{
		Environment: seconds(used.EnvironmentUs), Importing: seconds(used.ImportUs), Transfer: seconds(used.TransferUs),
		Computing: seconds(used.ComputeUs),
	}
	x.copying = seconds(used.TransferUs - u.TransferUs)
	x.start = float64(t.AssignedMs-b.run.StartedMs)/1e3 + seconds(u.QueuedUs)
	x.end = max(0, x.start+seconds(u.BusyUs())+x.copying)
	// A task of an earlier start counts only with what it has done since this one.
	for _, phase := range []*float64{&x.phases.Importing, &x.phases.Transfer, &x.phases.Computing} {
		before := min(*phase, max(0, -x.start))
		*phase, x.start = *phase-before, x.start+before
	}
	x.start = max(0, x.start)
	at := worker{x.node, u.Worker}
	b.rows[at] = append(b.rows[at], x)
	b.finished++
	b.reserved.add(t)
}

func byStart(x, y bar) int { return cmp.Compare(x.start, y.start) }

// arrange gives each attempt a row, and sorts the rows.
func (b *Builder) arrange() {
	size := map[uint32]uint32{} // how many workers each node has
	for _, n := range b.nodes {
		size[n.Number] = n.Slots
	}
	for at, row := range b.rows {
		slices.SortFunc(row, byStart)
		size[at.node] = max(size[at.node], at.number)
	}
	// The record has only when an attempt was assigned, and it may have waited on the node. So it gets the longest time
	// in which one of the node's workers had nothing else.
	slices.SortFunc(b.unplaced, byStart)
	placed := map[worker][]bar{}
	for _, x := range b.unplaced {
		at, best := worker{x.node, 1}, interval{x.end, x.end}
		if x.running { // it needs a row, even if all have a running attempt
			at.number = size[x.node] + 1
		}
		for w := (worker{x.node, 1}); w.number <= min(max(1, size[x.node]), maxRows) && best != x.interval; w.number++ {
			within := interval{max(x.start, lastEnd(placed[w])), x.end}
			if x.running {
				within.start = max(within.start, lastEnd(b.rows[w]))
			}
			if gap := longestGap(b.rows[w], within); gap.length() > best.length() {
				at, best = w, gap
			}
		}
		if x.running && at.number > size[x.node] {
			best = x.interval
		}
		if x.interval = best; !x.running {
			x.phases.Computing = x.length()
		}
		placed[at], size[x.node] = append(placed[at], x), max(size[x.node], at.number)
	}
	for at, bars := range placed {
		b.rows[at] = append(b.rows[at], bars...)
		slices.SortStableFunc(b.rows[at], byStart)
	}
	for _, row := range b.rows {
		for i := 1; i < len(row); i++ {
			row[i].free = max(row[i-1].free, row[i-1].end-row[i-1].copying)
		}
	}
}

// longestGap returns the longest part of an interval in which the worker of a sorted row was free.
func longestGap(row []bar, within interval) (longest interval) {
	i, _ := slices.BinarySearchFunc(row, bar{interval: within}, byStart)
	for i = max(0, i-1); within.length() > longest.length(); i++ {
		gap := within
		if within.start = within.end; i < len(row) {
			gap.end, within.start = min(gap.end, row[i].start), max(gap.start, row[i].end-row[i].copying)
		}
		if gap.length() > longest.length() {
			longest = gap
		}
	}
	return longest
}

// lastEnd returns when the last attempt of a row has ended.
func lastEnd(row []bar) float64 {
	if len(row) == 0 {
		return 0
	}
	return row[len(row)-1].end
}

// spread moves each attempt that began while the result before it was copied to a row after those of the workers.
func (b *Builder) spread() {
	var moved []bar
	last := map[uint32]uint32{}
	for at, row := range b.rows {
		kept := row[:0]
		for _, x := range row {
			if n := len(kept); n > 0 && kept[n-1].copying > 0 && kept[n-1].end > x.start {
				moved = append(moved, x)
			} else {
				kept = append(kept, x)
			}
		}
		b.rows[at], last[at.node] = kept, max(last[at.node], at.number)
	}
	slices.SortFunc(moved, byStart)
	for _, x := range moved {
		at := worker{x.node, last[x.node] + 1}
		for at.number <= maxRows && lastEnd(b.rows[at]) > x.start {
			at.number++
		}
		b.rows[at] = append(b.rows[at], x)
	}
}

// lead returns for how long an attempt has waited since a time although its worker was free, and how much of that the
// node spent on the environment.
func (x *bar) lead(since float64) (waiting, environment float64) {
	waited := max(0, x.start-max(since, x.free, x.ready))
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
	b.spread()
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
	var longest float64 // of the bars in the last span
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
			spans = append(spans, wire.Span{Start: start, End: start, Running: x.running})
		}
		s := &spans[len(spans)-1]
		if s.Tasks == 0 || x.length() > longest {
			s.Task, s.Type, longest = x.id(), x.taskType, x.length()
		}
		phases.Waiting += start - s.End
		s.End, s.Tasks, s.Calls, s.Phases = end, s.Tasks+1, s.Calls+x.calls, plus(s.Phases, phases)
		if x.failed {
			s.Failed++
		}
	}
	for i := range spans {
		s, p := &spans[i], &spans[i].Phases
		for _, n := range []*float64{&s.Start, &s.End, &p.Waiting, &p.Environment, &p.Importing, &p.Transfer, &p.Computing} {
			*n = math.Round(*n*1e6) / 1e6 // for shorter JSON
		}
	}
	return spans
}

func plus(a, b wire.Phases) wire.Phases {
	return wire.Phases{
		Waiting: a.Waiting + b.Waiting, Environment: a.Environment + b.Environment, Importing: a.Importing + b.Importing,
		Transfer: a.Transfer + b.Transfer, Computing: a.Computing + b.Computing,
	}
}
