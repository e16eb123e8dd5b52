package placement

import (
	"slices"
	"testing"
	"time"

	"pytasks/fsm"
)

func cpus(n int) fsm.Amounts { return fsm.Amounts{CPU: 1000}.Times(n) }

// amounts returns some CPUs, memory in GB, and GPUs.
func amounts(cpus, memory float64, gpus int64) fsm.Amounts {
	return fsm.Amounts{CPU: int64(1000 * cpus), Memory: int64(1e9 * memory), GPUs: gpus}
}

// plain is the queue of tasks that need only pack p and one CPU.
var plain = fsm.QueueKey{Pack: "p", Needs: cpus(1)}

// worker returns a live worker with pack p and some CPUs, all but a few of them free, changed by
// opts.
func worker(number uint32, total, used int, opts ...func(*Worker)) *Worker {
	w := &Worker{
		Number: number, Capacity: cpus(total), Used: cpus(used), Slow: cpus(used), Alive: true,
		Packs: map[string]bool{"p": true},
	}
	w.Capacity.Memory = fsm.UnknownMemory
	for _, opt := range opts {
		opt(w)
	}
	return w
}

func short(w *Worker)                { w.Slow = fsm.Amounts{} }
func stuck(w *Worker)                { w.Stuck = true }
func slow(n int) func(*Worker)       { return func(w *Worker) { w.Slow = cpus(n) } }
func dead(w *Worker)                 { w.Alive = false }
func pressed(p uint8) func(*Worker)  { return func(w *Worker) { w.Pressure = p } }
func last(turn uint64) func(*Worker) { return func(w *Worker) { w.lastPicked = turn } }
func packs(names ...string) func(*Worker) {
	return func(w *Worker) {
		w.Packs = map[string]bool{}
		for _, name := range names {
			w.Packs[name] = true
		}
	}
}

func TestPick(t *testing.T) {
	for name, c := range map[string]struct {
		workers []*Worker
		ahead   int
		avoid   uint32
		want    uint32 // 0 means none
	}{
		"nobody there":                  {nil, 0, 0, 0},
		"the only one":                  {[]*Worker{worker(1, 1, 0)}, 0, 0, 1},
		"all slots taken":               {[]*Worker{worker(1, 2, 2), worker(2, 1, 1)}, 0, 0, 0},
		"least loaded":                  {[]*Worker{worker(1, 4, 3), worker(2, 4, 1), worker(3, 4, 2)}, 0, 0, 2},
		"least loaded by slots":         {[]*Worker{worker(1, 1, 0), worker(2, 8, 3)}, 0, 0, 2},
		"a small one in its turn":       {[]*Worker{worker(1, 1, 0), worker(2, 8, 7, last(2))}, 0, 0, 1},
		"equals take turns":             {[]*Worker{worker(1, 2, 1, last(9)), worker(2, 2, 1, last(8)), worker(3, 2, 1, last(10))}, 0, 0, 2},
		"a dead one is not asked":       {[]*Worker{worker(1, 8, 0, dead), worker(2, 2, 1)}, 0, 0, 2},
		"one without the pack neither":  {[]*Worker{worker(1, 8, 0, packs("q")), worker(2, 2, 1, packs("q", "p"))}, 0, 0, 2},
		"another than before":           {[]*Worker{worker(1, 8, 0), worker(2, 8, 7)}, 0, 1, 2},
		"the same if there is no other": {[]*Worker{worker(1, 8, 0), worker(2, 8, 8)}, 0, 1, 1},
		"but not beyond its slots":      {[]*Worker{worker(1, 8, 8), worker(2, 8, 8)}, 0, 1, 0},
		"pressure breaks a tie":         {[]*Worker{worker(1, 2, 1, pressed(200)), worker(2, 2, 1, pressed(100), last(5))}, 0, 0, 2},
		"pressure is not a whole slot":  {[]*Worker{worker(1, 2, 0, pressed(200)), worker(2, 2, 1)}, 0, 0, 1},
		"short ones wait ahead":         {[]*Worker{worker(1, 2, 5, short)}, 3, 0, 1},
		"but only so many":              {[]*Worker{worker(1, 2, 8, short)}, 3, 0, 0},
		"a free slot goes first":        {[]*Worker{worker(1, 2, 5, short), worker(2, 2, 1)}, 3, 0, 2},
		"long ones do not wait":         {[]*Worker{worker(1, 2, 2, short)}, 0, 0, 0},
		"nor short ones behind them":    {[]*Worker{worker(1, 2, 2, slow(2))}, 100, 0, 0},
		"nor any behind stuck slots":    {[]*Worker{worker(1, 2, 2, short, stuck)}, 100, 0, 0},
		"though a free slot is free":    {[]*Worker{worker(1, 2, 1, short, stuck)}, 100, 0, 1},
		"half the slots, half ahead":    {[]*Worker{worker(1, 2, 4, slow(1))}, 3, 0, 1},
		"and not more":                  {[]*Worker{worker(1, 2, 5, slow(1))}, 3, 0, 0},
	} {
		t.Run(name, func(t *testing.T) {
			a := &assigner{workers: c.workers, able: map[fsm.QueueKey][]*Worker{}}
			got := pick(a.ableTo(plain), plain, pace{ahead: c.ahead}, c.avoid, (*Worker).scoreFor)
			number := uint32(0)
			if got != nil {
				number = got.Number
			}
			if number != c.want {
				t.Errorf("got worker %d, want %d", number, c.want)
			}
		})
	}
}

