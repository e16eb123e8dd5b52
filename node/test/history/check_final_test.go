package history

import "testing"

func TestCheckFinal(t *testing.T) {
	other := success(1, 1)
	other.Sum = "other"
	runCases(t, checkFinal, []checkCase{
		{"equal records", (*testHistory).oneTask, Options{}, ""},
		{"another node has a different record", func(s *testHistory) {
			s.oneTask()
			s.read("n2", Default, 91_000, 91_001, "a", other)
		}, Options{}, "task a has two final records"},
		{"a response has a different status", func(s *testHistory) {
			s.oneTask()
			s.cancel("n1", 50, 60, "a", OK, "", "REVOKED")
		}, Options{}, "task a has two final records"},
		{"a response has the same status", func(s *testHistory) {
			s.oneTask()
			s.cancel("n1", 50, 60, "a", Refused, "finished", "SUCCESS")
		}, Options{}, ""},
	})
}

func TestCheckOwnState(t *testing.T) {
	runCases(t, checkOwnState, []checkCase{
		{"progress", func(s *testHistory) {
			s.oneTask()
			s.read("n2", Stale, 30, 31, "a", unfinished("STARTED", 1))
			s.read("n2", Stale, 40, 41, "a", success(1, 1))
		}, Options{}, ""},
		{"given back", func(s *testHistory) {
			s.oneTask()
			s.read("n2", Stale, 30, 31, "a", unfinished("STARTED", 1))
			s.read("n2", Stale, 32, 33, "a", unfinished("PENDING", 0))
		}, Options{}, ""},
		{"an older record", func(s *testHistory) {
			s.oneTask()
			s.read("n2", Stale, 40, 41, "a", success(1, 1))
			s.read("n2", Stale, 42, 43, "a", unfinished("STARTED", 1))
		}, Options{}, "n2 forgot what it had shown"},
		{"an earlier attempt", func(s *testHistory) {
			s.oneTask()
			s.read("n2", Linearizable, 24, 25, "a", unfinished("RETRY", 1))
			s.read("n2", Default, 26, 27, "a", unfinished("STARTED", 1))
		}, Options{}, "n2 forgot what it had shown"},
		{"an older record at another node", func(s *testHistory) {
			s.oneTask()
			s.read("n2", Stale, 40, 41, "a", success(1, 1))
			s.read("n1", Stale, 42, 43, "a", unfinished("STARTED", 1))
		}, Options{}, ""},
		{"an older record after a restart", func(s *testHistory) {
			s.oneTask()
			s.read("n2", Stale, 40, 41, "a", success(1, 1))
			s.down("n2", 50)
			s.read("n2", Stale, 60, 61, "a", Record{Status: Absent})
		}, Options{}, ""},
		{"an older record in a concurrent read", func(s *testHistory) {
			s.oneTask()
			s.read("n2", Stale, 40, 45, "a", success(1, 1))
			s.read("n2", Stale, 44, 46, "a", unfinished("STARTED", 1))
		}, Options{}, ""},
		{"an older record than the leader's", func(s *testHistory) {
			s.oneTask()
			s.read("n2", Default, 40, 41, "a", success(1, 1))
			s.read("n2", Stale, 42, 43, "a", unfinished("STARTED", 1))
		}, Options{}, ""},
	})
}

func TestCheckDenied(t *testing.T) {
	gone := Record{Status: Absent}
	runCases(t, checkDenied, []checkCase{
		{"unknown in a default read", func(s *testHistory) {
			s.oneTask()
			s.read("n2", Default, 11, 12, "a", gone)
		}, Options{}, "task a was reported as unknown"},
		{"unknown after another read has shown it", func(s *testHistory) {
			s.submit("n1", 0, 10, Task{ID: "a", N: 1}).Outcome = Unknown
			s.read("n2", Stale, 11, 12, "a", unfinished("PENDING", 0))
			s.read("n1", Default, 13, 14, "a", gone)
			s.finalReads("a", success(1, 1))
		}, Options{}, "task a was reported as unknown"},
		{"not acknowledged yet", func(s *testHistory) {
			s.oneTask()
			s.read("n2", Default, 10, 12, "a", gone)
		}, Options{}, ""},
		{"stale", func(s *testHistory) {
			s.oneTask()
			s.read("n2", Stale, 11, 12, "a", gone)
		}, Options{}, ""},
	})
}
