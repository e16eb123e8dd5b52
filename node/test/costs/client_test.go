package costs

import "testing"

// TestCostInClient holds what a Python program does for one short call:
//
//	submit  calls of the client's functions in submit, while earlier calls wait
//	call    the same in all threads, from submit to the result of a single call
//	bytes   of memory that a waiting call takes
func TestCostInClient(t *testing.T) {
	checkCounts(t, "testdata/client", map[string]map[string]int{
		"@task":    {"submit": 60, "call": 100, "bytes": 1500},
		"Executor": {"submit": 100, "call": 300, "bytes": 1500},
	})
}
