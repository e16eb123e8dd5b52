package workers

import (
	"bufio"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"os"
	"sync"
	"time"

	"golang.org/x/sys/unix"

	"pytasks/taskpacks"
	"pytasks/taskpacks/internal/caches"
	"pytasks/taskpacks/internal/launch"
	"pytasks/taskpacks/internal/scratch"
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

// ErrUnread means that the worker died before it read the request, so no code has run.
var ErrUnread = errors.New("the worker had died")

// Config is what all workers of a Host have in common. The fields without a comment are those of process.Config.
type Config struct {
	*launch.Starter
	Ready             time.Duration // see process.Config.Start
	MaxCalls, CPUs    int
	MaxRSS, MaxResult int64
	Soft, Term        time.Duration
	Log               *slog.Logger
}

// Worker is a process that a pool keeps for many calls. Only one goroutine uses it at a time,
// unless it has a Mux.
type Worker struct {
	*launch.Process
	cfg      *Config
	requests *os.File       // the other end is descriptor 3 of the worker
	fd4      *launch.Reader // the other end is descriptor 4 of the worker
	answers  *bufio.Reader  // reads from fd4
	stack    *stackPipes
	log      *launch.LogPipe
	Mux      *Mux // nil unless it runs many calls at once; then it uses the fields above

	folder *launch.CallerFolder // nil unless its calls have one
	Cache  *caches.Hold         // nil unless its program has one

	origin
	base    string       // contains all of its folders
	user    sandbox.User // owns them
	version uint64       // of the sandbox in which it was started

	Reusable bool           // it can run another call
	spent    bool           // it has reported that a call changed it for good
	dir, tmp scratch.Folder // the folders for the next call
	files    *callFiles     // of the running call; nil if it has none
	inputs   *inputs        // the files that it has got for its calls
	usedTmps int            // folders with temporary files of earlier calls, which its modules may still use
	calls    int
	leaks    leakCheck
	meter    meter
	helper   int // the id of a child process that may stay, or 0

	retired   chan struct{} // closed by Retire
	CleanedUp chan struct{} // closed when its processes and folders are gone
}

// Call sends a request to the worker and returns the result. If the worker cannot be used again,
// Call ends it.
func (w *Worker) Call(ctx context.Context, log io.Writer, req *Request, used *taskpacks.Usage) (json.RawMessage, error) {
	w.calls++
	w.log.Drain() // output since the last call does not belong to this one
	w.log.StartCall(log)
	w.files = w.inputs.forCall(ctx)
	err := ErrUnread
	if w.ready() {
		err = w.makeFolders()
	}
	if err == nil && w.HasOldReads(ctx) {
		err = taskpacks.ErrOldFile
	}
	if err == nil {
		req.Args, err = w.files.provide(req.Args)
	}
	if err == nil {
		req.workDir, err = w.folder.BeginCall(ctx, w.PID)
	}
	if err != nil {
		w.Reusable = false
		w.shutDown(nil)
		return nil, err
	}
	if err := taskpacks.Ready(ctx); err != nil {
		w.log.FinishCall()
		return nil, err
	}
	frame := req.frame(w.dir.Path, w.cfg.Space.ShortTmp(w.tmp.Path), w.files.paths())
	began := time.Now()
	a, err := w.exchange(ctx, frame)
	w.meter.addReport(used, a.Usage, time.Since(began))
	if err != io.EOF {
		w.Measure(used)
	}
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
	unread := err == io.EOF && w.Unread() == len(frame)
	w.Reusable = err == nil && ctx.Err() == nil && !a.Move && w.IsAlone(w.helper)
	printed := ""
	switch {
	case w.folder != nil && err == nil && fileErr == nil && !a.Move && ctx.Err() == nil:
		fileErr = w.finishInFolder(ctx, &a)
	case w.Reusable && w.folder == nil:
		w.log.FinishCall()
		w.cleanFolders()
	default:
		w.Reusable, printed = false, w.shutDown(err)
	}
	if err == io.EOF {
		w.Measure(used)
	}
	w.DescribeOutside(ctx, err == nil && fileErr == nil && a.Result != nil && !a.Move)

	switch {
	case a.Move && ctx.Err() == nil: // even with a result: the code has caught the exception, and left out work
		return nil, taskpacks.ErrMove
	case fileErr != nil:
		return nil, fileErr
	case err == nil && a.Result != nil:
		return a.Result, nil
	case ctx.Err() != nil && a.Error != nil:
		return nil, StoppedError(ctx, w.taskError(a.Error))
	case ctx.Err() != nil:
		return nil, StoppedError(ctx, nil)
	case unread:
		return nil, ErrUnread
	case err == io.EOF:
		return nil, w.CrashError(printed)
	case err != nil:
		return nil, err
	}
	return nil, w.taskError(a.Error)
}

// finishInFolder ends a call that has answered, and stores what it has changed in the caller's folder.
func (w *Worker) finishInFolder(ctx context.Context, a *answer) error {
	var outcome error
	if a.Result == nil {
		outcome = w.taskError(a.Error)
	}
	folder := w.folder
	if !w.Reusable { // the processes that are left must not write while the node reads
		w.folder = nil
		w.shutDown(nil)
		defer folder.Close()
		return folder.End(ctx, 0, outcome)
	}
	w.log.FinishCall()
	w.cleanFolders()
	err := folder.End(ctx, w.PID, outcome)
	w.spent = w.spent || err != nil
	return err
}

// exchange sends a frame, if it is not nil, and returns the worker's answer. If ctx ends first,
// exchange tells the worker to stop, and returns what it answers then. The error is io.EOF if the
// worker exited without an answer, and ErrUnread if it did not accept the whole frame.
func (w *Worker) exchange(ctx context.Context, frame []byte) (a answer, err error) {
	defer w.StopWith(ctx, workerInterrupts)()
	w.WatchMemory()
	defer w.UnwatchMemory()
	defer taskpacks.StackFrom(ctx).Show(w.stack.read)()

	if frame != nil {
		if _, err := w.requests.Write(frame); err != nil {
			return a, ErrUnread
		}
	}
	out := callOutput{files: w.files, items: taskpacks.ItemsFrom(ctx), limit: w.cfg.MaxResult}
	resume, moves := func() {}, false
	var used *workerUsage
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
		case a.Helper != nil:
			w.helper = *a.Helper
		case a.Usage != nil:
			used = a.Usage
		case a.Spent != "":
			w.cfg.Log.Debug("a worker is replaced", "why", a.Spent)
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
			a.Move, a.Usage = moves, used
			return a, nil
		}
		if err != nil {
			return answer{}, err
		}
	}
}

