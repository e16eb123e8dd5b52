package launch

import (
	"errors"
	"io"
	"os"
	"strings"
	"sync"
	"syscall"

	"golang.org/x/sys/unix"

	"pytasks/taskpacks/program"
)

// Pipes creates the pipes for a new process. If a method fails, err is set, and the results of
// that method and all later ones must not be used.
type Pipes struct {
	ours, theirs []*os.File // the node's ends, and those of the process
	err          error
}

func (p *Pipes) pipe() (r, w *os.File) {
	if p.err == nil {
		r, w, p.err = os.Pipe()
	}
	return r, w
}

// FromProcess creates a pipe for output. It returns the node's end and the process's end.
func (p *Pipes) FromProcess() (*Reader, *os.File) {
	r, w := p.pipe()
	if p.err != nil {
		return nil, nil
	}
	p.ours, p.theirs = append(p.ours, r), append(p.theirs, w)
	in := &Reader{File: r, unread: -1}
	in.raw, p.err = r.SyscallConn()
	return in, w
}

// ToProcess creates a pipe for input. It returns the process's end and the node's end.
func (p *Pipes) ToProcess() (*os.File, *os.File) {
	r, w := p.pipe()
	if p.err == nil {
		p.ours, p.theirs = append(p.ours, w), append(p.theirs, r)
	}
	return r, w
}

// giveTo makes a user the owner of the pipes. Only the owner can open a pipe by a name such as
// /dev/stderr.
func (p *Pipes) giveTo(uid, gid int) {
	for _, f := range p.theirs {
		if p.err == nil {
			p.err = f.Chown(uid, gid)
		}
	}
}

// Reader reads the output of a process. Processes outside its group may keep the other end of
// the pipe open. So when the group is gone, Reader returns what is in the pipe, and then
// io.EOF.
type Reader struct {
	File   *os.File // its read deadline expires when the group is gone
	raw    syscall.RawConn
	unread int // bytes that were left in the pipe when the group was gone; -1 before that
}

// Read waits for output. It returns io.EOF at the end.
func (in *Reader) Read(p []byte) (int, error) {
	if in.unread < 0 {
		n, err := in.File.Read(p)
		if !errors.Is(err, os.ErrDeadlineExceeded) {
			return n, err
		}
		in.raw.Control(func(fd uintptr) { in.unread, _ = unix.IoctlGetInt(int(fd), IoctlUnread) })
	}
	n := 0
	if in.unread > 0 {
		n = in.TryRead(p[:min(len(p), in.unread)])
	}
	if n <= 0 {
		in.unread = 0
		return 0, io.EOF
	}
	in.unread -= n
	return n, nil
}

// TryRead reads what is in the pipe, without waiting. It returns 0 at the end of the pipe, and -1
// if the pipe is empty. It may be called while another goroutine waits in Read.
func (in *Reader) TryRead(p []byte) (n int) {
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

// Copier passes all output of a pipe to a writer that does not fail.
type Copier struct {
	in         *Reader
	to         io.Writer
	beforeRead func()        // runs before any output leaves the pipe; may be nil
	Ended      chan struct{} // closed when run has read all output

	mu  sync.Mutex // held from reading output until it has been written
	buf []byte     // guarded by mu
}

// NewCopier returns a Copier that has not begun.
func NewCopier(in *Reader, to io.Writer) *Copier {
	return &Copier{in: in, to: to, Ended: make(chan struct{}), buf: make([]byte, 32<<10)}
}

// Run copies until the pipe or the process group has ended, and closes the node's end.
func (c *Copier) Run() {
	defer close(c.Ended)
	defer c.in.File.Close()
	for n := -1; n != 0; {
		err := c.in.raw.Read(func(fd uintptr) (done bool) {
			c.mu.Lock()
			defer c.mu.Unlock()
			n = c.copyOnce(fd)
			return n >= 0
		})
		if err != nil { // the group is gone
			c.Drain()
			return
		}
	}
}

// Hold copies what is in the pipe now, and then nothing until the caller calls Release.
func (c *Copier) Hold() {
	c.mu.Lock()
	c.in.raw.Control(func(fd uintptr) {
		if c.copyOnce(fd) <= 0 {
			return // as after most calls, which then need no second system call
		}
		left, _ := unix.IoctlGetInt(int(fd), IoctlUnread) // no more than that: a process may print all the time
		for n := 1; left > 0 && n > 0; left -= n {
			n = c.copyOnce(fd)
		}
	})
}

// Release reverts Hold.
func (c *Copier) Release() { c.mu.Unlock() }

// Drain copies what is in the pipe now.
func (c *Copier) Drain() {
	c.Hold()
	c.mu.Unlock()
}

// copyOnce returns what tryReadFD does. mu is held.
func (c *Copier) copyOnce(fd uintptr) int {
	if c.beforeRead != nil {
		if unread, _ := unix.IoctlGetInt(int(fd), IoctlUnread); unread == 0 {
			return -1
		}
		c.beforeRead()
	}
	n := tryReadFD(fd, c.buf)
	if n > 0 {
		c.to.Write(c.buf[:n])
	}
	return n
}

// MaxIdleLog limits how much a worker can write to the node's log between two calls, in bytes.
const MaxIdleLog = 4 << 10

// LogPipe forwards the output of a process to the log of the running call, and keeps the end of it.
// Between calls, the output goes to the node's log.
type LogPipe struct {
	*Copier                   // writes to the LogPipe
	LogIdle func(text string) // receives output between calls
	keep    int               // limits tail, in bytes
	streams []*Copier         // of Echo

	call     io.Writer // the log of the running call; nil between calls; guarded by mu
	tail     []byte    // the end of the call's output; guarded by mu
	idleLeft int       // how many bytes LogIdle may still receive before the next call; guarded by mu
	echoed   [2][]byte // what the worker has not asked for, from each of the streams; guarded by mu
}

// NewLogPipe returns a LogPipe that keeps the last keep bytes of each call's output.
func NewLogPipe(in *Reader, keep int, logIdle func(text string)) *LogPipe {
	l := &LogPipe{LogIdle: logIdle, keep: keep}
	l.Copier = NewCopier(in, l)
	return l
}

// StartCall sends all further output to w.
func (l *LogPipe) StartCall(w io.Writer) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.call = w
	l.tail = l.tail[:0]
}

// FinishCall forwards the output so far, and detaches the call's log. It returns the end of the
// call's output.
func (l *LogPipe) FinishCall() string {
	l.takeEcho()
	l.Hold()
	defer l.mu.Unlock()
	l.call, l.idleLeft = nil, MaxIdleLog
	return strings.ToValidUTF8(string(l.tail), "\ufffd")
}

// Write forwards output. mu is held.
func (l *LogPipe) Write(p []byte) (int, error) {
	if l.call != nil {
		l.tail = program.AppendTail(l.tail, p, l.keep)
		l.call.Write(p)
	} else if n := min(len(p), l.idleLeft); n > 0 {
		l.idleLeft -= n
		l.LogIdle(string(p[:n]))
	}
	return len(p), nil
}
