// Package stories lets several users share a cluster that keeps few results, records what they see, and
// checks that afterwards. Package history follows single tasks through every read. This package looks at
// where features meet: workflows, the cache, limits, webhooks, retention and permissions.
//
//	load := stories.New(stories.Config{...}) // serve it at Config.ReceiverURL: it receives the webhooks
//	err := load.Setup(ctx)
//	load.Run(ctx)                   // at the same time cause faults
//	record, err := load.Finish(ctx) // after the cluster is healthy again
//	violations := stories.Check(record, journal)
//
// The nodes must have the pack of this package, and must want a token for every request. Like package
// history, this one only uses the REST API.
//
// A story is one thing that a user does from start to end, such as running a workflow, running its failed
// part again and deleting it. Two busy users leave more results than the cluster keeps. A hoarder takes
// the limit keys of the others, and starts a large workflow that cannot finish. A quiet user has a few
// tasks at a time, and must not notice the others.
//
// # What is checked
//
//	checkEnded     all work ends, whatever another user holds, and no answer is unexpected
//	checkResults   each task has the value of its function, or a cause for not having one
//	checkSteps     so has each step, and the status of a workflow follows from its steps
//	checkReruns    a part that has succeeded runs again only on request
//	checkHits      tasks, steps and parts get the result of an equal call while the cluster has it
//	checkSources   a result comes from the task itself, or with the cache from a task of the same user
//	checkRunning   no more tasks run at once than their limit allows
//	checkRate      no task starts sooner than its rate allows
//	checkQuiet     the cluster accepts the tasks of the quiet user and keeps their results
//	checkAccess    no user reads or changes the work of another, and a removed user gets no events
//	checkDeleted   nothing remains of deleted tasks and workflows
//	checkWebhooks  each webhook gets every kept event that it accepts, and its counts add up
//	checkLoad      enough happened to prove something
//
// # What is not checked
//
// The results of busy users may be deleted before they read them; then only the journal tells what ran.
// All tasks are Go functions with small arguments, so changed code, files and large values do not occur.
// Retention by age and the signatures of webhooks have tests of their own.
//
// Start reading with record.go, then workload.go.
package stories
