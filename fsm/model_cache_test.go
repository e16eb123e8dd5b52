package fsm

import (
	"bytes"
	"cmp"
	"fmt"
	"slices"

	"google.golang.org/protobuf/proto"
	"pgregory.net/rapid"
)

// cacheable reports whether the cache option of a task is valid. It may be nil.
func cacheable(c *Cache) bool { return c == nil || len(c.Key) == 32 }

// taskCache returns the Cache of a new task. c may be nil.
func (m *model) taskCache(c *Cache) *TaskCache {
	if c == nil {
		return nil
	}
	c = proto.CloneOf(c)
	c.SameOptions = m.level >= Level3
	return &TaskCache{Options: c}
}

// sameCall returns the unfinished tasks that are equal to t, in the order of the queue: the one that runs, and
// those that wait for it.
func (m *model) sameCall(t *Task) (runner *Task, waiting []*Task) {
	for _, o := range m.inOrder(func(o *Task) bool {
		return o.Cache != nil && !o.Cache.Options.Renew && m.ended[Key(o.Key)] == 0 && waitOf(o) == waitOf(t)
	}) {
		if o.Cache.Waiting {
			waiting = append(waiting, o)
		} else if o.Status != Status_SCHEDULED {
			runner = o
		}
	}
	return runner, waiting
}

// waitOf returns a text that is the same for all tasks that can wait for each other.
func waitOf(t *Task) string {
	n := t.Resources.Needs()
	text := fmt.Sprintf("%s\n%s\n%s\n%v", callOf(t), PackKey(t.Type, t.Release), t.Where, struct{ a, b, c int64 }{n.CPU, n.Memory, n.GPUs})
	if n.GPUShare > 0 {
		text += fmt.Sprint(n.GPUShare)
	}
	if t.Cache.Options.SameOptions {
		limit, _ := proto.Marshal(t.Limit)
		retry, _ := proto.Marshal(t.Retry)
		text += fmt.Sprintf("\n%d %x %x", t.Priority, limit, retry)
	}
	return text
}

func callOf(t *Task) string { return string(t.Cache.Options.Key) + t.Owner }

// share gives a pending task the result of an equal one, or makes it wait for an equal one that is
// unfinished.
func (m *model) share(t *Task) {
	if t.Cache == nil || t.Cache.Options.Renew || t.Status != Status_PENDING {
		return
	}
	runner, _ := m.sameCall(t)
	result := m.outcomeFor(t)
	fits := result.GetStatus() == Status_SUCCESS && m.young(result, t)
	switch {
	case fits && !m.isUnwatched(result):
		m.copyOutcome(t, result)
	case runner != nil:
		t.Status, t.Cache.Waiting, t.Cache.Outside, t.Cache.Covers = Status_SCHEDULED, true, "", 0
	case fits:
		t.Cache.Outside, t.Cache.Covers = BeforeWatching, 0
	default:
		t.Cache.Outside, t.Cache.Covers = "", 0
	}
}

// isUnwatched reports whether a node must decide if an outcome may be taken.
func (m *model) isUnwatched(o *Task) bool {
	return o.Status == Status_SUCCESS && o.Cache.Covers == 0 && m.level >= Level6
}

// outcomeFor returns the task whose outcome t can copy, or nil.
func (m *model) outcomeFor(t *Task) *Task {
	if o := m.tasks[m.outcomes[callOf(t)]]; t.Tagged == o.GetTagged() {
		return o
	}
	return nil
}

func (m *model) young(result, t *Task) bool {
	age := t.Cache.Options.MaxAgeMs
	return age == 0 || m.now-result.Cache.ComputedMs < age
}

func (m *model) copyOutcome(t, from *Task) {
	from = proto.CloneOf(from)
	t.Status, t.Reason, t.Error, t.Result, t.ResultBlob, t.ResultFiles = from.Status, from.Reason, from.Error, from.Result, from.ResultBlob, from.ResultFiles
	t.StartedMs = m.clock()
	t.Cache.Waiting, t.Cache.ComputedMs, t.Cache.Source = false, from.Cache.ComputedMs, from.Key
	t.Cache.Covers, t.Cache.Outside = from.Cache.Covers, ""
	if from.Cache.Source != nil {
		t.Cache.Source = from.Cache.Source
	}
}

