package fsm

import (
	"fmt"
	"maps"
	"math/bits"
	"slices"
	"strings"

	"google.golang.org/protobuf/proto"
	"pgregory.net/rapid"
)

// limitsOf returns the same as State.LimitsOf, but counts all tasks each time.
func (m *model) limitsOf(t *Task) (uses []LimitUse) {
	for _, name := range slices.Sorted(maps.Keys(m.limits)) {
		if name == t.Type || strings.HasSuffix(name, "*") && strings.HasPrefix(t.Type, name[:len(name)-1]) {
			uses = append(uses, m.useOfType(m.limits[name]))
		}
	}
	if t.Limit != nil {
		uses = append(uses, m.useOfKey(t))
	}
	return uses
}

// useOfKey returns the limit of a task's key. From Level3 on, the running tasks of other users count only
// if they have the same limit.
func (m *model) useOfKey(t *Task) LimitUse {
	l := t.Limit
	next := max(m.next["key/"+l.Key], m.next[paceID(l)])
	return m.limitUse(LimitUse{Key: l.Key, Limit: l.Running, Rate: l.Rate}, next, func(o *Task) bool {
		return o.Limit.GetKey() == l.Key && (m.level < Level3 || o.Status == Status_PENDING || o.Owner == t.Owner ||
			l.Running > 0 && o.Limit.Running == l.Running)
	})
}

// paceID returns the key in m.next for the tasks with the same limit key and rate.
func paceID(l *Limit) string {
	return fmt.Sprint(l.Key, " ", l.Rate.GetTasks(), " ", l.Rate.GetPerMs())
}

func (m *model) useOfType(l *TypeLimit) LimitUse {
	u := LimitUse{Type: l.Type, Limit: l.Running, Rate: l.Rate, Paused: l.Paused, ChangedMs: l.ChangedMs, ChangedBy: l.ChangedBy}
	return m.limitUse(u, m.next["type/"+l.Type], func(t *Task) bool {
		return l.Type == t.Type || l.Type == "*" || strings.HasSuffix(l.Type, ".*") && strings.HasPrefix(t.Type, l.Type[:len(l.Type)-1])
	})
}

func (m *model) limitUse(u LimitUse, nextUs int64, counts func(*Task) bool) LimitUse {
	for _, t := range m.tasks {
		switch {
		case !counts(t):
		case t.Status == Status_STARTED && t.NodeBoot != nil:
			u.Running++
		case t.Status == Status_PENDING:
			u.Pending++
		}
	}
	u.Free = 1<<31 - 1
	if u.Limit > 0 {
		u.Free = max(0, int(u.Limit)-u.Running)
	}
	if u.Rate != nil {
		starts, next, now := 0, max(nextUs, m.now*1000), m.now*1000
		for ; next-earlyUs <= now && starts < u.Free; starts++ {
			next += interval(u.Rate)
		}
		u.Free = min(u.Free, starts)
		if opens := nextUs - earlyUs; opens > now {
			u.OpensMs = (opens + 999) / 1000
		}
	}
	if u.Paused {
		u.Free = 0
	}
	return u
}

func interval(r *Rate) int64 {
	us := r.PerMs*1000 + earlyUs
	if us%int64(r.Tasks) > 0 {
		us += int64(r.Tasks)
	}
	return us / int64(r.Tasks)
}

// limitable reports whether the limit of a task is valid. It may be nil.
func limitable(l *Limit) bool {
	return l == nil || l.Key != "" && (l.Rate == nil || l.Rate.PerMs > 0)
}

// mayStart reports whether all limits of a task let it start now.
func (m *model) mayStart(t *Task) bool {
	return !slices.ContainsFunc(m.limitsOf(t), func(u LimitUse) bool { return u.Free == 0 })
}

// nextStart returns when the first pending task that waits for a rate can start, or 0 if there is none.
func (m *model) nextStart() (ms int64) {
	for _, t := range m.inOrder(func(t *Task) bool { return t.Status == Status_PENDING }) {
		for _, u := range m.limitsOf(t) {
			ids := []string{"type/" + u.Type}
			if u.Key != "" {
				ids = []string{"key/" + u.Key, paceID(t.Limit)}
			}
			for _, id := range ids {
				if opens := m.next[id] - earlyUs; opens > m.now*1000 && (ms == 0 || (opens+999)/1000 < ms) {
					ms = (opens + 999) / 1000
				}
			}
		}
	}
	return ms
}

// countStart records that a task has started.
func (m *model) countStart(t *Task) {
	for _, u := range m.limitsOf(t) {
		id := "type/" + u.Type
		if u.Key != "" {
			if id = "key/" + u.Key; m.level >= Level3 {
				id = paceID(t.Limit)
			}
		}
		if u.Rate != nil {
			m.next[id] = max(m.next[id], m.now*1000) + interval(u.Rate)
		}
	}
	if t.Limit.GetRate() == nil || m.level < Level3 {
		return
	}
	waiting := m.inOrder(func(o *Task) bool {
		return o != t && o.Status == Status_PENDING && o.Owner == t.Owner && o.Limit.GetKey() == t.Limit.Key
	})
	for i, o := range waiting {
		isFirst := !slices.ContainsFunc(waiting[:i], func(before *Task) bool { return sameLine(before, o) })
		if id := paceID(o.Limit); isFirst && o.Limit.Rate != nil {
			m.next[id] = max(m.next[id], m.now*1000+min(interval(t.Limit.Rate), interval(o.Limit.Rate)))
		}
	}
}

