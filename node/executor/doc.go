// Package executor runs the attempts that the log assigns to this node.
//
// A node learns about an assignment twice: from a notice that the leader sends, which is fast, and
// from the replicated state, which is reliable. Both contain the number of the attempt, so it runs
// once.
//
// Start with executor.go, which decides what this node runs and when. attempt.go runs the code of
// one attempt and stops it at its timeout. outcome.go builds the outcome and sends it. stop.go
// stops and requeues attempts for other reasons, for example when the node shuts down or loses its
// leader for longer than their lease. It also fails attempts whose code does not stop after its
// timeout. tasklog.go keeps what tasks print. room.go counts the free resources, and lets attempts
// share them. checkpoint.go saves their state, and open.go gives them requests.
// executor.go also has the tokens with which tasks call
// the cluster.
package executor
