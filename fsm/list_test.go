package fsm

import (
	"encoding/base64"
	"errors"
	"fmt"
	"slices"
	"testing"
	"time"
)

// pages lists the tasks that match a filter, and counts the pages. It calls between before each page but
// the first.
func (m *machine) pages(f Filter, between func()) (got []Key, pages int) {
	m.t.Helper()
	for {
		page, err := m.List(f)
		if err != nil {
			m.t.Fatalf("List(%+v): %v", f, err)
		}
		pages++
		if f.Limit > 0 && len(page.Tasks) > f.Limit {
			m.t.Fatalf("List(%+v) gave %d tasks", f, len(page.Tasks))
		}
		for _, t := range page.Tasks {
			got = append(got, Key(t.Key))
		}
		if page.Next == "" {
			return got, pages
		}
		f.Cursor = page.Next
		between()
	}
}

// TestListFilters lists seven tasks, one of each status, with every filter.
func TestListFilters(t *testing.T) {
	m := newCluster(t)
	m.ok(
		submit(task(int(Status_SCHEDULED), delayed(1000))),
		submit(task(int(Status_PENDING), tagged("a", "b"))),
		submit(task(int(Status_STARTED), at(place(1, 1)), typed("p.g"))),
		submit(task(int(Status_RETRY), at(place(1, 1)), attempts(2))), fail(k(int(Status_RETRY)), 1),
		submit(task(int(Status_SUCCESS), at(place(1, 1)), typed("p.g"), tagged("b"))), finish(k(int(Status_SUCCESS)), 1, `1`),
		submit(task(int(Status_FAILURE), at(place(1, 1)), tagged("a"))), fail(k(int(Status_FAILURE)), 1),
		submit(task(int(Status_REVOKED), typed("p.h"), named("mine"))), cancel("mine"),
	)
	tests := []struct {
		f    Filter
		want []int
	}{
		{Filter{}, []int{7, 6, 5, 4, 3, 2, 1}},
		{Filter{Type: "p.g"}, []int{5, 3}},
		{Filter{Tag: "b"}, []int{5, 2}},
		{Filter{Tag: "a", Statuses: []Status{Status_FAILURE}}, []int{6}},
		{Filter{Type: "p.g", Tag: "b", Statuses: []Status{Status_SUCCESS}}, []int{5}},
		{Filter{Type: "p"}, nil},
		{Filter{Prefix: k(5).String()}, []int{5}},
		{Filter{Prefix: k(5).String()[:34], Type: "p.g"}, []int{5, 3}},
		{Filter{Prefix: "0", Tag: "a"}, []int{6, 2}},
		{Filter{Prefix: "1"}, nil},
		{Filter{Prefix: "x"}, nil},
		{Filter{Prefix: "mi"}, []int{7}},
		{Filter{Prefix: "mine", Statuses: []Status{Status_REVOKED}}, []int{7}},
		{Filter{Prefix: "mine", Statuses: []Status{Status_FAILURE}}, nil},
		{Filter{Prefix: k(7).String()}, nil}, // it has a custom id
		{Filter{Tag: "a", Statuses: []Status{Status_SUCCESS}}, nil},
		{Filter{Statuses: []Status{Status_FAILURE, Status_REVOKED}}, []int{7, 6}},
		{Filter{Statuses: []Status{Status_SUCCESS, Status_FAILURE}}, []int{6, 5}},
		{Filter{Statuses: []Status{Status_PENDING, Status_STARTED, Status_REVOKED}}, []int{7, 3, 2}},
		{Filter{Type: "p.*"}, []int{7, 6, 5, 4, 3, 2, 1}},
		{Filter{Type: "p.h*"}, []int{7}},
		{Filter{Type: "q.*"}, nil},
		{Filter{Type: "*.g"}, []int{5, 3}},
		{Filter{Type: "*h*"}, []int{7}},
		{Filter{Type: "*.*.*"}, nil},
		{Filter{Node: "alpha"}, []int{6, 5, 4, 3}},
		{Filter{Node: "beta"}, nil},
		{Filter{Node: "gamma"}, nil},
		{Filter{Error: "VALUE"}, []int{6}},
		{Filter{Error: "valueerror: N", Statuses: []Status{Status_FAILURE}}, []int{6}},
		{Filter{Error: "value", Statuses: []Status{Status_REVOKED}}, nil},
		{Filter{Error: "timeout"}, nil},
	}
	for s := Status_SCHEDULED; s <= Status_REVOKED; s++ {
		tests = append(tests, struct {
			f    Filter
			want []int
		}{Filter{Statuses: []Status{s}}, []int{int(s)}})
	}
	for _, tt := range tests {
		want := make([]Key, 0, len(tt.want))
		for _, i := range tt.want {
			want = append(want, k(i))
		}
		for _, limit := range []int{0, 1, 2, 7, 100} {
			f := tt.f
			f.Limit = limit
			got, pages := m.pages(f, func() {})
			if !slices.Equal(got, want) {
				t.Errorf("%+v: got %v, want %v", f, got, want)
			}
			if limit >= 7 && pages != 1 {
				t.Errorf("%+v: %d pages, want 1", f, pages)
			}
		}
		counts, err := m.Count(tt.f)
		total := 0
		for _, n := range counts.Tasks {
			total += n
		}
		if err != nil || total != len(want) || counts.More {
			t.Errorf("Count(%+v) = %v, %v; want %d tasks", tt.f, counts, err, len(want))
		}
	}
}