// keepOutcome remembers for equal tasks how t has ended. Call it before m.tasks has the new record.
func (m *model) keepOutcome(t *Task) {
	if t.Cache == nil {
		return
	}
	call := callOf(t)
	runner, waiting := m.sameCall(t)
	ran := runner != nil && bytes.Equal(runner.Key, t.Key)
	switch {
	case t.Status == Status_SUCCESS:
		t.Cache.ComputedMs, t.Cache.Outside = cmp.Or(t.Cache.ComputedMs, m.now), ""
		m.outcomes[call] = Key(t.Key)
	case !ran || len(waiting) == 0:
	case t.Reason == "error" || t.Reason == "panic":
		t.Cache.ComputedMs, t.Cache.Outside, t.Cache.Covers = m.now, "", 0
		m.outcomes[call] = Key(t.Key)
	case m.tasks[m.outcomes[call]].GetStatus() != Status_SUCCESS:
		delete(m.outcomes, call)
	}
}

// unanswered returns the tasks that wait for an equal one although none runs any more.
func (m *model) unanswered() []*Task {
	ts := m.inOrder(func(t *Task) bool {
		if !t.Cache.GetWaiting() || m.ended[Key(t.Key)] != 0 {
			return false
		}
		runner, _ := m.sameCall(t)
		return runner == nil
	})
	slices.SortStableFunc(ts, func(a, b *Task) int { return cmp.Compare(waitOf(a), waitOf(b)) })
	return ts
}

// answerOne gives the first unanswered task the outcome of an equal one, or makes it pending if there is
// none. It returns false if no task is unanswered.
func (m *model) answerOne() bool {
	ts := m.unanswered()
	if len(ts) == 0 {
		return false
	}
	m.change(ts[0], func(t *Task) {
		o := m.outcomeFor(t)
		fits := o != nil && (o.Status != Status_SUCCESS || m.young(o, t))
		if fits && !m.isUnwatched(o) {
			m.copyOutcome(t, o)
		} else if t.Status, t.Cache.Waiting = Status_PENDING, false; fits {
			t.Cache.Outside = BeforeWatching
		}
	})
	return true
}

// keepsOutcome reports whether a purge must keep a task because equal ones can still use its result. If
// not, it forgets the result.
func (m *model) keepsOutcome(t *Task, tooMany bool) bool {
	if t.Cache == nil || m.outcomes[callOf(t)] != Key(t.Key) {
		return false
	}
	if t.Status == Status_SUCCESS && !tooMany && m.now-t.Cache.ComputedMs < t.Cache.Options.MaxAgeMs {
		return true
	}
	delete(m.outcomes, callOf(t))
	return false
}

// drawCache draws the cache option of a task: usually none, rarely an invalid one.
func drawCache(rt *rapid.T) *Cache {
	a, b := bytes.Repeat([]byte("a"), 32), bytes.Repeat([]byte("b"), 32)
	return rapid.SampledFrom([]*Cache{
		nil, nil, nil, nil, {Key: a}, {Key: a}, {Key: a}, {Key: a, MaxAgeMs: 700}, {Key: b}, {Key: a, Renew: true}, nil, {Key: a}, {Key: a[:9]},
	}).Draw(rt, "cache")
}

// calls checks that the index knows which task runs for each cached call, and which ones wait for it.
func (c *comparison) calls(s *State, want *model) {
	c.t.Helper()
	calls := map[string]bool{}
	for key, t := range want.tasks {
		if t.Cache == nil || want.ended[key] != 0 {
			continue
		}
		runner, waiting := want.sameCall(t)
		got := s.index.calls[waitOf(t)]
		if runner == nil && len(waiting) == 0 {
			continue
		}
		calls[waitOf(t)] = true
		if got == nil || (got.runner == nil) != (runner == nil) || runner != nil && got.runner.Key != Key(runner.Key) || got.waiting.Len() != len(waiting) {
			c.t.Fatalf("the index has the call %+v; want %v to run, and %v to wait for it", got, runner, waiting)
		}
	}
	if len(s.index.calls) != len(calls) {
		c.t.Fatalf("the index has %d calls, want %v", len(s.index.calls), calls)
	}
}