// reply sends a frame to the running call. The error is io.EOF if the worker has exited.
func (w *Worker) reply(frame []byte) error {
	if _, err := w.requests.Write(frame); err != nil {
		return io.EOF
	}
	return nil
}

// ready reports whether an idle worker is alive and has sent nothing since its last answer.
func (w *Worker) ready() bool {
	var b [1]byte
	return w.answers.Buffered() == 0 && w.fd4.TryRead(b[:]) == -1
}

// makeFolders creates the folders for the next call, unless they exist.
func (w *Worker) makeFolders() (err error) {
	for _, s := range []*scratch.Folder{&w.dir, &w.tmp} {
		if s.Path == "" && err == nil {
			s.Path, err = w.cfg.Space.MakeFolder(w.base, w.user)
		}
	}
	return err
}

// cleanFolders replaces the folders of a call if it has left files in them. The old working
// directory is removed. The old folder for temporary files stays until the worker ends.
//
// Most calls leave nothing, and the next call gets the same folders. On a busy disk, creating and
// removing a folder can take longer than the call.
func (w *Worker) cleanFolders() {
	if !w.dir.Untouched() {
		w.cfg.Space.Remove(w.dir.Path)
		w.dir = scratch.Folder{}
	}
	if !w.tmp.Untouched() {
		w.tmp = scratch.Folder{}
		w.usedTmps++
		w.spent = w.spent || w.usedTmps == maxUsedTmps
	}
}

// Unread returns how many bytes of the last request the worker has not read.
func (w *Worker) Unread() (n int) {
	raw, err := w.requests.SyscallConn()
	if err != nil {
		return 0
	}
	raw.Control(func(fd uintptr) { n, _ = unix.IoctlGetInt(int(fd), launch.IoctlUnread) })
	return n
}

// killAfter kills the worker after an error. If err is io.EOF, the worker is about to exit, and gets a
// moment to do so: its exit status tells why.
func (w *Worker) killAfter(err error) {
	if err == io.EOF {
		select {
		case <-w.Done:
		case <-time.After(exitGrace):
			w.Disconnected = true
		}
	}
	w.Kill()
}

