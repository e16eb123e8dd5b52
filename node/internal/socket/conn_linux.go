//go:build !race

package socket

import (
	"errors"
	"io"
	"net"
	"os"
	"sync"
	"syscall"
	"unsafe"
)

// maxShort is the most bytes that a direct call moves. The garbage collector cannot interrupt such a call.
const maxShort = 64 << 10

// conn behaves like its TCPConn, including deadlines and errors.
type conn struct {
	*net.TCPConn
	raw     syscall.RawConn
	in, out call
}

// call is the state of a read or a write. It is reused, so that neither allocates.
type call struct {
	sync.Mutex
	try   func(fd uintptr) (done bool)
	buf   []byte
	n     int
	errno syscall.Errno
}

func wrap(plain net.Conn, err error) (net.Conn, error) {
	if err != nil {
		return nil, err
	}
	c := &conn{TCPConn: plain.(*net.TCPConn)}
	if c.raw, err = c.SyscallConn(); err != nil {
		return nil, errors.Join(err, c.Close())
	}
	c.in.try = func(fd uintptr) bool { return c.in.move(syscall.SYS_READ, fd) != syscall.EAGAIN }
	c.out.try = func(fd uintptr) bool {
		for c.out.move(syscall.SYS_WRITE, fd) == 0 && c.out.n < len(c.out.buf) {
		}
		return c.out.errno != syscall.EAGAIN
	}
	return c, nil
}

// move makes one system call for the rest of the buffer.
func (k *call) move(trap, fd uintptr) syscall.Errno {
	for rest := k.buf[k.n:]; ; {
		n, _, errno := syscall.RawSyscall(trap, fd, uintptr(unsafe.Pointer(&rest[0])), uintptr(len(rest)))
		if errno == 0 {
			k.n += int(n)
		}
		if k.errno = errno; errno != syscall.EINTR {
			return errno
		}
	}
}

func (c *conn) Read(p []byte) (int, error) {
	if len(p) == 0 || len(p) > maxShort {
		return c.TCPConn.Read(p)
	}
	n, err := c.run("read", &c.in, c.raw.Read, p)
	if n == 0 && err == nil {
		return 0, io.EOF
	}
	return n, err
}

func (c *conn) Write(p []byte) (int, error) {
	if len(p) == 0 || len(p) > maxShort {
		return c.TCPConn.Write(p)
	}
	return c.run("write", &c.out, c.raw.Write, p)
}

// run tries a call whenever the socket is ready, until it is done.
func (c *conn) run(op string, k *call, whenReady func(func(uintptr) bool) error, p []byte) (int, error) {
	k.Lock()
	defer k.Unlock()
	k.buf, k.n = p, 0
	err := whenReady(k.try)
	k.buf = nil
	if failed, ok := err.(*net.OpError); ok {
		failed.Op = op // net/http looks for "read", not "raw-read"
	} else if err == nil && k.errno != 0 {
		cause := os.NewSyscallError(op, k.errno)
		err = &net.OpError{Op: op, Net: "tcp", Source: c.LocalAddr(), Addr: c.RemoteAddr(), Err: cause}
	}
	return k.n, err
}

// BeforeLongWork wakes the runtime's monitor with an ordinary system call. Call it before code that may compute
// for long. Otherwise, nothing would preempt that code until the next timer, which can be a second away.
func BeforeLongWork() { _, _, _ = syscall.Syscall(syscall.SYS_GETPID, 0, 0, 0) }
