package stories

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"pytasks/node/test/history"
)

// example is a run in which the cluster keeps all its promises. Each test breaks one of them.
type example struct {
	Record
	journal []history.Entry
	// The stories of the record.
	rerun, cached, cachedByOther, cachedWorkflow, running, rate, flood *Story
}

// start is when all stories of the example begin.
var start = time.Date(2030, 1, 1, 0, 0, 0, 0, time.UTC)

func newExample() *example {
	e := new(example)
	e.addRerun()
	e.cached, e.cachedByOther = e.addCached(quietUser), e.addCached("busy1")
	e.addCachedWorkflow()
	e.addLimits()
	e.addWebhooks()
	return e
}

func (e *example) addStory(user string, inputs ...int) *Story {
	tag := fmt.Sprint("story-", len(e.Stories))
	s := &Story{User: user, Quiet: user == quietUser, Tag: tag, Sent: start, Inputs: inputs}
	e.Stories = append(e.Stories, s)
	return s
}

// ran returns a task that has run from one second after the start to another, and adds it to the journal.
func (e *example) ran(s *Story, n, from, to int) Task {
	id := fmt.Sprint("task-", len(e.journal)/2)
	at := func(second int) int64 { return start.Add(time.Duration(second) * time.Second).UnixNano() }
	e.journal = append(e.journal,
		history.Entry{At: at(from), Task: id, Attempt: 1, N: n},
		history.Entry{At: at(to), Task: id, Attempt: 1, N: n, End: history.EndOK})
	return Task{ID: id, Owner: s.User, Status: success, N: n, Result: Result{valueOf(n), id, 1}}
}

// ranPart is ran for a part of a step.
func (e *example) ranPart(s *Story, step string, part, n int) Task {
	t := e.ran(s, n, 0, 1)
	t.Step, t.Part = step, &part
	return t
}

// copyOf returns a task that has got its result from the cache.
func copyOf(t Task) Task {
	t.ID, t.Cached = t.ID+"-copy", true
	return t
}

// finishWorkflow runs the steps after the first one. It returns the workflow and all its tasks that ran.
func (e *example) finishWorkflow(s *Story, first ...Task) (*Workflow, []Task) {
	w := &Workflow{ID: s.Tag, Status: success, Steps: []Step{
		{firstStep, success, nil}, {secondStep, success, nil}, {sumStep, success, nil}, {alarmStep, skipped, nil},
	}}
	sum := Task{ID: s.Tag + "-sum", Owner: s.User, Status: success, Step: sumStep, Result: Result{Task: s.Tag + "-sum"}}
	tasks := slices.Clone(first)
	for i, t := range first {
		second := e.ranPart(s, secondStep, i, t.Result.Value)
		w.Steps[0].Result, w.Steps[1].Result = append(w.Steps[0].Result, t.Result), append(w.Steps[1].Result, second.Result)
		sum.Result.Value += second.Result.Value
		tasks = append(tasks, second)
	}
	w.Steps[2].Result = Results{sum.Result}
	return w, append(tasks, sum)
}

// addRerun adds a workflow whose second part fails and runs again.
func (e *example) addRerun() {
	s := e.addStory(quietUser, 1, 2)
	s.Failing = []int{2}
	good, failed := e.ranPart(s, firstStep, 0, 1), e.ranPart(s, firstStep, 1, 2)
	failed.Status, failed.Reason, failed.Result = failure, "error", Result{}
	step := Task{ID: "step", Owner: s.User, Status: failure, Reason: "parts", Step: firstStep}
	first := &Workflow{ID: s.Tag, Status: failure, Steps: []Step{
		{firstStep, failure, nil}, {secondStep, skipped, nil}, {sumStep, skipped, nil},
		{alarmStep, success, Results{{Value: valueOf(0)}}},
	}}
	second, tasks := e.finishWorkflow(s, good, e.ranPart(s, firstStep, 1, 2))
	tasks = append(tasks, failed, step)
	s.Runs = []Run{
		{Request: Submit, Workflow: first, Tasks: []Task{good, failed, step}},
		{Request: RerunFailed, Workflow: second, Tasks: tasks},
	}
	s.Later, s.Deleted = new(slices.Clone(tasks)), true
	e.rerun = s
}