// shutDown is killAfter, but waits until the worker's processes and folders are gone, and returns the
// end of its output.
func (w *Worker) shutDown(err error) string {
	w.killAfter(err)
	w.Retire()
	<-w.CleanedUp
	return w.log.FinishCall()
}

// Retire lets the worker exit. It must be called only once, and does not wait.
func (w *Worker) Retire() { close(w.retired) }

// cleanUp waits for Retire. Then it ends the worker and removes its folders.
func (w *Worker) cleanUp() {
	defer close(w.CleanedUp)
	<-w.retired
	w.requests.Close()
	select {
	case <-w.Done:
	case <-time.After(exitGrace):
		w.Kill()
		<-w.Done
	}
	<-w.log.Ended
	w.fd4.File.Close()
	w.stack.close()
	w.release()
}

// IsUnused reports whether an idle worker has never had a call.
func (w *Worker) IsUnused() bool { return w.Mux == nil && w.calls == 0 }

// IsOutdated reports whether the sandbox has changed since the worker started.
func (w *Worker) IsOutdated() bool { return w.version != w.cfg.Space.Sandbox.Version() }

// IsDone reports whether the worker should not run another call. Call it after each one.
func (w *Worker) IsDone() bool {
	return w.spent || w.calls == w.cfg.MaxCalls || w.isTooLarge() || w.isLeaking()
}

// DetachLog ends the output to the log of Start, for a worker that gets no call now.
func (w *Worker) DetachLog() { w.log.FinishCall() }

const (
	// stackTimeout is how long a worker may take to send its stack trace.
	stackTimeout = 1500 * time.Millisecond
	// maxStack is the maximum size of a stack trace in bytes.
	maxStack = 256 << 10
)

// busyWorker replaces the stack trace if the worker does not answer in time.
const busyWorker = "The process does not answer. Its code is probably busy in native code, such as a module " +
	"written in C, that keeps all Python threads of the process from running.\n"

// stackPipes ask a worker for its stack trace.
type stackPipes struct {
	requests *os.File // the other end is descriptor 5 of the worker
	fd6      *os.File // the other end is descriptor 6 of the worker

	mu      sync.Mutex    // held while a request waits for its answer
	answers *bufio.Reader // reads from fd6; guarded by mu
	missing int           // requests that the worker has not answered yet; guarded by mu
}

func newStackPipes(requests, fd6 *os.File) *stackPipes {
	return &stackPipes{requests: requests, fd6: fd6, answers: bufio.NewReader(fd6)}
}

func (s *stackPipes) close() {
	s.requests.Close()
	s.fd6.Close()
}

// pause ends the thread of a template that answers. Requests wait until resume.
func (s *stackPipes) pause() {
	s.mu.Lock()
	_, _ = s.requests.Write([]byte{0}) // if it has died, its other pipes tell
}

func (s *stackPipes) resume() { s.mu.Unlock() }

// read returns the stacks of the worker's threads as text.
func (s *stackPipes) read(ctx context.Context) (string, error) {
	deadline := time.Now().Add(stackTimeout) // includes the time until earlier requests have their answers
	s.mu.Lock()
	defer s.mu.Unlock()
	if ctx.Err() != nil {
		return "", ctx.Err()
	}
	err := s.fd6.SetDeadline(deadline)
	if err == nil {
		_, err = s.requests.Write([]byte{'?'})
	}
	s.missing++
	for err == nil {
		var text []byte
		if text, err = s.answer(); err == nil {
			if s.missing--; s.missing == 0 { // earlier answers belong to requests that gave up waiting
				return string(text), nil
			}
		}
	}
	if errors.Is(err, os.ErrDeadlineExceeded) {
		return busyWorker, nil
	}
	return "", fmt.Errorf("read the stack of a worker: %w", err)
}

// answer returns the next answer, or its beginning if it is too long. mu is held.
func (s *stackPipes) answer() (text []byte, err error) {
	for {
		part, err := s.answers.ReadSlice(0)
		if err == nil {
			part = part[:len(part)-1]
		}
		text = append(text, part[:min(len(part), maxStack-len(text))]...)
		if !errors.Is(err, bufio.ErrBufferFull) {
			return text, err
		}
	}
}
