package history

import "testing"

// moved returns a history in which a task saves step 3 and loses its node at a time. Its next attempt starts
// from a step.
func moved(lostAt, step int) func(*testHistory) {
	return func(s *testHistory) {
		s.submit("n1", 0, 10, Task{ID: "a", N: 1, Func: stepsFunc, LostAfter: 60})
		s.run("n2", 20, lostAt, "a", 1, EndStopped)
		s.journal = append(s.journal, Entry{Task: "a", Attempt: 1, Node: "n2", End: EndStep, Step: 3})
		s.run("n1", 70_000, 80_000, "a", 2, EndOK)
		s.journal[len(s.journal)-2].Step = step
		last := success(1, 2)
		last.Past = []Past{{1, "n2", reasonLost}}
		s.finalReads("a", last)
		s.list(Listed{"a", 1})
	}
}

func TestCheckLeases(t *testing.T) {
	runCases(t, checkLeases, []checkCase{
		{"after its lease", moved(55_000, 3), Options{}, ""},
		{"after the shortest lease", moved(10_000, 3), Options{}, "task a has a lease of 1m0s"},
		{"with its process", func(s *testHistory) { moved(10_000, 3)(s); s.down("n2", 11_000) }, Options{}, ""},
	})
}

func TestCheckCheckpoints(t *testing.T) {
	runCases(t, checkCheckpoints, []checkCase{
		{"one without an answer", moved(55_000, 4), Options{}, ""},
		{"an older one", moved(55_000, 2), Options{}, "had saved step 3, but continued from 2"},
		{"one that nobody saved", moved(55_000, 5), Options{}, "continued from 5"},
	})
}
