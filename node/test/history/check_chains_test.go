package history

import "testing"

// deletedAt returns a history in which a node has deleted task 1 of a chain, and submitted task 2 with the same id.
// last is the next operation of the chain.
func deletedAt(node string, last Op) func(*testHistory) {
	return func(s *testHistory) {
		s.oneTask()
		last.Tasks = []Task{{ID: "x"}}
		for i, op := range []Op{
			{Kind: Submit, Node: "n1", Tasks: []Task{{ID: "x", N: 11}}},
			{Kind: Delete, Node: node, Tasks: []Task{{ID: "x"}}},
			{Kind: Submit, Node: node, Tasks: []Task{{ID: "x", N: 12}}},
			last,
		} {
			op.Chain = 1
			s.add(op, 100*i, 100*i+10)
		}
		for _, n := range []int{11, 12} { // one attempt of one id runs twice
			s.journal = append(s.journal, Entry{Task: "x", Attempt: 1, Node: "n1", N: n})
		}
	}
}

func TestCheckChains(t *testing.T) {
	read := func(consistency string, n, resultOf int) Op {
		r := success(resultOf, 1)
		r.N = n
		return Op{Kind: Read, Node: "n2", Consistency: consistency, Record: &r}
	}
	const deleted = "shows a deleted task"
	runCases(t, checkChains, []checkCase{
		{name: "the new task", build: deletedAt("n2", read(Default, 12, 12))},
		{name: "the old one at the same node", build: deletedAt("n2", read(Default, 11, 11)), want: deleted},
		{name: "the old one in a stale read", build: deletedAt("n2", read(Stale, 11, 11)), o: Options{Connected: true}},
		{name: "the old one at a node that may be cut off", build: deletedAt("n1", read(Default, 11, 11))},
		{name: "the old one at a connected node", build: deletedAt("n1", read(Default, 11, 11)),
			o: Options{Connected: true}, want: deleted},
		{name: "the old one in a linearizable read", build: deletedAt("n1", read(Linearizable, 11, 11)), want: deleted},
		{name: "the old result in the new task", build: deletedAt("n1", read(Stale, 12, 11)), want: "this result"},
		{name: "no task", build: deletedAt("n1", Op{Kind: Wait, Node: "n2", Record: &Record{Status: Absent}}),
			want: "misses the task"},
		{name: "a refused delete", build: deletedAt("n1", Op{Kind: Delete, Node: "n2", Outcome: Refused, Code: "not_found"}),
			want: "its task finished"},
	})
}
