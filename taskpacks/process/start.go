package process

import (
	"cmp"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"runtime"
	"slices"
	"strings"
	"sync"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"pytasks/taskpacks"
	"pytasks/taskpacks/internal/caches"
	"pytasks/taskpacks/machine"
	"pytasks/taskpacks/program"
	"pytasks/taskpacks/sandbox"
)

// defaultPath is the PATH of processes if the node has none.
const defaultPath = "/usr/local/bin:/usr/bin:/bin"

// taskNice is added to the nice value of tasks. While all CPUs are busy, a thread of the node then gets
// three times as much time as one of a task. So does a thread of any other program, which is why it is
// not more.
const taskNice, maxNice = 5, 19

// Program is a program to start.
type Program struct {
	Name   string   // of its pack, for the node's log; may be empty
	Argv   []string // Argv[0] is an absolute path
	Env    []string // "KEY=value", added to Config.Env
	Dir    string   // for RunOnce: the working directory; "" means the empty folder of the process
	Stdout bool     // for RunOnce: return standard output instead of logging it

	// Read and Write are files and folders that the program may use in the sandbox, in addition to
	// its own folder and those of the system.
	Read, Write []string

	// User runs the program. 0 means a new user for each process, if the Sandbox has users.
	User sandbox.User
	// Unlimited programs may use more memory than Config.MaxMemory.
	Unlimited bool
	// Background programs of RunOnce get a tenth of the usual share of the CPUs, where autogroups decide that.
	Background bool
	// Threads is how many threads its libraries should start if it runs for no task. 0 leaves that to
	// them, and most start one for each CPU of the machine.
	Threads int
	// Linger is how long the other processes of its group may still run when it has exited.
	Linger time.Duration
	// Cache is its ~/.cache, if the Host keeps caches. nil means that nothing in its HOME outlasts it.
	Cache *Cache
	// NamesLost gives it a TMPDIR apart from its HOME, and makes RunOnce set Output.Lost.
	NamesLost bool

	resources  resources     // of the call that it runs for
	folder     *callerFolder // may be nil
	cache      *caches.Hold  // may be nil
	tmp        string        // its TMPDIR and /tmp; "" means its HOME
	translates bool          // its arguments come from the caller, and may have paths in that folder

	outside *taskpacks.Outside // of its first call; may be nil
}

// StartError means that the system could not start a program.
type StartError struct {
	Program string // an absolute path
	Err     error
}

func (e *StartError) Error() string { return "start " + e.Program + ": " + e.Err.Error() }

// Unwrap returns the error of the system.
func (e *StartError) Unwrap() error { return e.Err }

// start runs a program. home is its HOME, and also its working directory if p.Dir is empty. files
// become its descriptors 0, 1, 2 and so on. start closes the process's ends of the pipes in this
// process. If it fails, it closes all of them. The caller must have called beginCall, so that Close
// waits for the new group as well.
func (h *Host) start(p Program, home string, pipes *pipeSet, files ...*os.File) (g *group, err error) {
	defer func() {
		for _, f := range pipes.theirs {
			f.Close()
		}
		for _, f := range pipes.ours {
			if err != nil {
				f.Close()
			}
		}
	}()
	if p.User != 0 {
		pipes.giveTo(h.cfg.Sandbox.Owner(p.User))
	}
	if pipes.err != nil {
		return nil, fmt.Errorf("start a process: %w", pipes.err)
	}
	if len(p.Argv) == 0 || !filepath.IsAbs(p.Argv[0]) {
		return nil, fmt.Errorf("start %q: the program must be an absolute path", p.Argv)
	}
	access := sandbox.Access{
		Read: append(slices.Clip(p.Read), p.Argv[0]), Write: p.Write, User: p.User, Home: home, Tmp: p.tmp,
		GPUs: p.resources.gpus != "",
	}
	if p.folder != nil {
		p.folder.allow(&access)
	}
	if p.cache != nil {
		if err := p.linkCache(&access); err != nil {
			return nil, err
		}
	}
	plan, err := h.cfg.Sandbox.Prepare(access)
	if err != nil {
		return nil, err
	}
	defer plan.Close()
	if p.folder != nil {
		p.folder.adapt(&p, plan.Shows())
		p.folder.watchOutside(&access, h.cfg.Sandbox)
	}
	defer h.freeGPUs(p.resources)()
	h.orphanKiller.start(h)
	limit := h.memoryLimit(&p)
	cpus := p.resources.threads
	if cpus == 0 && p.Threads == 0 {
		cpus = machine.CPUs() // nothing tells it to use fewer
	}
	cg, err := h.cgroups.Create(limit.bytes, cpus)
	if err != nil {
		return nil, err
	}
	attr := &syscall.ProcAttr{Dir: cmp.Or(p.Dir, home), Env: h.env(p, home), Sys: sysProcAttr()}
	cg.StartIn(attr.Sys)
	for _, f := range files {
		attr.Files = append(attr.Files, f.Fd()) // Fd makes the descriptor blocking, as programs expect
	}
	g = &group{
		host: h, user: p.User, cgroup: cg, limit: limit, asked: p.resources.memory, pipes: pipes.ours,
		exited: make(chan struct{}), done: make(chan struct{}), isTask: p.resources.threads > 0, cards: p.resources,
	}
	if p.outside != nil {
		g.outside = p.outside.NewWatch(ownPaths(&access))
	}
	started := make(chan error)
	var killErr error
	// The kernel kills the process when the thread that started it ends (PR_SET_PDEATHSIG). So this
	// thread waits for the process.
	sandbox.OnNewThread(func() {
		if g.outside != nil {
			g.outside.Start(p.folder.copy(), p.User != 0)
			defer g.outside.Stop()
		}
		if p.folder != nil {
			p.folder.Watch()
		}
		pid, err := plan.ForkExec(p.Argv, attr)
		g.pid = pid
		if err == nil { // before g.wait, so that no other process can have this id
			g.killOnExit, killErr = newKillOnExit(pid)
		}
		started <- err
		if err == nil {
			g.wait(p.Linger)
		}
	})
	err = <-started
	runtime.KeepAlive(files)
	cg.CloseDir()
	if err != nil {
		cg.Remove()
		if errors.Is(err, syscall.EACCES) {
			if cause := CheckExecutable(p.Argv[0]); cause != nil {
				err = fmt.Errorf("%w: %w", err, cause)
			}
		}
		return nil, &StartError{Program: p.Argv[0], Err: err}
	}
	if killErr != nil {
		h.warnKillOnExit.Do(func() {
			h.log.Warn("programs that a task starts will keep running if this node is killed", "err", killErr)
		})
	}
	if err := cg.Adopt(g.pid, home, g.whileRunning); err != nil { // without its limits, it must not run
		g.kill()
		h.watch(g)
		<-g.done
		return nil, &StartError{Program: p.Argv[0], Err: err}
	}
	g.setIdle(false)
	// Not earlier: until the new process runs its program, it holds up a thread of the node, and with it
	// the garbage collector.
	g.whileRunning(func() {
		nice := h.nice
		if h.cfg.Guest && g.isTask {
			nice = maxNice
			setIdlePolicy(g.pid)
		}
		syscall.Setpriority(syscall.PRIO_PGRP, g.pid, nice)
	})
	h.watch(g)
	return g, nil
}

