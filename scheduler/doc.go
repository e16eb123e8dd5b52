// Package scheduler does the leader's work. It receives the commands of the whole cluster, decides
// which node runs which task, and maintains timers, leases and limits. It uses only the replicated
// state and the log, so that a new leader can continue where the old one stopped. On followers it
// does nothing.
//
// Start with term.go, which has the main loop. build.go builds log entries, and workers.go knows which
// nodes are alive, and moves the tasks of the others.
//
//	Do ──▶ request ──▶ build entry ──▶ Propose ──▶ outcomes, notices to nodes
//	                     ▲
//	     admission.go:   │ whether the queue has room
//	     placement:      │ which task starts next, and on which node
//	     schedules:      │ which schedules are due
//
// Placement, schedules and explanations (why a task waits) are packages below internal. They do no I/O:
// this one gives them the state, the nodes and the time. Package workflows decides about the steps of
// workflows. It sends its commands like any other caller.
//
// The scheduler does not run tasks, and it does not replicate the log.
package scheduler
