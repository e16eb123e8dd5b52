// Package scheduler does the leader's work. It receives the commands of the whole cluster, decides
// which node runs which task, and maintains timers, leases and limits. It uses only the replicated
// state and the log, so that a new leader can continue where the old one stopped. On followers it
// does nothing.
//
// Start with term.go, which has the main loop. build.go builds log entries, and assigner.go chooses
// nodes for tasks. groups.go adds the rules for calls that share a process.
//
//	Do ──▶ request ──▶ build entry ──▶ Propose ──▶ outcomes, notices to nodes
//	                     ▲
//	     state:          │ pending tasks, load of the nodes
//	     workers:        │ nodes that are alive
//	     taskDurations:  │ how long tasks of each type take
//	     locality:       │ which nodes have large files
//
// Package workflows decides about the steps of workflows. It sends its commands like any other
// caller.
//
// The scheduler does not run tasks, and it does not replicate the log.
package scheduler
