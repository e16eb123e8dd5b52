package process

import (
	"bufio"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"
	"slices"
	"time"

	"golang.org/x/sys/unix"

	"pytasks/taskpacks"
	"pytasks/taskpacks/sandbox"
)

const (
	// maxCrashOutput limits the output of a worker that goes into the error when it dies, in bytes.
	maxCrashOutput = 2 << 10
	// workerInterrupts is how often a worker gets SIGINT before SIGTERM. Once is not enough: if the
	// signal arrives just before Python starts to sleep or read, Python handles it only after that.
	workerInterrupts = 4
	// maxUsedTmps is the number of calls that may leave temporary files before their worker is
	// replaced.
	maxUsedTmps = 10
	// exitGrace is how long a worker may take to exit on its own after it has closed its connection,
	// or when it is no longer needed.
	exitGrace = time.Second
)

// errUnread means that the worker died before it read the request, so no code has run.
var errUnread = errors.New("the worker had died")

// errNotReady means that a worker did not become ready within Config.Start.
var errNotReady = errors.New("the worker was not ready in time")

// worker is a process that a Pool keeps for many calls. Only one goroutine uses it at a time,
// unless it has a mux.
type worker struct {
	*group
	requests *os.File      // the other end is descriptor 3 of the worker
	fd4      *outputReader // the other end is descriptor 4 of the worker
	answers  *bufio.Reader // reads from fd4
	stack    *stackPipes
	log      *logPipe
	mux      *mux // nil unless it runs many calls at once; then it uses the fields above

	base    string       // contains all of its folders
	user    sandbox.User // owns them
	version uint64       // of the sandbox in which it was started
	kind                 // of its calls

	reusable bool       // it can run another call
	spent    bool       // it has reported that a call changed it for good
	dir, tmp scratch    // the folders for the next call
	files    *callFiles // of the running call; nil if it has none
	inputs   *inputs    // the files that it has got for its calls
	usedTmps int        // folders with temporary files of earlier calls, which its modules may still use
	calls    int
	leaks    leakCheck
	forks    int         // lastPID when the worker was last known to have no child processes
	forksAt  time.Time   // when that was; zero before its first call has ended
	idle     *time.Timer // calls Pool.expire; nil until it is idle for the first time
	idleAt   time.Time   // when it last became idle; guarded by the pool's mu
	spare    bool        // the kernel knows that it is idle; guarded by the pool's mu

	retired   chan struct{} // closed by retire
	cleanedUp chan struct{} // closed when its processes and folders are gone
}

// newWorker starts a worker and waits until it is ready. Its output goes to log. It ends the turn
// early if the worker is slow.
func (p *Pool) newWorker(ctx context.Context, log io.Writer, turn *turn, k kind) (*worker, error) {
	program := p.program
	program.resources = k.resources
	program.Env = slices.Concat(sharedEnv(k.concurrency), k.env(), program.Env) // the runner's own variables, such as PATH, count more
	w, err := p.host.startWorker(program, log)
	if err != nil {
		return nil, err
	}
	w.kind = k
	if k.concurrency > 0 {
		w.cgroup.AllowThreads(k.concurrency)
		if err := w.makeFolders(); err != nil {
			w.shutDown(nil)
			return nil, err
		}
	}
	startCtx, cancel := context.WithTimeoutCause(ctx, p.host.cfg.Start, errNotReady)
	defer cancel()
	p.host.wg.Go(func() { turn.holdWhileBusy(startCtx, w.pid) })
	a, err := w.exchange(startCtx, nil)
	if err == nil && a.Ready && startCtx.Err() == nil {
		w.reusable = true
		return w, nil
	}
	printed := w.shutDown(err)
	var fatal error
	if a.Fatal != nil {
		a.Fatal.Aborted = true
		fatal = w.taskError(a.Fatal)
		printed = end(a.Fatal.Traceback)
	}
	switch {
	case ctx.Err() != nil:
		return nil, stoppedError(ctx, fatal)
	case startCtx.Err() != nil:
		return nil, &taskpacks.Error{
			Reason: taskpacks.ReasonError, Type: "StartTimeout", Traceback: printed, Aborted: true,
			Message: fmt.Sprintf("the pack was not ready after %v: make sure that its import ends", p.host.cfg.Start),
		}
	case fatal != nil:
		return nil, fatal
	case err == io.EOF:
		return nil, w.crashError(printed)
	case err == nil:
		return nil, badFrame("%w: the first one must report that the worker is ready", errFrame)
	}
	return nil, err
}

