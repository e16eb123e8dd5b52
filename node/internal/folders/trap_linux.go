//go:build amd64 || arm64

package folders

import (
	"bytes"
	"cmp"
	"encoding/binary"
	"errors"
	"fmt"
	"maps"
	"os"
	"path"
	"regexp"
	"runtime"
	"slices"
	"strconv"
	"strings"
	"sync"
	"unsafe"

	"golang.org/x/sys/unix"

	"pytasks/node/internal/outside"
	"pytasks/taskpacks"
	"pytasks/taskpacks/sandbox"
)

// A seccomp filter makes a process wait before each call that changes a file, until the node lets it continue. See
// seccomp_unotify(2). This needs no privileges. It is no protection either: a process that wants to can get around it,
// and then spoils the folders of its own user.

// effect is what a system call does to its paths.
type effect int

const (
	opens     effect = iota
	opensHow         // the flags are in a struct
	truncates        // also to another size than 0
	names            // creates or removes a name
	renames
	links
	alters
	asks  // whether it may write, which a worker with a user of its own may not before it has a copy
	looks // it asks about a file, and does not open it
	exits
	signals
	handles // it sets the action of a signal
	debugs  // it begins to trace a thread
)

// trapped describes a system call by the positions of its arguments.
type trapped struct {
	effect effect
	paths  []operand
	flags  int
	mask   uint32 // unless it is 0, the call waits only if the flags have one of these bits
}

// operand is a path, which is relative to the descriptor of a folder. Without a path, the descriptor is the file.
type operand struct{ dir, path int }

func (o operand) dirOf(args [6]uint64) int {
	if o.dir == cwd {
		return unix.AT_FDCWD
	}
	return int(int32(args[o.dir]))
}

const (
	cwd, none = -1, -1
	// gzip and xz refuse a file that has other names. Unlike readers, they open it with both of these flags.
	replacerFlags = unix.O_NOFOLLOW | unix.O_NOCTTY
	writerFlags   = unix.O_ACCMODE | unix.O_CREAT | unix.O_TRUNC
	openMask      = writerFlags | unix.O_NOCTTY
)

var calls = map[uint32]trapped{
	unix.SYS_OPENAT:     {opens, []operand{{0, 1}}, 2, openMask},
	unix.SYS_OPENAT2:    {opensHow, []operand{{0, 1}}, 2, 0},
	unix.SYS_TRUNCATE:   {truncates, []operand{{cwd, 0}}, none, 0},
	unix.SYS_FTRUNCATE:  {truncates, []operand{{0, none}}, none, 0},
	unix.SYS_RENAMEAT:   {renames, []operand{{0, 1}, {2, 3}}, none, 0},
	unix.SYS_RENAMEAT2:  {renames, []operand{{0, 1}, {2, 3}}, none, 0},
	unix.SYS_LINKAT:     {links, []operand{{0, 1}, {2, 3}}, none, 0},
	unix.SYS_UNLINKAT:   {names, []operand{{0, 1}}, none, 0},
	unix.SYS_MKDIRAT:    {names, []operand{{0, 1}}, none, 0},
	unix.SYS_MKNODAT:    {names, []operand{{0, 1}}, none, 0},
	unix.SYS_SYMLINKAT:  {names, []operand{{1, 2}}, none, 0},
	unix.SYS_FCHMOD:     {alters, []operand{{0, none}}, none, 0},
	unix.SYS_FCHMODAT:   {alters, []operand{{0, 1}}, none, 0},
	unix.SYS_FCHMODAT2:  {alters, []operand{{0, 1}}, none, 0},
	unix.SYS_SETXATTR:   {alters, []operand{{cwd, 0}}, none, 0}, // an ACL changes the mode
	unix.SYS_LSETXATTR:  {alters, []operand{{cwd, 0}}, none, 0},
	unix.SYS_FSETXATTR:  {alters, []operand{{0, none}}, none, 0},
	unix.SYS_UTIMENSAT:  {alters, []operand{{0, 1}}, none, 0},
	unix.SYS_FACCESSAT:  {asks, []operand{{0, 1}}, 2, unix.W_OK},
	unix.SYS_FACCESSAT2: {asks, []operand{{0, 1}}, 2, unix.W_OK},
}

