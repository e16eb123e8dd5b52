package process

import (
	"errors"
	"io"
	"os"
	"syscall"

	"golang.org/x/sys/unix"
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
