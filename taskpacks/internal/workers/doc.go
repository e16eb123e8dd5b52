// Package workers speaks to the processes that run one call after the other, or many at once.
//
// A worker and the node exchange frames: four bytes for the length, big endian, and then JSON. First, a worker sends
//
//	{"ready": true}    or    {"fatal": {"type": ..., "message": ..., "traceback": ...}}
//
// Then it receives requests:
//
//	{"id": "...", "attempt": 1, "node": "...", "task": "...",
//	 "dir": "/empty/folder", "tmp": "/another/one", "env": {"NAME": "value"}, "args": {...}}
//
// dir is the working directory, tmp is for temporary files, and env has environment variables for
// this call only. With the caller's folder, "cwd" is the working directory instead. The worker answers with any number of {"progress": [0.5, "text"]}, and then one of
//
//	{"result": <any JSON>}    or    {"error": {"type": ..., "message": ..., "traceback": ..., "permanent": true}}
//
// A progress report may have any JSON as a third element, and an error may have "again" and "aborted": see
// taskpacks.Error.
//
// Before this answer, it may send {"spent": "why"}: the call has changed the process in a way that
// cannot be reset, so the worker gets no other call. While the call waits for other tasks, they can use
// its CPUs: the worker sends {"waiting": true} and then {"waiting": false}, and continues when it
// receives {"resumed": true}. A worker exits when descriptor 3 is closed.
//
// A call that leaves a child process ends its worker, unless that is the one of the latest {"helper": PID}.
//
// It may also send {"usage": {...}}, with what only it can know about the call: see the type workerUsage.
//
// A request has "saved": true if the task has a checkpoint. During a call, the worker may send {"checkpoint": {...}}
// to read or replace that, and gets one reply for each: see the type question. After {"move": true}, the task continues
// on another node, whatever the answer is.
//
// At any time, even during a call, the node may send a byte on descriptor 5 to ask for a stack
// trace. The worker answers on descriptor 6 with the text and a zero byte.
//
// A worker with the variable _PYTASKS_ECHO may use descriptors 8 and 9 as its standard output and standard error. The
// node logs their text and keeps a copy. Before it reads any, it sends a byte on 10, so a worker that finds 8, 9 and
// then 10 empty has nothing to ask for. The node repeats each line from 11 on 12, followed by both texts in hex.
//
// A worker for calls with a Request.Concurrency finds that number in the variable _PYTASKS_CONCURRENCY. After it is
// ready, each frame in either direction has five more bytes in front: the number of the call, big endian, and a kind.
//
//	r   a request; dir, tmp and env, except for PYTASKS_TOKEN, are the same in all of them
//	m   to the worker: {"stop": true}, {"resumed": true}, {"stack": true}, {"node_stopping": true} or a reply
//	m   from it: the frames above that come before an answer, and
//	      {"started": THREAD, "on_loop": false}   before any code of the call runs
//	      {"stopping": true, "held_up": false}    after "stop"; held_up blames other calls for a timeout
//	      {"keeps_files": true}                   later calls need the files in the arguments
//	      {"stack": "text"}
//	l   bytes for the call's log
//	e   the answer; after "stop", only when nothing that the call has started still runs
//	M, E   like m and e, but the bytes after the length come on descriptor 6
//
// Such a worker gets no signals, and does not use descriptor 5. If a call does not stop, its worker gets no
// new calls, and is killed when the others have finished. A stopped call returns when it has ended in either way.
//
// A Template finds the variable _PYTASKS_FORK, and a socket on descriptor 7. In place of "ready", it sends {"loaded": true}.
// It then gets a zero byte on descriptor 5, and the request of the call that needs it, which it does not run. It answers
// {"template": {...}}: see Report. If it does not fork, it goes on like any other worker. Package launch uses the socket.
package workers