// env returns the environment of a process. If a key is set more than once, the last value counts.
func (h *Host) env(p Program, dir string) []string {
	path := cmp.Or(os.Getenv("PATH"), defaultPath)
	tmp := h.shortTmp(cmp.Or(p.tmp, dir))
	all := slices.Concat([]string{"PATH=" + path, "LANG=C.UTF-8", "HOME=" + dir, "TMPDIR=" + tmp},
		threadEnv(cmp.Or(p.resources.threads, p.Threads)), h.gpuEnv(p.resources), h.cfg.Env, p.Env)
	at := make(map[string]int, len(all))
	env := all[:0]
	for _, kv := range all {
		key, _, _ := strings.Cut(kv, "=")
		if i, ok := at[key]; ok {
			env[i] = kv
			continue
		}
		at[key] = len(env)
		env = append(env, kv)
	}
	return env
}

// pipeSet creates the pipes for a new process. If a method fails, err is set, and the results of
// that method and all later ones must not be used.
type pipeSet struct {
	ours, theirs []*os.File // the node's ends, and those of the process
	err          error
}

func (p *pipeSet) pipe() (r, w *os.File) {
	if p.err == nil {
		r, w, p.err = os.Pipe()
	}
	return r, w
}

// fromProcess creates a pipe for output. It returns the node's end and the process's end.
func (p *pipeSet) fromProcess() (*outputReader, *os.File) {
	r, w := p.pipe()
	if p.err != nil {
		return nil, nil
	}
	p.ours, p.theirs = append(p.ours, r), append(p.theirs, w)
	in := &outputReader{f: r, unread: -1}
	in.raw, p.err = r.SyscallConn()
	return in, w
}

// toProcess creates a pipe for input. It returns the process's end and the node's end.
func (p *pipeSet) toProcess() (*os.File, *os.File) {
	r, w := p.pipe()
	if p.err == nil {
		p.ours, p.theirs = append(p.ours, w), append(p.theirs, r)
	}
	return r, w
}

// giveTo makes a user the owner of the pipes. Only the owner can open a pipe by a name such as
// /dev/stderr.
func (p *pipeSet) giveTo(uid, gid int) {
	for _, f := range p.theirs {
		if p.err == nil {
			p.err = f.Chown(uid, gid)
		}
	}
}

// outputReader reads the output of a process. Processes outside its group may keep the other end of
// the pipe open. So when the group is gone, outputReader returns what is in the pipe, and then
// io.EOF.
type outputReader struct {
	f      *os.File // its read deadline expires when the group is gone
	raw    syscall.RawConn
	unread int // bytes that were left in the pipe when the group was gone; -1 before that
}