func (m *model) limitPut(c *LimitPut) *Outcome {
	if c.Type == "" || len(c.Type) > 255 || c.Rate != nil && (c.Rate.Tasks == 0 || c.Rate.PerMs <= 0) {
		return &Outcome{Code: Code_INVALID}
	}
	l := &TypeLimit{Type: c.Type, ChangedMs: m.clock(), ChangedBy: m.sub}
	if old := m.limits[c.Type]; old != nil {
		l.Running, l.Rate, l.Paused = old.Running, old.Rate, old.Paused
	}
	if !c.KeepRunning {
		l.Running = c.Running
	}
	if !c.KeepRate {
		l.Rate = c.Rate
	}
	if !c.KeepPaused {
		l.Paused = c.Paused
	}
	if l.Running == 0 && l.Rate == nil && !l.Paused {
		m.limitRemove(c.Type)
		return &Outcome{}
	}
	m.limits[c.Type] = l
	switch next := m.next["type/"+c.Type]; {
	case l.Rate == nil:
		delete(m.next, "type/"+c.Type)
	case next > m.now*1000:
		m.next["type/"+c.Type] = min(next, m.now*1000+interval(l.Rate))
	}
	return &Outcome{}
}

func (m *model) limitRemove(taskType string) *Outcome {
	if m.limits[taskType] == nil {
		return &Outcome{Code: Code_NOT_FOUND}
	}
	delete(m.limits, taskType)
	delete(m.next, "type/"+taskType)
	return &Outcome{}
}

// drawLimit draws the limit of a task: usually none, rarely an invalid one.
func drawLimit(rt *rapid.T) *Limit {
	return rapid.SampledFrom([]*Limit{
		nil, nil, nil, nil, {Key: "a", Running: 1}, {Key: "a", Running: 1}, {Key: "a", Running: 2}, {Key: "b", Rate: drawnRate},
		{Key: "b", Running: 1, Rate: drawnRate}, {Key: "b", Rate: &Rate{Tasks: 1, PerMs: 2000}},
		{Key: "c"}, {Running: 1}, {Key: "b", Rate: &Rate{Tasks: 1}},
	}).Draw(rt, "task limit")
}

// drawnRate lets a task start every 130 ms. Entries are up to a few hundred ms apart.
var drawnRate = &Rate{Tasks: 4, PerMs: 500}

var drawnLimits = []string{"p.f", "p.f", "p.f", "p.*", "*", "q.g", ""}

func drawLimitPut(rt *rapid.T) *Command {
	return &Command{Kind: &Command_LimitPut{LimitPut: &LimitPut{
		Type:    rapid.SampledFrom(drawnLimits).Draw(rt, "limited type"),
		Running: rapid.SampledFrom([]uint32{2, 1, 0, 0}).Draw(rt, "running"),
		Rate:    rapid.SampledFrom([]*Rate{nil, nil, drawnRate, {Tasks: 1, PerMs: 1000}, {PerMs: 1}}).Draw(rt, "rate"),
		Paused:  rapid.IntRange(0, 3).Draw(rt, "paused") == 3, KeepRunning: rapid.IntRange(0, 3).Draw(rt, "keep running") == 3,
		KeepRate: rapid.IntRange(0, 3).Draw(rt, "keep rate") == 3, KeepPaused: rapid.IntRange(0, 3).Draw(rt, "keep paused") == 3,
	}}}
}

// limits compares the limits with the model. It also checks that the scheduler sees exactly the tasks
// that may start, and those with the same limit key in order.
func (c *comparison) limits(s *State, want *model) {
	c.t.Helper()
	var types []LimitUse
	for _, name := range slices.Sorted(maps.Keys(want.limits)) {
		types = append(types, want.useOfType(want.limits[name]))
	}
	if got := s.TypeLimits(); !slices.EqualFunc(got, types, sameUse) {
		c.t.Fatalf("the limits of types are\n%+v, want\n%+v", got, types)
	}
	shown := map[Key]bool{}
	for queue := range s.PendingCounts() {
		for _, line := range s.PendingLines(queue) {
			s.VisitPending(line, 0, func(p PendingTask) bool {
				for ok := true; ok; p, ok = s.NextOfKey(p) {
					shown[p.Key] = true
				}
				return true
			})
		}
	}
	for key, t := range want.tasks {
		if want.ended[key] != 0 {
			continue
		}
		if got, uses := s.LimitsOf(key), want.limitsOf(t); !slices.EqualFunc(got, uses, sameUse) {
			c.t.Fatalf("task %s has the limits\n%+v, want\n%+v", key, got, uses)
		}
		first := want.inOrder(func(o *Task) bool {
			return o == t || t.Limit != nil && o.Limit.GetKey() == t.Limit.Key && o.Status == Status_PENDING && sameLine(o, t)
		})[0]
		if ready := t.Status == Status_PENDING && want.mayStart(first) && want.mayStart(t); ready && !shown[key] || !want.mayStart(first) && shown[key] {
			c.t.Fatalf("task %s may start: %v; the scheduler sees it: %v\n%v", key, ready, shown[key], t)
		}
	}
}

// sameLine reports whether two tasks belong to the same Line, and have about the same rate.
func sameLine(a, b *Task) bool {
	return speedOf(a.Limit.GetRate()) == speedOf(b.Limit.GetRate()) && a.Type == b.Type && a.Release == b.Release && a.Priority == b.Priority && a.Owner == b.Owner &&
		a.Where == b.Where && a.Resources.Needs() == b.Resources.Needs()
}

// earlyUs is how much earlier than its turn a task may start, in µs.
const earlyUs = 20_000

// speedOf returns the binary magnitude of the time between two starts.
func speedOf(r *Rate) int {
	if r == nil {
		return 0
	}
	return bits.Len64(uint64(interval(r)))
}

func sameUse(a, b LimitUse) bool {
	sameRate := proto.Equal(a.Rate, b.Rate)
	a.Rate, b.Rate = nil, nil
	return sameRate && a == b
}
