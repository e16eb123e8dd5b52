package sandbox

import (
	"math"

	"golang.org/x/sys/unix"
)

const (
	nativeArch = unix.AUDIT_ARCH_AARCH64
	x32Calls   = math.MaxUint32 // there are none
	sysOpen    = 0              // there is only openat
)