// addCached adds a call and its repetition.
func (e *example) addCached(user string) *Story {
	s := e.addStory(user, 10)
	t := e.ran(s, 10, 0, 1)
	s.Cache, s.Runs = true, []Run{{Request: Submit, Tasks: []Task{t}}, {Request: Repeat, Tasks: []Task{t, copyOf(t)}}}
	return s
}

// addCachedWorkflow adds a workflow and its repetition. The second run lists the part of the first step, that
// of the second step and the sum, and then their copies.
func (e *example) addCachedWorkflow() {
	s := e.addStory("busy1", 20)
	w, tasks := e.finishWorkflow(s, e.ranPart(s, firstStep, 0, 20))
	both := slices.Clone(tasks)
	for _, t := range tasks {
		both = append(both, copyOf(t))
	}
	s.Cache = true
	s.Runs = []Run{{Request: Submit, Workflow: w, Tasks: tasks}, {Request: Repeat, Workflow: w, Tasks: both}}
	e.cachedWorkflow = s
}

// addLimits adds tasks that use all that their limits allow.
func (e *example) addLimits() {
	s := e.addStory("busy1", 31, 32, 33)
	s.Limit = &Limit{Key: "k", Running: 2}
	s.Runs = []Run{{Request: Submit, Tasks: []Task{e.ran(s, 31, 0, 5), e.ran(s, 32, 0, 9), e.ran(s, 33, 5, 9)}}}
	e.running = s
	s = e.addStory("busy1", 41, 42, 43)
	s.Limit = &Limit{Key: "k", Starts: 1, Period: 10 * time.Second}
	s.Runs = []Run{{Request: Submit, Tasks: []Task{e.ran(s, 41, 9, 9), e.ran(s, 42, 9, 9), e.ran(s, 43, 10, 10)}}}
	e.rate = s
}

// addWebhooks adds a flood of three tasks. The first event is no longer kept, and the last one is refused.
func (e *example) addWebhooks() {
	e.flood = e.addStory("busy2", 51, 52, 53)
	e.flood.Flood = true
	old, good := Event{ID: "1-1", Tags: []string{floodTag}}, Event{ID: "2-1", Tags: []string{floodTag}}
	refused := Event{ID: "3-1", Tags: []string{floodTag, refusedTag}}
	ofDeleted := Event{ID: "4-1", Task: "step", Workflow: "w", Tags: []string{e.rerun.Tag}}
	e.KeptEvents = []Event{good, refused}
	add := func(name string, counts Counts, taken ...Event) {
		h := &Webhook{
			Name: name, Picky: name == pickyHook, Counts: counts, Offered: map[string]Event{}, Taken: map[string]bool{},
		}
		for _, event := range taken {
			h.Offered[event.ID], h.Taken[event.ID] = event, true
		}
		e.Webhooks = append(e.Webhooks, h)
	}
	add(steadyHook, Counts{Accepted: 5}, old, good, refused, ofDeleted, Event{ID: "4-2", Workflow: "w"})
	add(flakyHook, Counts{Accepted: 2, Dropped: 1}, good, refused)
	add(pickyHook, Counts{Accepted: 1, Retrying: 1, Dropped: 1}, good)
}

// last returns the last run of a story.
func last(s *Story) *Run { return &s.Runs[len(s.Runs)-1] }

// runInstead lets the i-th task of the last run compute its result, instead of getting it from the cache.
func runInstead(s *Story, i int) {
	t := &last(s).Tasks[i]
	t.Cached, t.Result.Task = false, t.ID
}

