package environments

import (
	"runtime"
	"testing"
	"unsafe"

	"golang.org/x/sys/unix"

	"pytasks/node/test/harness"
)

// refuseHardLinks makes them fail as on exFAT, for this goroutine and the programs that it starts. Its thread ends with it.
func refuseHardLinks(t *testing.T) {
	runtime.LockOSThread()
	calls := []uint32{unix.SYS_LINKAT}
	if runtime.GOARCH == "amd64" {
		calls = append(calls, 86) // link, which newer processors lack
	}
	program := []unix.SockFilter{{Code: unix.BPF_LD | unix.BPF_W | unix.BPF_ABS}}
	for _, call := range calls {
		program = append(program, unix.SockFilter{Code: unix.BPF_JMP | unix.BPF_JEQ, K: call, Jf: 1},
			unix.SockFilter{Code: unix.BPF_RET, K: unix.SECCOMP_RET_ERRNO | uint32(unix.EPERM)})
	}
	program = append(program, unix.SockFilter{Code: unix.BPF_RET, K: unix.SECCOMP_RET_ALLOW})
	must(t, unix.Prctl(unix.PR_SET_NO_NEW_PRIVS, 1, 0, 0, 0))
	filter := unix.SockFprog{Len: uint16(len(program)), Filter: &program[0]}
	if _, _, err := unix.Syscall(unix.SYS_SECCOMP, unix.SECCOMP_SET_MODE_FILTER, 0, uintptr(unsafe.Pointer(&filter))); err != 0 {
		t.Fatal(err)
	}
}

func TestDiskWithoutHardLinks(t *testing.T) {
	t.Parallel()
	harness.SkipIfShort(t)
	refuseHardLinks(t)
	node := startAlone(t, nil, "--python", python)
	l := newLaptop(t, python, node)
	l.install("mine", "1", files{"mine/__init__.py": "x = 7", "mine/tool": "#!/bin/sh\necho runs"})
	l.write(l.home, files{"values.py": `import os, subprocess, time, pytasks

def work(value):
    import mine
    while not os.path.exists(mine.__cached__):
        time.sleep(0.05)
    with open(mine.__cached__, "rb") as file:
        is_fresh = int.from_bytes(file.read(12)[8:], "little") == int(os.stat(mine.__file__).st_mtime)
    tool = subprocess.check_output(mine.__path__[0] + "/tool")
    return value[::-1], mine.x, tool, os.stat(mine.__file__).st_nlink, is_fresh

if __name__ == "__main__":
    value = os.urandom(5_000_000)
    with pytasks.Executor(environment="local", timeout=60) as pool:
        back, *facts = pool.submit(work, value).result()
    print(back == value[::-1], *facts)
`})
	l.prints("python values.py", `True 7 b'runs\n' 1 True`)
}
