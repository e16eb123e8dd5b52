package process

import (
	"bufio"
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"
	"slices"
	"strconv"
	"sync"
	"time"

	"golang.org/x/sys/unix"

	"pytasks/taskpacks"
	"pytasks/taskpacks/internal/caches"
	"pytasks/taskpacks/internal/procfs"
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

	folder *callerFolder // nil unless its calls have one
	cache  *caches.Hold  // nil unless its program has one

	earlier []string // the folders of the latest starts that it has left; see kind.folder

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
	meter    meter
	helper   int         // the id of a child process that may stay, or 0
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
	call, _ := taskpacks.CallFrom(ctx)
	program.resources, program.outside = k.resources, call.Outside
	program.Env = slices.Concat(sharedEnv(k.concurrency), k.env(), program.Env) // the runner's own variables, such as PATH, count more
	var err error
	if program.cache, err = p.host.caches.Hold(ctx, program.Cache, k.account); err != nil {
		return nil, err
	}
	if program.folder, err = newCallerFolder(ctx); err != nil {
		program.cache.Release()
		return nil, err
	}
	w, err := p.host.startWorker(program, log)
	if err != nil {
		program.folder.release()
		program.cache.Release()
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
			Message: fmt.Sprintf("the pack was not ready after %v: make sure that its import ends, or start the "+
				"nodes with a higher --pack-timeout", p.host.cfg.Start),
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
	program.User = h.taskUser(program.folder)
	base, err := h.newBase(program.User)
	if err != nil {
		return nil, err
	}
	program.Write = append(slices.Clip(program.Write), base)
	home, err := h.newFolder(base, program.User)
	if err == nil { // apart from HOME, where the runner names the files that calls leave
		program.tmp, err = h.newFolder(base, program.User)
	}
	if err == nil && program.folder != nil {
		err = program.folder.outside.shareWith(base, program.User, h.cfg.Sandbox)
	}
	if err != nil {
		h.removeFolder(base)
		return nil, err
	}
	inputs := h.newInputs(base, &program)
	w := &worker{
		base: base, user: program.User, version: h.cfg.Sandbox.Version(), forks: h.lastPID(),
		folder: program.folder, cache: program.cache, inputs: inputs,
		retired: make(chan struct{}), cleanedUp: make(chan struct{}),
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
func (w *worker) call(ctx context.Context, log io.Writer, req *Request, used *taskpacks.Usage) (json.RawMessage, error) {
	w.calls++
	w.log.drain() // output since the last call does not belong to this one
	w.log.startCall(log)
	w.files = w.inputs.forCall(ctx)
	err := w.prepare()
	if err == nil && w.hasOldReads(ctx) {
		err = taskpacks.ErrOldFile
	}
	if err == nil {
		req.Args, err = w.files.provide(req.Args)
	}
	if err == nil {
		req.workDir, err = w.folder.beginCall(ctx, w.pid)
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
	began := time.Now()
	a, err := w.exchange(ctx, frame)
	w.meter.addReport(used, a.Usage, time.Since(began))
	if err != io.EOF {
		w.measure(used)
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
	unread := err == io.EOF && w.unread() == len(frame)
	w.reusable = err == nil && ctx.Err() == nil && !a.Move && w.isAlone()
	printed := ""
	switch {
	case w.folder != nil && err == nil && fileErr == nil && !a.Move && ctx.Err() == nil:
		fileErr = w.finishInFolder(ctx, &a)
	case w.reusable && w.folder == nil:
		w.log.finishCall()
		w.cleanFolders()
	default:
		w.reusable, printed = false, w.shutDown(err)
	}
	if err == io.EOF {
		w.measure(used)
	}
	w.describeOutside(ctx, err == nil && fileErr == nil && a.Result != nil && !a.Move)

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

// finishInFolder ends a call that has answered, and stores what it has changed in the caller's folder.
func (w *worker) finishInFolder(ctx context.Context, a *answer) error {
	var outcome error
	if a.Result == nil {
		outcome = w.taskError(a.Error)
	}
	folder := w.folder
	if !w.reusable { // the processes that are left must not write while the node reads
		w.folder = nil
		w.shutDown(nil)
		defer folder.release()
		return folder.End(ctx, 0, outcome)
	}
	w.log.finishCall()
	w.cleanFolders()
	err := folder.End(ctx, w.pid, outcome)
	w.spent = w.spent || err != nil
	return err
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
		if _, err := w.requests.Write(frame); err != nil {
			return a, errUnread
		}
	}
	out := callOutput{files: w.files, items: taskpacks.ItemsFrom(ctx), limit: w.host.cfg.MaxResult}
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
			a.Move, a.Usage = moves, used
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
	w.folder.release()
	w.cache.Release()
	w.host.removeFolder(w.base)
}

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

const (
	// checkEvery is the number of calls between two measurements of a worker.
	checkEvery = 100
	// minCalls is the number of calls that a worker runs before it may be replaced for a leak.
	minCalls = 1000

	// A worker may gain a quarter of its size, and at least allowedGrowth bytes. If its memory limit
	// leaves less room than that, it may still gain leastGrowth bytes.
	allowedGrowth, leastGrowth = 64 << 20, 4 << 20
	// allowedHandles is how many open files and threads a worker may gain.
	allowedHandles = 128

	// maxNewPIDs is the number of new process ids up to which checking each is cheaper than listing all processes.
	maxNewPIDs = 64
	// sameRound is too short for the system to use all process ids and come back to the same ones.
	sameRound = 250 * time.Millisecond
)

// usage is what a process holds between two calls.
type usage struct {
	memory  int64 // in bytes, without mapped files
	peak    int64 // the most memory that it has ever used, in bytes
	handles int64 // open files and threads
}

// growth follows a quantity over time. It leaves out the largest step, because a task that loads a
// model grows once, while a leak keeps growing.
type growth struct {
	first, last, largestStep int64
}

func (g *growth) add(value int64) {
	g.largestStep = max(g.largestStep, value-g.last)
	g.last = value
}

// settled returns the size that the worker would have without a leak.
func (g *growth) settled() int64 { return g.first + g.largestStep }

func (g *growth) leaked() int64 { return g.last - g.settled() }

// leakCheck decides when a worker that has run many calls is replaced. A worker that has stopped
// growing stays, however large it is, because it may have taken minutes to load its data.
type leakCheck struct {
	memory, handles growth
	slack           usage // what running calls may hold; only for a shared worker
	measured        bool
	failures        int // how many of the latest calls have failed in a row
}

// countCall records how a call has ended.
func (c *leakCheck) countCall(failed bool) {
	if failed {
		c.failures++
	} else {
		c.failures = 0
	}
}

// add records a measurement. It returns what the worker seems to leak, or "". limit is the worker's
// memory limit in bytes, or 0.
func (c *leakCheck) add(now usage, limit int64) string {
	if !c.measured {
		c.measured = true
		c.memory = growth{first: now.memory, last: now.memory}
		c.handles = growth{first: now.handles, last: now.handles}
	}
	c.memory.add(now.memory)
	c.handles.add(now.handles)
	allowed := max(allowedGrowth, c.memory.settled()/4) + c.slack.memory
	if limit > 0 {
		allowed = min(allowed, max(leastGrowth, limit-now.peak))
	}
	switch {
	case c.memory.leaked() > allowed:
		return "its memory keeps growing"
	case c.handles.leaked() > allowedHandles+c.slack.handles:
		return "it keeps opening files or starting threads"
	case c.failures >= checkEvery: // it may have used up something that we cannot measure, such as a GPU's memory
		return "all of its latest calls have failed"
	}
	return ""
}

// isLeaking reports whether a worker should be replaced because of what its calls have left in it.
// Call it after each call.
func (w *worker) isLeaking() bool {
	if w.calls%checkEvery != 0 {
		return false
	}
	why := "this system cannot measure it"
	if now, ok := usageOf(w.pid); ok {
		why = w.leaks.add(w.meter.withPeak(now), w.limit.bytes)
	}
	if why == "" || w.calls < minCalls {
		return false
	}
	w.host.log.Debug("a worker is replaced", "why", why, "calls", w.calls)
	return true
}

// isAlone reports whether the call has left no other processes. Listing processes is slow, so it
// first checks those that were started since the last time.
func (w *worker) isAlone() bool {
	before, last, isRecent := w.forks, w.host.lastPID(), time.Since(w.forksAt) < sameRound
	w.forks, w.forksAt = last, time.Now()
	if last != 0 && last == before {
		return true
	}
	isLeft := func(pid int) bool { return pid != w.helper && w.has(pid) }
	// If lastPID has changed again, a child may have started another one and ended before it was checked.
	if isRecent && w.cgroup == nil && areStrangers(before, last, isLeft) && w.host.lastPID() == last {
		return true
	}
	left := slices.DeleteFunc(w.members(), func(pid int) bool { return pid == w.helper && pid != w.pid })
	if len(left) > 1 {
		w.host.log.Debug("a call left processes behind: they and their worker are ended", "processes", len(left)-1)
	}
	return len(left) <= 1
}

// areStrangers reports whether no process with an id after before, up to last, is a member. It returns false
// if the ids are unknown or too many, or have started again from the lowest.
func areStrangers(before, last int, isMember func(pid int) bool) bool {
	if before == 0 || last < before || last-before > maxNewPIDs {
		return false
	}
	for pid := before + 1; pid <= last; pid++ {
		if isMember(pid) {
			return false
		}
	}
	return true
}

// isTooLarge reports whether the worker holds more memory than Config.MaxRSS.
func (w *worker) isTooLarge() bool {
	limit := w.host.cfg.MaxRSS
	return limit > 0 && procfs.Resident(w.pid) > limit
}

// usageOf measures a process. It returns false if the process is gone.
func usageOf(pid int) (usage, bool) {
	status := procfs.Read(pid, "status")
	number := func(name string) int64 {
		n, _ := procfs.Number(status, name)
		return n
	}
	files := number("FDSize") // the size of the table, which doubles when it is full
	if entries, err := os.ReadDir(procfs.Path(pid, "fd")); err == nil {
		files = int64(len(entries))
	}
	memory := number("VmRSS") - number("RssFile") + number("VmSwap")
	return usage{memory: memory << 10, peak: number("VmHWM") << 10, handles: files + number("Threads")}, memory > 0
}

// lastPID returns the id of the newest process or thread on this system, or 0 if it is unknown.
func (h *Host) lastPID() int {
	var b [128]byte
	n, _ := h.loadavg.ReadAt(b[:], 0) // n is 0 if there is no file; a short file returns io.EOF
	text := bytes.TrimSpace(b[:n])
	pid, _ := strconv.Atoi(string(text[bytes.LastIndexByte(text, ' ')+1:]))
	return pid
}
