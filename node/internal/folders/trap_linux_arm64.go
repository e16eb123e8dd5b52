package folders

import "golang.org/x/sys/unix"

const nativeArch = unix.AUDIT_ARCH_AARCH64

// oldCalls is empty, because this architecture has only the calls that take a folder's descriptor.
var oldCalls = map[uint32]trapped{}

// interruptedCall returns the call that a thread repeats unless a handler runs now. The kernel has already moved the
// thread back to its instruction, so this also finds a call that has yet to begin.
func (p process) interruptedCall(r *unix.PtraceRegs) (number uint32, args [6]uint64, ok bool) {
	const svc = "\x01\x00\x00\xd4"
	next, _ := p.memory(r.Pc, len(svc))
	return uint32(r.Regs[8]), [6]uint64(r.Regs[:6]), string(next) == svc
}
