package sandbox

import (
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"strconv"
	"strings"
	"syscall"
	"unsafe"

	"golang.org/x/sys/unix"
)

// try does what its arguments say, such as "read:/etc/passwd", and returns the errors.
func try(what []string) (errs []string) {
	for _, one := range what {
		verb, arg, _ := strings.Cut(one, ":")
		err := tryOne(verb, arg)
		text := "ok"
		if errno := syscall.Errno(0); errors.As(err, &errno) {
			text = errno.Error()
		} else if err != nil {
			text = err.Error()
		}
		errs = append(errs, text)
	}
	return errs
}

func tryOne(verb, arg string) (err error) {
	pid, _ := strconv.Atoi(arg)
	switch verb {
	case "read":
		_, err = os.ReadFile(arg)
	case "ssh": // it prints its settings, and connects to nothing
		if out, _ := exec.Command("/usr/bin/ssh", "-GT", "127.0.0.1").CombinedOutput(); !strings.Contains(string(out), arg) {
			err = errors.New(string(out))
		}
	case "list":
		_, err = os.ReadDir(arg)
	case "write":
		err = os.WriteFile(arg, []byte("x"), 0o600)
	case "append":
		_, err = unix.Open(arg, unix.O_WRONLY|unix.O_CREAT|unix.O_APPEND, 0o644)
	case "open to write":
		_, err = unix.Open(arg, unix.O_WRONLY, 0)
	case "move down": // into a new folder beside it
		folder := arg + ".d"
		err = errors.Join(os.WriteFile(arg, nil, 0o600), os.Mkdir(folder, 0o700), os.Rename(arg, filepath.Join(folder, "f")))
	case "truncate":
		err = os.Truncate(arg, 0)
	case "ftruncate":
		var fd int
		if fd, err = unix.Open(arg, unix.O_WRONLY|unix.O_CREAT, 0o600); err == nil {
			err = unix.Ftruncate(fd, 10)
		}
	case "truncate to read":
		_, err = unix.Open(arg, unix.O_RDONLY|unix.O_TRUNC|unix.O_CLOEXEC, 0)
	case "truncate without access":
		_, err = unix.Open(arg, unix.O_ACCMODE|unix.O_TRUNC, 0)
	case "truncate by open":
		if sysOpen == 0 {
			return tryOne("truncate to read", arg)
		}
		name, _ := unix.BytePtrFromString(arg)
		if _, _, errno := unix.Syscall(sysOpen, uintptr(unsafe.Pointer(name)), unix.O_TRUNC, 0); errno != 0 {
			err = errno
		}
	case "truncate by openat2":
		_, err = unix.Openat2(unix.AT_FDCWD, arg, &unix.OpenHow{Flags: unix.O_TRUNC})
	case "io_uring":
		var params [120]byte
		if _, _, errno := unix.Syscall(unix.SYS_IO_URING_SETUP, 1, uintptr(unsafe.Pointer(&params)), 0); errno != 0 {
			err = errno
		}
	case "name thread": // as CUDA does
		runtime.LockOSThread()
		err = os.WriteFile(fmt.Sprintf("/proc/self/task/%d/comm", unix.Gettid()), []byte("cuda"), 0)
	case "ids":
		groups, _ := os.Getgroups()
		err = fmt.Errorf("%d %d %v %03o", os.Getuid(), os.Getgid(), groups, unix.Umask(0))
	case "signal":
		err = syscall.Kill(pid, syscall.SIGWINCH) // Go ignores it
	case "thread": // a thread of another process
		err = unix.Tgkill(os.Getppid(), pid, syscall.SIGWINCH)
	case "limit":
		err = unix.Prlimit(pid, unix.RLIMIT_CORE, &unix.Rlimit{}, nil)
	case "own signal":
		err = syscall.Kill(os.Getpid(), syscall.SIGWINCH)
	default:
		err = errors.New("unknown verb " + verb)
	}
	return err
}