// notification is the kernel's struct seccomp_notif, and response its struct seccomp_notif_resp.
type notification struct {
	id         uint64
	pid, flags uint32
	call, arch uint32
	_          uint64
	args       [6]uint64
}

type response struct {
	id    uint64
	_     int64
	errno int32
	flags uint32
}

// firstUnknownCall is the first one after Linux 6.12. Such a call may use a file. Those of x32 programs are later, too.
const firstUnknownCall = unix.SYS_MSEAL + 1

// filter returns the program for the kernel. Unknown calls and those of other architectures all wait, and make the trap blind.
func filter(all map[uint32]trapped, waitsAlways bool) []unix.SockFilter {
	load := func(offset int) unix.SockFilter {
		return unix.SockFilter{Code: unix.BPF_LD | unix.BPF_W | unix.BPF_ABS, K: uint32(offset)}
	}
	jump := func(test uint16, k uint32, ifTrue, ifFalse uint8) unix.SockFilter {
		return unix.SockFilter{Code: unix.BPF_JMP | test | unix.BPF_K, K: k, Jt: ifTrue, Jf: ifFalse}
	}
	answer := func(k uint32) unix.SockFilter { return unix.SockFilter{Code: unix.BPF_RET | unix.BPF_K, K: k} }
	wait, allow := answer(unix.SECCOMP_RET_USER_NOTIF), answer(unix.SECCOMP_RET_ALLOW)
	program := []unix.SockFilter{
		load(4), jump(unix.BPF_JEQ, nativeArch, 1, 0), wait,
		load(0), jump(unix.BPF_JGE, firstUnknownCall, 0, 1), wait,
		// A ring opens files without system calls. Programs that get ENOSYS do without one.
		jump(unix.BPF_JEQ, unix.SYS_IO_URING_SETUP, 0, 1), answer(unix.SECCOMP_RET_ERRNO | uint32(unix.ENOSYS)),
	}
	for _, number := range slices.Sorted(maps.Keys(all)) {
		if c := all[number]; c.effect == looks && c.flags != none { // fstat needs no wait
			program = append(program,
				jump(unix.BPF_JEQ, number, 0, 4), load(16+8*c.flags), jump(unix.BPF_JSET, unix.AT_EMPTY_PATH, 1, 0), wait, allow)
		} else if number == unix.SYS_EXECVE || number == unix.SYS_CHDIR || number == unix.SYS_KILL {
			// Go makes these when the node may be unable to answer, as between fork and exec. So they pass if their address is
			// near the node's code. Other programs call them in the C library, which is far away.
			here, _, _, _ := runtime.Caller(0)
			program = append(program,
				jump(unix.BPF_JEQ, number, 0, 4), load(12), jump(unix.BPF_JEQ, uint32(here>>32), 1, 0), wait, allow)
		} else if c.effect == handles {
			// It passes without a new action. Go makes this one between fork and exec, too, but the address must be exact:
			// a static shell has its C library near the node's code.
			own := ownSigaction()
			program = append(program, jump(unix.BPF_JEQ, number, 0, 11),
				load(24), jump(unix.BPF_JEQ, 0, 0, 2), load(28), jump(unix.BPF_JEQ, 0, 6, 0),
				load(12), jump(unix.BPF_JEQ, uint32(own>>32), 0, 3),
				load(8), jump(unix.BPF_JGE, uint32(own), 0, 1), jump(unix.BPF_JGE, uint32(own)+64, 0, 1), wait, allow)
		} else if c.effect == debugs {
			program = append(program, jump(unix.BPF_JEQ, number, 0, 6), load(16), jump(unix.BPF_JEQ, unix.PTRACE_TRACEME, 2, 0),
				jump(unix.BPF_JEQ, unix.PTRACE_ATTACH, 1, 0), jump(unix.BPF_JEQ, unix.PTRACE_SEIZE, 0, 1), wait, allow)
		} else if c.mask == 0 || waitsAlways {
			program = append(program, jump(unix.BPF_JEQ, number, 0, 1), wait)
		} else {
			program = append(program,
				jump(unix.BPF_JEQ, number, 0, 4), load(16+8*c.flags), jump(unix.BPF_JSET, c.mask, 0, 1), wait, allow)
		}
	}
	return append(program, allow)
}

