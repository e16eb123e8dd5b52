// Package fsm is the replicated state machine. It defines the commands in the log, the state that
// applying them produces, and typed functions that write to it. It opens no connections. It does
// not know which node is the leader, or which node should run a task.
//
// Read fsm.proto first: it defines every command and record. Then apply.go lists what each command does, and
// state.go holds the records.
//
//	Queue.Submit ──Command──▶ Log (the leader) ──Entry──▶ raft ──▶ FSM.Apply ──▶ State
//
// # Where a line belongs
//
// A package imports only those below it in this list. TestImportOrder checks that.
//
//	fsm                 a task's life: queue, attempts, nodes, limits, workflows, schedules, files, events, purges
//	internal/runs       the counts of runs, and what tasks have used; it reads tasks, but never changes one
//	internal/subject/*  one subject each: users, keys, audit, variables, webhooks, packs, invitations,
//	                    ledgers; none imports another
//	internal/subject    what a subject knows about the current command
//	internal/tables     the buckets, their encodings, and the changes that are not written yet
//	store               the file, and the checks for damage to it
//	internal/record     the Go types of fsm.proto, and methods that need only their fields
//	internal/ready      which pending tasks may start
//
// refs and results are for the users of fsm, and Apply does not call them. From the rest of the program, fsm imports
// only a few helpers, which node/imports_test.go lists.
//
// # Subjects
//
// A subject is a part of the state that neither reads nor writes the record of a task. It cannot reach State, takes
// no lock, and opens no transaction. Each is a type Subject with the same shape; variables is the smallest:
//
//   - New gets the subject's own tables, and a function or a small interface for what else it must know.
//   - Each command is a method, which dispatch calls. It takes the command, and a subject.Input if it needs the
//     time, the level or the sender. It returns the outcome, or only its code.
//   - Each read is a method with the mark fsm:export. `go generate` gives State a method with the same name that
//     holds the lock, in aliases.go. With the same mark, a constant, type or function gets an alias there.
//   - There is no code for snapshots. A snapshot has all buckets, and a restore loads the tables and calls New again.
//
// subjects.go connects them. Where a command of a subject also changes tasks, that part is in fsm: removing a user
// or an API key pauses schedules (subjects.go), removing or installing a pack fails or moves tasks (packs.go), and
// webhooks keep events from being purged (events.go). A node that registers gets the limits of its credential (nodes.go).
//
// # Rules for Apply
//
// The same log must produce the same state on every machine, at any time. So Apply must not use a
// clock, random numbers, the order of a map, or any I/O except the state's own store. Times and ids
// are part of the commands. Limits that Apply checks are constants, because they must be the same
// on all nodes. Texts that Apply writes into records are part of the state, too.
//
// A result counts only if its attempt is the current one and is running. runningTask is the only
// place that checks this.
//
// Every command may be applied twice, because raft cannot always tell whether a write succeeded.
// The second time must change nothing. If the sender needs the first outcome, such as the ids of a
// Submit, the second outcome must be the same.
//
// Apply must not keep a Command, NewTask, Assign or Finish, because the next entry uses their memory. It may keep
// what their fields refer to. A record must not change after putTask, and several commands may share an Outcome.
//
// If a command cannot be applied, its Outcome says why. If an entry cannot be decoded, the node
// stops.
//
// # Time
//
// Timers use the cluster's time, State.Now, which never goes back. They decide when delays and
// retries end, and how long tasks and Idempotency-Keys are kept. Records and an eta use the members'
// clocks. State.ClockOffset is the difference. If the clocks are set forward or back by a lot, for
// example by a wrong time server, only that offset changes, so no timer ends early, late or twice.
// An eta becomes a timer when its task is queued.
//
// # Packs
//
// A task uses either a pack that is compiled into the nodes, or one release of an installed pack.
// It keeps that release, even if a newer one is installed while it waits, unless it follows the
// latest one: see packs.go. PackKey names what a task needs, and nodes report the same keys for what
// they can run. A task may also require labels of its node, and resources, which it may share with a
// Group. QueueKey contains all of that, and each QueueKey has its own queue.
//
// # Schedules
//
// A schedule starts a task or a workflow at certain times, its ticks. The leader calculates the ticks.
// For each, it sends a ScheduleFire with the new task and the time of the next tick. Apply refuses the
// command unless its tick is the next one in the record. So each tick counts once, even if two leaders
// send it. To prevent overlaps, Apply looks for unfinished tasks of the schedule, which the index finds
// by Task.schedule.
//
// # Workflows
//
// A workflow is a small record that names its steps, and each step is an ordinary task. Until its turn,
// the task is SCHEDULED without a due time. When the steps before it have ended, the leader sends
// StepRun, or StepEnd if it need not or cannot run. Apply never reads arguments or results.
//
// A step with "each" runs once for each item of a list. Each item is a part of the step, and each
// part is a task of its own. The keys of the parts are consecutive, so a part's key shows to which step
// it belongs. The log entry that ends the last part also ends the step, and the entry that
// ends the last step also ends the workflow. If a step ends before its parts, no further part starts,
// and the next Ticks cancel them, a limited number each. The tasks of an unfinished workflow are not
// purged.
//
// # Tasks that depend on others
//
// A task with After is SCHEDULED until the tasks with those ids have finished. A Finish with
// Again lets the same task run again, with other arguments or after other tasks. A task with
// OnAbort gets a handler if it ends without its code knowing. See links.go. The model of TestModel does not
// know these: TestLinkedTasks checks them.
//
// # Graphs
//
// The first ids in After can be inputs: tasks whose results the node puts into the arguments. They must exist
// already, so a graph has no cycles. If one fails, the next Tick ends its readers: see inputs.go.
//
// The result of a task with readers is an intermediate value. Its node holds the large parts, and the record has
// only their digests. If a reader cannot get them, Apply queues a copy of the task, and puts the copy's result into
// the record of the original: see lineage.go. The same command queues copies of the tasks before it whose values
// nodes have deleted: see repair.go.
//
// # Runs
//
// A run is the tasks of one owner that have the same Task.run. putTask counts each change of such a task in the
// run's record, so a run needs no log entry for each task. A task that is submitted into a cancelled run ends at
// once. Steps of workflows and the tasks of schedules have no run. See runs.go. No purge deletes the
// unfetched results of a named run before it expires: see promises.go.
//
// # Checkpoints
//
// A running attempt can store its state in the task's record, where the next attempt finds it: see attempts.go.
//
// # Cached results
//
// When a task with a cache key becomes ready, it ends at once with a copy of the result of an equal
// task, if there is one. If an equal task is running, it waits for that result, and a later Tick ends
// it: see cache.go.
//
// # Blobs
//
// Arguments and results that are too large for the log are stored as files, and commands refer to
// them by digest and size. The sender first makes sure that a majority of the nodes has the file on
// disk, unless the blob is ephemeral: see package cluster/blob. EachBlob lists the blobs that records refer to;
// all others can be deleted. The limits for the queue and for finished tasks include the size of blobs.
//
// # Events
//
// Each new status of a task or a workflow is an event. putTask and putWorkflow add the events, so no
// command has to. The id of an event is its position in the log, and every node has the same events:
// see events.go.
//
// # Who sent a command
//
// Command.Actor is the user who sent a command. New tasks belong to that user, and each user has
// their own Idempotency-Keys. The audit log records the command.
//
// The Actor also says with which key or token the request came, and which state of its user the node saw. Apply
// refuses the command if that was revoked in between: see actors.go. Revoking an API key pauses the schedules
// and disables the webhooks whose Origin it is, and ends its invitations. With Actor.OwnOnly, a command leaves the
// packs and variables of other users alone: see internal/record/owners.go.
//
// # Limits that users share
//
// The state counts what each user has: unfinished tasks, finished ones, Idempotency-Keys and uploads. A
// Purge takes from the users who have most, and the leader admits those who have little: see finished.go.
// Like all counts, these are derived from the records when the store is opened.
//
// # Nodes without the log
//
// Such a node reads an excerpt of the leader's state: see excerpt.go. A Subscription on the leader collects
// the changes, and an Update carries them. Apply must never read the excerpt, so it uses the applier's fields
// and its Level, not the exported methods of State.
//
// # Adding a command
//
//  1. Add its message to fsm.proto, and to Command with the next number. Run `make generate`.
//  2. Write its apply function, call it in dispatch, and add its row to internal/record/commands.go. Its level is
//     the current value of MaxLevel, now Level6. Do not write MaxLevel there: it rises after each release.
//  3. Add it to the tests: the model (model_test.go), the random commands (draw_test.go) and
//     goldenCommands (golden_test.go). Then write its golden bytes:
//     go test ./fsm -run TestGoldenCommands -update
//  4. Say in node/internal/confine/commands.go whether invited nodes may send it.
//
// Send it with Queue.Do. Add a method to Queue only if several callers need one.
//
// The level is necessary because nodes of two releases work together during an upgrade. An old node
// stops at a command that it does not know. A field that it does not know is worse: the old node
// ignores the field, and its state then differs from that of the others. So the cluster has a
// level, State.Level. It rises to MaxLevel of the newest release when every member can apply that
// level, and never falls. Below that level, Queue and the leader refuse new commands and fields
// with ErrUpgradeNeeded. If you can do without the new command, check the level first:
//
//	if state.Level() >= fsm.Level6 {
//		// the new way
//	} else {
//		// as before
//	}
//
// If an API route may return this error, list its code, "upgrade_needed", with the route in httpapi.
//
// # Changing a command
//
// To add a field to an existing message:
//
//  1. Add it to fsm.proto with the next number and the level of a new command, [(level) = 6]. Run
//     `make generate`. TestLevels reports fields without a level.
//  2. Set it in goldenCommands, and clear it in TestGoldenBefore, which checks that commands without
//     it keep their bytes. If testdata/before has no file for the command, first copy the command's
//     golden file there. Then write the new golden bytes, as above.
//
// To change what an existing command does to the state, check the level in its apply function:
//
//	if a.Level() >= Level6 {
//
// The level is part of the state, so all nodes switch at the same log entry. This also applies to
// new fields of records (Task, Node, ...) and to new values in them: below Level6, the state must be
// the same, byte for byte, as the previous release produces from the same log. TestSavedLogs checks
// that. A new bucket is a field of tables.Memtable and a line in NewMemtable. It also needs a new snapshot
// format with its level, in formats (snapshot.go).
//
// # Adding a field to a task
//
// Add it to NewTask, with the steps above, and to Task under the same name. Copy it in newTask, in
// submit.go: a test fails if that leaves it out. You need not check the level there:
// as long as it is too low, the log contains no NewTask with the field. If the node that runs the task
// needs the field, also copy it in forNode, in package scheduler.
//
// Then set it in drawNew (draw_test.go), and copy it in the model's newTask (model_test.go) and fresh
// (model_workflows_test.go). Otherwise TestModel does not notice when the field gets lost.
//
// # Levels in tests
//
// In tests of this package, a state starts at Level1, and m.ok(levelRaise(Level6)) raises it. A new
// cluster reaches MaxLevel before it registers its first node.
package fsm

//go:generate go run ./internal/record/gen
