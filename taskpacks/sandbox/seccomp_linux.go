package sandbox

import (
	"cmp"
	"fmt"
	"math"
	"unsafe"

	"golang.org/x/sys/unix"
)

// denial makes a system call fail if all conditions are true.
type denial struct {
	call  uint32
	errno unix.Errno
	when  []condition
}

// condition is true if an argument is one of the values, or with not, none of them. Only the lower
// half of the argument is compared: the ids of processes have no other.
type condition struct {
	arg    int
	values []uint32
	not    bool
	mask   uint32 // the bits to compare; 0 means all
}

const fiosetown = 0x8901 // F_SETOWN for sockets; package unix lacks it

// denials returns what Landlock does not cover, for processes that share their user. node and
// thread are the ids of the node and of the thread that starts the process. Signals to a thread
// reach the whole process, and Landlock allows them, because this thread is in the same sandbox.
func denials(node, thread uint32) []denial {
	const every = math.MaxUint32 // -1 as a process id: all processes
	protected := []uint32{node, thread, -node, every}
	toNode := condition{arg: 0, values: protected}
	return []denial{
		{unix.SYS_KILL, unix.EPERM, []condition{toNode}},
		{unix.SYS_TKILL, unix.EPERM, []condition{toNode}},
		// Go sends SIGURG between the node's own threads.
		{unix.SYS_TGKILL, unix.EPERM, []condition{toNode, {arg: 2, values: []uint32{uint32(unix.SIGURG)}, not: true}}},
		{unix.SYS_RT_SIGQUEUEINFO, unix.EPERM, []condition{toNode}},
		{unix.SYS_RT_TGSIGQUEUEINFO, unix.EPERM, []condition{toNode}},
		// A folder of /proc stands for a process, too, so it is not enough to deny pidfd_open.
		{unix.SYS_PIDFD_SEND_SIGNAL, unix.ENOSYS, nil},
		// The kernel can send signals for a process, when a file is ready.
		{unix.SYS_IOCTL, unix.EPERM, []condition{{arg: 1, values: []uint32{fiosetown, unix.SIOCSPGRP}}}},
		{unix.SYS_FCNTL, unix.EPERM, []condition{{arg: 1, values: []uint32{unix.F_SETOWN}}, {arg: 2, values: protected}}},
		{unix.SYS_FCNTL, unix.EPERM, []condition{{arg: 1, values: []uint32{unix.F_SETOWN_EX}}}},
		// With another limit for the size of files, the node could not write its log.
		{unix.SYS_PRLIMIT64, unix.EPERM, []condition{{arg: 0, values: []uint32{0}, not: true}}},
		// All processes of a user share these, and their ids are easy to guess. Programs that get
		// ENOSYS use files instead.
		{unix.SYS_SHMGET, unix.ENOSYS, nil},
		{unix.SYS_SHMAT, unix.ENOSYS, nil},
		{unix.SYS_MSGGET, unix.ENOSYS, nil},
		{unix.SYS_SEMGET, unix.ENOSYS, nil},
		{unix.SYS_ADD_KEY, unix.ENOSYS, nil},
		{unix.SYS_REQUEST_KEY, unix.ENOSYS, nil},
		{unix.SYS_KEYCTL, unix.ENOSYS, nil},
	}
}

// truncations returns the ways to truncate a file without opening it for writing. Before version 3,
// Landlock allows them for every file that the process's user may write to. Opening a file for
// writing, and ftruncate, remain.
func truncations() []denial {
	// The access mode O_ACCMODE asks for neither reading nor writing, so Landlock checks nothing at all.
	withoutWriting := func(arg int) []condition {
		return []condition{{
			arg: arg, mask: unix.O_ACCMODE | unix.O_TRUNC,
			values: []uint32{unix.O_RDONLY | unix.O_TRUNC, unix.O_ACCMODE | unix.O_TRUNC},
		}}
	}
	all := []denial{
		{unix.SYS_TRUNCATE, unix.ENOSYS, nil},
		{unix.SYS_OPENAT, unix.EACCES, withoutWriting(2)},
		{unix.SYS_OPEN_BY_HANDLE_AT, unix.EACCES, withoutWriting(2)},
		// These take their flags from memory, which a filter cannot read. Programs that get ENOSYS use
		// older calls.
		{unix.SYS_OPENAT2, unix.ENOSYS, nil},
		{unix.SYS_IO_URING_SETUP, unix.ENOSYS, nil},
		{unix.SYS_IO_URING_ENTER, unix.ENOSYS, nil},
	}
	if sysOpen != 0 {
		all = append(all, denial{sysOpen, unix.EACCES, withoutWriting(1)})
	}
	return all
}

