package scheduler

import (
	"time"
	"unsafe"

	"golang.org/x/sys/unix"
)

// Suspended returns how long this machine has been suspended since it was started, or 0 if the system does
// not tell. Go's monotonic clock does not count that time.
func Suspended() time.Duration {
	var all, awake unix.Timespec
	if !readClock(unix.CLOCK_BOOTTIME, &all) || !readClock(unix.CLOCK_MONOTONIC, &awake) {
		return 0
	}
	return time.Duration(all.Nano() - awake.Nano())
}

// readClock is unix.ClockGettime for a call that cannot block, which wakes no other thread of the runtime.
func readClock(id uintptr, t *unix.Timespec) (ok bool) {
	_, _, errno := unix.RawSyscall(unix.SYS_CLOCK_GETTIME, id, uintptr(unsafe.Pointer(t)), 0)
	return errno == 0
}
