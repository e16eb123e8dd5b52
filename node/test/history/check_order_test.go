package history

import (
	"strings"
	"testing"
	"time"
)

func TestCheckOrder(t *testing.T) {
	gone := Record{Status: Absent}
	// with returns a history with one successful task and further operations.
	with := func(tell func(*testHistory)) func(*testHistory) {
		return func(s *testHistory) {
			s.oneTask()
			tell(s)
		}
	}
	runCases(t, checkOrder, []checkCase{
		{"a task that progresses", with(func(s *testHistory) {
			s.read("n2", Linearizable, 2, 4, "a", gone)
			s.read("n2", Linearizable, 5, 8, "a", unfinished("PENDING", 0))
			s.read("n2", Linearizable, 9, 11, "a", unfinished("STARTED", 1))
			s.read("n2", Linearizable, 11, 20, "a", unfinished("STARTED", 1))
		}), Options{}, ""},
		{"absent after it was acknowledged", with(func(s *testHistory) {
			s.read("n2", Linearizable, 11, 12, "a", gone)
		}), Options{}, "task a: no order of its operations explains all responses"},
		{"absent after it was seen", with(func(s *testHistory) {
			s.read("n2", Linearizable, 2, 4, "a", unfinished("PENDING", 0))
			s.read("n1", Linearizable, 5, 8, "a", gone)
		}), Options{}, "no order"},
		{"absent while it was seen", with(func(s *testHistory) {
			s.read("n2", Linearizable, 2, 6, "a", unfinished("PENDING", 0))
			s.read("n1", Linearizable, 5, 8, "a", gone)
		}), Options{}, ""},
		{"an earlier attempt", with(func(s *testHistory) {
			s.read("n2", Linearizable, 11, 12, "a", unfinished("PENDING", 1))
			s.read("n1", Linearizable, 13, 14, "a", unfinished("STARTED", 1))
		}), Options{}, "no order"},
		{"an earlier attempt, by a stale read", with(func(s *testHistory) {
			s.read("n2", Linearizable, 11, 12, "a", unfinished("STARTED", 1))
			s.read("n1", Stale, 13, 14, "a", unfinished("PENDING", 0))
		}), Options{}, ""},
		{"older than a stale read", with(func(s *testHistory) {
			s.read("n2", Stale, 11, 12, "a", unfinished("STARTED", 1))
			s.read("n1", Linearizable, 13, 14, "a", unfinished("SCHEDULED", 0))
		}), Options{}, "no order"},
		{"running again after its end", with(func(s *testHistory) {
			s.read("n2", Linearizable, 31, 32, "a", success(1, 1))
			s.read("n1", Linearizable, 33, 34, "a", unfinished("STARTED", 2))
		}), Options{}, "no order"},
		{"running again after its end, in a stale read", with(func(s *testHistory) {
			s.read("n2", Linearizable, 31, 32, "a", success(1, 1))
			s.read("n1", Stale, 33, 34, "a", unfinished("STARTED", 2))
		}), Options{}, "no order"},
		{"a rejected submit took effect", func(s *testHistory) {
			s.submit("n1", 0, 10, Task{ID: "a", N: 1}).Outcome = Refused
			s.read("n1", Linearizable, 20, 30, "a", unfinished("PENDING", 0))
		}, Options{}, "no order"},
		{"an unknown submit took effect late", func(s *testHistory) {
			s.submit("n1", 0, 10, Task{ID: "a", N: 1}).Outcome = Unknown
			s.read("n2", Linearizable, 20, 30, "a", gone)
			s.run("n1", 1000, 1010, "a", 1, EndOK)
			s.finalReads("a", success(1, 1))
			s.list(Listed{"a", 1})
		}, Options{}, ""},
		{"an acknowledged cancel", func(s *testHistory) {
			s.submit("n1", 0, 10, Task{ID: "a", N: 1})
			s.cancel("n2", 20, 30, "a", OK, "", "REVOKED")
			s.read("n1", Stale, 31, 32, "a", unfinished("PENDING", 2))
			s.finalReads("a", revokedAt(2))
			s.list(Listed{"a", 1})
		}, Options{}, ""},
		{"a cancel without an effect", func(s *testHistory) {
			s.submit("n1", 0, 10, Task{ID: "a", N: 1})
			s.cancel("n2", 20, 30, "a", OK, "", "REVOKED")
			s.read("n1", Linearizable, 31, 32, "a", unfinished("PENDING", 0))
		}, Options{}, "no order"},
		{"a cancel reports an existing task as unknown", with(func(s *testHistory) {
			s.cancel("n2", 11, 12, "a", Refused, "not_found", "")
		}), Options{}, "no order"},
		{"a cancel before the submit", with(func(s *testHistory) {
			s.cancel("n2", 9, 12, "a", Refused, "not_found", "")
		}), Options{}, ""},
		{"a cancel after the end", with(func(s *testHistory) {
			s.cancel("n2", 40, 41, "a", Refused, "finished", "SUCCESS")
			s.read("n2", Linearizable, 42, 43, "a", unfinished("STARTED", 1))
		}), Options{}, "no order"},
		{"cancelled before the request", func(s *testHistory) {
			s.submit("n1", 0, 10, Task{ID: "a", N: 1})
			s.read("n2", Linearizable, 11, 12, "a", revokedAt(0))
			s.cancel("n2", 20, 30, "a", OK, "", "REVOKED")
		}, Options{}, "no order"},
		{"cancelled late by a request without a response", func(s *testHistory) {
			s.submit("n1", 0, 10, Task{ID: "a", N: 1})
			s.cancel("n2", 11, 12, "a", Unknown, "io", "")
			s.read("n2", Linearizable, 13, 14, "a", unfinished("PENDING", 0))
			s.finalReads("a", revokedAt(0))
			s.list(Listed{"a", 1})
		}, Options{}, ""},
		{"a cancel without a response and without an effect", with(func(s *testHistory) {
			s.cancel("n2", 11, 12, "a", Unknown, "io", "")
		}), Options{}, ""},
		{"a submit that waits", func(s *testHistory) {
			r := success(1, 1)
			op := s.submit("n1", 0, 40, Task{ID: "a", N: 1})
			op.Final, op.Record = "SUCCESS", &r
			s.run("n1", 20, 30, "a", 1, EndOK)
			s.finalReads("a", r)
			s.list(Listed{"a", 1})
		}, Options{}, ""},
		{"a final status before the end", func(s *testHistory) {
			s.submit("n1", 0, 10, Task{ID: "a", N: 1})
			s.submit("n1", 11, 20, Task{ID: "a", N: 1}).Final = "SUCCESS"
			s.read("n2", Linearizable, 21, 22, "a", unfinished("STARTED", 1))
		}, Options{}, "not client 1's linearizable read at n2 (21ms to 22ms): STARTED, attempt 1"},
	})
}

// TestCheckOrderUndecided checks that a search without enough time is reported as a violation.
func TestCheckOrderUndecided(t *testing.T) {
	s := new(testHistory)
	s.oneTask()
	bad := checkOrder(newView(&s.History, s.journal), Options{SearchTime: -time.Second})
	if len(bad) != 1 || !strings.Contains(bad[0], "1 tasks was not decided") {
		t.Errorf("got %q, want that task a was not decided", bad)
	}
}
