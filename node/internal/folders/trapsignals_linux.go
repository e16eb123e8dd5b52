//go:build amd64 || arm64

package folders

import (
	"encoding/binary"
	"errors"
	"fmt"
	"os"
	"path"
	"reflect"
	"runtime"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"time"
	"unsafe"

	"golang.org/x/sys/unix"
)

// A signal interrupts a call that waits for the trap. If its handler lacks SA_RESTART, the call fails with EINTR, which
// stat or mkdir never do on a disk. So the node traces each process that sets such a handler, and holds its signals
// back until the call is over. See ptrace(2), and DECISIONS.md for the other ways.

// ownSignals come from what a thread does, so they never find it waiting.
var ownSignals = []unix.Signal{
	unix.SIGSEGV, unix.SIGBUS, unix.SIGFPE, unix.SIGILL, unix.SIGTRAP, unix.SIGSYS, unix.SIGABRT, unix.SIGPIPE,
}

// ownSigaction returns the address of the function with which Go resets its handlers between fork and exec, or 0.
var ownSigaction = sync.OnceValue(func() uintptr {
	for at := reflect.ValueOf(runtime.Gosched).Pointer(); runtime.FuncForPC(at) != nil; at += 16 {
		if f := runtime.FuncForPC(at); f.Name() == "runtime.rt_sigaction" {
			return f.Entry()
		}
	}
	return 0
})

// checkTracing is the part of checkTrap for tracing workers.
func checkTracing(hasOwnUser bool) error {
	status, _ := os.ReadFile("/proc/self/status")
	caps, _ := strconv.ParseUint(fieldOf(status, "CapEff"), 16, 64)
	text, _ := os.ReadFile("/proc/sys/kernel/yama/ptrace_scope")
	scope, _ := strconv.Atoi(strings.TrimSpace(string(text)))
	_, noChildren := os.Stat("/proc/thread-self/children")
	switch hasCap := caps&(1<<unix.CAP_SYS_PTRACE) != 0; {
	case ptrace(unix.PTRACE_SEIZE, 0, 0) != unix.ESRCH:
		return errors.New("the node may not use ptrace: allow that system call in its service or container")
	case scope > 2 || scope == 2 && !hasCap:
		return errors.New("the kernel forbids ptrace: set kernel.yama.ptrace_scope to 1 in /etc/sysctl.conf, and reboot")
	case hasOwnUser && !hasCap:
		return errors.New("the node may not trace other users: give it the capability SYS_PTRACE")
	case ownSigaction() == 0:
		return errors.New("this program was built with an unknown Go runtime: use a release of pytasks")
	case noChildren != nil:
		return errors.New("the kernel does not list the children of a process: use one with CONFIG_PROC_CHILDREN")
	}
	return nil
}

// noteHandler runs before a thread sets the action of a signal. action is the address of the kernel's struct sigaction.
func (tr *trap) noteHandler(p process, signal unix.Signal, action uint64) {
	const ignore, restart = 1, 0x10000000 // SIG_IGN and SA_RESTART
	fields, _ := p.memory(action, 16)
	if len(fields) < 16 || binary.NativeEndian.Uint64(fields) <= ignore ||
		binary.NativeEndian.Uint64(fields[8:])&restart != 0 || slices.Contains(ownSignals, signal) {
		return
	}
	status, _ := os.ReadFile(fmt.Sprintf("/proc/%d/status", p))
	if fieldOf(status, "TracerPid") != "0" {
		return
	}
	pid, _ := strconv.Atoi(fieldOf(status, "Tgid"))
	isWorker := slices.Contains(tr.workers(), pid)
	if signal == unix.SIGINT {
		// Tracing has its costs, so two handlers go without. That of a worker stops a call, whose files are then dropped.
		// Python's first one raises KeyboardInterrupt, also in the place of EINTR.
		program, _ := os.Readlink(fmt.Sprintf("/proc/%d/exe", p))
		isPython := strings.HasPrefix(path.Base(program), "python")
		if isWorker && !tr.isProgram || isPython && !handlesInterrupt(pid) {
			return
		}
	}
	seized := make(chan struct{})
	go func() { // it ends with the last process that it traces
		runtime.LockOSThread()
		defer runtime.UnlockOSThread()
		t, id := &tracer{calls: tr.calls, masks: map[int]uint64{}}, strconv.Itoa(unix.Gettid())
		if isWorker {
			t.worker = pid
		}
		tr.tracers.Store(id, t)
		defer tr.tracers.Delete(id)
		seize(pid)
		close(seized)
		t.run()
	}()
	<-seized
}

// errRepeat is ERESTARTNOINTR. With it, a thread that is about to stop makes its call again afterwards.
const errRepeat = unix.Errno(513)

// giveWay runs before a debugger begins to trace a thread, which can have only one tracer.
func (tr *trap) giveWay(n *notification) error {
	id := int32(n.args[1])
	if n.args[0] == unix.PTRACE_TRACEME {
		id = int32(n.pid)
	}
	ownTracer := func() any {
		status, _ := os.ReadFile(fmt.Sprintf("/proc/%d/status", id))
		t, _ := tr.tracers.Load(fieldOf(status, "TracerPid"))
		return t
	}
	t, isTraced := ownTracer().(*tracer)
	if !isTraced {
		return nil
	}
	t.leaving.Store(id)
	if unix.Kill(int(id), unix.SIGCONT) == nil && id == int32(n.pid) { // it makes a traced thread stop, even if blocked
		return errRepeat
	}
	for end := time.Now().Add(time.Second); ownTracer() != nil && time.Now().Before(end); {
		time.Sleep(time.Millisecond)
	}
	return nil
}