// TestCursorAt checks that a list can start at a time: the cursor skips tasks that were created later.
func TestCursorAt(t *testing.T) {
	m := newMachine(t)
	now := time.UnixMilli(1_800_000_000_000)
	early, late := NewKey(now.Add(-time.Millisecond)), NewKey(now.Add(time.Millisecond))
	for _, key := range []Key{early, late} {
		n := task(0)
		n.Key = key[:]
		m.ok(submit(n))
	}
	page, err := m.List(Filter{Cursor: CursorAt(now)})
	if err != nil || len(page.Tasks) != 1 || Key(page.Tasks[0].Key) != early {
		t.Errorf("got %v, %v, want only the earlier task", page.Tasks, err)
	}
}

// TestListRetried checks that a list can have only the tasks that were retried, or only those that were
// not.
func TestListRetried(t *testing.T) {
	m := newCluster(t)
	m.ok(
		submit(task(1, at(place(1, 1)))), fail(k(1), 1),
		submit(task(2, at(place(1, 1)))), fail(k(2), 1),
		submit(task(3, named(RetryID(k(1).String())))),
	)
	for retried, want := range map[bool][]Key{true: {k(1)}, false: {k(3), k(2)}} {
		f := Filter{Retried: &retried}
		if got, _ := m.pages(f, func() {}); !slices.Equal(got, want) {
			t.Errorf("retried %t: got %v, want %v", retried, got, want)
		}
		counts, err := m.Count(f)
		if got := counts.Tasks[Status_FAILURE] + counts.Tasks[Status_PENDING]; err != nil || got != len(want) {
			t.Errorf("retried %t: counted %d, %v, want %d", retried, got, err, len(want))
		}
	}
}

// TestListTimes lists the tasks that were created in a period, with and without custom ids. Keys contain
// the time of the node that created them, which differs a little from the time in the log.
func TestListTimes(t *testing.T) {
	m := newCluster(t)
	const minute = 60_000
	var keys []Key
	for i := range 6 {
		m.clock = startClock + int64(i)*minute
		keys = append(keys, NewKey(time.UnixMilli(m.clock+int64(i%3-1)*1000)))
		n := task(0, at(place(1, 1)))
		if n.Key = keys[i][:]; i%2 == 1 {
			n.CustomId = fmt.Sprint("mine-", i)
		}
		m.ok(submit(n))
		if i < 3 {
			m.ok(finish(keys[i], 1, `1`))
		}
	}
	for _, tt := range []struct {
		f           Filter
		first, last int // of the tasks that match
	}{
		{Filter{SinceMs: startClock + 2*minute}, 2, 5},
		{Filter{SinceMs: startClock + 2*minute + 1}, 3, 5},
		{Filter{UntilMs: startClock + 4*minute}, 0, 3},
		{Filter{UntilMs: startClock + 4*minute + 1}, 0, 4},
		{Filter{SinceMs: startClock + minute, UntilMs: startClock + 3*minute}, 1, 2},
		{Filter{SinceMs: startClock + 3*minute, UntilMs: startClock + 2*minute}, 0, -1},
		{Filter{SinceMs: startClock + 3*minute, UntilMs: startClock + 4*minute, Prefix: "mine"}, 3, 3},
		{Filter{SinceMs: 1, UntilMs: startClock + minute, Prefix: "0"}, 0, 0},
	} {
		var want []Key
		for i := tt.last; i >= tt.first; i-- {
			want = append(want, keys[i])
		}
		for _, tt.f.Limit = range []int{1, 2, 50} {
			if got, _ := m.pages(tt.f, func() {}); !slices.Equal(got, want) {
				t.Errorf("%+v: got %v, want %v", tt.f, got, want)
			}
		}
	}
}