// trap answers the calls of one worker and its children.
type trap struct {
	tree      *tree          // nil if the worker has no copy of a folder
	outside   *outside.Watch // nil unless its reads outside of that matter
	isProgram bool           // it is a submitted program
	calls     map[uint32]trapped
	thread    int            // of the node, which starts the worker and has the filter, too; 0 for a fork
	fork      taskpacks.Fork // nil unless a template starts the worker

	tracers sync.Map // a *tracer for each id of a thread of the node that runs one
}

// startTrap gives the filter to a fork or, if that is nil, to the current thread, for good. stop ends the trap, after
// which such calls fail. It may be called twice.
func startTrap(t *tree, w *outside.Watch, hasOwnUser bool, fork taskpacks.Fork) (stop func(), err error) {
	tr := &trap{tree: t, outside: w, calls: maps.Clone(calls), fork: fork}
	maps.Copy(tr.calls, oldCalls)
	tr.calls[unix.SYS_RT_SIGACTION], tr.calls[unix.SYS_PTRACE] = trapped{effect: handles}, trapped{effect: debugs}
	if tr.isProgram = t != nil && t.openings.all != nil; tr.isProgram {
		tr.calls[unix.SYS_EXIT_GROUP], tr.calls[unix.SYS_KILL] = trapped{effect: exits}, trapped{effect: signals}
	}
	if tr.watchesReads() {
		maps.Copy(tr.calls, readingCalls)
	} else {
		maps.DeleteFunc(tr.calls, func(_ uint32, c trapped) bool { return c.effect == looks || c.effect == asks && !hasOwnUser })
	}
	if err := checkTrap(hasOwnUser); err != nil {
		return nil, err
	}
	install := installHere
	if fork != nil {
		install = fork.Listen
	} else {
		tr.thread = unix.Gettid()
	}
	var ends [2]int
	if err := unix.Pipe2(ends[:], unix.O_CLOEXEC); err != nil {
		return nil, err
	}
	listener, err := listen(filter(tr.calls, tr.watchesReads()), install)
	if err != nil {
		return nil, errors.Join(fmt.Errorf("seccomp: %w", err), unix.Close(ends[0]), unix.Close(ends[1]))
	}
	done := make(chan struct{})
	go func() {
		defer close(done)
		tr.run(listener, ends[0])
		unix.Close(listener)
		unix.Close(ends[0])
	}()
	return sync.OnceFunc(func() {
		_, _ = unix.Write(ends[1], []byte{0}) // a process that is just starting may have the pipe, too
		<-done
		unix.Close(ends[1])
	}), nil
}

// checkTrap returns nil if the trap can work. Otherwise, the error says what is missing, and what to do.
func checkTrap(hasOwnUser bool) error {
	const allow = "allow that system call in its service or container"
	_, unread := process(os.Getpid()).memory(0, 1) // a wrong address is no error
	switch err := tryListener(); {
	case err == unix.EBUSY:
		return errors.New("another program already watches the node with seccomp, as WSL does with mirrored networking: " +
			"start the node outside of it")
	case err == unix.EPERM || err == unix.EACCES:
		return errors.New("the node may not use seccomp: " + allow)
	case err != nil:
		return errors.New("the kernel's seccomp cannot report system calls: use Linux 5.5 or later")
	case unread != nil:
		return errors.New("the node may not use process_vm_readv: " + allow)
	}
	return checkTracing(hasOwnUser)
}

