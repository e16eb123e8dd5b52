package history

// rank returns how far a task has progressed. A task never moves to a lower rank:
//
//	unknown task    -1
//	SCHEDULED        0                of attempt 0: not due yet
//	STARTED          0 + 4 * attempt
//	RETRY            1 + 4 * attempt  failed, the next attempt is not due yet
//	SUCCESS          2 + 4 * attempt
//	PENDING          4 + 4 * attempt  waits for a node
//	other ends       5 + 4 * attempt  they can come while it waits
//
// PENDING ranks with the start of the next attempt, because a node may give back an attempt whose code has not begun.
// The task then has its earlier number again.
func (r *Record) rank() int {
	base := 4 * r.Attempt
	switch r.Status {
	case Absent:
		return -1
	case "SCHEDULED", "STARTED":
		return base
	case "RETRY":
		return base + 1
	case "SUCCESS":
		return base + 2
	case "PENDING":
		return base + 4
	}
	return base + 5
}