// Offsets in the kernel's struct seccomp_data.
const (
	offsetCall = 0
	offsetArch = 4
	offsetArgs = 16 // eight bytes each, the lower half first
)

// compile returns the filter for a list of denials. System calls in the format of another
// architecture, such as those of 32-bit programs, have other numbers and all fail.
func compile(all []denial) []unix.SockFilter {
	load := func(offset int) unix.SockFilter {
		return unix.SockFilter{Code: unix.BPF_LD | unix.BPF_W | unix.BPF_ABS, K: uint32(offset)}
	}
	// skipIf and skipUnless skip instructions depending on whether the loaded value is k.
	skipIf := func(k uint32, skip int) unix.SockFilter {
		return unix.SockFilter{Code: unix.BPF_JMP | unix.BPF_JEQ | unix.BPF_K, K: k, Jt: uint8(skip)}
	}
	skipUnless := func(k uint32, skip int) unix.SockFilter {
		return unix.SockFilter{Code: unix.BPF_JMP | unix.BPF_JEQ | unix.BPF_K, K: k, Jf: uint8(skip)}
	}
	answer := func(k uint32) unix.SockFilter {
		return unix.SockFilter{Code: unix.BPF_RET | unix.BPF_K, K: k}
	}
	deny := func(errno unix.Errno) unix.SockFilter { return answer(unix.SECCOMP_RET_ERRNO | uint32(errno)) }

	filter := []unix.SockFilter{load(offsetArch), skipIf(nativeArch, 1), deny(unix.ENOSYS)}
	filter = append(filter, load(offsetCall),
		unix.SockFilter{Code: unix.BPF_JMP | unix.BPF_JGE | unix.BPF_K, K: x32Calls, Jf: 1}, deny(unix.ENOSYS))
	for _, d := range all {
		left := 1 // instructions until the end of this denial
		for _, c := range d.when {
			left += 2 + len(c.values)
		}
		filter = append(filter, load(offsetCall), skipUnless(d.call, left))
		for _, c := range d.when {
			filter = append(filter, load(offsetArgs+8*c.arg),
				unix.SockFilter{Code: unix.BPF_ALU | unix.BPF_AND | unix.BPF_K, K: cmp.Or(c.mask, math.MaxUint32)})
			left -= 2
			for i, value := range c.values {
				left--
				switch {
				case c.not:
					filter = append(filter, skipIf(value, left))
				case i < len(c.values)-1:
					filter = append(filter, skipIf(value, len(c.values)-1-i))
				default:
					filter = append(filter, skipUnless(value, left))
				}
			}
		}
		filter = append(filter, deny(d.errno))
	}
	return append(filter, answer(unix.SECCOMP_RET_ALLOW))
}

// hasSeccomp reports whether the kernel supports filters.
func hasSeccomp() bool {
	if nativeArch == 0 {
		return false
	}
	action := uint32(unix.SECCOMP_RET_ERRNO)
	_, _, errno := unix.Syscall(unix.SYS_SECCOMP, unix.SECCOMP_GET_ACTION_AVAIL, 0, uintptr(unsafe.Pointer(&action)))
	return errno == 0
}

// install applies a filter to the current thread and to the processes that it starts. Without SPEC_ALLOW,
// Linux before 5.16 would slow them down with mitigations for the CPU.
func install(filter []unix.SockFilter) error {
	program := unix.SockFprog{Len: uint16(len(filter)), Filter: &filter[0]}
	_, _, errno := unix.Syscall(unix.SYS_SECCOMP, unix.SECCOMP_SET_MODE_FILTER, unix.SECCOMP_FILTER_FLAG_SPEC_ALLOW,
		uintptr(unsafe.Pointer(&program)))
	if errno == unix.EINVAL { // before Linux 4.17
		_, _, errno = unix.Syscall(unix.SYS_SECCOMP, unix.SECCOMP_SET_MODE_FILTER, 0, uintptr(unsafe.Pointer(&program)))
	}
	if errno != 0 {
		return fmt.Errorf("restrict the system calls of a process: %w", errno)
	}
	return nil
}