// tryListener fails unless a filter can have a listener, and that can let a call continue.
var tryListener = sync.OnceValue(func() error {
	result := make(chan error)
	sandbox.OnNewThread(func() {
		listener, err := listen([]unix.SockFilter{{Code: unix.BPF_RET, K: unix.SECCOMP_RET_ALLOW}}, installHere)
		if err == nil {
			r := response{flags: unix.SECCOMP_USER_NOTIF_FLAG_CONTINUE}
			_, _, errno := unix.Syscall(unix.SYS_IOCTL, uintptr(listener), unix.SECCOMP_IOCTL_NOTIF_SEND,
				uintptr(unsafe.Pointer(&r)))
			if unix.Close(listener); errno != unix.ENOENT { // the kernel checks the flag before it looks for the call
				err = errno
			}
		}
		result <- err
	})
	return <-result
})

// listen installs a filter, and returns its listener.
func listen(program []unix.SockFilter, install func(flags uintptr, filter []byte) (int, error)) (fd int, err error) {
	text, _ := binary.Append(nil, binary.NativeEndian, program) // cannot fail for this type
	// Without SPEC_ALLOW, Linux before 5.16 slows the process down with mitigations for the CPU.
	const flags = unix.SECCOMP_FILTER_FLAG_NEW_LISTENER | unix.SECCOMP_FILTER_FLAG_SPEC_ALLOW
	if fd, err = install(flags|unix.SECCOMP_FILTER_FLAG_WAIT_KILLABLE_RECV, text); err == unix.EINVAL { // before Linux 5.19
		fd, err = install(flags, text)
	}
	if err == nil {
		// Since Linux 6.6, the process and the node can take turns on one CPU, which is several times as fast.
		_ = unix.IoctlSetInt(fd, unix.SECCOMP_IOCTL_NOTIF_SET_FLAGS, unix.SECCOMP_USER_NOTIF_FD_SYNC_WAKE_UP)
	}
	return fd, err
}

// installHere is taskpacks.Fork.Listen for the current thread.
func installHere(flags uintptr, filter []byte) (int, error) {
	if err := unix.Prctl(unix.PR_SET_NO_NEW_PRIVS, 1, 0, 0, 0); err != nil {
		return -1, err
	}
	first := (*unix.SockFilter)(unsafe.Pointer(&filter[0]))
	text := unix.SockFprog{Len: uint16(len(filter) / unix.SizeofSockFilter), Filter: first}
	fd, _, errno := unix.Syscall(unix.SYS_SECCOMP, unix.SECCOMP_SET_MODE_FILTER, flags, uintptr(unsafe.Pointer(&text)))
	if errno != 0 {
		return -1, errno
	}
	return int(fd), nil
}

// run answers until no process has the filter, or something arrives on stop.
func (tr *trap) run(listener, stop int) {
	ioctl := func(request uintptr, arg unsafe.Pointer) bool {
		for { // without an answer, the process would wait for ever
			_, _, errno := unix.Syscall(unix.SYS_IOCTL, uintptr(listener), request, uintptr(arg))
			if errno != unix.EINTR || request == unix.SECCOMP_IOCTL_NOTIF_RECV {
				return errno == 0
			}
		}
	}
	for {
		fds := []unix.PollFd{{Fd: int32(listener), Events: unix.POLLIN}, {Fd: int32(stop), Events: unix.POLLIN}}
		if _, err := unix.Poll(fds, -1); err == unix.EINTR {
			continue
		} else if err != nil || fds[0].Revents&unix.POLLIN == 0 || fds[1].Revents != 0 {
			return
		}
		var n notification
		if !ioctl(unix.SECCOMP_IOCTL_NOTIF_RECV, unsafe.Pointer(&n)) {
			continue // a signal has interrupted the call
		}
		accesses, err := tr.read(&n)
		if !ioctl(unix.SECCOMP_IOCTL_NOTIF_ID_VALID, unsafe.Pointer(&n.id)) {
			continue
		}
		if err != nil && err != errRepeat && err != errFormerLink { // the process hides its memory, or a path cannot be followed
			err = tr.loseSight()
		}
		for i := 0; i < len(accesses) && err == nil; i++ {
			err = tr.tree.before(accesses[i])
		}
		r := response{id: n.id, flags: unix.SECCOMP_USER_NOTIF_FLAG_CONTINUE}
		if errno, ok := errors.AsType[unix.Errno](err); ok {
			r.errno, r.flags = -int32(errno), 0
		} else if err != nil {
			r.errno, r.flags = -int32(unix.EIO), 0
		}
		ioctl(unix.SECCOMP_IOCTL_NOTIF_SEND, unsafe.Pointer(&r))
	}
}

