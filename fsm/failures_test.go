package fsm

import (
	"fmt"
	"strings"
	"testing"
)

// TestPattern checks which parts of an error message are left out, so that failures with the same cause
// are in one group.
func TestPattern(t *testing.T) {
	for message, want := range map[string]string{
		"":                                   "",
		"no":                                 "no",
		"order 4711 of 'ann' is unknown":     "order … of '…' is unknown",
		`no "a" in b`:                        `no "…" in b`,
		"can't open 'x.txt': it isn't there": "can't open '…': it isn't there",
		"task 0192-ab12-fe at 10.0.0.4:7947 since 2026-12-24T03:42:11Z": "task … at … since …",
		"at /tmp/run-17/data.csv, line 3":                               "at /tmp/…/data.csv, line …",
		"got [1, 2.5, -3], not 4":                                       "got […], not …",
		"got [1], not 4":                                                "got […], not …",
		"the first line\nthe second, 5":                                 "the first line",
		"größer als 3 €":                                                "größer als … €",
		"an open 'quote":                                                "an open 'quote",
		strings.Repeat("ä", 400):                                        strings.Repeat("ä", 150),
	} {
		if got := string(appendPattern(nil, message)); got != want {
			t.Errorf("%q: got %q, want %q", message, got, want)
		}
	}
}

// TestFailureGroups checks the groups of failed tasks, and that the filter of a group selects exactly its tasks.
func TestFailureGroups(t *testing.T) {
	m := newCluster(t)
	failWith := func(i int, taskType, errorType, message string) {
		m.ok(submit(task(i, typed(taskType), at(place(1, 1)))), fail(k(i), 1, func(f *Finish) {
			f.Error = &Failure{Type: errorType, Message: message}
		}))
		m.clock += 1000
	}
	failWith(1, "p.pay", "Refused", "order 1 was refused")
	failWith(2, "p.pay", "Refused", "order 2 was refused")
	failWith(3, "p.pay", "Refused", "the bank is closed")
	failWith(4, "p.pay", "OSError", "order 3 was refused")
	failWith(5, "p.load", "Refused", "order 4 was refused")
	failWith(6, "p.pay", "Refused", "order 5 was refused")
	m.ok(submit(task(7)), cancel(k(7).String()), submit(task(8, at(place(1, 1)))), finish(k(8), 1, "1"))

	got, err := m.Failures(Filter{})
	if err != nil || got.More || len(got.Groups) != 4 {
		t.Fatalf("got %+v, %v; want 4 groups", got, err)
	}
	first := got.Groups[0]
	want := FailureGroup{
		Cause: first.Cause, Type: "p.pay", Error: "Refused", Message: "order … was refused", Count: 3,
		FirstMs: startClock, LastMs: startClock + 5000, Newest: k(6).String(), Node: "alpha",
	}
	if first != want || len(first.Cause) != 12 {
		t.Errorf("the largest group is %+v, want %+v", first, want)
	}
	for _, g := range got.Groups {
		page, err := m.List(Filter{Cause: g.Cause})
		if counts, countErr := m.Count(Filter{Cause: g.Cause}); err != nil || countErr != nil || len(page.Tasks) != g.Count || counts.Tasks[Status_FAILURE] != g.Count {
			t.Errorf("%+v: List returns %d tasks, and Count %+v; %v, %v", g, len(page.Tasks), counts, err, countErr)
		}
	}
	if got, _ := m.Failures(Filter{Type: "p.load"}); len(got.Groups) != 1 || got.Groups[0].Type != "p.load" {
		t.Errorf("with a filter, the groups are %+v", got)
	}
}

// TestManyFailureGroups checks that the number of groups is limited.
func TestManyFailureGroups(t *testing.T) {
	m := newCluster(t)
	for i := range maxGroups + 1 {
		letters := fmt.Sprintf("%c%c%c", 'a'+i%26, 'a'+i/26%26, 'a'+i/26/26)
		m.do(submit(task(i+1, at(place(1, 1)))), fail(k(i+1), 1, func(f *Finish) { f.Error.Message = letters }))
	}
	got, err := m.Failures(Filter{})
	if err != nil || !got.More || len(got.Groups) != maxGroups {
		t.Errorf("got %d groups, more: %v, %v", len(got.Groups), got.More, err)
	}
}

// BenchmarkFailures groups as many failed tasks as one call reads.
func BenchmarkFailures(b *testing.B) {
	m := benchCluster(b)
	for i := range maxCountScan / 1000 {
		var cmds []*Command
		for j := range 1000 {
			n := i*1000 + j
			cmds = append(cmds, submit(task(n, at(place(1, 1)))), fail(k(n), 1, func(f *Finish) {
				f.Error = &Failure{Type: "Refused", Message: fmt.Sprintf("bank %d refused order %d of 'ann'", n%10, n), Traceback: strings.Repeat("x", 500)}
			}))
		}
		m.do(cmds...)
	}
	m.mustFlush()
	for b.Loop() {
		if got, err := m.Failures(Filter{}); err != nil || len(got.Groups) != 1 {
			b.Fatalf("%+v, %v", got, err)
		}
	}
}