// TestPickFillsInProportion checks that nodes with 1, 2 and 8 slots fill up at the same rate.
func TestPickFillsInProportion(t *testing.T) {
	ws := []*Worker{worker(1, 1, 0), worker(2, 2, 0), worker(3, 8, 0)}
	for i := range 11 {
		w := pick(ws, plain, pace{}, 0, (*Worker).scoreFor)
		if w == nil {
			t.Fatalf("no place for task %d of 11", i+1)
		}
		w.Used = w.Used.Plus(plain.Needs)
		for _, w := range ws { // i+1 of 11 CPUs are in use, and each node should have its share, within one and a half tasks
			running, total := float64(w.Used.CPU)/1000, float64(w.Capacity.CPU)/1000
			if share := float64(i+1) * total / 11; running > share+1.5 || running < share-1.5 {
				t.Errorf("after %d tasks worker %d with %v CPUs has %v", i+1, w.Number, total, running)
			}
		}
	}
	if w := pick(ws, plain, pace{}, 0, (*Worker).scoreFor); w != nil {
		t.Errorf("worker %d got more tasks than it has CPUs", w.Number)
	}
}

// TestPickByResources checks that tasks go only where there is enough of everything, and which of
// those nodes they prefer.
func TestPickByResources(t *testing.T) {
	has := func(number uint32, total, used fsm.Amounts, opts ...func(*Worker)) *Worker {
		w := &Worker{Number: number, Capacity: total, Used: used, Slow: used, Alive: true, Packs: map[string]bool{"p": true}}
		for _, opt := range opts {
			opt(w)
		}
		return w
	}
	lends := func(n int64) func(*Worker) { return func(w *Worker) { w.Lending.cpu = n } }
	for name, c := range map[string]struct {
		needs   fsm.Amounts
		pace    pace
		workers []*Worker
		want    uint32 // 0 means none
	}{
		"memory counts": {amounts(1, 6, 0), pace{}, []*Worker{
			has(1, amounts(8, 8, 0), amounts(1, 3, 0)),
			has(2, amounts(8, 8, 0), amounts(7, 2, 0)),
		}, 2},
		"fractions of a CPU fit":         {amounts(0.25, 0, 0), pace{}, []*Worker{has(1, amounts(1, 1, 0), amounts(0.75, 0, 0))}, 1},
		"as long as there is one":        {amounts(0.251, 0, 0), pace{}, []*Worker{has(1, amounts(1, 1, 0), amounts(0.75, 0, 0))}, 0},
		"without memory, it may be full": {amounts(1, 0, 0), pace{}, []*Worker{has(1, amounts(8, 1, 0), amounts(1, 1, 0))}, 1},
		"the node whose memory is less full": {amounts(1, 1, 0), pace{}, []*Worker{
			has(1, amounts(8, 8, 0), amounts(1, 6, 0)), has(2, amounts(8, 8, 0), amounts(3, 1, 0)),
		}, 2},
		"not the node with GPUs": {amounts(1, 0, 0), pace{}, []*Worker{
			has(1, amounts(8, 1, 2), amounts(0, 0, 0)), has(2, amounts(8, 1, 0), amounts(7, 0, 0)),
		}, 2},
		"unless the others are full": {amounts(1, 0, 0), pace{}, []*Worker{
			has(1, amounts(8, 1, 2), amounts(0, 0, 0)), has(2, amounts(8, 1, 0), amounts(8, 0, 0)),
		}, 1},
		"for short tasks, too": {amounts(1, 0, 0), pace{ahead: 50}, []*Worker{
			has(1, amounts(8, 1, 2), amounts(0, 0, 0)), has(2, amounts(8, 1, 0), amounts(9, 0, 0), short),
		}, 1},
		"a GPU": {amounts(1, 0, 1), pace{}, []*Worker{
			has(1, amounts(8, 1, 0), amounts(0, 0, 0)), has(2, amounts(8, 1, 1), amounts(1, 0, 1)),
			has(3, amounts(8, 1, 2), amounts(1, 0, 1)),
		}, 3},
		"short ones wait for a CPU": {amounts(1, 1, 0), pace{ahead: 2}, []*Worker{
			has(1, amounts(4, 16, 0), amounts(11, 11, 0), short),
		}, 1},
		"but not for memory": {amounts(1, 1, 0), pace{ahead: 2}, []*Worker{
			has(1, amounts(4, 8, 0), amounts(2, 8, 0), short),
		}, 0},
		"what a waiting task lends": {amounts(1, 0, 0), pace{}, []*Worker{
			has(1, amounts(1, 1, 0), amounts(1, 0, 0)), has(2, amounts(1, 1, 0), amounts(1, 0, 0), lends(1000)),
		}, 2},
	} {
		t.Run(name, func(t *testing.T) {
			queue := fsm.QueueKey{Pack: "p", Needs: c.needs}
			a := &assigner{workers: c.workers, able: map[fsm.QueueKey][]*Worker{}}
			number := uint32(0)
			if got := pick(a.ableTo(queue), queue, c.pace, 0, (*Worker).scoreFor); got != nil {
				number = got.Number
			}
			if number != c.want {
				t.Errorf("got worker %d, want %d", number, c.want)
			}
		})
	}
}

