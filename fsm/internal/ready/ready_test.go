package ready

import (
	"cmp"
	"maps"
	"slices"
	"testing"

	"pytasks/taskpacks/ids"

	"pgregory.net/rapid"
)

// TestForgetRates checks that the queue remembers the rates of only a limited number of limit keys. If
// there are more, it forgets the key whose next task would have to wait longest.
func TestForgetRates(t *testing.T) {
	saved := map[string]int64{}
	x := New(func(id string, nextUs int64) { saved[id] = nextUs })
	x.Advance(1000)
	x.rates.maxKeys = 2
	periods := map[string]int64{"year": 366 * 24 * 3_600_000, "minute": 60_000, "hour": 3_600_000}
	keys := []string{"year", "minute", "hour"}
	tasks := make([]Task, 2*len(keys))
	for i := range tasks {
		key := keys[i/2]
		x.Add(&tasks[i], &Kind{Type: "p.f", Needs: OneCPU, LimitKey: key, Limit: Limit{Rate: Rate{1, periods[key]}}})
		x.Set(&tasks[i], Pending, uint64(i+1), 0)
		if i%2 == 0 {
			x.Set(&tasks[i], Running, uint64(i+1), 0)
			x.CountStart(&tasks[i])
		}
	}
	var waits []string
	for i, key := range keys {
		if !x.MayStart(&tasks[2*i+1]) {
			waits = append(waits, key)
		}
	}
	if want := []string{"minute", "hour"}; !slices.Equal(waits, want) || saved["key/year"] != 0 {
		t.Errorf("the second tasks of %v wait, want those of %v; saved rates: %v", waits, want, saved)
	}
}

// TestInvariants checks the counts and trees of a queue after each random change. TestModel in package fsm
// checks what callers see.
func TestInvariants(t *testing.T) {
	rates := []Rate{{}, {4, 500}, {1, 2000}}
	drawLimit := func(t *rapid.T) Limit {
		return Limit{Running: rapid.Uint32Range(0, 2).Draw(t, "running"), Rate: pick(t, rates...)}
	}
	rapid.Check(t, func(t *rapid.T) {
		x, now, order := New(func(string, int64) {}), int64(1000), uint64(0)
		x.Advance(now)
		var tasks []*Task
		add := func(t *rapid.T) {
			l := new(Task)
			x.Add(l, &Kind{
				Type: pick(t, "p.f", "p.f", "q.g"), Release: pick(t, "", "", "1"), Where: pick(t, "", "", "gpu"),
				Needs: OneCPU, Owner: pick(t, "ann", "bob"), LimitKey: pick(t, "a", "", "b"), Limit: drawLimit(t),
			})
			order++
			x.Set(l, pick(t, Pending, Pending, Waiting), order, 10)
			tasks = append(tasks, l)
		}
		add(t)
		t.Repeat(map[string]func(*rapid.T){
			"":    func(t *rapid.T) { check(t, x, tasks) },
			"add": add,
			"advance": func(t *rapid.T) {
				now += rapid.Int64Range(0, 400).Draw(t, "ms")
				x.Advance(now)
			},
			"change": func(t *rapid.T) {
				l := pick(t, tasks...)
				if l.state == Pending && x.MayStart(l) {
					x.Set(l, Running, l.Order, 10)
					x.CountStart(l)
				} else {
					x.Set(l, pick(t, Pending, Waiting), l.Order, 10)
				}
			},
			"remove": func(t *rapid.T) {
				if l := pick(t, tasks...); len(tasks) > 1 {
					x.Remove(l)
					tasks = slices.DeleteFunc(tasks, func(other *Task) bool { return other == l })
				}
			},
			"limit": func(t *rapid.T) {
				if limited := pick(t, "p.f", "q.*", "*"); x.limits[limited] != nil && pick(t, true, false) {
					x.RemoveLimit(limited)
				} else {
					x.SetLimit(limited, drawLimit(t))
				}
			},
			"separate": func(*rapid.T) { x.SeparateOwners() },
		})
		for _, l := range tasks {
			x.Remove(l)
		}
		x.Advance(now + 10_000)
		for _, release := range []string{"", "1"} {
			x.ForgetRelease("p", release)
			x.ForgetRelease("q", release)
		}
		left := len(x.packs) + len(x.types) + len(x.owners) + len(x.queues) + len(x.lines) + len(x.keys)
		if left != 0 || x.special != 0 || x.bytes != 0 {
			t.Fatalf("without tasks and releases, the queue has %+v", x)
		}
	})
}

func pick[T any](t *rapid.T, from ...T) T {
	return from[rapid.IntRange(0, len(from)-1).Draw(t, "choice")]
}

// check checks that each pending task is in its line exactly once, and what refers to packs and queues.
func check(t *rapid.T, x *Queue, tasks []*Task) {
	found, want := map[*Task]int{}, map[*Task]int{}
	for _, l := range tasks {
		if l.state == Pending {
			want[l] = 1
		}
	}
	for key, line := range x.lines {
		checkLine(t, x, key, line, tasks)
		var places []*Task
		x.Visit(line, 0, func(l *Task) bool {
			places = append(places, l)
			found[l]++
			return true
		})
		if !slices.IsSortedFunc(places, func(a, b *Task) int { return cmp.Compare(a.Place, b.Place) }) {
			t.Fatalf("the line of %+v is not sorted by place", key)
		}
		for _, q := range line.keys {
			q.tasks.Ascend(func(l *Task) bool {
				if l != q.first {
					found[l]++
				}
				return true
			})
		}
	}
	if !maps.Equal(found, want) {
		t.Fatalf("the lines have %v, want %v", found, want)
	}
	for key, q := range x.queues {
		if x.packs[key.Pack] != q.pack || q.count == 0 && !key.isPlain() {
			t.Fatalf("the queue of %+v is %+v", key, q)
		}
	}
	for key, ty := range x.types {
		if x.packs[ty.pack.key] != ty.pack || ty.pack.key != ids.PackKey(key.name, key.release) {
			t.Fatalf("the queue has %+v for %+v", ty, key)
		}
	}
}

// checkLine checks the task counts of a line, and its place in its queue.
func checkLine(t *rapid.T, x *Queue, key lineKey, line *Line, tasks []*Task) {
	count, running, pending, ready := 0, 0, 0, 0
	for _, l := range tasks {
		if l.Line != line {
			continue
		}
		count++
		switch l.state {
		case Running:
			running++
		case Pending:
			pending++
			if l.keyed == nil || l.keyed.queue.first != nil {
				ready++
			}
		}
	}
	isListed := slices.Contains(line.queue.lines, line)
	if line.key != key || x.queues[line.Queue] != line.queue || count == 0 || isListed != (ready > 0) ||
		isListed && line.queue.lines[line.position] != line ||
		line.count != count || line.running != running || line.pending != pending || line.ready != ready {
		t.Fatalf("the line of %+v is %+v; want %d tasks, %d of them running, %d pending and %d ready",
			key, line, count, running, pending, ready)
	}
}