func TestCheckAccepts(t *testing.T) {
	for name, change := range map[string]func(e *example){
		"the example": func(*example) {},
		"a miss after the result was deleted": func(e *example) {
			runInstead(e.cachedByOther, 1)
			forget(e.cachedByOther, 0)
		},
		"a busy user's workflow is gone": func(e *example) { last(e.cachedWorkflow).Workflow.Status = Gone },
		"a busy user's step is gone":     func(e *example) { last(e.cachedWorkflow).Workflow.Steps[0].Status = unknown },
		"a full queue for a busy user":   func(e *example) { e.flood.QueueFull = 1 },
		"a task that lost its nodes":     func(e *example) { fail(e.running, 0, failure, "worker_lost") },
		"an attempt that did not count":  func(e *example) { e.ran(e.running, 33, 0, 9) },
		"a start too soon after clocks were set": func(e *example) {
			e.rate.Sent, e.ClocksSet = start.Add(time.Second), start.Add(time.Second)
		},
		"a purge while a rerun starts": func(e *example) {
			fail(e.rerun, 4, failure, "input")
			e.rerun.Quiet = false
		},
		"a second step that was asked for": func(e *example) {
			e.rerun.Runs[0].Tasks = append(e.rerun.Runs[0].Tasks, last(e.rerun).Tasks[2])
			e.ran(e.rerun, valueOf(1), 5, 6)
			last(e.rerun).Request = RerunSecond
		},
	} {
		t.Run(name, func(t *testing.T) {
			e := newExample()
			change(e)
			if got := Check(&e.Record, e.journal); len(got) > 0 {
				t.Errorf("got the violations %q, want none", got)
			}
		})
	}
}

// forget removes the i-th task from the last run of a story.
func forget(s *Story, i int) { last(s).Tasks = slices.Delete(last(s).Tasks, i, i+1) }

// fail changes how the i-th task of the last run has ended.
func fail(s *Story, i int, status, reason string) {
	t := &last(s).Tasks[i]
	t.Status, t.Reason, t.Result = status, reason, Result{}
}

