package process

import (
	"errors"
	"io"
	"os"
	"strings"
	"sync"
	"syscall"

	"golang.org/x/sys/unix"

	"pytasks/taskpacks/internal/quick"
	"pytasks/taskpacks/program"
)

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
		n, err := in.await(p)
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

// await is in.f.Read with quick calls.
func (in *outputReader) await(p []byte) (n int, err error) {
	err = in.raw.Read(func(fd uintptr) bool {
		n = tryReadFD(fd, p)
		return n >= 0
	})
	if n == 0 && len(p) > 0 && err == nil {
		err = io.EOF
	}
	return max(n, 0), err
}

// send writes to a pipe, with a quick call if everything fits into it.
func send(pipe *os.File, p []byte) error {
	raw, err := pipe.SyscallConn()
	if err == nil {
		err = raw.Write(func(fd uintptr) bool {
			n, _ := quick.Write(int(fd), p)
			p = p[max(n, 0):]
			return true
		})
	}
	if err == nil && len(p) > 0 {
		_, err = pipe.Write(p)
	}
	return err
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
		n, err := quick.Read(int(fd), p)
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