// TestListPrefix checks that a prefix finds custom ids and keys, even if both begin alike.
func TestListPrefix(t *testing.T) {
	m := newCluster(t)
	m.ok(
		submit(task(1, named("00000000-both"))), submit(task(2, named("night-1"))), submit(task(3)),
		submit(task(4, named("night-2"), at(place(1, 1)))), finish(k(4), 1, `1`), submit(task(5, named("nicht"))),
	)
	for prefix, want := range map[string][]Key{
		"night": {k(4), k(2)}, "ni": {k(5), k(4), k(2)}, "0000": {k(3), k(1)}, "00000000-0": {k(3)}, "00000000-b": {k(1)}, "nope": nil,
	} {
		for _, limit := range []int{1, 2, 50} {
			if got, _ := m.pages(Filter{Prefix: prefix, Limit: limit}, func() {}); !slices.Equal(got, want) {
				t.Errorf("%q by %d: got %v, want %v", prefix, limit, got, want)
			}
		}
	}
}

// TestListCommonPrefix checks that a search for a prefix finds the newest task, even if many older ones
// match and come first in the alphabet.
func TestListCommonPrefix(t *testing.T) {
	m := newMachine(t)
	many := []*NewTask{task(0, named("other"))}
	for i := 1; i <= maxScan+10; i++ {
		many = append(many, task(i, named(fmt.Sprintf("job-%06d", i))))
	}
	m.ok(submit(many...))
	page, err := m.List(Filter{Prefix: "job-", Limit: 1})
	if err != nil || len(page.Tasks) != 1 || Key(page.Tasks[0].Key) != k(maxScan+10) {
		t.Errorf("got %v, %v; want the newest of the tasks", page, err)
	}
}

// TestListPages lists many tasks, some of them finished, while others finish and new ones arrive.
// Each task that existed at the beginning must appear once.
func TestListPages(t *testing.T) {
	m := newCluster(t)
	const n = 500
	for i := range n {
		m.ok(submit(task(i, at(place(1, 1)))))
		if i%3 == 0 {
			m.ok(finish(k(i), 1, `1`))
		}
	}
	next := n
	got, _ := m.pages(Filter{Limit: 7}, func() {
		m.do(submit(task(next)), cancel(k(next-n).String()), cancel(k(n-(next-n)).String()))
		next++
	})
	var want []Key
	for i := n - 1; i >= 0; i-- {
		want = append(want, k(i))
	}
	if !slices.Equal(got, want) {
		t.Errorf("got %d tasks, want %d, newest first, each once", len(got), n)
	}
}

// TestListBytes checks that tasks include their arguments and results only on request. If these are
// large, a page ends early, but it always has at least one task.
func TestListBytes(t *testing.T) {
	m := finishedTasks(t, 6)
	page, err := m.List(Filter{Statuses: []Status{Status_SUCCESS}})
	if err != nil || len(page.Tasks) != 6 || page.Tasks[0].Args != nil || page.Tasks[0].Result != nil {
		t.Fatalf("got %v, %v, want 6 tasks without args and results", page, err)
	}
	page, err = m.List(Filter{Statuses: []Status{Status_SUCCESS}, Preview: 1})
	if err != nil || len(page.Tasks) != 6 || string(page.Tasks[0].Args) != "{" || page.Tasks[0].Result != nil {
		t.Fatalf("got %v, %v, want 6 tasks with the first byte of their args", page, err)
	}
	page, err = m.List(Filter{Statuses: []Status{Status_SUCCESS}, Bytes: 1 << 20})
	if err != nil || len(page.Tasks) != 6 || page.Tasks[0].Args == nil || page.Tasks[0].Result == nil {
		t.Fatalf("got %v, %v, want 6 tasks with args and results", page, err)
	}
	size := storedBytes(page.Tasks[0])
	for bytes, want := range map[int64]int{1: 6, size + 1: 3, 3 * size: 2} {
		if got, pages := m.pages(Filter{Statuses: []Status{Status_SUCCESS}, Bytes: bytes}, func() {}); len(got) != 6 || pages != want {
			t.Errorf("%d bytes, tasks of %d: got %d tasks on %d pages, want 6 on %d", bytes, size, len(got), pages, want)
		}
	}
}

// TestListDefault checks the default limit.
func TestListDefault(t *testing.T) {
	m := newMachine(t)
	for i := range 60 {
		m.ok(submit(task(i)))
	}
	page, err := m.List(Filter{})
	if err != nil || len(page.Tasks) != 50 || page.Next == "" {
		t.Errorf("a page of %d tasks, next %q, %v; want 50 and more", len(page.Tasks), page.Next, err)
	}
}

