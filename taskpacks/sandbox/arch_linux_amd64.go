package sandbox

import "golang.org/x/sys/unix"

const (
	nativeArch = unix.AUDIT_ARCH_X86_64
	x32Calls   = 1 << 30 // from here on, the numbers of system calls are those of x32 programs
	sysOpen    = unix.SYS_OPEN
)
