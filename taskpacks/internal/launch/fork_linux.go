package launch

import (
	"encoding/binary"
	"errors"
	"fmt"
	"net"
	"os"
	"runtime"
	"strconv"
	"sync/atomic"
	"time"

	"golang.org/x/sys/unix"

	"pytasks/taskpacks/internal/procfs"
)

// maxOrphaning is how long the process between a template and its fork may take to exit.
const maxOrphaning = 30 * time.Second

// NewSocket returns the node's end of a socket for messages with descriptors, and that of a process.
func NewSocket() (ours *net.UnixConn, theirs *os.File, err error) {
	ends, err := unix.Socketpair(unix.AF_UNIX, unix.SOCK_SEQPACKET|unix.SOCK_CLOEXEC, 0)
	if err != nil {
		return nil, nil, fmt.Errorf("create a socket: %w", err)
	}
	own, theirs := os.NewFile(uintptr(ends[0]), "socket"), os.NewFile(uintptr(ends[1]), "socket")
	defer own.Close()
	conn, err := net.FileConn(own)
	if err == nil {
		if err = unix.SetsockoptInt(ends[0], unix.SOL_SOCKET, unix.SO_PASSCRED, 1); err == nil {
			return conn.(*net.UnixConn), theirs, nil
		}
		conn.Close()
	}
	return nil, nil, errors.Join(fmt.Errorf("create a socket: %w", err), theirs.Close())
}

// send does not wait long: a template that reads no orders is of no use.
func send(socket *net.UnixConn, text []byte, files []*os.File) error {
	var fds []int
	for _, f := range files {
		fds = append(fds, int(f.Fd())) // Fd makes the descriptor blocking, as programs expect
	}
	socket.SetWriteDeadline(time.Now().Add(maxOrphaning))
	_, _, err := socket.WriteMsgUnix(text, unix.UnixRights(fds...), nil)
	runtime.KeepAlive(files)
	return err
}

// fork is a process that a template is making. It implements taskpacks.Fork.
type fork struct {
	socket *net.UnixConn
	pid    atomic.Int64
}

// PID implements taskpacks.Fork.
func (f *fork) PID() int { return int(f.pid.Load()) }

// Listen implements taskpacks.Fork.
func (f *fork) Listen(flags uintptr, filter []byte) (int, error) {
	head := binary.NativeEndian.AppendUint32(binary.NativeEndian.AppendUint32(nil, unix.SYS_SECCOMP), uint32(flags))
	text, _, fds, err := f.ask(append(head, filter...))
	if len(fds) == 1 && err == nil {
		return fds[0], nil
	}
	closeAll(fds)
	if errno, notNumber := strconv.Atoi(text); notNumber == nil && errno > 0 {
		return -1, unix.Errno(errno)
	}
	return -1, failure(text, err)
}

// finish waits until the fork is a child of the node. Only the kernel says which process it is, because the template
// runs the code of a user.
func (f *fork) finish() error {
	text, pid, fds, err := f.ask([]byte{0})
	if closeAll(fds); text != "worker" || err != nil {
		return failure(text, err)
	}
	for end := time.Now().Add(maxOrphaning); procfs.Parent("/proc", pid) != os.Getpid(); time.Sleep(200 * time.Microsecond) {
		if time.Now().After(end) || unix.Kill(pid, 0) != nil {
			return errors.New("the fork has not become a child of the node")
		}
	}
	f.pid.Store(int64(pid))
	return nil
}

// ask sends a message, and returns the answer with its sender and its descriptors.
func (f *fork) ask(question []byte) (text string, pid int, fds []int, err error) {
	_, _ = f.socket.Write(question) // if the process has ended, it may have said why
	data, attached := make([]byte, 512), make([]byte, unix.CmsgSpace(unix.SizeofUcred)+unix.CmsgSpace(4))
	n, size, _, _, err := f.socket.ReadMsgUnix(data, attached)
	if err != nil {
		return "", 0, nil, err
	}
	messages, err := unix.ParseSocketControlMessage(attached[:size])
	for _, m := range messages {
		if sender, err := unix.ParseUnixCredentials(&m); err == nil {
			pid = int(sender.Pid)
		} else if more, err := unix.ParseUnixRights(&m); err == nil {
			fds = append(fds, more...)
		}
	}
	return string(data[:n]), pid, fds, err
}

func failure(text string, err error) error {
	if text == "" { // the template has died
		return fmt.Errorf("%w: %w", ErrStale, err)
	}
	return fmt.Errorf("the fork has failed: %q", text)
}

func closeAll(fds []int) {
	for _, fd := range fds {
		unix.Close(fd)
	}
}
