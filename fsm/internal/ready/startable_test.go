package ready

import (
	"strconv"
	"testing"
)

func TestStartable(t *testing.T) {
	type tasks struct {
		count int
		state State
		kind  Kind
	}
	f, g := Kind{Type: "p.f"}, Kind{Type: "p.g"}
	keyed := func(k Kind, key string, l Limit) Kind {
		k.LimitKey, k.Limit = key, l
		return k
	}
	three := Limit{Running: 3}
	var ownKeys []tasks
	for i := range maxCountedKeys + 1 {
		ownKeys = append(ownKeys, tasks{2, Pending, keyed(f, strconv.Itoa(i), Limit{Running: 1})})
	}
	for name, c := range map[string]struct {
		limits map[string]Limit
		tasks  []tasks
		want   int
	}{
		"only pending tasks":   {nil, []tasks{{5, Pending, f}, {7, Waiting, f}, {9, Running, f}}, 5},
		"a paused type":        {map[string]Limit{"p.f": {Paused: true}}, []tasks{{5, Pending, f}, {2, Pending, g}}, 2},
		"types share a limit":  {map[string]Limit{"p.*": three}, []tasks{{1, Running, f}, {50, Pending, f}, {50, Pending, g}}, 2},
		"a rate":               {map[string]Limit{"*": {Rate: Rate{10, 60_000}}}, []tasks{{50, Pending, f}}, 1},
		"a full key":           {nil, []tasks{{3, Running, keyed(f, "a", three)}, {50, Pending, keyed(f, "a", three)}}, 0},
		"with and without key": {nil, []tasks{{50, Pending, keyed(f, "a", three)}, {2, Pending, keyed(f, "b", three)}, {4, Pending, f}}, 9},
		"types share a key":    {nil, []tasks{{50, Pending, keyed(f, "a", three)}, {50, Pending, keyed(g, "a", three)}}, 3},
		"a type leaves its key to others": {
			map[string]Limit{"p.f": {Running: 1}}, []tasks{{50, Pending, keyed(f, "a", three)}, {50, Pending, keyed(g, "a", three)}}, 3},
		"too many keys": {nil, ownKeys, maxCountedKeys + 1},
	} {
		x, order := New(func(string, int64) {}), uint64(0)
		x.Advance(1000)
		for limited, l := range c.limits {
			x.SetLimit(limited, l)
		}
		for _, some := range c.tasks {
			for range some.count {
				l := new(Task)
				order++
				x.Add(l, &some.kind)
				x.Set(l, some.state, order, 0)
			}
		}
		if got := x.Startable()[QueueKey{Pack: "p"}]; got != c.want {
			t.Errorf("%s: %d tasks could start, want %d", name, got, c.want)
		}
	}
}