func (tr *trap) loseSight() error {
	if tr.outside != nil {
		tr.outside.LoseSight()
	}
	if tr.tree == nil {
		return nil
	}
	return tr.tree.loseSight()
}

// read returns what a call is about to do. It leaves out paths with which the call will fail anyway.
func (tr *trap) read(n *notification) (accesses []access, err error) {
	c, isKnown := tr.calls[n.call]
	switch {
	case int(n.pid) == tr.thread:
		return nil, nil
	case !isKnown || n.arch != nativeArch:
		return nil, errors.ErrUnsupported
	case c.effect == handles:
		tr.noteHandler(process(n.pid), unix.Signal(int32(n.args[0])), n.args[1])
	case c.effect == debugs:
		return nil, tr.giveWay(n)
	case c.effect == exits:
		tr.tree.noteExit(int(n.pid))
	case c.effect == signals && int32(n.args[1]) != 0: // as when a pool ends its workers, which have just closed files
		tr.tree.reviewOpenings()
	}
	p, flags := process(n.pid), uint64(0)
	if c.flags != none {
		flags = n.args[c.flags]
	}
	if c.effect == opensHow {
		how, err := p.memory(flags, 8)
		if len(how) < 8 {
			return nil, err
		}
		flags = binary.NativeEndian.Uint64(how)
	}
	for i, o := range c.paths {
		a, follows := accessOf(c.effect, i, flags)
		needsCopy := a.needsCopy && tr.tree != nil && (c.effect != asks || !tr.tree.ownsLinks())
		changes, isWatched := a.mark != 0 || needsCopy, tr.watchesReads()
		if !changes && !isWatched {
			continue
		}
		var name []byte
		if o.path != none && n.args[o.path] != 0 {
			if name, err = p.text(n.args[o.path]); err != nil {
				return nil, err
			}
		}
		dir := o.dirOf(n.args)
		if isWatched {
			if err := tr.noteRead(p, dir, string(name), readingOf(c.effect, i, flags, string(name))); err != nil || !changes {
				return nil, err
			}
		}
		if a.path, a.isOpenFile, err = p.resolve(dir, string(name), follows); err != nil {
			return nil, err
		}
		if tr.outside != nil && a.mark != 0 && a.path != "" && !tr.isInTree(a.path) {
			tr.outside.NoteWrite(path.Clean(string(name)), a.path, a.mark == appended)
		}
		if tr.tree == nil {
			continue
		}
		if a.mark&(written|appended) != 0 && !a.links && !a.isOpenFile || i == 1 { // 1 is the new name of a file
			tr.report(p, dir, string(name), a.path)
		}
		if tr.isFormerLink(p, dir, string(name), a) {
			return nil, errFormerLink
		}
		a.thread, a.processes = int(n.pid), tr.processes
		accesses = append(accesses, a)
	}
	return tr.withCopies(n, accesses), nil
}