func TestTinyTasksGoToFewNodes(t *testing.T) {
	paceAfter := func(durations ...time.Duration) pace {
		var all taskDurations
		for _, d := range durations {
			all.record("p.f", d)
		}
		return all.pace("p.f", now)
	}
	tiny, short := paceAfter(99*time.Microsecond), paceAfter(5*time.Millisecond)
	for name, c := range map[string]struct {
		nodes, tasks int
		pace         pace
		wantUsed     int
	}{
		"one bunch":            {50, 40, tiny, 1},
		"three bunches":        {50, 100, tiny, 3},
		"more than all take":   {50, 5000, tiny, 50},
		"tasks of 5 ms spread": {50, 40, short, 40},
		"one slow call":        {50, 40, paceAfter(time.Microsecond, 20*time.Millisecond), 3},
		"a small cluster":      {7, 40, tiny, 7},
	} {
		used := map[uint32]bool{}
		a := &assigner{Placer: New(Config{}), able: map[fsm.QueueKey][]*Worker{}, paces: map[string]pace{"p.f": c.pace}}
		for i := range c.nodes {
			a.workers = append(a.workers, worker(uint32(i+1), 2, 0))
		}
		for range c.tasks {
			used[a.pick(plain, fsm.Key{}, "p.f", wishes{}).Number] = true
		}
		if len(used) != c.wantUsed {
			t.Errorf("%s: got %d nodes with tasks, want %d", name, len(used), c.wantUsed)
		}
	}
}

// TestShortTasksStayWithTheLeader sends one task after the other to three idle nodes.
func TestShortTasksStayWithTheLeader(t *testing.T) {
	for took, want := range map[time.Duration][]uint32{time.Millisecond: {1, 2, 2, 2}, time.Second: {1, 2, 3, 1}} {
		var durations taskDurations
		durations.record("p.f", took)
		placer, got := New(Config{Self: "leader"}), []uint32{}
		for range want {
			a := &assigner{Placer: placer, able: map[fsm.QueueKey][]*Worker{}, paces: map[string]pace{"p.f": durations.pace("p.f", now)}}
			for number := uint32(1); number <= 3; number++ {
				a.workers = append(a.workers, worker(number, 2, 0, func(w *Worker) { w.lastPicked = placer.lastPicked[number] }))
			}
			a.workers[1].ID = "leader"
			got = append(got, a.pick(plain, fsm.Key{}, "p.f", wishes{}).Number)
		}
		if !slices.Equal(got, want) {
			t.Errorf("tasks of %v went to the nodes %v, want %v", took, got, want)
		}
	}
}