// startWorker starts the process of a worker.
func (h *Host) startWorker(program Program, log io.Writer) (*worker, error) {
	program.User = h.cfg.Sandbox.NewTaskUser()
	base, err := h.newBase(program.User)
	if err != nil {
		return nil, err
	}
	program.Write = append(slices.Clip(program.Write), base)
	home, err := h.newFolder(base, program.User)
	if err != nil {
		h.removeFolder(base)
		return nil, err
	}
	inputs := h.newInputs(base, &program)
	w := &worker{
		base: base, user: program.User, version: h.cfg.Sandbox.Version(), forks: h.lastPID(),
		inputs: inputs, retired: make(chan struct{}), cleanedUp: make(chan struct{}),
	}
	var pipes pipeSet
	// The child* files are the worker's ends of the pipes.
	childFD3, requests := pipes.toProcess()
	answers, childFD4 := pipes.fromProcess()
	output, childOutput := pipes.fromProcess()
	childFD5, stackRequests := pipes.toProcess()
	stacks, childFD6 := pipes.fromProcess()
	w.group, err = h.start(
		program, home, &pipes, h.null, childOutput, childOutput, childFD3, childFD4, childFD5, childFD6,
	)
	if err != nil {
		inputs.remove()
		h.removeFolder(base)
		return nil, err
	}
	w.requests, w.fd4, w.answers = requests, answers, bufio.NewReaderSize(answers, 4<<10)
	w.stack = newStackPipes(stackRequests, stacks.f)
	w.log = newLogPipe(output, maxCrashOutput, func(text string) {
		h.log.Debug("a worker printed between calls", "bytes", len(text)) // the text may contain API keys
	})
	w.log.startCall(log)
	h.wg.Go(w.log.run)
	h.wg.Go(w.cleanUp)
	return w, nil
}

// call sends a request to the worker and returns the result. If the worker cannot be used again,
// call ends it.
func (w *worker) call(ctx context.Context, log io.Writer, req *Request) (json.RawMessage, error) {
	w.calls++
	w.log.drain() // output since the last call does not belong to this one
	w.log.startCall(log)
	w.files = w.inputs.forCall(ctx)
	err := w.prepare()
	if err == nil {
		req.Args, err = w.files.provide(req.Args)
	}
	if err != nil {
		w.reusable = false
		w.shutDown(nil)
		return nil, err
	}
	if err := taskpacks.Ready(ctx); err != nil {
		w.log.finishCall()
		return nil, err
	}
	frame := req.frame(w.dir.path, w.host.shortTmp(w.tmp.path), w.files.paths())
	a, err := w.exchange(ctx, frame)
	var fileErr error
	if err == nil && a.Result != nil {
		a.Result, fileErr = w.files.collect(a.Result) // now, because the folders are removed below
	}
	if err == nil && a.Result == nil && a.Error != nil && len(a.Error.Exception) > 0 {
		a.Error.Exception, fileErr = w.files.collect(a.Error.Exception) // an Executor's other results
	}
	if err == nil && a.Result == nil && a.Error == nil {
		err = badFrame("%w: it has neither a result nor an error", errFrame)
	}
	w.leaks.countCall(a.Error != nil)
	unread := err == io.EOF && w.unread() == len(frame)
	w.reusable = err == nil && ctx.Err() == nil && !a.Move && w.isAlone()
	printed := ""
	if w.reusable {
		w.log.finishCall()
		w.cleanFolders()
	} else {
		printed = w.shutDown(err)
	}

	switch {
	case a.Move && ctx.Err() == nil: // even with a result: the code has caught the exception, and left out work
		return nil, taskpacks.ErrMove
	case fileErr != nil:
		return nil, fileErr
	case err == nil && a.Result != nil:
		return a.Result, nil
	case ctx.Err() != nil && a.Error != nil:
		return nil, stoppedError(ctx, w.taskError(a.Error))
	case ctx.Err() != nil:
		return nil, stoppedError(ctx, nil)
	case unread:
		return nil, errUnread
	case err == io.EOF:
		return nil, w.crashError(printed)
	case err != nil:
		return nil, err
	}
	return nil, w.taskError(a.Error)
}

