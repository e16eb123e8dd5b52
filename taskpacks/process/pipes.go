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

const (
	// pipeSize is how many bytes a pipe can hold.
	pipeSize = 64 << 10
	// maxIdleLog limits how much a worker can write to the node's log between two calls, in bytes.
	maxIdleLog = 4 << 10
)

// logPipe forwards the output of a process to the log of the running call, and keeps the end of it.
// Between calls, the output goes to the node's log.
type logPipe struct {
	in      *outputReader
	ended   chan struct{}     // closed when all output has been read
	logIdle func(text string) // receives output between calls
	keep    int               // limits tail, in bytes

	mu       sync.Mutex // held from reading output until it has been written to to
	to       io.Writer  // the log of the running call; nil between calls; guarded by mu
	tail     []byte     // the end of the call's output; guarded by mu
	idleLeft int        // how many bytes logIdle may still receive before the next call; guarded by mu
	buf      []byte     // guarded by mu
}

// newLogPipe returns a logPipe that keeps the last keep bytes of each call's output.
func newLogPipe(in *outputReader, keep int, logIdle func(text string)) *logPipe {
	return &logPipe{
		in: in, ended: make(chan struct{}), logIdle: logIdle, keep: keep, buf: make([]byte, 32<<10),
	}
}

// run forwards output until the process has closed the pipe, then closes the node's end.
func (l *logPipe) run() {
	defer close(l.ended)
	defer l.in.f.Close()
	err := l.in.raw.Read(func(fd uintptr) (done bool) {
		for {
			switch l.forward(func(p []byte) int { return tryReadFD(fd, p) }) {
			case -1:
				return false
			case 0:
				return true
			}
		}
	})
	if err != nil {
		l.drain()
	}
}

// startCall sends all further output to w.
func (l *logPipe) startCall(w io.Writer) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.to = w
	l.tail = l.tail[:0]
}

// finishCall forwards the output so far, and detaches the call's log. It returns the end of the
// call's output.
func (l *logPipe) finishCall() string {
	l.drain()
	l.mu.Lock()
	defer l.mu.Unlock()
	l.to, l.idleLeft = nil, maxIdleLog
	return strings.ToValidUTF8(string(l.tail), "\ufffd")
}

// drain forwards what is in the pipe. It stops after one full pipe, because a process may print all
// the time.
func (l *logPipe) drain() {
	for left := pipeSize; left > 0; {
		n := l.forward(l.in.tryRead)
		if n <= 0 {
			return
		}
		left -= n
	}
}

// hold forwards what is in the pipe, and then nothing until release is called.
func (l *logPipe) hold() (release func()) {
	l.drain()
	l.mu.Lock()
	return l.mu.Unlock
}

// forward reads once and forwards the output.
func (l *logPipe) forward(read func(p []byte) int) int {
	l.mu.Lock()
	defer l.mu.Unlock()
	n := read(l.buf)
	if n <= 0 {
		return n
	}
	p := l.buf[:n]
	if l.to != nil {
		l.tail = program.AppendTail(l.tail, p, l.keep)
		l.to.Write(p)
	} else if l.idleLeft > 0 {
		p = p[:min(n, l.idleLeft)]
		l.idleLeft -= len(p)
		l.logIdle(string(p))
	}
	return n
}