// TestListCursor checks invalid cursors, and one whose task was purged.
func TestListCursor(t *testing.T) {
	m := finishedTasks(t, 4)
	tests := []string{"x", "!!", base64.RawURLEncoding.EncodeToString(make([]byte, 15)), base64.RawURLEncoding.EncodeToString(make([]byte, 17)), k(1).String()}
	for _, cursor := range tests {
		if page, err := m.List(Filter{Cursor: cursor}); !errors.Is(err, ErrBadCursor) {
			t.Errorf("List with cursor %q = %v, %v; want %v", cursor, page, err, ErrBadCursor)
		}
	}
	first, err := m.List(Filter{Limit: 3}) // 5, 4, 3
	if err != nil {
		t.Fatal(err)
	}
	p := forgetNothing()
	p.MaxCount, p.Limit = 0, 3 // 1, 2, 3
	m.ok(submit(task(0)), purge(p))
	rest, err := m.List(Filter{Limit: 3, Cursor: first.Next})
	if err != nil || len(rest.Tasks) != 1 || Key(rest.Tasks[0].Key) != k(0) || rest.Next != "" {
		t.Errorf("behind a task that was forgotten: %v, next %q, %v; want task 0 alone", rest.Tasks, rest.Next, err)
	}
}

// TestListFailed checks that listing few failures does not read many successful tasks.
func TestListFailed(t *testing.T) {
	m := newCluster(t)
	m.ok(submit(task(0, at(place(1, 1)))), fail(k(0), 1))
	for first := 1; first <= maxScan; first += 1000 {
		var many []*NewTask
		var cmds []*Command
		for i := first; i < first+1000; i++ {
			many = append(many, task(i, at(place(1, 1))))
			cmds = append(cmds, finish(k(i), 1, `1`))
		}
		m.ok(submit(many...))
		m.do(cmds...)
	}
	page, err := m.List(Filter{Statuses: []Status{Status_FAILURE}})
	if err != nil || len(page.Tasks) != 1 || page.Next != "" {
		t.Errorf("a page of %d tasks, next %q, %v; want the one that failed and no more", len(page.Tasks), page.Next, err)
	}
}

// TestListMaxScan checks that a list stops after it has read many tasks that do not match. It returns an
// empty page, and a cursor to continue.
func TestListMaxScan(t *testing.T) {
	m := newMachine(t)
	many := []*NewTask{task(0, typed("p.rare"))}
	for i := 1; i <= maxScan+10; i++ {
		many = append(many, task(i))
	}
	m.ok(submit(many...))
	f := Filter{Type: "p.rare"}
	page, err := m.List(f)
	if err != nil || len(page.Tasks) != 0 || page.Next == "" {
		t.Fatalf("the first page has %d tasks, next %q, %v; want none and more", len(page.Tasks), page.Next, err)
	}
	f.Cursor = page.Next
	page, err = m.List(f)
	if err != nil || len(page.Tasks) != 1 || page.Next != "" {
		t.Errorf("the second page has %d tasks, next %q, %v; want one and no more", len(page.Tasks), page.Next, err)
	}
}

// TestListTimesReadLittle checks that a list of old tasks does not read all newer ones first.
func TestListTimesReadLittle(t *testing.T) {
	m := newMachine(t)
	first := NewKey(time.UnixMilli(m.clock))
	old := task(0)
	old.Key = first[:]
	m.ok(submit(old))
	m.clock += 60_000
	many := make([]*NewTask, maxScan+10)
	for i := range many {
		key := NewKey(time.UnixMilli(m.clock))
		many[i] = task(0)
		many[i].Key = key[:]
	}
	m.ok(submit(many...))
	page, err := m.List(Filter{UntilMs: m.clock - 30_000})
	if err != nil || len(page.Tasks) != 1 || page.Next != "" {
		t.Errorf("a page of %d tasks, next %q, %v; want the old one and no more", len(page.Tasks), page.Next, err)
	}
}

// TestCountMore checks that Count stops after many records, and says so.
func TestCountMore(t *testing.T) {
	if testing.Short() {
		t.Skip("runs in make test-all")
	}
	m := newMachine(t)
	for range 2 {
		many := make([]*NewTask, maxCountScan/2+1)
		for i := range many {
			key := NewKey(time.UnixMilli(m.clock))
			many[i] = &NewTask{Key: key[:], Type: "p.f"}
		}
		m.ok(submit(many...))
	}
	counts, err := m.Count(Filter{Type: "p.f"})
	if err != nil || !counts.More || counts.Tasks[Status_PENDING] != maxCountScan {
		t.Errorf("got %v, %v; want %d tasks and more", counts, err, maxCountScan)
	}
	if counts, err = m.Count(Filter{}); err != nil || counts.More || counts.Tasks[Status_PENDING] != maxCountScan+2 {
		t.Errorf("got %v, %v; want %d tasks", counts, err, maxCountScan+2)
	}
}
