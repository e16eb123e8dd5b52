// Package history runs clients against a cluster, records their requests and the responses, and
// checks afterwards that these match what the cluster promises. The simulation (package sim) and
// the tests with real processes (package chaos) share it.
//
//	rec := history.NewRecorder(time.Now)
//	load, err := history.NewWorkload(history.Config{Nodes: nodes, Recorder: rec, Seed: seed})
//	load.Run(ctx)             // at the same time cause faults, and note Down for each process that ends
//	err = load.WaitFinal(ctx) // after the cluster is healthy again
//	entries, err := history.ReadJournal(paths...)
//	report := history.Check(rec.History(), entries, history.Options{Faults: n})
//
// The nodes must have the pack of this package, which records every attempt in a journal. The
// program chaosnode has it. Run one workload per cluster and set of journals, and keep finished
// tasks for longer than the workload runs. The package only uses the REST API and knows nothing
// about how nodes work.
//
// # What is checked
//
// The numbers are those of the invariants:
//
//	I1, I11  checkAcked      in the end every acknowledged task is final at every node
//	I1, I6   checkLists      every node lists each of them once, batches completely, and nothing else
//	I1, I3   checkEnds       results are right, and the number of failures and lost nodes is as requested
//	I2, I3   checkFinal      all reads of a final record are equal, byte for byte
//	I2       checkOwnState   a node does not forget what its own state has shown
//	I1       checkDenied     a default read does not miss a task that is known to exist
//	I7       checkOrder      some order of the operations explains all linearizable responses
//	I6       checkKeys       an Idempotency-Key or an id stands for one task or batch
//	I4, I10  checkRuns       no attempt runs twice or after the last one, and attempt numbers grow;
//	                         tasks that must not run twice do not
//	         checkLimits     tasks with the same limit key never run more at once than it allows
//	I3       checkCommitted  the record of an attempt matches what the attempt did
//	         checkStopped    code does not run for long after its task is final
//	         checkLeases     an attempt with lost_after is not given up early while its process lives
//	         checkCheckpoints  each attempt continues from the last acknowledged checkpoint
//	         checkGraphs     graphs give the local result, and never mix two versions of a value
//	         checkChains     after a delete, its node never shows the task, nor gives its result for a
//	                         new task with the same id; no node does while all reach the leader
//	         checkLoad       enough happened to prove something
//
// A final record is final in every read. But a default or stale read may show an unfinished record
// after another read or another node has shown the final one; checkOwnState knows which reads may
// not. For checkOrder a linearizable read shows the task as it is at that moment, and any other
// read as it is then or was before. A write with an unknown outcome may take effect at any later
// time or never. A rejected write must not take effect.
//
// # What is not checked
//
// Anything inside the nodes: one assignment at a time, load, equal states, resources (I5, I8, I9,
// I12). The order of different tasks: priorities, delays, fairness. How long things take, except
// for the limit of WaitFinal. Lists before the end. What a wait returns when its time is up.
// Workflows, the cache, webhooks and several users: node/test/internal/stories has those.
// Responses do not contain the index of the state that they show, so reads of different tasks are
// not compared. Checks that compare journals with clients need one clock for both.
//
// Start reading with op.go, then writer.go for what clients do and model.go for what a task may do.
// Each check is one function.
package history
