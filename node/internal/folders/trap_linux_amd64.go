package folders

import "golang.org/x/sys/unix"

const nativeArch = unix.AUDIT_ARCH_X86_64

// oldCalls are the calls that newer architectures lack.
var oldCalls = map[uint32]trapped{
	unix.SYS_OPEN:      {opens, []operand{{cwd, 0}}, 1, openMask},
	unix.SYS_CREAT:     {truncates, []operand{{cwd, 0}}, none, 0},
	unix.SYS_RENAME:    {renames, []operand{{cwd, 0}, {cwd, 1}}, none, 0},
	unix.SYS_LINK:      {links, []operand{{cwd, 0}, {cwd, 1}}, none, 0},
	unix.SYS_UNLINK:    {names, []operand{{cwd, 0}}, none, 0},
	unix.SYS_RMDIR:     {names, []operand{{cwd, 0}}, none, 0},
	unix.SYS_MKDIR:     {names, []operand{{cwd, 0}}, none, 0},
	unix.SYS_MKNOD:     {names, []operand{{cwd, 0}}, none, 0},
	unix.SYS_SYMLINK:   {names, []operand{{cwd, 1}}, none, 0},
	unix.SYS_CHMOD:     {alters, []operand{{cwd, 0}}, none, 0},
	unix.SYS_UTIME:     {alters, []operand{{cwd, 0}}, none, 0},
	unix.SYS_UTIMES:    {alters, []operand{{cwd, 0}}, none, 0},
	unix.SYS_FUTIMESAT: {alters, []operand{{0, 1}}, none, 0},
	unix.SYS_ACCESS:    {asks, []operand{{cwd, 0}}, 1, unix.W_OK},
	unix.SYS_STAT:      {looks, []operand{{cwd, 0}}, none, 0},
	unix.SYS_LSTAT:     {looks, []operand{{cwd, 0}}, none, 0},
	unix.SYS_READLINK:  {looks, []operand{{cwd, 0}}, none, 0},
}

// interruptedCall returns the call that a thread repeats unless a handler runs now.
func (process) interruptedCall(r *unix.PtraceRegs) (number uint32, args [6]uint64, ok bool) {
	const restart, nativeCode = -512, 0x33 // ERESTARTSYS, and the segment of 64-bit programs
	args = [6]uint64{r.Rdi, r.Rsi, r.Rdx, r.R10, r.R8, r.R9}
	return uint32(r.Orig_rax), args, int64(r.Rax) == restart && r.Cs == nativeCode
}