// TestCanRun compares the labels of a worker with those that a queue requires.
func TestCanRun(t *testing.T) {
	w := &Worker{Packs: map[string]bool{"p": true, "p@1": true}, Labels: map[string]string{"zone": "eu", "gpu": "yes"}}
	for key, want := range map[[2]string]bool{
		{"p"}: true, {"p@1"}: true, {"q"}: false, {"p", "zone=eu"}: true, {"p@1", "gpu=yes,zone=eu"}: true, {"p", "zone=us"}: false,
		{"p", "gpu=yes,zone=us"}: false, {"q", "zone=eu"}: false, {"p", "rack=1"}: false, {"p", "gpu=ye"}: false, {"p", "zone=eu2"}: false,
	} {
		if got := w.canRun(fsm.QueueKey{Pack: key[0], Where: key[1]}); got != want {
			t.Errorf("canRun(%q) = %v, want %v", key, got, want)
		}
	}
}

var now = time.Unix(1000, 0)

func (t *taskDurations) record(taskType string, d time.Duration) {
	var r runs
	r.add(d)
	t.recordRuns(taskType, r, now)
}

func TestPaceAhead(t *testing.T) {
	for name, c := range map[string]struct {
		runs []time.Duration
		want int
	}{
		"not known":            {nil, 0},
		"long":                 {[]time.Duration{time.Second}, 0},
		"just short":           {[]time.Duration{MaxShortTask}, 7},
		"short":                {[]time.Duration{time.Millisecond}, 150},
		"very short":           {[]time.Duration{time.Microsecond}, maxAhead},
		"no time at all":       {[]time.Duration{0}, maxAhead},
		"one long among short": {[]time.Duration{time.Millisecond, time.Millisecond, time.Second}, 0},
	} {
		t.Run(name, func(t *testing.T) {
			var p taskDurations
			for _, d := range c.runs {
				p.record("p.f", d)
			}
			if got := p.pace("p.f", now).ahead; got != c.want {
				t.Errorf("got %d ahead, want %d", got, c.want)
			}
			if got := p.pace("p.other", now).ahead; got != 0 {
				t.Errorf("another type: got %d ahead, want 0", got)
			}
		})
	}
}

// TestDurationsForget checks that a type counts as short again after enough short runs.
func TestDurationsForget(t *testing.T) {
	var p taskDurations
	p.record("p.f", time.Second)
	for range 100 {
		p.record("p.f", time.Millisecond)
	}
	if got := p.pace("p.f", now).ahead; got < 90 {
		t.Errorf("got %d ahead after 100 runs of 1 ms, want about 150", got)
	}
}

func TestPaceSlow(t *testing.T) {
	var p taskDurations
	p.record("p.short", time.Millisecond)
	p.record("p.long", time.Second)
	one := fsm.Amounts{CPU: 1000}
	load := fsm.Load{{Type: "p.short", Needs: one}: 100, {Type: "p.long", Needs: one.Times(2)}: 2, {Type: "p.new", Needs: one}: 3}
	placer := New(Config{State: loadedState{load: load}})
	placer.durations.byType, placer.reservations.byNode = p.byType, map[uint32]fsm.QueueKey{1: plain}
	w := placer.newAssigner([]Worker{{Number: 1}}, now).workers[0]
	if got, want := w.Slow, one.Times(7); got != want {
		t.Errorf("got %v, want %v: the long and the unknown ones", got, want)
	}
	if got, want := w.Lasting, one.Times(3); got != want {
		t.Errorf("got %v, want %v: the unknown ones", got, want)
	}
	for taskType, want := range map[string]bool{"p.short": true, "p.long": true, "p.new": false} {
		if got := p.pace(taskType, now).brief; got != want {
			t.Errorf("%s is brief: %v, want %v", taskType, got, want)
		}
	}
}

// loadedState has some tasks on node 1, and a pending one.
type loadedState struct {
	State
	load fsm.Load
}

func (s loadedState) NodeLoadByPriority(uint32) fsm.Load { return s.load }
func (loadedState) PendingCounts() map[fsm.QueueKey]int  { return map[fsm.QueueKey]int{plain: 1} }
func (loadedState) TypeLimits() []fsm.LimitUse           { return nil }