// exchange sends a frame, if it is not nil, and returns the worker's answer. If ctx ends first,
// exchange tells the worker to stop, and returns what it answers then. The error is io.EOF if the
// worker exited without an answer, and errUnread if it did not accept the whole frame.
func (w *worker) exchange(ctx context.Context, frame []byte) (a answer, err error) {
	defer w.stopWith(ctx, workerInterrupts)()
	w.host.watcher.add(w.group)
	defer w.host.watcher.remove(w.group)
	defer taskpacks.StackFrom(ctx).Show(w.stack.read)()

	if frame != nil {
		if err := send(w.requests, frame); err != nil {
			return a, errUnread
		}
	}
	out := callOutput{files: w.files, items: taskpacks.ItemsFrom(ctx), limit: w.host.cfg.MaxResult}
	resume, moves := func() {}, false
	for {
		a, err = readAnswer(w.answers, out.limit)
		switch {
		case err != nil:
			return a, err
		case a.isOutput():
			err = out.add(ctx, &a, w.files.collect)
		case a.Checkpoint != nil:
			err = w.reply(a.Checkpoint.begin(ctx, w.files)())
		case a.Move:
			moves = true
		case a.Spent != "":
			w.host.log.Debug("a worker is replaced", "why", a.Spent)
			w.spent = true
		case a.Waiting != nil && *a.Waiting:
			resume, err = taskpacks.Waiting(ctx)
		case a.Waiting != nil:
			resume()
			err = w.reply(flagFrame("resumed"))
		default:
			if a.Yielded {
				a.Result = out.items.List()
			}
			a.Move = moves
			return a, nil
		}
		if err != nil {
			return answer{}, err
		}
	}
}

// reply sends a frame to the running call. The error is io.EOF if the worker has exited.
func (w *worker) reply(frame []byte) error {
	if _, err := w.requests.Write(frame); err != nil {
		return io.EOF
	}
	return nil
}

// ready reports whether an idle worker is alive and has sent nothing since its last answer.
func (w *worker) ready() bool {
	var b [1]byte
	return w.answers.Buffered() == 0 && w.fd4.tryRead(b[:]) == -1
}

// prepare makes sure that an idle worker can run a call, and that the call has its folders.
func (w *worker) prepare() error {
	if !w.ready() {
		return errUnread
	}
	return w.makeFolders()
}

// makeFolders creates the folders for the next call, unless they exist.
func (w *worker) makeFolders() (err error) {
	for _, s := range []*scratch{&w.dir, &w.tmp} {
		if s.path == "" && err == nil {
			s.path, err = w.host.newFolder(w.base, w.user)
		}
	}
	return err
}

// cleanFolders replaces the folders of a call if it has left files in them. The old working
// directory is removed. The old folder for temporary files stays until the worker ends.
//
// Most calls leave nothing, and the next call gets the same folders. On a busy disk, creating and
// removing a folder can take longer than the call.
func (w *worker) cleanFolders() {
	if !w.dir.untouched() {
		w.host.removeFolder(w.dir.path)
		w.dir = scratch{}
	}
	if !w.tmp.untouched() {
		w.tmp = scratch{}
		w.usedTmps++
		w.spent = w.spent || w.usedTmps == maxUsedTmps
	}
}

// unread returns how many bytes of the last request the worker has not read.
func (w *worker) unread() (n int) {
	raw, err := w.requests.SyscallConn()
	if err != nil {
		return 0
	}
	raw.Control(func(fd uintptr) { n, _ = unix.IoctlGetInt(int(fd), ioctlUnread) })
	return n
}

// killAfter kills the worker after an error. If err is io.EOF, the worker is about to exit, and gets a
// moment to do so: its exit status tells why.
func (w *worker) killAfter(err error) {
	if err == io.EOF {
		select {
		case <-w.done:
		case <-time.After(exitGrace):
			w.disconnected = true
		}
	}
	w.kill()
}

// shutDown is killAfter, but waits until the worker's processes and folders are gone, and returns the
// end of its output.
func (w *worker) shutDown(err error) string {
	w.killAfter(err)
	w.retire()
	<-w.cleanedUp
	return w.log.finishCall()
}

// retire lets the worker exit. It must be called only once, and does not wait.
func (w *worker) retire() { close(w.retired) }

// cleanUp waits for retire. Then it ends the worker and removes its folders.
func (w *worker) cleanUp() {
	defer close(w.cleanedUp)
	<-w.retired
	w.requests.Close()
	select {
	case <-w.done:
	case <-time.After(exitGrace):
		w.kill()
		<-w.done
	}
	<-w.log.ended
	w.fd4.f.Close()
	w.stack.close()
	w.inputs.remove()
	w.host.removeFolder(w.base)
}