// report passes on a file that a call is about to write. real is its path without links, or "" if a folder is missing.
func (tr *trap) report(p process, dir int, name, real string) {
	// The node would find its own files behind names such as /dev/stdout.
	if tr.tree.report == nil || strings.HasPrefix(name, "/dev/") || strings.HasPrefix(name, "/proc/") {
		return
	}
	if real != "" {
		tr.tree.report(real, true)
		return
	}
	if !path.IsAbs(name) {
		start, _, _ := p.resolve(dir, "", false)
		name = path.Join(start, name)
	}
	for missing := ""; path.IsAbs(name) && name != "/"; name = path.Dir(name) {
		if real, _, _ := p.resolve(dir, name, true); real != "" {
			tr.tree.report(path.Join(real, missing), false)
			return
		}
		missing = path.Join(path.Base(name), missing)
	}
}

// processes returns the worker and its descendants.
func (tr *trap) processes() []int { return withDescendants(tr.workers()) }

// workers returns the worker, if it has started.
func (tr *trap) workers() []int {
	if tr.fork != nil {
		return []int{tr.fork.PID()}
	}
	return childrenOf(fmt.Sprintf("/proc/self/task/%d", tr.thread))
}

// accessOf returns what a call does to its path at a position, and whether it follows a link there.
func accessOf(e effect, position int, flags uint64) (a access, follows bool) {
	const exclusive = unix.O_CREAT | unix.O_EXCL
	switch {
	case e == renames:
		return access{mark: renamed}, false
	case e == names || e == links && position == 1:
		return access{mark: replaced}, false
	case e == links: // it may be written through its other name
		return access{mark: written, needsCopy: true, links: true}, false
	case e == alters:
		return access{mark: altered, needsCopy: true}, true
	case e == truncates:
		return access{mark: written, needsCopy: true}, true
	case e == asks:
		return access{needsCopy: flags&unix.W_OK != 0}, true
	case e == looks || flags&(unix.O_PATH|unix.O_DIRECTORY) != 0:
		return access{}, false
	case flags&writerFlags == 0:
		isReplacer := flags&replacerFlags == replacerFlags
		return access{needsCopy: isReplacer, archives: isReplacer}, false
	}
	a = access{mark: written, needsCopy: flags&exclusive != exclusive, truncates: flags&unix.O_TRUNC != 0}
	a.onlyWrites = flags&unix.O_ACCMODE == unix.O_WRONLY
	if flags&unix.O_APPEND != 0 && !a.truncates {
		a.mark = appended
	}
	return a, a.needsCopy && flags&unix.O_NOFOLLOW == 0
}

// process is the id of a thread that waits in a call.
type process int

// memory returns up to size bytes. It returns none for an address that is not valid.
func (p process) memory(address uint64, size int) ([]byte, error) {
	buf := make([]byte, size)
	n, err := unix.ProcessVMReadv(int(p), []unix.Iovec{{Base: &buf[0], Len: uint64(size)}},
		[]unix.RemoteIovec{{Base: uintptr(address), Len: size}}, 0)
	if err == unix.EFAULT {
		err = nil
	}
	return buf[:max(n, 0)], err
}

// text returns a path in the memory. It reads no page beyond its end.
func (p process) text(address uint64) (text []byte, err error) {
	const piece = 256
	for len(text) < unix.PathMax {
		more, err := p.memory(address, int(piece-address%piece))
		more, _, hasEnded := bytes.Cut(more, []byte{0})
		if text, address = append(text, more...), address+uint64(len(more)); hasEnded || len(more) == 0 {
			return text, err
		}
	}
	return text, nil
}

// ownDescriptor matches the paths with which a process names its open files, or those of another one.
var ownDescriptor = regexp.MustCompile(`^/(?:proc/(?:self|thread-self|(\d+))|dev)/fd/(\d+)(?:/(.*))?$`)

