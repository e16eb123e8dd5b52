// Package backend has what the API reads and changes. It implements the interfaces of package httpapi,
// and asks other nodes for what this one does not know.
//
//	tasks.go      Tasks: records, lists and counts, as fresh as the caller wants them
//	fresh.go      when this node's own state may answer a read
//	streams.go    waiting for many tasks
//	logs.go       output, stack traces and progress, from the node that runs an attempt
//	open.go       requests for open tasks
//	mailboxes.go  where the calls of a pool meet their program
//	results.go    results, and the items that a task yields
//	workflows.go  workflows
//	runs.go       runs
//	nodes.go      Nodes: the cluster's status, the checks of this node, and changes of nodes
package backend

import (
	"context"
	"time"

	"pytasks/fsm"
	"pytasks/node/executor"
	"pytasks/taskpacks"
	"pytasks/taskpacks/transcript"
)

// Methods that backends call on each other: arguments -> result. The names never change.
const (
	methodTask         = "task"     // id -> Task, on the leader
	methodWait         = "wait"     // id -> Task, once it is finished, on the leader
	methodWaitAny      = "waitany"  // ids, one a line -> tasks, once any is finished, on the leader
	methodName         = "name"     // number of a node -> its name, on the leader
	methodAppliedIndex = "applied"  // nothing -> index that the leader has applied, on the leader
	methodStepDown     = "stepdown" // nothing -> id of the next leader, on the leader
	methodReport       = "report"   // nothing -> report, on any node
	methodLog          = "log"      // logRequest -> part of an attempt's log, on the node that runs it
	methodItems        = "items"    // logRequest -> part of what an attempt has yielded, on the node that runs it
	methodStack        = "stack"    // logRequest -> stack trace of an attempt, on the node that runs it
	methodOutput       = "output"   // logRequest -> part of a program's transcript, on the node that runs it
	methodProgress     = "progress" // logRequest -> Progress of an attempt, on the node that runs it
	methodSend         = "send"     // OpenRequest -> OpenReply, on the node that runs the open task
	methodMailbox      = "mailbox"  // MailboxVisit -> the answer of the API, on the leader
)

const (
	// FreshTimeout bounds how long a read waits for newer data from another node.
	FreshTimeout = 500 * time.Millisecond
	// RetryLeader is how soon a failed call to the leader is repeated, unless a new leader is
	// elected sooner.
	RetryLeader = 100 * time.Millisecond
)

// Cluster reaches the other nodes. Methods without a comment are those of cluster.Cluster.
type Cluster interface {
	IsLeader() bool
	Leader() (id string, known bool)
	LeaderChanged() <-chan struct{}
	Call(ctx context.Context, id, method string, body []byte) ([]byte, error)
	CallLeader(ctx context.Context, method string, body []byte) ([]byte, error)
	ReadIndex(context.Context) (uint64, error)
	CatchUp(context.Context) error     // waits until the state has everything committed so far
	FailedFor(id string) time.Duration // since gossip found a node failed; 0 if it has not
}

// Scheduler has what only the leader knows about a task; see scheduler.Scheduler.
type Scheduler interface {
	Progress(key fsm.Key, attempt uint32) *fsm.Progress
	Explain(*fsm.Task) *fsm.Explanation
}

// Executor has what only this node knows about the attempts that it runs; see executor.Executor.
type Executor interface {
	Log(key fsm.Key, attempt uint32) *executor.TaskLog
	Items(key fsm.Key, attempt uint32) *taskpacks.Items
	Output(key fsm.Key, attempt uint32) *transcript.Transcript
	Stack(ctx context.Context, key fsm.Key, attempt uint32) (string, error)
	ProgressOf(key fsm.Key, attempt uint32) *fsm.Progress
	Send(context.Context, *fsm.OpenRequest) *fsm.OpenReply
}
