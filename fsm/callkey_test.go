package fsm

import (
	"bytes"
	"testing"
)

func keyForArgs(anyOrder bool, args string) string {
	c := &StepCache{Options: &Cache{Key: bytes.Repeat([]byte("c"), 32)}, AnyOrder: anyOrder}
	return string(c.ForArgs([]byte(args)).Key)
}

func TestCallKeys(t *testing.T) {
	if keyForArgs(false, `{"a": 1, "b": [1, 2]}`) != keyForArgs(false, ` {"a":1,"b":[1,2]}`) {
		t.Error("white space changes the key")
	}
	if keyForArgs(true, `{"a":1,"b":2}`) != keyForArgs(true, `{"b":2,"a":1}`) {
		t.Error("the order of named arguments changes the key")
	}
	if keyForArgs(false, `{"a":1,"b":2}`) == keyForArgs(false, `{"b":2,"a":1}`) {
		t.Error("a program sees the order of its arguments, but the key does not")
	}
	seen := map[string]string{}
	for _, args := range []string{
		`{}`, `{"a":1}`, `{"b":1}`, `{"a":1.0}`, `{"a":1.00}`, `{"a":"1"}`, `{"a":[1]}`, `{"a":true}`, `{"a":null}`,
		`{"a":0}`, `{"a":-0}`, `{"a":0.0}`, `{"a":-0.0}`, `{"a":" "}`, `{"a":""}`, `{"a":"\ud800"}`, `{"a":"\ud801"}`,
		`{"a":{"x":1,"y":2}}`, `{"a":{"y":2,"x":1}}`, `{"a":[{"x":1,"y":2}]}`, `{"a":[{"y":2,"x":1}]}`,
		`{"a":1,"a":2}`, `{"a":2,"a":1}`, `{"a":{"b":1}}`, `{"a":{},"b":1}`,
		`{"a":123456789012345678901}`, `{"a":123456789012345678902}`,
	} {
		key := keyForArgs(true, args)
		if other, ok := seen[key]; ok {
			t.Errorf("%s and %s have the same key", other, args)
		}
		seen[key] = args
	}
}

// TestCacheWaitsOnlyForSameOptions checks that an equal task cannot hold up a task, or make it give up earlier.
func TestCacheWaitsOnlyForSameOptions(t *testing.T) {
	for level, other := range map[uint32]Status{Level2: scheduled, Level3: pending} {
		m := newMachine(t)
		m.ok(levelRaise(level), up("n1", "one", 1))
		m.ok(submit(task(1, cached("a")), task(2, cached("a")),
			task(3, cached("a"), func(n *NewTask) { n.Priority = 9 }),
			task(4, cached("a"), func(n *NewTask) { n.Limit = &Limit{Key: "k", Running: 1} }),
			task(5, cached("a"), func(n *NewTask) { n.Retry = NewRetry(5) })))
		m.is(scheduled, 0, k(2))
		m.is(other, 0, k(3), k(4), k(5))
		if equal, err := m.EqualTask(m.get(k(2).String())); err != nil || Key(equal.Key) != k(1) {
			t.Errorf("task 2 waits for %v, %v; want task 1", equal, err)
		}
	}
}

// TestCodeAsksForAttempts checks how many attempts a task gets if its code asks for another one each time.
func TestCodeAsksForAttempts(t *testing.T) {
	for _, test := range []struct {
		level uint32
		retry *Retry
		want  uint32
	}{{Level2, nil, 1}, {Level3, nil, 10}, {Level3, NewRetry(1), 1}, {Level3, NewRetry(12), 12}} {
		m := newMachine(t)
		m.ok(levelRaise(test.level), up("n1", "one", 1), submit(task(1, func(n *NewTask) { n.Retry = test.retry })))
		for attempt := uint32(1); !m.get(k(1).String()).Status.Final(); attempt++ {
			m.ok(assign(k(1), attempt, place(1, 1)), fail(k(1), attempt, func(f *Finish) { f.WantsRetry = true }))
		}
		if got := m.get(k(1).String()).Attempt; got != test.want {
			t.Errorf("at level %d with the policy %v: got %d attempts, want %d", test.level, test.retry, got, test.want)
		}
	}
}