// Read waits for output. It returns io.EOF at the end.
func (in *outputReader) Read(p []byte) (int, error) {
	if in.unread < 0 {
		n, err := in.f.Read(p)
		if !errors.Is(err, os.ErrDeadlineExceeded) {
			return n, err
		}
		in.raw.Control(func(fd uintptr) { in.unread, _ = unix.IoctlGetInt(int(fd), ioctlUnread) })
	}
	n := 0
	if in.unread > 0 {
		n = in.tryRead(p[:min(len(p), in.unread)])
	}
	if n <= 0 {
		in.unread = 0
		return 0, io.EOF
	}
	in.unread -= n
	return n, nil
}

// tryRead reads what is in the pipe, without waiting. It returns 0 at the end of the pipe, and -1
// if the pipe is empty. It may be called while another goroutine waits in Read.
func (in *outputReader) tryRead(p []byte) (n int) {
	err := in.raw.Control(func(fd uintptr) { n = tryReadFD(fd, p) })
	if err != nil {
		return 0
	}
	return n
}

func tryReadFD(fd uintptr, p []byte) int {
	for {
		n, err := unix.Read(int(fd), p)
		switch {
		case err == nil:
			return n
		case err == unix.EAGAIN:
			return -1
		case err != unix.EINTR:
			return 0
		}
	}
}

// copier passes all output of a pipe to a writer that does not fail.
type copier struct {
	in    *outputReader
	to    io.Writer
	ended chan struct{} // closed when run has read all output

	mu  sync.Mutex // held from reading output until it has been written
	buf []byte     // guarded by mu
}

func newCopier(in *outputReader, to io.Writer) *copier {
	return &copier{in: in, to: to, ended: make(chan struct{}), buf: make([]byte, 32<<10)}
}

// run copies until the pipe or the process group has ended, and closes the node's end.
func (c *copier) run() {
	defer close(c.ended)
	defer c.in.f.Close()
	for n := -1; n != 0; {
		err := c.in.raw.Read(func(fd uintptr) (done bool) {
			c.mu.Lock()
			defer c.mu.Unlock()
			n = c.copyOnce(fd)
			return n >= 0
		})
		if err != nil { // the group is gone
			c.drain()
			return
		}
	}
}

// hold copies what is in the pipe now, and then nothing until the caller unlocks mu.
func (c *copier) hold() {
	c.mu.Lock()
	c.in.raw.Control(func(fd uintptr) {
		if c.copyOnce(fd) <= 0 {
			return // as after most calls, which then need no second system call
		}
		left, _ := unix.IoctlGetInt(int(fd), ioctlUnread) // no more than that: a process may print all the time
		for n := 1; left > 0 && n > 0; left -= n {
			n = c.copyOnce(fd)
		}
	})
}

// drain copies what is in the pipe now.
func (c *copier) drain() {
	c.hold()
	c.mu.Unlock()
}

// copyOnce returns what tryReadFD does. mu is held.
func (c *copier) copyOnce(fd uintptr) int {
	n := tryReadFD(fd, c.buf)
	if n > 0 {
		c.to.Write(c.buf[:n])
	}
	return n
}

const (
	// pipeSize is how many bytes a pipe can hold.
	pipeSize = 64 << 10
	// maxIdleLog limits how much a worker can write to the node's log between two calls, in bytes.
	maxIdleLog = 4 << 10
)

// logPipe forwards the output of a process to the log of the running call, and keeps the end of it.
// Between calls, the output goes to the node's log.
type logPipe struct {
	*copier                   // writes to the logPipe
	logIdle func(text string) // receives output between calls
	keep    int               // limits tail, in bytes

	call     io.Writer // the log of the running call; nil between calls; guarded by mu
	tail     []byte    // the end of the call's output; guarded by mu
	idleLeft int       // how many bytes logIdle may still receive before the next call; guarded by mu
}

// newLogPipe returns a logPipe that keeps the last keep bytes of each call's output.
func newLogPipe(in *outputReader, keep int, logIdle func(text string)) *logPipe {
	l := &logPipe{logIdle: logIdle, keep: keep}
	l.copier = newCopier(in, l)
	return l
}

// startCall sends all further output to w.
func (l *logPipe) startCall(w io.Writer) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.call = w
	l.tail = l.tail[:0]
}

// finishCall forwards the output so far, and detaches the call's log. It returns the end of the
// call's output.
func (l *logPipe) finishCall() string {
	l.hold()
	defer l.mu.Unlock()
	l.call, l.idleLeft = nil, maxIdleLog
	return strings.ToValidUTF8(string(l.tail), "\ufffd")
}

// Write forwards output. mu is held.
func (l *logPipe) Write(p []byte) (int, error) {
	if l.call != nil {
		l.tail = program.AppendTail(l.tail, p, l.keep)
		l.call.Write(p)
	} else if n := min(len(p), l.idleLeft); n > 0 {
		l.idleLeft -= n
		l.logIdle(string(p[:n]))
	}
	return len(p), nil
}