// resolve returns a path without links, as the process sees it, or "" if there is no such folder.
func (p process) resolve(dir int, name string, follows bool) (real string, isOpenFile bool, err error) {
	own := "/proc/" + strconv.Itoa(int(p))
	holder := own
	if name == "/dev/stdin" { // the other standard streams were opened for writing, so they are no files of the shelf
		name = "/dev/fd/0"
	}
	if m := ownDescriptor.FindStringSubmatch(name); m != nil {
		dir, _ = strconv.Atoi(m[2])
		holder, name = "/proc/"+cmp.Or(m[1], strconv.Itoa(int(p))), m[3]
	}
	if !path.IsAbs(name) {
		link := holder + "/fd/" + strconv.Itoa(dir)
		if dir == unix.AT_FDCWD {
			link = own + "/cwd"
		}
		start, err := os.Readlink(link)
		if name == "" || err != nil {
			return start, true, onlyDenied(err)
		}
		name = start + "/" + name
	}
	root, err := unix.Open(own+"/root", unix.O_PATH|unix.O_CLOEXEC, 0)
	if err != nil {
		return "", false, onlyDenied(err)
	}
	defer unix.Close(root)
	for range maxLinks {
		parent, base := path.Split(strings.TrimRight(name, "/"))
		fd, err := openInRoot(root, parent)
		if err == unix.EAGAIN { // something was renamed at the same time
			continue
		} else if err == unix.EXDEV || len(parent) >= unix.PathMax { // as with /proc/self/cwd, the call may still succeed
			return "", false, err
		} else if err != nil {
			return "", false, nil
		}
		var target [unix.PathMax]byte
		size, notLink := unix.Readlinkat(fd, base, target[:])
		parent, err = os.Readlink("/proc/self/fd/" + strconv.Itoa(fd))
		unix.Close(fd)
		if notLink != nil || !follows || err != nil {
			return path.Join(parent, base), false, err
		}
		if name = string(target[:size]); !path.IsAbs(name) {
			name = parent + "/" + name
		}
	}
	return "", false, nil
}

// maxLinks is how many links the kernel follows in a path.
const maxLinks = 40

// openInRoot opens a path for a process with another root. It fails with EXDEV at a link such as /proc/self/cwd.
func openInRoot(root int, name string) (int, error) {
	const flags = unix.O_PATH | unix.O_CLOEXEC
	fd, err := unix.Openat2(root, name, &unix.OpenHow{Flags: flags, Resolve: unix.RESOLVE_IN_ROOT})
	if err != unix.ENOSYS && err != unix.EPERM {
		return fd, err
	}
	// systemd's RestrictSUIDSGID refuses openat2, and so do old container runtimes. This way is slower.
	real, target := "/", make([]byte, unix.PathMax)
	for links := 0; name != ""; {
		part, rest, _ := strings.Cut(name, "/")
		next := path.Join(real, part)
		switch size, err := unix.Readlinkat(root, "."+next, target); {
		case err == unix.EINVAL: // it is no link
			real, name = next, rest
		case err != nil:
			return -1, err
		case links == maxLinks:
			return -1, unix.ELOOP
		case target[0] == '/' && strings.HasPrefix(next, "/proc/"):
			return -1, unix.EXDEV
		case target[0] == '/':
			real = "/"
			fallthrough
		default:
			name, links = string(target[:size])+"/"+rest, links+1
		}
	}
	return unix.Openat(root, "."+real, flags|unix.O_DIRECTORY, 0)
}

func onlyDenied(err error) error {
	if errors.Is(err, os.ErrPermission) {
		return err
	}
	return nil
}

// linkOpenFile gives an open file a name in a folder.
func linkOpenFile(file *os.File, dir int, name string) error {
	return unix.Linkat(unix.AT_FDCWD, "/proc/self/fd/"+strconv.Itoa(int(file.Fd())), dir, name, unix.AT_SYMLINK_FOLLOW)
}

func syncFileSystem(file *os.File) error { return unix.Syncfs(int(file.Fd())) }