// seize makes the current thread trace a process and its forks, which inherit the handlers. The child of a vfork
// cannot use them.
func seize(pid int) {
	const options = unix.PTRACE_O_TRACECLONE | unix.PTRACE_O_TRACEFORK | unix.PTRACE_O_TRACEEXEC |
		unix.PTRACE_O_TRACESYSGOOD
	for hasNew := true; hasNew; { // a thread may have started another one meanwhile
		hasNew = false
		threads, _ := os.ReadDir(fmt.Sprintf("/proc/%d/task", pid))
		for _, thread := range threads {
			id, _ := strconv.Atoi(thread.Name())
			hasNew = ptrace(unix.PTRACE_SEIZE, id, options) == nil || hasNew
		}
	}
}

// tracer passes signals on to the threads that one thread of the node has seized. Its requests fail only if such a
// thread has been killed.
type tracer struct {
	calls  map[uint32]trapped
	worker int            // a process whose exit status is for package process; may be 0
	masks  map[int]uint64 // for each thread whose signals are held back, those that it had blocked itself

	leaving atomic.Int32 // a thread that a debugger wants
}

// childEvent is the kernel's siginfo_t, as waitid fills it.
type childEvent struct {
	_, _, code, _, pid, _, status int32
	_                             [100]byte
}

func (t *tracer) run() {
	const onlyTraced = unix.WCLONE | unix.WNOTHREAD
	const isTrapped = 4 // CLD_TRAPPED
	for {
		var e childEvent
		err := unix.Waitid(unix.P_ALL, 0, (*unix.Siginfo)(unsafe.Pointer(&e)), unix.WEXITED|unix.WNOWAIT|onlyTraced, nil)
		switch id := int(e.pid); {
		case err == unix.EINTR:
		case err != nil:
			return
		case e.code == isTrapped:
			t.resume(id, unix.Signal(e.status&0xff), int(e.status>>8))
		case id == t.worker:
			time.Sleep(time.Millisecond)
		default: // its parent hears of its end only after this
			_, _ = unix.Wait4(id, nil, unix.WNOHANG|onlyTraced, nil)
			delete(t.masks, id)
		}
	}
}

// resume lets a thread continue that has stopped for a signal or an event.
func (t *tracer) resume(id int, signal unix.Signal, event int) {
	const atCall = unix.SIGTRAP | 0x80
	message, _ := unix.PtraceGetEventMsg(id)
	request, passed := unix.PTRACE_CONT, unix.Signal(0)
	switch {
	case event == unix.PTRACE_EVENT_EXEC: // the new program has no handlers; the thread may have had another id
		t.release(id, int(message))
		delete(t.masks, id)
		request = unix.PTRACE_DETACH
	case event == unix.PTRACE_EVENT_STOP && t.leaving.CompareAndSwap(int32(id), 0):
		t.release(id, id)
		request = unix.PTRACE_DETACH
	case event == unix.PTRACE_EVENT_STOP && signal != unix.SIGTRAP: // it stays stopped until SIGCONT
		request = unix.PTRACE_LISTEN
	case signal == atCall && message == unix.PTRACE_EVENTMSG_SYSCALL_EXIT:
		t.release(id, id)
	case event == 0 && signal != atCall:
		t.hold(id)
		passed = signal
	}
	if _, isHeld := t.masks[id]; isHeld && request == unix.PTRACE_CONT {
		request = unix.PTRACE_SYSCALL
	}
	_ = ptrace(request, id, uintptr(passed))
}

// hold blocks all signals of a thread if one has interrupted a call of the trap. The kernel then puts that signal back
// into its queue, and repeats the call.
func (t *tracer) hold(id int) {
	var registers unix.PtraceRegs
	if _, isHeld := t.masks[id]; isHeld || unix.PtraceGetRegs(id, &registers) != nil {
		return
	}
	number, args, isInterrupted := process(id).interruptedCall(&registers)
	if c, isKnown := t.calls[number]; isInterrupted && isKnown && !process(id).waitsForPipe(c, args) {
		t.masks[id] = signalMask(unix.PTRACE_GETSIGMASK, id, 0)
		signalMask(unix.PTRACE_SETSIGMASK, id, ^uint64(0))
	}
}

// release undoes hold. heldAs is the id that the thread had then.
func (t *tracer) release(id, heldAs int) {
	if mask, isHeld := t.masks[heldAs]; isHeld {
		signalMask(unix.PTRACE_SETSIGMASK, id, mask)
		delete(t.masks, heldAs)
	}
}

// waitsForPipe reports whether a call opens a named pipe, and waits for its other end. A signal must interrupt that.
func (p process) waitsForPipe(c trapped, args [6]uint64) bool {
	if c.effect != opens && c.effect != opensHow ||
		c.effect == opens && c.flags != none && args[c.flags]&(unix.O_NONBLOCK|unix.O_RDWR) != 0 {
		return false
	}
	name, _ := p.text(args[c.paths[0].path])
	real, _, _ := p.resolve(c.paths[0].dirOf(args), string(name), true)
	info, err := os.Stat(fmt.Sprintf("/proc/%d/root%s", p, real))
	return err == nil && info.Mode()&os.ModeNamedPipe != 0
}

func signalMask(request, id int, mask uint64) uint64 {
	_, _, _ = unix.Syscall6(unix.SYS_PTRACE, uintptr(request), uintptr(id), 8, uintptr(unsafe.Pointer(&mask)), 0, 0)
	return mask
}

func ptrace(request, id int, data uintptr) error {
	if _, _, errno := unix.Syscall6(unix.SYS_PTRACE, uintptr(request), uintptr(id), 0, data, 0, 0); errno != 0 {
		return errno
	}
	return nil
}
