// Package process runs the code of tasks in separate processes. A Pool keeps worker processes that
// run one call after the other, or many at once. Host.RunOnce runs a program a single time.
//
// Each process leads a process group, and gets a clean environment and an empty folder. Whatever it
// prints goes to the task's log. A worker talks to the node on file descriptors 3 and 4 instead, and answers
// requests for its stack trace on 5 and 6. Package workers describes what they send.
//
// A worker is started for a number of threads, a memory limit and certain GPUs, and runs only calls that
// may use the same: see the type kind.
//
// A call returns when its result is known. If the call was stopped, it returns only when its
// processes are gone, so that the next call can use their memory and GPUs. The whole process group is
// killed, either with the call or right after it. A process that starts its own session leaves the
// group. It is killed only if the group has a cgroup, which it cannot leave, or a user of its own: see
// package sandbox. Otherwise nothing waits for it.
//
// On Linux, a process with an open Host is a subreaper: it becomes the parent of all orphans below it, and waits for
// them. It leaves the children of os/exec alone.
//
// If the node itself is killed, its processes end, too, but only on Linux. The kernel kills all process groups: see
// killOnExit. A shell looks for processes that have left their group, and kills them: see orphanKiller.
//
// This package knows nothing about languages. It does not retry calls, with one exception: if a
// worker dies before it has read a request, another worker gets the request.
//
// This package keeps workers. Each of these packages in taskpacks/internal uses only those below it:
//
//	workers     speaks to a worker: frames, the files of calls, and when it should be replaced
//	launch      starts a process: its pipes, environment and sandbox, and the folder of its caller
//	procgroup   owns a process and its descendants: signals, memory, CPUs, and their end
//	scratch     the folders of running calls
//
// Start reading in host.go. The other files are:
//
//	pool.go, kind.go    which worker gets a call
//	templates.go        from which process a new worker is forked
//	warm.go, kept.go    the idle workers that stay: for an application, or for the next start of a program
//	keeper.go, gate.go  what all pools have in common: who gives way, and who may start
//	once.go             programs
//	folders.go          their folders
//	cache.go            ~/.cache; see package caches
//	cards.go            which GPUs other people use
package process