func TestCheckFinds(t *testing.T) {
	for _, test := range []struct {
		name   string
		change func(e *example)
		want   string
	}{
		{"work that never ends", func(e *example) { e.rate.Stuck = "2 tasks never ended" }, "2 tasks never ended"},
		{"a wrong result", func(e *example) { last(e.rate).Tasks[0].Result.Value++ }, "has the value"},
		{"a wrong result of a part", func(e *example) { last(e.rerun).Tasks[2].Result.Value++ }, "has the value"},
		{"a wrong cached result", func(e *example) { last(e.cached).Tasks[1].Result.Value++ }, "has the value"},
		{"a task too many", func(e *example) { last(e.rate).Tasks[0].N = 99 }, "nobody asked for"},
		{"a part too many", func(e *example) { last(e.rerun).Tasks[0].Part = new(2) }, "nobody asked for"},
		{"a failure without a cause", func(e *example) { fail(e.rate, 0, failure, "error") }, `reason "error"`},
		{"a part that fails again", func(e *example) { fail(e.rerun, 1, failure, "error") }, `reason "error"`},
		{"a step without its input", func(e *example) { fail(e.rerun, 4, failure, "input") }, `reason "input"`},
		{"a rerun that should have been refused", func(e *example) {
			fail(e.rerun, 4, failure, "input")
			e.rerun.Quiet, last(e.rerun).PartsGone = false, true
		}, `reason "input"`},
		{"a cancel by nobody", func(e *example) { fail(e.rate, 0, revoked, "cancelled") }, `reason "cancelled"`},
		{"a part that goes on", func(e *example) { fail(e.cachedWorkflow, 3, "STARTED", "") }, "is STARTED"},
		{"swapped parts", func(e *example) { slices.Reverse(last(e.rerun).Workflow.Steps[1].Result) }, "step second"},
		{"a wrong sum", func(e *example) { last(e.rerun).Workflow.Steps[2].Result[0].Value++ }, "step sum"},
		{"a step without its result", func(e *example) { last(e.rerun).Workflow.Steps[0].Result = nil }, "step first"},
		{"a success with a failed step", func(e *example) { e.rerun.Runs[0].Workflow.Status = success }, "its steps are"},
		{"a failure without a failed step", func(e *example) { last(e.rerun).Workflow.Status = failure }, "its steps are"},
		{"a workflow cancelled by nobody", func(e *example) { last(e.rerun).Workflow.Status = revoked }, "its steps are"},
		{"a missing alarm", func(e *example) { e.rerun.Runs[0].Workflow.Steps[3].Status = skipped }, "its steps are"},
		{"a part that runs again", func(e *example) { e.ran(e.rerun, 1, 5, 6) }, "part 0 of step first had succeeded"},
		{"a task that misses the cache", func(e *example) { runInstead(e.cached, 1) }, `step "" did not get`},
		{"a part that misses the cache", func(e *example) { runInstead(e.cachedWorkflow, 4) }, `step "second" did not get`},
		{"a step that misses the cache", func(e *example) { runInstead(e.cachedWorkflow, 5) }, `step "sum" did not get`},
		{
			"another user's result",
			func(e *example) { last(e.cached).Tasks[1].Result = last(e.cachedByOther).Tasks[0].Result }, "of busy1",
		},
		{"a cached result unasked", func(e *example) { e.cached.Cache = false }, "without the option cache"},
		{"a cached result unmarked", func(e *example) { last(e.cached).Tasks[1].Cached = false }, "cached is false"},
		{"too many at once", func(e *example) { last(e.running).Tasks[2] = e.ran(e.running, 33, 4, 9) }, "3 tasks with"},
		{"too many of two users", func(e *example) {
			s := e.addStory("busy2", 34)
			s.Limit, s.Runs = e.running.Limit, []Run{{Tasks: []Task{e.ran(s, 34, 1, 2)}}}
		}, "3 tasks with the limit k=2"},
		{"a start too soon", func(e *example) { e.rate.Sent = start.Add(time.Second) }, "3 tasks started within 9s"},
		{"a full queue for the quiet user", func(e *example) { e.cached.QueueFull = 1 }, "the queue is full"},
		{"a refused rerun of the quiet user", func(e *example) { last(e.rerun).Refused = "invalid" }, "was refused"},
		{"a lost workflow", func(e *example) { last(e.rerun).Workflow.Status = Gone }, "workflow was deleted"},
		{"a result lost at once", func(e *example) { forget(e.cached, 0) }, "has 1 of its 2 tasks"},
		{"a result lost later", func(e *example) { *e.rerun.Later = (*e.rerun.Later)[1:] }, "task-0 was deleted"},
		{"a read of another's task", func(e *example) { e.flood.Foreign = []string{"of quiet"} }, "had access"},
		{"another's task in a list", func(e *example) { last(e.rate).Tasks[0].Owner = "busy2" }, `belongs to "busy2"`},
		{"remains of a workflow", func(e *example) { e.rerun.Remains = []string{"task step"} }, "remain after"},
		{"a kept event is missing", func(e *example) { delete(e.Webhooks[1].Taken, "3-1") }, "flaky did not get 1 of 2"},
		{"refused events block others", func(e *example) { delete(e.Webhooks[2].Taken, "2-1") }, "picky did not get"},
		{"an event accepted twice", func(e *example) { e.Webhooks[0].Accepted++ }, "its receiver accepted 5"},
		{"a lost event is not counted", func(e *example) { e.Webhooks[1].Dropped-- }, "want at least 3 events"},
		{"too many are dropped", func(e *example) { e.Webhooks[2].Dropped++ }, "want 3 events"},
		{"an event waits forever", func(e *example) { e.Webhooks[1].Queued++ }, "1 events still wait"},
		{"no work", func(e *example) { e.Stories = nil }, "no task succeeded"},
		{"no deliveries", func(e *example) { e.Webhooks = nil }, "no webhook got an event"},
		{"no kept events", func(e *example) { e.KeptEvents = nil }, "kept no event"},
	} {
		t.Run(test.name, func(t *testing.T) {
			e := newExample()
			test.change(e)
			got := Check(&e.Record, e.journal)
			if !slices.ContainsFunc(got, func(v string) bool { return strings.Contains(v, test.want) }) {
				t.Errorf("got the violations %q, want one with %q", got, test.want)
			}
		})
	}
}
