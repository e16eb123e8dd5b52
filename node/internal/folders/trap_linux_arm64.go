package folders

import (
	"math"

	"golang.org/x/sys/unix"
)

const nativeArch, firstForeignCall = unix.AUDIT_ARCH_AARCH64, math.MaxUint32

// oldCalls is empty, because this architecture has only the calls that take a folder's descriptor.
var oldCalls = map[uint32]trapped{}
