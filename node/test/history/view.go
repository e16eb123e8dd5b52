package history

import (
	"cmp"
	"maps"
	"slices"
)

// view is a history grouped by task.
type view struct {
	h      *History      // without the operations of chains
	chains map[int][]*Op // those, in order
	tasks  map[string]*task
	ids    []string           // of tasks, sorted
	lists  []*Op              // successful lists
	down   map[string][]int64 // times when the processes of a node ended, in order
	end    int64              // when the last operation ended
}

// task is everything about one task id.
type task struct {
	id           string
	request      *Task // nil if no submit of the task is known
	acknowledged *Op   // the first acknowledged submit, or nil
	submits      []*Op // without rejected ones
	cancels      []*Op // all
	reads        []*Op // with a record, including submits that waited; in the order of their return
	runs         []*run
}

// run is the code of one attempt, from the journals.
type run struct {
	Entry          // the start, with At relative to the recorder's start
	ended   int64  // when it ended, if outcome is not ""
	outcome string // how it ended; "" means the journal has no end
	saved   int    // the last step whose checkpoint was acknowledged
}

func newView(h *History, journal []Entry) *view {
	v := &view{tasks: map[string]*task{}, down: map[string][]int64{}, chains: map[int][]*Op{}}
	h, journal = v.takeChains(*h, journal)
	v.h = h
	numbers := v.numbers()
	for i := range h.Ops {
		v.add(&h.Ops[i], numbers)
	}
	for _, e := range h.Events {
		if e.Kind == Down {
			v.down[e.Node] = append(v.down[e.Node], e.At)
		}
	}
	for _, at := range v.down {
		slices.Sort(at)
	}
	v.addRuns(journal)
	for id, t := range v.tasks {
		v.ids = append(v.ids, id)
		slices.SortStableFunc(t.reads, func(a, b *Op) int { return cmp.Compare(a.Return, b.Return) })
		slices.SortStableFunc(t.runs, func(a, b *run) int { return cmp.Compare(a.At, b.At) })
	}
	slices.Sort(v.ids)
	return v
}

// takeChains fills v.chains, and returns the history and the journal without them.
func (v *view) takeChains(h History, journal []Entry) (*History, []Entry) {
	chained := map[int]bool{} // numbers of tasks
	for i := range h.Ops {
		if op := &h.Ops[i]; op.Chain != 0 {
			v.chains[op.Chain] = append(v.chains[op.Chain], op)
			chained[op.Tasks[0].N] = op.Kind == Submit
		}
	}
	h.Ops = slices.DeleteFunc(slices.Clone(h.Ops), func(op Op) bool { return op.Chain != 0 })
	return &h, slices.DeleteFunc(slices.Clone(journal), func(e Entry) bool { return chained[e.N] })
}

// numbers returns the ids of the tasks with each number, as far as clients know them.
func (v *view) numbers() map[int][]string {
	ids := map[int][]string{}
	learn := func(n int, id string) {
		if n > 0 && id != "" && !slices.Contains(ids[n], id) {
			ids[n] = append(ids[n], id)
		}
	}
	for i := range v.h.Ops {
		op := &v.h.Ops[i]
		for _, t := range op.Tasks {
			if op.Outcome != Refused {
				learn(t.N, t.ID)
			}
		}
		for _, l := range op.Listed {
			learn(l.N, l.ID)
		}
	}
	return ids
}

func (v *view) add(op *Op, numbers map[int][]string) {
	v.end = max(v.end, op.Return)
	switch op.Kind {
	case Submit, Batch:
		if op.Outcome == Refused {
			return
		}
		for i := range op.Tasks {
			asked := &op.Tasks[i]
			ids := []string{asked.ID}
			if op.Outcome == Unknown { // it may have created any task with its number
				ids = numbers[asked.N]
			}
			for _, id := range ids {
				t := v.task(id)
				t.submits = append(t.submits, op)
				if t.request == nil || op.Outcome == OK && t.acknowledged == nil {
					t.request = asked
				}
				if op.Outcome == OK && (t.acknowledged == nil || op.Return < t.acknowledged.Return) {
					t.acknowledged = op
				}
				if op.Record != nil {
					t.reads = append(t.reads, op)
				}
			}
		}
	case Read, Wait:
		if t := v.task(op.Tasks[0].ID); op.Record != nil {
			t.reads = append(t.reads, op)
		}
	case Cancel:
		t := v.task(op.Tasks[0].ID)
		t.cancels = append(t.cancels, op)
	case List:
		if op.Outcome == OK {
			v.lists = append(v.lists, op)
		}
	}
}

func (v *view) task(id string) *task {
	t := v.tasks[id]
	if t == nil {
		t = &task{id: id}
		v.tasks[id] = t
	}
	return t
}

// addRuns combines the starts and ends in the journals.
func (v *view) addRuns(journal []Entry) {
	type name struct {
		task    string
		attempt int
		node    string
	}
	under := map[name]*run{}
	for _, e := range journal {
		e.At -= v.h.Start
		at := name{e.Task, e.Attempt, e.Node}
		if e.End == "" {
			r := &run{Entry: e}
			under[at] = r
			t := v.task(e.Task)
			t.runs = append(t.runs, r)
		} else if r := under[at]; r != nil && e.End == EndStep {
			r.saved = e.Step
		} else if r != nil {
			r.ended, r.outcome = e.At, e.End
		}
	}
}

// nodes returns the nodes that got requests, except for those that are gone for good.
func (v *view) nodes(o Options) []string {
	seen := map[string]bool{}
	for i := range v.h.Ops {
		seen[v.h.Ops[i].Node] = true
	}
	for _, gone := range o.Gone {
		delete(seen, gone)
	}
	return slices.Sorted(maps.Keys(seen))
}

// last returns the final record of a task as it was first read, or nil.
func (t *task) last() *Record {
	for _, op := range t.reads {
		if op.Record.Final() {
			return op.Record
		}
	}
	return nil
}

// endOf returns when a run had certainly ended, either by itself or with its node. ok is false if
// that is unknown.
func (v *view) endOf(r *run) (at int64, ok bool) {
	if r.outcome != "" {
		return r.ended, true
	}
	i, _ := slices.BinarySearch(v.down[r.Node], r.At)
	if i == len(v.down[r.Node]) {
		return 0, false
	}
	return v.down[r.Node][i], true
}
