package process

import (
	"io"
	"strings"
	"sync"

	"pytasks/taskpacks/program"
)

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
